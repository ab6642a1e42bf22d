//! Tests for adding and removing voters and learners.

use std::collections::BTreeSet;
use std::time::Duration;

use aryavarth_replication::{Error, MemberRole, NodeId, ProposalPrecondition, Role};

use crate::harness::{Cluster, SHARD, batch, eventually, role, wait_caught_up};

async fn grow(cluster: &mut Cluster, number: u8) {
    let joining = cluster.add(number).await;
    let node = joining.id();
    let address = joining.address();
    let leader = &cluster.processes[cluster.leader().await];
    let group = leader.group();
    let voters = cluster.voters();
    let changed = leader.run(async move {
        group.add_learner(node, &address).await?;
        wait_caught_up(&group, node).await;
        group.set_voters(&voters).await
    });
    changed.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_fourth_node_catches_up_and_gets_a_vote() {
    let mut cluster = Cluster::start(3).await;
    for number in 0..100 {
        cluster.put(&format!("k{number}"), "1").await;
    }
    grow(&mut cluster, 4).await;
    assert_eq!(cluster.wait_for_convergence().await.len(), 100);
    let status = cluster.processes[cluster.leader().await].group().status();
    assert_eq!(status.members.len(), 4);
    assert!(!status.changing);
    assert!(status.members.iter().all(|member| member.role == MemberRole::Voter));
    // The remaining three of four voters still form a majority.
    let leader = cluster.leader().await;
    let other = (leader + 1) % 4;
    cluster.kill(other);
    cluster.put("with three", "1").await;
}

#[tokio::test(start_paused = true)]
async fn a_group_of_one_grows_to_three_and_loses_its_first_node() {
    let mut cluster = Cluster::start(1).await;
    cluster.put("k", "1").await;
    grow(&mut cluster, 2).await;
    grow(&mut cluster, 3).await;
    assert_eq!(cluster.wait_for_convergence().await.len(), 1);
    let leader = cluster.leader().await;
    let removed = cluster.processes[leader].id();
    let left: BTreeSet<NodeId> = cluster.voters().into_iter().filter(|id| *id != removed).collect();
    let group = cluster.processes[leader].group();
    let change = cluster.processes[leader].run(async move { group.set_voters(&left).await });
    change.await.unwrap();
    let gone = cluster.processes.remove(leader);
    // The removed node remains the leader until its removal is committed, and steps down soon
    // afterwards.
    eventually(|| (role(&gone) != Role::Leader).then_some(())).await.expect("it steps down");
    cluster.put("k", "2").await;
    assert_eq!(cluster.wait_for_convergence().await[&b"k"[..]], b"2");
    assert!(gone.group().lease().is_none());
}

#[tokio::test(start_paused = true)]
async fn only_voters_vote_and_only_the_leader_changes_members() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let lead = cluster.processes[leader].group();
    let follow = cluster.processes[(leader + 1) % 3].group();
    let stranger = [NodeId(1), NodeId(9)].into();
    let refused = lead.set_voters(&stranger).await;
    assert!(matches!(refused, Err(Error::Change { .. })), "{refused:?}");
    let refused = lead.set_voters(&BTreeSet::new()).await;
    assert!(matches!(refused, Err(Error::Change { .. })), "{refused:?}");
    let refused = follow.set_voters(&cluster.voters()).await;
    assert!(matches!(refused, Err(Error::NotLeader { leader: Some(_) })), "{refused:?}");
    let members = [(NodeId(1), cluster.processes[0].address())];
    assert!(matches!(lead.initialize(&members).await, Err(Error::Change { .. })));
}

/// A follower that was partitioned before another node was removed still regards that node as a
/// voter. The follower must not be able to win an election with the removed node's vote.
#[tokio::test(start_paused = true)]
async fn a_replica_that_returns_empty_votes_as_before() {
    let mut cluster = Cluster::start(3).await;
    cluster.put("k", "1").await;
    cluster.wait_for_convergence().await;
    let first = cluster.leader().await;
    cluster.processes.rotate_left(first);
    cluster.add(4).await;
    let [leader, behind, back, fourth] = &cluster.processes[..] else { unreachable!() };
    cluster.cut_links(behind, &[leader, fourth]);
    let group = leader.group();
    let node = fourth.id();
    let address = fourth.address();
    let voters: BTreeSet<NodeId> = [leader.id(), behind.id(), fourth.id()].into();
    let moved = leader.run(async move {
        group.add_learner(node, &address).await?;
        wait_caught_up(&group, node).await;
        group.set_voters(&voters).await
    });
    moved.await.unwrap();
    leader.group().propose(batch("k", "2"), ProposalPrecondition::Anything).await.unwrap();
    let node = back.node();
    back.run(async move {
        node.remove_group(SHARD).await.unwrap();
        node.create_group(SHARD).await.unwrap();
    })
    .await;
    cluster.cut_links(back, &[leader, fourth]);
    let led = async {
        while !behind.group().is_leader() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let led = tokio::time::timeout(Duration::from_secs(3), led).await;
    assert!(led.is_err(), "it leads without what was committed");
    cluster.restore_links();
    cluster.processes.remove(2);
    assert_eq!(cluster.wait_for_convergence().await[&b"k"[..]], b"2");
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_completes_a_membership_change() {
    let mut cluster = Cluster::start(3).await;
    cluster.put("k", "1").await;
    let first = cluster.leader().await;
    cluster.processes.rotate_left(first);
    cluster.add(4).await;
    let [old, next, leaving, joining] = &cluster.processes[..] else { unreachable!() };
    let group = old.group();
    let node = joining.id();
    let address = joining.address();
    let voters: BTreeSet<NodeId> = [old.id(), next.id(), joining.id()].into();
    let wanted = voters.clone();
    let begun = old.run(async move {
        group.add_learner(node, &address).await?;
        wait_caught_up(&group, node).await;
        // Polling once proposes the joint configuration. The future is then dropped, so nothing
        // proposes the second step.
        let mut change = group.set_voters(&wanted);
        let polled = tokio::time::timeout(Duration::ZERO, &mut change).await;
        Ok::<_, Error>(polled.is_err())
    });
    assert!(begun.await.unwrap(), "the change takes longer than no time");
    let to = next.id();
    let group = old.group();
    old.run(async move { group.transfer_leadership_to(to).await }).await.unwrap();
    eventually(|| next.group().is_leader().then_some(())).await.expect("it leads");
    let role = || {
        let status = next.group().status();
        let members = status.members.iter().map(|member| member.node).collect::<BTreeSet<_>>();
        (status.changing, members)
    };
    let half_done: BTreeSet<NodeId> = voters.iter().copied().chain([leaving.id()]).collect();
    let is_half_done = || (role() == (true, half_done.clone())).then_some(());
    eventually(is_half_done).await.unwrap_or_else(|| panic!("{:?}", role()));
    let group = next.group();
    next.run(async move { group.finish_joint_consensus().await }).await.unwrap();
    // The reported status can lag slightly behind the group's actual state.
    let is_whole = || (role() == (false, voters.clone())).then_some(());
    eventually(is_whole).await.unwrap_or_else(|| panic!("{:?}", role()));
    let group = next.group();
    next.run(async move { group.finish_joint_consensus().await })
        .await
        .expect("nothing is left to do");
}
