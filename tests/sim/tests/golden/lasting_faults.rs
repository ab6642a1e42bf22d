//! Tests of persistent faults, using production timeouts. As long as a majority of nodes can
//! communicate, writes must commit within a bounded time, every request must get a reply, and the
//! reported status must be accurate.

mod slow_followers;
mod stalls;

use std::time::Duration;

use aryavarth::disk::sim::CrashPlan;
use aryavarth_node::AdminRequest;
use aryavarth_replication::{ShardId, Timing};
use aryavarth_server::simulation::{SimServer, SimulatedClientSocket};
use aryavarth_settings::Routing;
use aryavarth_sim::simulation::{
    ClusterPlan, LinkFault, LinkFaults, MachineId, NoReplyReason, ScriptedCluster,
};
use aryavarth_testkit::golden::show;
use aryavarth_testkit::{encode_request, quick_or_full, sample, sample_in_round, take_reply};
use aryavarth_topology::status::ClusterCondition;
use aryavarth_topology::{META_GROUP, Mode, ReplicationFactor, ShardCount, Sharding};

const SHARD: ShardId = ShardId(1);
const SECOND: Duration = Duration::from_secs(1);
const SMALL_MTU: LinkFault = LinkFault::MaxBytes(1_400);

/// A cluster with one shard.
struct Scene {
    cluster: ScriptedCluster,
    machines: Vec<MachineId>,
}

impl Scene {
    fn new(mode: Mode, machines: u64, cluster_timeout: Duration) -> Scene {
        let sharding = Sharding::Fixed(ShardCount::new(1).unwrap());
        let plan =
            ClusterPlan { sharding, factor: ReplicationFactor::Three, routing: Routing::Forward };
        let mut cluster = ScriptedCluster::new(plan);
        cluster.configure(mode, Timing::from_cluster_timeout(cluster_timeout));
        let machines: Vec<_> = (1..=machines).map(MachineId).collect();
        machines.iter().for_each(|machine| cluster.start(*machine).unwrap());
        cluster.wait(10 * cluster_timeout);
        let scene = Scene { cluster, machines };
        scene.assert_status(&scene.machines, ClusterCondition::Ok);
        scene
    }

    fn leader(&self, shard: ShardId) -> MachineId {
        let leads = |server: &SimServer| server.raft_group(shard).is_some_and(|it| it.is_leader());
        let leader =
            self.machines.iter().find(|it| self.cluster.inspect(**it, leads) == Some(true));
        *leader.unwrap_or_else(|| panic!("no leader:\n{}", self.cluster.topology_table()))
    }

    fn others(&self, machine: MachineId) -> Vec<MachineId> {
        self.machines.iter().copied().filter(|other| *other != machine).collect()
    }

    /// Transfers leadership of the shard to the given node and pins it there, so that the cluster
    /// keeps trying to move it back after a failover.
    fn transfer(&self, to: MachineId) {
        let transfer = AdminRequest::Transfer { shard: Some(SHARD.0), to: to.0 };
        self.cluster.send_admin_request(self.leader(META_GROUP), transfer).unwrap();
        self.cluster.wait(3 * SECOND);
        assert_eq!(self.leader(SHARD), to);
    }

    /// Applies `fault` to every one-way link for which `has_it(sender, receiver)` returns true.
    fn disturb(&self, fault: LinkFault, has_it: impl Fn(MachineId, MachineId) -> bool) {
        let all = self.machines.iter().flat_map(|from| self.machines.iter().map(|to| (*from, *to)));
        let links = all.filter(|(from, to)| has_it(*from, *to));
        self.cluster.set_faults(links.map(|link| (link, fault)).collect());
    }

    fn send(&self, to: MachineId, line: &str) -> SimulatedClientSocket {
        let connection = self.cluster.connect(to).unwrap();
        connection.send(&encode_request(&line.split(' ').map(Vec::from).collect::<Vec<_>>()));
        connection
    }

    /// Sends a 3 kB write. The key has a TTL, so the write also depends on the nodes agreeing on
    /// the time.
    fn write(&self, to: MachineId) -> SimulatedClientSocket {
        self.send(to, &format!("SET key {} EX 1000", "x".repeat(3_000)))
    }

