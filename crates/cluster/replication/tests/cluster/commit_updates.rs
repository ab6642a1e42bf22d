//! Tests for when followers learn that an entry is committed.

use std::time::Duration;

use aryavarth_replication::{ProposalPrecondition, Timing};

use crate::harness::{Cluster, Process, TIMEOUT, batch, eventually};

/// Returns a `Timing` whose heartbeat interval is so long that no heartbeat occurs during the test.
/// The leader sends a commit update as a separate message after an eighth of that interval.
fn slow(heartbeat: Duration) -> Timing {
    let heartbeat = u64::try_from(heartbeat.as_millis()).unwrap();
    let election_min = 3 * heartbeat;
    let election_max = 4 * heartbeat;
    Timing { heartbeat, election_min, election_max, ..Timing::for_local_tests() }
}

/// Returns timing parameters whose intervals are so long that no commit update is sent as a
/// separate message during the test.
fn far_apart() -> Timing {
    slow(TIMEOUT * 20)
}

fn followers(cluster: &Cluster, leader: usize) -> impl Iterator<Item = &Process> {
    let others = cluster.processes.iter().enumerate().filter(move |(place, _)| *place != leader);
    others.map(|(_, process)| process)
}

#[tokio::test(start_paused = true)]
async fn the_next_entry_carries_the_commit_update() {
    let cluster = Cluster::start_with(3, far_apart()).await;
    cluster.put("first", "1").await;
    cluster.put("second", "2").await;
    let leader = cluster.leader().await;
    for follower in followers(&cluster, leader) {
        let applied = || follower.records().contains_key(&b"first"[..]).then_some(());
        eventually(applied).await.expect("the second entry reports the first");
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_read_does_not_wait_for_the_commit_update() {
    let cluster = Cluster::start_with(3, far_apart()).await;
    cluster.put("key", "1").await;
    let leader = cluster.leader().await;
    let group = cluster.processes[leader].group();
    let read_index = async move { group.read_index().await };
    let index = cluster.processes[leader].run(read_index).await.unwrap();
    for follower in followers(&cluster, leader) {
        follower.group().wait_applied(index, TIMEOUT).await.unwrap();
        assert_eq!(follower.records()[&b"key"[..]], b"1");
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_update_is_sent_alone_if_no_entry_follows() {
    let cluster = Cluster::start_with(3, slow(TIMEOUT * 2)).await;
    cluster.put("key", "1").await;
    assert_eq!(cluster.wait_for_convergence().await.len(), 1);
}

/// If a follower applied an entry first, reading from it and then from the leader would appear to
/// go back in time.
#[tokio::test(start_paused = true)]
async fn a_follower_applies_no_entry_before_the_leader() {
    let cluster = Cluster::start(3).await;
    cluster.put("key", "old").await;
    cluster.wait_for_convergence().await;
    let leader = cluster.leader().await;
    let group = cluster.processes[leader].group();
    let lock = eventually(|| group.lock_records()).await.expect("nothing is applied for long");
    let written = group.propose(batch("key", "new"), ProposalPrecondition::Anything);
    let value = |process: &Process| process.records().remove(&b"key"[..]);
    let is_committed = || (group.status().apply_lag() > 0).then_some(());
    eventually(is_committed).await.expect("the followers have it");
    // Wait long enough for many heartbeats, each of which could carry a commit update.
    tokio::time::sleep(Duration::from_secs(1)).await;
    for process in &cluster.processes {
        assert_eq!(value(process).as_deref(), Some(&b"old"[..]));
    }
    drop(lock);
    written.await.unwrap();
    for follower in followers(&cluster, leader) {
        let applied = || (value(follower).as_deref() == Some(b"new")).then_some(());
        eventually(applied).await.expect("it is reported once the leader shows it");
    }
}
