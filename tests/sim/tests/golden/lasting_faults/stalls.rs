//! Tests in which a node's disk or one of its threads hangs while the node keeps sending
//! heartbeats.

use aryavarth_replication::Activity;
use aryavarth_testkit::sample;
use aryavarth_topology::status::HealthProblem;

use super::*;

const ACTIVITIES: [Activity; 3] = [Activity::Disk, Activity::SyncThread, Activity::Worker];

impl Scene {
    fn problems(&self, at: MachineId) -> Vec<HealthProblem> {
        self.cluster.inspect(at, SimServer::health_summary).flatten().unwrap().problems
    }

    /// Asserts that `victim` is not ready, and that the status names the cause and nothing
    /// misleading.
    #[track_caller]
    fn assert_stall_is_reported(&self, victim: MachineId, activity: Activity) {
        let problem = self.readiness_problem(victim).unwrap();
        assert!(problem.contains(activity.stall_description()), "{problem}");
        self.assert_status(&self.others(victim), ClusterCondition::AtRisk);
        for machine in self.others(victim) {
            let problems = self.problems(machine);
            assert!(problems[0].what.starts_with(&format!("node {victim} ")), "{problems:?}");
            assert!(problems[0].what.ends_with(activity.stall_description()), "{problems:?}");
            assert_eq!(problems[0].action.as_deref(), Some(activity.operator_advice()));
            assert!(!format!("{problems:?}").contains("network"), "{problems:?}");
        }
    }

    fn thaw(&self) {
        self.machines.iter().for_each(|machine| self.cluster.set_frozen_activity(*machine, None));
        self.heal();
        self.assert_writes(&self.machines);
    }

    fn term(&self, at: MachineId) -> u64 {
        let term = |server: &SimServer| {
            server.raft_group(SHARD).unwrap().watch_leadership().borrow().term.0
        };
        self.cluster.inspect(at, term).unwrap()
    }
}

#[test]
fn a_stalled_leader_is_replaced_whether_or_not_clients_write() {
    for mode in sample([Mode::Sharded, Mode::Replicated], 2) {
        let scene = Scene::new(mode, 3, SECOND);
        for (activity, has_writes) in
            sample(ACTIVITIES.into_iter().flat_map(|it| [(it, false), (it, true)]), 2)
        {
            eprintln!("{mode:?}, {activity:?}, writes: {has_writes}");
            let victim = scene.leader(SHARD);
            scene.cluster.set_frozen_activity(victim, Some(activity));
            let _waiting = has_writes.then(|| scene.write(victim));
            scene.cluster.wait(6 * SECOND);
            assert_ne!(scene.leader(SHARD), victim);
            scene.assert_stall_is_reported(victim, activity);
            scene.assert_writes(&scene.others(victim));
            scene.assert_stall_is_reported(victim, activity);
            scene.thaw();
        }
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_stalled_follower_gets_leadership_neither_by_a_pin_nor_by_an_election() {
    for mode in [Mode::Sharded, Mode::Replicated] {
        let mut scene = Scene::new(mode, 3, SECOND);
        let victim = scene.others(scene.leader(SHARD))[0];
        scene.cluster.set_frozen_activity(victim, Some(Activity::Worker));
        scene.cluster.wait(5 * SECOND);
        scene.assert_stall_is_reported(victim, Activity::Worker);
        let term = scene.term(victim);
        let transfer = AdminRequest::Transfer { shard: Some(SHARD.0), to: victim.0 };
        // It does not matter for this test whether the transfer is rejected or deferred.
        let _ = scene.cluster.send_admin_request(scene.leader(META_GROUP), transfer);
        scene.cluster.wait(5 * SECOND);
        assert_eq!(scene.term(victim), term);
        for _ in 0..4 {
            let leader = scene.leader(SHARD);
            let term = scene.term(victim);
            scene.cluster.crash(leader, CrashPlan::KillProcess);
            scene.cluster.wait(3 * SECOND);
            assert_ne!(scene.leader(SHARD), victim);
            assert_eq!(scene.term(victim), term + 1, "the first winner was healthy");
            scene.cluster.start(leader).unwrap();
            scene.cluster.wait(5 * SECOND);
        }
    }
}

#[test]
fn a_stalled_node_passes_on_entries_that_only_it_has() {
    let mut scene = Scene::new(Mode::Replicated, 3, SECOND);
    let leader = scene.leader(SHARD);
    let [stalled, outdated] = scene.others(leader)[..] else { unreachable!() };
    scene.cluster.crash(outdated, CrashPlan::KillProcess);
    scene.cluster.set_frozen_activity(stalled, Some(Activity::Worker));
    scene.cluster.wait(5 * SECOND);
    assert_eq!(scene.reply(&scene.send(leader, "SET last 1")), "OK\n");
    scene.cluster.crash(leader, CrashPlan::KillProcess);
    scene.cluster.start(outdated).unwrap();
    scene.cluster.wait(15 * SECOND);
    assert_eq!(scene.leader(SHARD), outdated);
    assert_eq!(scene.reply(&scene.send(outdated, "INCR last")), "(integer) 2\n");
}

#[test]
fn the_leader_stays_if_all_disks_hang_and_the_status_is_down() {
    let scene = Scene::new(Mode::Replicated, 3, SECOND);
    let leader = scene.leader(SHARD);
    let term = scene.term(leader);
    scene
        .machines
        .iter()
        .for_each(|it| scene.cluster.set_frozen_activity(*it, Some(Activity::Disk)));
    scene.cluster.wait(20 * SECOND);
    assert_eq!((scene.leader(SHARD), scene.term(leader)), (leader, term));
    assert_eq!(scene.reply(&scene.send(leader, "EXISTS key")), "(integer) 0\n");
    let summary = scene.cluster.inspect(leader, SimServer::health_summary).flatten().unwrap();
    assert_eq!(summary.state, ClusterCondition::Down);
    assert!(summary.problems[..3].iter().all(|it| it.what.ends_with("a disk sync hangs")));
    scene.thaw();
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn neither_a_short_hang_nor_a_pause_of_the_process_is_a_stall() {
    let scene = Scene::new(Mode::Replicated, 3, SECOND);
    let leader = scene.leader(SHARD);
    let term = scene.term(leader);
    for activity in ACTIVITIES {
        scene.cluster.set_frozen_activity(leader, Some(activity));
        let waiting = scene.write(leader);
        scene.cluster.wait(2 * SECOND);
        scene.cluster.set_frozen_activity(leader, None);
        assert_eq!(scene.reply(&waiting), "OK\n");
        scene.cluster.wait(SECOND);
    }
    assert_eq!(scene.term(leader), term);
    scene.cluster.pause(leader);
    scene.cluster.wait(60 * SECOND);
    scene.cluster.resume(leader);
    scene.cluster.wait(5 * SECOND);
    let info = scene.reply(&scene.send(leader, "INFO stats"));
    assert!(info.contains("aryavarth_stalls:0"), "{info}");
}
