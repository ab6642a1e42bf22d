//! Tests that elections and leadership transfers never lose an acknowledged write.

use std::ops::RangeInclusive;
use std::time::Duration;

use aryavarth_replication::{Error, ProposalPrecondition, ReadPolicy, Role, Term, Timing};
use tokio::time::Instant;

use crate::harness::{Cluster, SHARD, TIMEOUT, batch, eventually, role};

/// Time in milliseconds from the start of an election until the test observes a write by the new
/// leader. It covers four round trips, four syncs and one polling interval of `eventually`.
const TAKEOVER: u64 = 4 * 2 + 4 * 2 + 10;

#[track_caller]
fn assert_took(since: Instant, millis: RangeInclusive<u64>) {
    let took = u64::try_from(since.elapsed().as_millis()).unwrap();
    assert!(millis.contains(&took), "{took} ms instead of {millis:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_batches_from_several_threads_reach_all_replicas() {
    propose_a_thousand_batches(&Cluster::start_with_sockets(3).await).await;
}

#[tokio::test(start_paused = true)]
async fn many_entries_share_a_sync() {
    let cluster = Cluster::start(3).await;
    let store = &cluster.processes[cluster.leader().await].store;
    let before = store.sync_count();
    propose_a_thousand_batches(&cluster).await;
    let syncs = store.sync_count() - before;
    // Most of these syncs come from creating new segments, which are tiny in this test.
    assert!(syncs < 150, "{syncs} syncs");
}

async fn propose_a_thousand_batches(cluster: &Cluster) {
    let leader = &cluster.processes[cluster.leader().await];
    let tasks: Vec<_> = (0..8)
        .map(|task| {
            let group = leader.group();
            tokio::spawn(async move {
                let waiting: Vec<_> = (0..125)
                    .map(|number| {
                        let key = format!("{task}-{number}");
                        group.propose(batch(&key, "value"), ProposalPrecondition::Anything)
                    })
                    .collect();
                let mut last = None;
                for outcome in waiting {
                    let index = outcome.await.unwrap();
                    assert!(Some(index) > last, "proposals keep their order");
                    last = Some(index);
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    let records = cluster.wait_for_convergence().await;
    assert_eq!(records.len(), 1000);
    let caught_up = || Some(leader.group().status()).filter(|status| status.apply_lag() == 0);
    let status = eventually(caught_up).await.expect("all that is committed is applied");
    assert!(status.retained_entries() >= 1000);
    assert_eq!(status.members.len(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_killed_leader_is_replaced_and_nothing_acknowledged_is_lost() {
    let mut cluster = Cluster::start(3).await;
    for number in 0..50 {
        cluster.put(&format!("before-{number}"), "1").await;
    }
    let leader = cluster.leader().await;
    let group = cluster.processes[leader].group();
    // The leader dies with later writes in flight.
    let mut in_flight = Vec::new();
    for number in 0..20 {
        tokio::time::sleep(Duration::from_millis(1)).await;
        let key = format!("flight-{number}");
        in_flight.push((group.propose(batch(&key, "1"), ProposalPrecondition::Anything), key));
    }
    let killed = Instant::now();
    let (config, store) = cluster.kill(leader);
    cluster.put("after", "1").await;
    let Timing { election_min, election_max, .. } = cluster.timing;
    let lease = election_max;
    assert_took(killed, lease + election_min..=lease + election_max + TAKEOVER);
    let records = cluster.wait_for_convergence().await;
    for number in 0..50 {
        assert!(records.contains_key(format!("before-{number}").as_bytes()), "{number}");
    }
    let mut acknowledged = 0;
    for (outcome, key) in in_flight {
        match outcome.await {
            Ok(_) => {
                assert!(records.contains_key(key.as_bytes()), "{key}");
                acknowledged += 1;
            }
            Err(error) => assert!(error.is_outcome_unknown(), "{error}"),
        }
    }
    assert!((1..20).contains(&acknowledged), "{acknowledged}");
    // The old leader restarts without its unsynced writes and converges with the other replicas.
    cluster.start_node(config, store).await;
    cluster.put("again", "1").await;
    let records = cluster.wait_for_convergence().await;
    assert!(records.contains_key(&b"again"[..]));
}

#[tokio::test(start_paused = true)]
async fn a_prompt_election_follows_the_lease_without_an_election_timeout() {
    let slow = Timing {
        heartbeat: 200,
        election_min: 2_900,
        election_max: 3_000,
        ..Timing::for_local_tests()
    };
    let mut cluster = Cluster::start_with(3, slow.with_fast_elections()).await;
    cluster.put("before", "1").await;
    let leader = cluster.leader().await;
    let killed = Instant::now();
    cluster.kill(leader);
    cluster.put("after", "1").await;
    // The lease started with the last write. The first follower starts an election one `turn`
    // interval after the lease expires.
    let lease = slow.election_max;
    let turn = slow.heartbeat / 2;
    assert_took(killed, lease + turn..=lease + turn + TAKEOVER);
}

#[tokio::test(start_paused = true)]
async fn all_nodes_recover_from_a_simultaneous_power_failure() {
    let mut cluster = Cluster::start(3).await;
    for number in 0..20 {
        cluster.put(&format!("k{number}"), "1").await;
    }
    let lives: Vec<_> = (0..3).map(|_| cluster.kill(0)).collect();
    for (config, store) in lives {
        cluster.start_node(config, store).await;
    }
    cluster.put("after", "1").await;
    let records = cluster.wait_for_convergence().await;
    assert_eq!(records.len(), 21);
}

#[tokio::test(start_paused = true)]
async fn a_leadership_transfer_needs_no_election_timeout() {
    let cluster = Cluster::start(3).await;
    cluster.put("k", "1").await;
    let leader = cluster.leader().await;
    let old = cluster.processes[leader].group();
    let next = &cluster.processes[(leader + 1) % 3];
    let before = Instant::now();
    let transferring = old.clone();
    let to = next.id();
    cluster.processes[leader]
        .run(async move { transferring.transfer_leadership_to(to).await })
        .await
        .unwrap();
    eventually(|| next.group().is_leader().then_some(())).await.expect("it leads");
    assert_took(before, 0..=TAKEOVER);
    assert!(old.lease().is_none());
    let refused = old.propose(batch("k", "2"), ProposalPrecondition::Anything).await;
    assert!(
        matches!(refused, Err(Error::NotLeader { leader: Some(ref l) }) if l.node == next.id())
    );
    cluster.put("k", "3").await;
    assert_eq!(cluster.wait_for_convergence().await[&b"k"[..]], b"3");
}

#[tokio::test(start_paused = true)]
async fn a_leader_continues_after_a_failed_transfer() {
    let cluster = Cluster::start(3).await;
    cluster.put("k", "1").await;
    let leader = cluster.leader().await;
    let old = &cluster.processes[leader];
    let others = [&cluster.processes[(leader + 1) % 3], &cluster.processes[(leader + 2) % 3]];
    let term = old.group().status().leadership.term;
    cluster.cut_links(others[0], &[old, others[1]]);
    let before = Instant::now();
    let group = old.group();
    let to = others[0].id();
    let refused = old.run(async move { group.transfer_leadership_to(to).await }).await;
    assert!(matches!(refused, Err(Error::TransferTimedOut { node }) if node == to), "{refused:?}");
    let leads = eventually(|| old.group().is_leader().then_some(())).await;
    leads.expect("it leads on");
    // Expect the transfer timeout, followed immediately by an election.
    let limit = cluster.timing.election_min;
    assert_took(before, limit..=limit + TAKEOVER);
    let now = old.group().status().leadership.term;
    assert!(now > term, "what was asked to lead may still read the request");
    let written = old.group().propose(batch("k", "2"), ProposalPrecondition::Anything).await;
    assert!(written.is_ok(), "{written:?}");
    cluster.restore_links();
    cluster.put("k", "3").await;
    assert_eq!(cluster.wait_for_convergence().await[&b"k"[..]], b"3");
}

#[tokio::test(start_paused = true)]
async fn a_graceful_shutdown_transfers_leadership() {
    let mut cluster = Cluster::start(3).await;
    cluster.put("k", "1").await;
    let leader = cluster.leader().await;
    let stopping = cluster.processes.remove(leader);
    let node = stopping.node();
    let term = stopping.group().status().leadership.term;
    let before = Instant::now();
    stopping.run(async move { node.shutdown().await }).await;
    let next = cluster.leader().await;
    assert_took(before, 0..=TAKEOVER);
    let now = cluster.processes[next].group().status().leadership;
    assert_eq!(now.term, Term(term.0 + 1), "one election, and no lost time");
    assert_eq!(role(&stopping), Role::Stopped);
    assert!(
        stopping.group().watch_leadership().has_changed().is_err(),
        "watchers would wait for ever"
    );
    let lost = stopping.group().propose(batch("k", "2"), ProposalPrecondition::Anything).await;
    assert!(lost.is_err());
    cluster.put("k", "3").await;
}

#[tokio::test(start_paused = true)]
async fn a_proposal_of_an_earlier_term_is_refused() {
    let cluster = Cluster::start(1).await;
    let leader = cluster.processes[cluster.leader().await].group();
    let term = leader.status().leadership.term;
    assert!(leader.propose(batch("k", "1"), ProposalPrecondition::Term(term)).await.is_ok());
    let earlier = ProposalPrecondition::Term(Term(term.0 - 1));
    let refused = leader.propose(batch("k", "2"), earlier).await;
    assert!(matches!(refused, Err(Error::NotLeader { .. })), "{refused:?}");
    assert_eq!(cluster.processes[0].records()[&b"k"[..]], b"1");
}

#[tokio::test(start_paused = true)]
async fn reads_are_answered_by_lease_and_by_read_index() {
    let cluster = Cluster::start(3).await;
    let written = cluster.put("k", "1").await;
    let leader = cluster.leader().await;
    let group = cluster.processes[leader].group();
    let lease = eventually(|| group.lease()).await.expect("a leader has a lease");
    assert!(lease.is_valid());
    for policy in [ReadPolicy::Lease, ReadPolicy::ReadIndex] {
        let group = group.clone();
        let seen = cluster.processes[leader].run(async move { group.read_barrier(policy).await });
        seen.await.unwrap();
        let follower = cluster.processes[(leader + 1) % 3].group();
        let refused = follower.read_barrier(policy).await;
        assert!(matches!(refused, Err(Error::NotLeader { leader: Some(_) })), "{refused:?}");
    }
    let follower = &cluster.processes[(leader + 1) % 3];
    assert!(follower.group().lease().is_none());
    // A follower can also serve the read once it has applied the leader's read index.
    let index =
        cluster.processes[leader].run(async move { group.read_index().await }).await.unwrap();
    assert!(index >= written);
    follower.group().wait_applied(index, TIMEOUT).await.unwrap();
    assert_eq!(follower.records()[&b"k"[..]], b"1");
}

#[tokio::test(start_paused = true)]
async fn a_restarted_leader_does_not_continue_its_old_term() {
    // A restarted leader may have lost entries that it already sent, so it must not reuse their
    // ids.
    let mut cluster = Cluster::start(1).await;
    cluster.put("k", "1").await;
    let before = cluster.processes[0].group().status().leadership.term;
    let (config, store) = cluster.kill(0);
    cluster.start_node(config, store).await;
    cluster.put("k", "2").await;
    assert!(cluster.processes[0].group().status().leadership.term > before);
}

/// If the restored follower never caught up, its shards would be one replica short, and the next
/// node failure would make them unavailable.
#[tokio::test(start_paused = true)]
async fn a_follower_with_a_restored_old_disk_catches_up() {
    let mut cluster = Cluster::start(3).await;
    cluster.put("k", "before").await;
    cluster.wait_for_convergence().await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let older = cluster.processes[follower].store.after_crash(SHARD);
    for number in 0..20 {
        cluster.put("k", &number.to_string()).await;
    }
    cluster.wait_for_convergence().await;
    let leading = cluster.processes[leader].group();
    let (config, _) = cluster.kill(follower);
    cluster.start_node(config, older).await;
    assert_eq!(cluster.wait_for_convergence().await[&b"k"[..]], b"19");
    assert!(leading.is_leader(), "it minds nothing");
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_majority_refuses_writes() {
    let mut cluster = Cluster::start(3).await;
    cluster.put("k", "1").await;
    let leader = cluster.leader().await;
    let keep = cluster.processes.remove(leader);
    cluster.kill(0);
    cluster.kill(0);
    let group = keep.group();
    tokio::time::sleep(Duration::from_millis(cluster.timing.election_max)).await;
    assert_eq!(group.lease(), None);
    let read = group.read_barrier(ReadPolicy::ReadIndex).await;
    assert!(matches!(read, Err(Error::Timeout | Error::NotLeader { .. })), "{read:?}");
    let refused = group.propose(batch("k", "2"), ProposalPrecondition::Anything).await;
    assert!(matches!(refused, Err(Error::QuorumLost | Error::NotLeader { .. })), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_failed_sync_stops_and_the_others_continue() {
    let mut cluster = Cluster::start(3).await;
    cluster.put("k", "1").await;
    let leader = cluster.leader().await;
    let failing = cluster.processes.remove(leader);
    failing.store.fail_syncs();
    let outcome = failing.group().propose(batch("k", "2"), ProposalPrecondition::Anything);
    // The leader's sync fails before the followers' responses arrive, but the followers do store
    // the entry.
    let error = outcome.await.unwrap_err();
    assert!(error.is_outcome_unknown(), "{error}");
    eventually(|| failing.node().storage_failure()).await.expect("the failure is known");
    eventually(|| (role(&failing) == Role::Stopped).then_some(())).await.expect("it stops");
    assert!(!failing.group().is_stopped_by_full_disk());
    let refused = failing.group().propose(batch("k", "3"), ProposalPrecondition::Anything).await;
    assert!(refused.is_err());
    cluster.put("after", "1").await;
    assert_eq!(cluster.wait_for_convergence().await[&b"k"[..]], b"2");
}

#[tokio::test(start_paused = true)]
async fn a_replica_reports_that_a_full_disk_stopped_it() {
    let cluster = Cluster::start(1).await;
    cluster.put("k", "1").await;
    let process = &cluster.processes[0];
    process.store.fill_disk();
    let group = process.group();
    let value = "x".repeat(200);
    for key in 0..10_000 {
        if group
            .propose(batch(&key.to_string(), &value), ProposalPrecondition::Anything)
            .await
            .is_err()
        {
            break;
        }
    }
    assert_eq!(role(process), Role::Stopped);
    assert!(group.is_stopped_by_full_disk());
}

#[tokio::test(start_paused = true)]
async fn one_node_serves_several_shards_with_one_sync() {
    let cluster = Cluster::start(1).await;
    let process = &cluster.processes[0];
    let mut groups = vec![process.group()];
    for shard in 2..=8 {
        let node = process.node();
        let members = [(process.id(), process.address())];
        let made = process.run(async move {
            let group = node.create_group(aryavarth_replication::ShardId(shard)).await?;
            group.initialize(&members).await?;
            Ok::<_, Error>(group)
        });
        groups.push(made.await.unwrap());
    }
    for group in &groups {
        eventually(|| group.is_leader().then_some(())).await.expect("it leads");
    }
    let before = process.store.sync_count();
    let waiting: Vec<_> = (0..50)
        .flat_map(|number| {
            groups.iter().map(move |group| {
                group.propose(batch(&format!("k{number}"), "1"), ProposalPrecondition::Anything)
            })
        })
        .collect();
    for outcome in waiting {
        outcome.await.unwrap();
    }
    assert!(process.store.sync_count() - before < 100, "400 entries of 8 shards share syncs");
    assert_eq!(process.node().groups().len(), 8);
    assert!(matches!(
        process.node().create_group(SHARD).await,
        Err(Error::ShardExists { shard: SHARD })
    ));
    let node = process.node();
    process.run(async move { node.remove_group(SHARD).await }).await.unwrap();
    assert!(matches!(process.node().group(SHARD), Err(Error::NoSuchShard { shard: SHARD })));
}
