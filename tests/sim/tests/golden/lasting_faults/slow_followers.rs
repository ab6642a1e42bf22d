//! Tests with followers that are responsive but slow to receive or apply log entries.

use aryavarth_testkit::{sample, sample_in_round};

use super::*;

/// Number of keys in each write, chosen so that applying it takes half a second on a slow disk.
const KEYS: u32 = 25;
const EFFECT_TIME: Duration = Duration::from_millis(20);

impl Scene {
    /// Starts a three-node replicated server and returns it with its leader and followers.
    fn replicated() -> (Scene, MachineId, [MachineId; 2]) {
        let scene = Scene::new(Mode::Replicated, 3, SECOND);
        let leader = scene.leader(SHARD);
        let followers = scene.others(leader).try_into().unwrap();
        (scene, leader, followers)
    }

    /// Sends the given number of multi-key writes, 50 ms apart, and returns the sum of their
    /// latencies.
    fn load(&self, to: MachineId, writes: u32) -> Duration {
        let pairs: Vec<_> = (0..KEYS).map(|key| format!("{key} value")).collect();
        let write = |_| {
            self.cluster.wait(SECOND / 20);
            let begun = self.cluster.now();
            assert_eq!(self.reply(&self.send(to, &format!("MSET {}", pairs.join(" ")))), "OK\n");
            self.cluster.now() - begun
        };
        (0..writes).map(write).sum()
    }

    #[track_caller]
    fn assert_writes_continue(&self, through: MachineId) {
        let deadline = self.cluster.now() + 5 * SECOND;
        while self.reply(&self.write(through)) != "OK\n" && self.cluster.now() < deadline {
            self.cluster.wait(SECOND / 10);
        }
        assert!(self.cluster.now() < deadline, "no write within 5 s");
    }
}

#[test]
fn backpressure_keeps_a_slow_majority_ready_to_take_over() {
    let (mut scene, leader, followers) = Scene::replicated();
    followers.iter().for_each(|it| scene.cluster.set_apply_latency(*it, EFFECT_TIME));
    let took = scene.load(leader, 60);
    assert!(took < 60 * KEYS * EFFECT_TIME, "writes are slower than the followers: {took:?}");
    scene.assert_status(&scene.machines, ClusterCondition::Ok);
    scene.cluster.crash(leader, CrashPlan::KillProcess);
    scene.assert_writes_continue(followers[0]);
}

#[test]
fn one_slow_follower_is_a_risk_that_slows_no_client_and_stops_no_writes() {
    for victim in sample(0..2, 2) {
        // Slow down the follower that would be the first to start an election.
        let (mut scene, leader, [slow, fast]) = Scene::replicated();
        scene.cluster.set_apply_latency(slow, EFFECT_TIME);
        assert!(scene.load(leader, 60) < SECOND);
        scene.assert_status(&scene.machines, ClusterCondition::AtRisk);
        assert!(scene.readiness_problem(slow).unwrap().contains("behind"));
        assert_eq!(scene.readiness_problem(fast), None);
        scene.cluster.crash([leader, fast][victim], CrashPlan::KillProcess);
        for _ in 0..4 {
            scene.assert_writes_continue([fast, leader][victim]);
            scene.cluster.wait(SECOND);
        }
    }
}

#[test]
fn a_graceful_stop_waits_for_a_follower_behind_a_narrow_link() {
    for (victim, pause) in sample_in_round([(0, 0), (1, 0), (1, 4)], 3, 2) {
        let (mut scene, leader, [slow, fast]) = Scene::replicated();
        scene.disturb(LinkFault::Narrow(250_000), |_, to| to == slow);
        let write = format!("SET key {}", "x".repeat(100_000));
        (0..30).for_each(|_| assert_eq!(scene.reply(&scene.send(leader, &write)), "OK\n"));
        if pause > 0 {
            scene.cluster.wait(pause * SECOND);
            scene.assert_status(&scene.machines, ClusterCondition::AtRisk);
            assert!(scene.readiness_problem(slow).is_some());
            let knows_it = |server: &SimServer| server.raft_group(SHARD).unwrap().is_behind();
            assert_eq!(scene.cluster.inspect(slow, knows_it), Some(true));
        }
        scene.cluster.stop_gracefully([leader, fast][victim], |it| it.wait(SECOND / 100));
        scene.assert_writes_continue([fast, leader][victim]);
    }
}

#[test]
fn a_graceful_stop_does_not_wait_for_a_node_that_is_down() {
    let (mut scene, leader, [down, other]) = Scene::replicated();
    scene.cluster.crash(down, CrashPlan::KillProcess);
    scene.load(leader, 2);
    let begun = scene.cluster.now();
    scene.cluster.stop_gracefully(other, |it| it.wait(SECOND / 100));
    assert!(scene.cluster.now() - begun < 2 * SECOND);
}

#[test]
fn a_graceful_stop_ends_under_a_load_that_the_slow_follower_cannot_take() {
    for (victim, is_narrow) in sample([(0, false), (0, true), (1, true)], 3) {
        let (mut scene, leader, [slow, fast]) = Scene::replicated();
        match is_narrow {
            true => scene.disturb(LinkFault::Narrow(50_000), |_, to| to == slow),
            false => scene.cluster.set_apply_latency(slow, SECOND / 5),
        }
        let set = encode_request(&[b"SET".to_vec(), b"key".to_vec(), vec![b'x'; 10_000]]);
        let write = |cluster: &ScriptedCluster| {
            let begun = cluster.now();
            let connection = cluster.connect(leader).unwrap();
            connection.send(&set);
            // Ignore errors, because a leadership transfer closes the connection.
            let _ = cluster.receive(&connection);
            assert!(cluster.now() - begun < 5 * SECOND);
            cluster.wait(SECOND / 10);
        };
        (0..80).for_each(|_| write(&scene.cluster));
        scene.assert_status(&scene.machines, ClusterCondition::AtRisk);
        let begun = scene.cluster.now();
        scene.cluster.stop_gracefully([leader, fast][victim], |cluster| {
            assert!(cluster.now() - begun < 40 * SECOND, "victim {victim}, narrow: {is_narrow}");
            write(cluster);
        });
        scene.assert_writes_continue([fast, leader][victim]);
    }
}
