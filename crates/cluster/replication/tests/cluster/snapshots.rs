//! Tests that followers receive a snapshot when the entries they need have been purged.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::WriteBatch;
use aryavarth_replication::simulation::{LatencyRanges, MessageKind};
use aryavarth_replication::{EntryIndex, NodeId, ProposalPrecondition, SnapshotUrgency};

use crate::harness::{Cluster, DISK_LATENCIES, Process, batch, eventually, wait_caught_up};

async fn purge_all(process: &Process) -> EntryIndex {
    let group = process.group();
    let applied = group.last_applied().unwrap().index;
    process.run(async move { group.purge(applied).await }).await.unwrap();
    assert!(process.group().status().purged.unwrap().index >= applied);
    applied
}

#[tokio::test(start_paused = true)]
async fn a_new_node_catches_up_by_snapshot_during_writes() {
    let mut cluster = Cluster::start(3).await;
    for number in 0..500 {
        let leader = cluster.processes[cluster.leader().await].group();
        leader
            .propose(batch(&format!("k{number}"), "1"), ProposalPrecondition::Anything)
            .await
            .unwrap();
    }
    cluster.wait_for_convergence().await;
    for process in &cluster.processes {
        purge_all(process).await;
        assert!(process.group().status().retained_entries() < 10);
    }
    let joining = cluster.add(4).await;
    let node = joining.id();
    let address = joining.address();
    let place = cluster.leader().await;
    let group = cluster.processes[place].group();
    let writer = {
        let group = group.clone();
        tokio::spawn(async move {
            for number in 0..300 {
                let mut batch = WriteBatch::new();
                batch.set(format!("k{number}"), "2").remove(format!("k{}", 499 - number / 2));
                group.propose(Arc::new(batch), ProposalPrecondition::Anything).await.unwrap();
            }
        })
    };
    let voters = cluster.voters();
    let grown = cluster.processes[place].run(async move {
        group.add_learner(node, &address).await?;
        wait_caught_up(&group, node).await;
        group.set_voters(&voters).await
    });
    grown.await.unwrap();
    writer.await.unwrap();
    let records = cluster.wait_for_convergence().await;
    assert_eq!(records.len(), 350);
    assert_eq!(records[&b"k299"[..]], b"2");
    assert_eq!(records[&b"k300"[..]], b"1");
    let newcomer = cluster.processes.last().unwrap().group().status();
    assert!(newcomer.purged.is_some(), "it came by a snapshot");
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_removes_keys_that_were_deleted_meanwhile() {
    let mut cluster = Cluster::start(3).await;
    for number in 0..50 {
        cluster.put(&format!("old-{number}"), "1").await;
    }
    cluster.wait_for_convergence().await;
    let leader = cluster.leader().await;
    let (config, store) = cluster.kill((leader + 1) % 3);
    for number in 0..50 {
        let mut batch = WriteBatch::new();
        batch.remove(format!("old-{number}")).set(format!("new-{number}"), "1");
        let leader = cluster.processes[cluster.leader().await].group();
        leader.propose(Arc::new(batch), ProposalPrecondition::Anything).await.unwrap();
    }
    cluster.wait_for_convergence().await;
    for process in &cluster.processes {
        purge_all(process).await;
    }
    cluster.start_node(config, store).await;
    let records = cluster.wait_for_convergence().await;
    assert_eq!(records.len(), 50);
    assert!(records.keys().all(|key| key.starts_with(b"new-")));
    // The follower can restart from the snapshot that it received.
    let (config, store) = cluster.kill(2);
    cluster.start_node(config, store).await;
    cluster.put("after", "1").await;
    assert_eq!(cluster.wait_for_convergence().await.len(), 51);
}

/// Installing a snapshot can take a while if many old keys must be removed, so the sender may fail
/// in the meantime.
#[tokio::test(start_paused = true)]
async fn a_snapshot_is_installed_after_its_sender_has_failed() {
    let mut cluster = Cluster::start(3).await;
    cluster.put("removed", "1").await;
    cluster.wait_for_convergence().await;
    let leader = cluster.leader().await;
    let (config, store) = cluster.kill((leader + 1) % 3);
    let mut batch = WriteBatch::new();
    batch.remove("removed").set("k", "2");
    let leader = cluster.processes[cluster.leader().await].group();
    leader.propose(Arc::new(batch), ProposalPrecondition::Anything).await.unwrap();
    cluster.wait_for_convergence().await;
    for process in &cluster.processes {
        purge_all(process).await;
    }
    let slow = 3 * cluster.timing.election_max;
    let receiver = cluster.start_node(config, store).await;
    receiver.set_latencies(LatencyRanges { work: slow..=slow, ..DISK_LATENCIES });
    let receiver = receiver.group();
    let is_complete = || cluster.links().arrived.lock().get(&MessageKind::SnapshotEnd).copied();
    eventually(is_complete).await.expect("a snapshot comes");
    let sender = cluster.leader().await;
    cluster.kill(sender);
    // Wait long enough for the remaining node to start an election.
    tokio::time::sleep(Duration::from_millis(2 * cluster.timing.election_max)).await;
    assert!(receiver.status().purged.is_none(), "the installation is still under way");
    cluster.processes[1].set_latencies(DISK_LATENCIES);
    cluster.put("k", "3").await;
    let records = cluster.wait_for_convergence().await;
    assert_eq!(records, [(b"k".to_vec(), b"3".to_vec())].into());
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_contains_the_newest_members() {
    let mut cluster = Cluster::start(3).await;
    cluster.put("k", "1").await;
    cluster.wait_for_convergence().await;
    let leader = cluster.leader().await;
    let (config, store) = cluster.kill((leader + 1) % 3);
    // While one follower is down, a fourth node becomes a voter, and that change is then purged
    // from every log.
    let joining = cluster.add(4).await;
    let node = joining.id();
    let address = joining.address();
    let place = cluster.leader().await;
    let group = cluster.processes[place].group();
    let mut voters = cluster.voters();
    voters.insert(config.identity.node);
    let grown = cluster.processes[place].run(async move {
        group.add_learner(node, &address).await?;
        wait_caught_up(&group, node).await;
        group.set_voters(&voters).await
    });
    grown.await.unwrap();
    cluster.put("k", "2").await;
    cluster.wait_for_convergence().await;
    for process in &cluster.processes {
        purge_all(process).await;
    }
    cluster.start_node(config, store).await;
    cluster.wait_for_convergence().await;
    let returned = cluster.processes.last().unwrap();
    let knows = || {
        let members = returned.group().status().members;
        (members.len() == 4).then_some(())
    };
    eventually(knows).await.expect("it knows the fourth member");
}

#[tokio::test(start_paused = true)]
async fn only_applied_entries_are_purged() {
    let cluster = Cluster::start(1).await;
    let process = &cluster.processes[0];
    cluster.put("k", "1").await;
    let group = process.group();
    let purged = process.run(async move { group.purge(EntryIndex(u64::MAX)).await });
    purged.await.unwrap();
    let held = |count| {
        eventually(move || (process.group().status().retained_entries() == count).then_some(()))
    };
    held(0).await.expect("all is purged");
    cluster.put("k", "2").await;
    held(1).await.expect("the log goes on");
    assert_eq!(process.records()[&b"k"[..]], b"2");
}

/// If an entry is corrupt on the only voter, no intact copy of it exists. A new replica must
/// therefore be able to catch up without that entry.
#[tokio::test(start_paused = true)]
async fn a_new_replica_does_not_need_the_corrupt_entries_of_the_only_voter() {
    let mut cluster = Cluster::start(1).await;
    for number in 0..50 {
        cluster.put("k", &format!("<{number}>")).await;
    }
    // Restart the node so that none of its log is cached in memory.
    let (config, store) = cluster.kill(0);
    store.corrupt_records_containing(b"<30>");
    cluster.start_node(config, store).await;
    cluster.put("other", "1").await;
    let joining = cluster.add(4).await;
    let node = joining.id();
    let address = joining.address();
    let group = cluster.processes[0].group();
    let grown = cluster.processes[0].run(async move {
        group.add_learner(node, &address).await?;
        wait_caught_up(&group, node).await;
        group.set_voters(&[NodeId(1), NodeId(4)].into()).await
    });
    grown.await.unwrap();
    assert_eq!(cluster.wait_for_convergence().await[&b"k"[..]], b"<49>");
}

#[tokio::test(start_paused = true)]
async fn snapshots_become_more_urgent_with_each_missing_voter() {
    let mut cluster = Cluster::start(5).await;
    for urgency in [SnapshotUrgency::Routine, SnapshotUrgency::Degraded, SnapshotUrgency::Critical]
    {
        cluster.put("key", "2").await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let leader = cluster.leader().await;
        let group = cluster.processes[leader].group();
        assert_eq!(
            cluster.processes[leader].run(async move { group.snapshot_urgency() }).await,
            urgency
        );
        cluster.kill((leader + 1) % cluster.processes.len());
    }
}

#[tokio::test(start_paused = true)]
async fn all_members_know_what_an_absent_one_needs() {
    let mut cluster = Cluster::start(3).await;
    let needed_after_a_write = async |cluster: &Cluster| {
        cluster.put("key", "1").await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.processes.iter().map(|it| it.group().first_needed_index().0).collect::<Vec<_>>()
    };
    let first = needed_after_a_write(&cluster).await[0];
    let leader = cluster.leader().await;
    cluster.kill((leader + 1) % 3);
    assert_eq!(needed_after_a_write(&cluster).await, [first; 2]);
    purge_all(&cluster.processes[cluster.leader().await]).await;
    assert_eq!(needed_after_a_write(&cluster).await, [first + 2; 2], "it needs a snapshot");
}

#[tokio::test(start_paused = true)]
async fn nothing_is_kept_for_a_lost_leader_once_it_needs_a_snapshot() {
    let mut cluster = Cluster::start(3).await;
    let lost = cluster.leader().await;
    cluster.kill(lost);
    cluster.put("key", "1").await;
    let leader = &cluster.processes[cluster.leader().await];
    assert_eq!(leader.group().first_needed_index(), EntryIndex(0));
    purge_all(leader).await;
    assert!(Some(leader.group().first_needed_index()) > leader.group().status().last);
}