    #[track_caller]
    fn reply(&self, connection: &SimulatedClientSocket) -> String {
        match self.cluster.receive(connection) {
            Ok(mut bytes) => show::format_reply(&take_reply(&mut bytes).unwrap()),
            Err(NoReplyReason::Closed) => "closed".to_owned(),
            Err(NoReplyReason::Silence) => panic!("a request gets no answer"),
        }
    }

    /// Sends a write to every node once a second for the given duration, and asserts that each
    /// write gets a reply.
    #[track_caller]
    fn assert_answers(&self, seconds: u32) {
        let mut sent = Vec::new();
        for _ in 0..seconds {
            sent.extend(self.machines.iter().map(|to| self.write(*to)));
            self.cluster.wait(SECOND);
        }
        // The time allowed for recovery has passed, so writes must now succeed.
        assert_eq!(self.reply(&self.write(self.leader(SHARD))), "OK\n");
        sent.iter().for_each(|connection| _ = self.reply(connection));
    }

    /// Asserts that a series of writes through the given nodes all succeed and that the nodes
    /// report being ready.
    #[track_caller]
    fn assert_writes(&self, through: &[MachineId]) {
        for machine in through.iter().cycle().take(quick_or_full(4, 12)) {
            assert_eq!(self.reply(&self.write(*machine)), "OK\n", "through {machine}");
            assert_eq!(self.readiness_problem(*machine), None, "of {machine}");
            self.cluster.wait(SECOND);
        }
        assert_eq!(self.cluster.first_violation(), None);
    }

    fn readiness_problem(&self, machine: MachineId) -> Option<String> {
        self.cluster.inspect(machine, SimServer::not_ready_reason).unwrap()
    }

    #[track_caller]
    fn assert_status(&self, at: &[MachineId], expected: ClusterCondition) {
        for machine in at {
            let summary =
                self.cluster.inspect(*machine, SimServer::health_summary).flatten().unwrap();
            assert_eq!(summary.state, expected, "at {machine}: {summary:?}");
            let info = self.reply(&self.send(*machine, "CLUSTER INFO"));
            assert!(!info.contains("cluster_state:fail"), "at {machine}: {info}");
        }
    }

    #[track_caller]
    fn heal(&self) {
        self.cluster.set_faults(LinkFaults::new());
        self.cluster.wait(15 * SECOND);
        self.assert_status(&self.machines, ClusterCondition::Ok);
    }
}

