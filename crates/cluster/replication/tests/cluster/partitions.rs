//! Tests for complete and partial network partitions.

use std::time::Duration;

use aryavarth_replication::ProposalPrecondition;
use tokio::time::Instant;

use crate::harness::{Cluster, Process, TIMEOUT, batch, eventually};

#[tokio::test(start_paused = true)]
async fn two_of_five_are_no_majority() {
    let mut cluster = Cluster::start(5).await;
    cluster.put("k", "1").await;
    cluster.wait_for_convergence().await;
    let leader = cluster.leader().await;
    let keep = cluster.processes.remove(leader);
    for _ in 0..3 {
        cluster.kill(0);
    }
    let committed = keep.group().status().committed;
    let proposal = keep.group().propose(batch("k", "2"), ProposalPrecondition::Anything);
    let outcome = tokio::time::timeout(Duration::from_secs(2), proposal).await;
    assert!(!matches!(outcome, Ok(Ok(_))), "acknowledged by two of five");
    assert_eq!(keep.group().status().committed, committed);
    assert_eq!(keep.records()[&b"k"[..]], b"1");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_reaches_a_minority_is_replaced() {
    // One of five nodes is down, and the leader can reach only one of the others. The remaining two
    // nodes need that node's vote to elect a new leader.
    let mut cluster = Cluster::start(5).await;
    cluster.put("k", "1").await;
    let leader = cluster.leader().await;
    cluster.kill((leader + 1) % 5);
    let leader = cluster.leader().await;
    let old = cluster.processes[leader].id();
    let far = [&cluster.processes[(leader + 2) % 4], &cluster.processes[(leader + 3) % 4]];
    cluster.cut_links(&cluster.processes[leader], &far);
    let other = || {
        let leads = |process: &&Process| process.group().is_leader() && process.id() != old;
        cluster.processes.iter().find(leads)
    };
    let next = eventually(other).await.expect("another one is elected");
    next.group().propose(batch("k", "2"), ProposalPrecondition::Anything).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_isolated_leader_returns_without_an_election() {
    let cluster = Cluster::start(3).await;
    cluster.put("k", "1").await;
    let place = cluster.leader().await;
    let old = &cluster.processes[place];
    let others = [&cluster.processes[(place + 1) % 3], &cluster.processes[(place + 2) % 3]];
    cluster.cut_links(old, &others);
    // The isolated leader may still accept a write, but can never acknowledge it.
    let lost = old.group().propose(batch("k", "lost"), ProposalPrecondition::Anything);
    let next = eventually(|| others.iter().find(|other| other.group().is_leader()));
    let next = next.await.expect("the others elect a leader");
    next.group().propose(batch("k", "2"), ProposalPrecondition::Anything).await.unwrap();
    let term = next.group().status().leadership.term;
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.restore_links();
    assert_eq!(cluster.wait_for_convergence().await[&b"k"[..]], b"2");
    let lost = tokio::time::timeout(TIMEOUT, lost).await.expect("it is answered");
    assert!(lost.is_err(), "{lost:?}");
    assert_eq!(next.group().status().leadership.term, term);
    assert!(next.group().is_leader());
}

#[tokio::test(start_paused = true)]
async fn a_restarted_follower_respects_the_lease_of_its_leader() {
    let mut cluster = Cluster::start(3).await;
    for _ in 0..3 {
        cluster.put("k", "1").await;
        let leader = cluster.leader().await;
        let first = (leader + 1) % 3;
        let second = (leader + 2) % 3;
        cluster.cut_links(&cluster.processes[leader], &[&cluster.processes[first]]);
        let lead = cluster.processes[leader].group();
        let rival = cluster.processes[first].group();
        tokio::time::sleep(Duration::from_millis(600)).await;
        let (config, store) = cluster.kill(second);
        cluster.start_node(config, store).await;
        let until = Instant::now() + Duration::from_secs(1);
        while Instant::now() < until {
            if rival.is_leader() {
                assert!(lead.lease().is_none(), "two nodes would answer reads");
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        cluster.restore_links();
    }
}
