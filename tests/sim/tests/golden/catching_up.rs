//! Tests that a follower returning from an outage is sent the log entries it missed, unless a
//! snapshot would be smaller.

use std::time::Duration;

use aryavarth::disk::sim::CrashPlan;
use aryavarth_replication::{Group, ShardId};
use aryavarth_settings::Routing;
use aryavarth_sim::simulation::{ClusterPlan, LinkFault, MachineId, ScriptedCluster};
use aryavarth_testkit::encode_request;
use aryavarth_topology::{ReplicationFactor, ShardCount, Sharding};

const MACHINES: [MachineId; 3] = [MachineId(1), MachineId(2), MachineId(3)];
const ABSENT: MachineId = MachineId(3);
/// A wait that is long enough for an election and two log purges.
const ELECTION_AND_PURGE_TIME: Duration = Duration::from_secs(10);
/// Maximum number of entries in a log once all members have caught up: the retained tail, plus a
/// remainder too small to trigger a purge.
const TAIL: u64 = 1_064;

struct Scene(ScriptedCluster);

impl Scene {
    /// Sets up three nodes, and commits the given number of writes while one node is down.
    fn after_missing(writes: u64, value_bytes: usize) -> Scene {
        let sharding = Sharding::Fixed(ShardCount::new(1).unwrap());
        let plan =
            ClusterPlan { sharding, factor: ReplicationFactor::Three, routing: Routing::Forward };
        let mut cluster = ScriptedCluster::new(plan);
        MACHINES.into_iter().for_each(|machine| cluster.start(machine).unwrap());
        cluster.wait(ELECTION_AND_PURGE_TIME);
        cluster.crash(ABSENT, CrashPlan::LoseUnsynced);
        cluster.wait(ELECTION_AND_PURGE_TIME);
        let connection = cluster.connect(MACHINES[0]).unwrap();
        for number in 0..writes {
            let value = vec![number as u8; value_bytes];
            connection.send(&encode_request(&[b"SET".to_vec(), b"key".to_vec(), value]));
            assert_eq!(cluster.receive(&connection).unwrap(), b"+OK\r\n");
        }
        cluster.wait(ELECTION_AND_PURGE_TIME);
        Scene(cluster)
    }

    fn look<T>(&self, machine: MachineId, look: impl FnOnce(&Group) -> T) -> T {
        self.0.inspect(machine, |server| look(&server.raft_group(ShardId(1)).unwrap())).unwrap()
    }

    /// Restarts the absent node and returns the number of snapshots it needed to catch up.
    fn snapshots_to_catch_up(&mut self) -> Option<u64> {
        let missed = self.look(MACHINES[0], Group::last_applied);
        self.0.start(ABSENT).unwrap();
        self.0.wait(2 * ELECTION_AND_PURGE_TIME);
        assert!(self.look(ABSENT, Group::last_applied) >= missed);
        for machine in MACHINES {
            assert!(
                self.look(machine, Group::status).retained_entries() <= TAIL,
                "{machine} keeps its log"
            );
        }
        self.look(ABSENT, Group::snapshot_count)
    }
}

fn only_missed_entries_are_sent(writes: u64) {
    let mut scene = Scene::after_missing(writes, 1);
    for machine in [MACHINES[0], MACHINES[1]] {
        scene.0.crash(machine, CrashPlan::LoseUnsynced);
        scene.0.wait(ELECTION_AND_PURGE_TIME);
        scene.0.start(machine).unwrap();
        scene.0.wait(ELECTION_AND_PURGE_TIME);
        assert!(
            scene.look(machine, Group::status).retained_entries() >= writes,
            "{machine} could not lead"
        );
    }
    scene.0.set_faults(MACHINES.map(|from| ((from, ABSENT), LinkFault::Narrow(200_000))).into());
    assert_eq!(scene.snapshots_to_catch_up(), Some(0));
}

#[test]
fn missed_entries_outlast_restarts_of_the_other_nodes() {
    only_missed_entries_are_sent(1_200);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn many_tiny_writes_need_no_snapshot() {
    only_missed_entries_are_sent(12_000);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_snapshot_is_sent_if_it_is_smaller_than_the_missed_entries() {
    let mut scene = Scene::after_missing(200, 24_000);
    for machine in [MACHINES[0], MACHINES[1]] {
        assert!(
            scene.look(machine, Group::status).retained_entries() < 200,
            "{machine} keeps its log"
        );
    }
    assert_eq!(scene.snapshots_to_catch_up(), Some(1));
}