/// Applies `fault` to each of three nodes in turn, on its outgoing links, its incoming links, and
/// both.
fn each_node_and_direction(mode: Mode, fault: LinkFault, bound_in_seconds: u32) {
    let scene = Scene::new(mode, 3, SECOND);
    scene.transfer(scene.others(scene.leader(META_GROUP))[0]);
    for (round, (sent, received)) in (0..).zip([(true, true), (true, false), (false, true)]) {
        for &victim in sample_in_round(&scene.machines, 3, round) {
            let leads = victim == scene.leader(SHARD);
            eprintln!(
                "{victim}: sent {sent}, received {received}\n{}",
                scene.cluster.topology_table()
            );
            scene.disturb(fault, |from, to| sent && from == victim || received && to == victim);
            scene.assert_answers(bound_in_seconds);
            // Large entries travel only from the leader to its followers, so a fault that affects
            // only large messages matters only in that direction.
            if matches!(fault, LinkFault::Cut) || if leads { sent } else { received } {
                scene.assert_writes(&scene.others(victim));
                scene.assert_status(&scene.others(victim), ClusterCondition::AtRisk);
            }
            scene.heal();
        }
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_node_of_a_sharded_cluster_loses_large_packets() {
    each_node_and_direction(Mode::Sharded, SMALL_MTU, 8);
}

#[test]
fn a_node_of_a_replicated_server_loses_large_packets() {
    each_node_and_direction(Mode::Replicated, SMALL_MTU, 8);
}

#[test]
fn a_node_of_a_sharded_cluster_is_cut_off() {
    each_node_and_direction(Mode::Sharded, LinkFault::Cut, 4);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_node_of_a_replicated_server_is_cut_off() {
    each_node_and_direction(Mode::Replicated, LinkFault::Cut, 4);
}

#[test]
fn a_write_in_flight_is_unknown_when_its_leader_steps_down() {
    for mode in [Mode::Sharded, Mode::Replicated] {
        let scene = Scene::new(mode, 3, SECOND);
        let leader = scene.leader(SHARD);
        scene.disturb(LinkFault::Cut, |from, to| from == leader || to == leader);
        let reply = scene.reply(&scene.write(leader));
        assert!(reply.contains("UNKNOWN"), "{mode:?}: {reply}");
    }
}

#[test]
fn a_leader_whose_round_trips_outlast_its_lease_is_replaced() {
    let scene = Scene::new(Mode::Sharded, 3, SECOND);
    let leader = scene.leader(SHARD);
    scene.transfer(leader);
    scene.disturb(LinkFault::Delay(SECOND * 2 / 5), |from, to| from == leader || to == leader);
    scene.assert_answers(8);
    scene.assert_writes(&scene.others(leader));
}

#[test]
fn one_cut_link_is_a_risk_and_no_outage() {
    // The seven-node cluster includes two nodes that are not voters in the meta group.
    for (mode, machines) in
        sample_in_round([(Mode::Replicated, 3), (Mode::Sharded, 3), (Mode::Sharded, 7)], 3, 1)
    {
        let scene = Scene::new(mode, machines, SECOND);
        let has_replica = |machine: &MachineId| {
            scene.cluster.inspect(*machine, |server| server.raft_group(SHARD).is_some()).unwrap()
        };
        let meta_leader = scene.leader(META_GROUP);
        let leader = scene.others(meta_leader).into_iter().rfind(has_replica).unwrap();
        scene.transfer(leader);
        for other in scene.others(meta_leader) {
            eprintln!("{mode:?}: {meta_leader} and {other}\n{}", scene.cluster.topology_table());
            let ends = [meta_leader, other];
            scene.disturb(LinkFault::Cut, |from, to| ends.contains(&from) && ends.contains(&to));
            scene.assert_answers(6);
            scene.assert_writes(&scene.others(meta_leader));
            scene.assert_status(&scene.machines, ClusterCondition::AtRisk);
            let follows_in_vain = other == leader && has_replica(&meta_leader);
            assert_eq!(scene.readiness_problem(meta_leader).is_some(), follows_in_vain);
            scene.heal();
        }
    }
}

#[test]
fn nodes_restart_and_hand_over_with_round_trips_of_half_the_cluster_timeout() {
    for mode in sample_in_round([Mode::Sharded, Mode::Replicated], 2, 1) {
        for cluster_timeout in sample([SECOND, 3 * SECOND], 2) {
            eprintln!("{mode:?}, {cluster_timeout:?}");
            let mut scene = Scene::new(mode, 3, cluster_timeout);
            let machines = scene.machines.clone();
            scene.disturb(LinkFault::Delay(cluster_timeout / 4), |_, _| true);
            scene.cluster.wait(2 * cluster_timeout);
            scene.assert_writes(&machines);
            machines.iter().for_each(|it| scene.cluster.crash(*it, CrashPlan::LoseUnsynced));
            machines.iter().for_each(|it| scene.cluster.start(*it).unwrap());
            scene.cluster.wait(20 * cluster_timeout);
            scene.assert_writes(&machines);
            scene.assert_status(&machines, ClusterCondition::Ok);
            if cluster_timeout == SECOND {
                scene.transfer(scene.others(scene.leader(SHARD))[0]);
            }
        }
    }
}

#[test]
fn the_cluster_timeout_changes_in_a_rolling_restart() {
    let mut scene = Scene::new(Mode::Replicated, 3, SECOND);
    for cluster_timeout in sample([3 * SECOND, SECOND], 2) {
        scene.cluster.configure(Mode::Replicated, Timing::from_cluster_timeout(cluster_timeout));
        for machine in scene.machines.clone() {
            scene.cluster.crash(machine, CrashPlan::KillProcess);
            scene.cluster.start(machine).unwrap();
            scene.cluster.wait(15 * SECOND);
            scene.transfer(machine);
            scene.assert_writes(&scene.machines);
            scene.assert_status(&scene.machines, ClusterCondition::Ok);
        }
    }
}
