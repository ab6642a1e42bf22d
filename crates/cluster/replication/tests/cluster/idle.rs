//! Tests for nodes with many groups that receive no writes.

use std::time::Duration;

use aryavarth_replication::testing::SimStore;
use aryavarth_replication::{Group, ShardId, Timing};
use tokio::time::sleep;

use crate::harness::{Cluster, Process, SHARD, eventually};

const GROUPS: u16 = 128;

/// Starts three nodes with the given number of idle groups, all led by the first node.
async fn idle_cluster(groups: u16) -> Cluster {
    let mut cluster = Cluster::without_nodes(Timing::default());
    for number in 1..=3 {
        cluster.start_node(cluster.config(number), SimStore::with_large_segments(SHARD)).await;
    }
    let members: Vec<_> = cluster.processes.iter().map(|it| (it.id(), it.address())).collect();
    for process in cluster.processes.iter().rev() {
        let node = process.node();
        let members = members.clone();
        let create = async move {
            for shard in (1..=groups).map(ShardId) {
                let group = node.create_group(shard).await.unwrap();
                if group.node() == members[0].0 {
                    group.initialize(&members).await.unwrap();
                }
            }
        };
        process.run(create).await;
    }
    await_idle(&cluster).await;
    cluster
}

async fn await_idle(cluster: &Cluster) {
    let periods = || cluster.processes.iter().try_for_each(|it| it.node().idle_period().map(drop));
    eventually(periods).await.expect("all groups become idle");
}

/// Returns the term of each group for which the node holds a lease.
fn leases(process: &Process) -> Vec<u64> {
    process.node().groups().iter().filter_map(Group::lease).map(|lease| lease.term.0).collect()
}

#[tokio::test(start_paused = true)]
async fn idle_groups_keep_their_leases_with_few_messages_and_no_steps() {
    let cluster = idle_cluster(GROUPS).await;
    let periods = || Vec::from_iter(cluster.processes.iter().map(|it| it.node().idle_period()));
    let before = periods();
    *cluster.links().heartbeats.lock() = 0;
    sleep(Duration::from_millis(20 * cluster.timing.heartbeat)).await;
    assert!(*cluster.links().heartbeats.lock() <= 21 * 2 * u64::from(GROUPS / 64));
    assert_eq!(leases(&cluster.processes[0]), [1; GROUPS as usize]);
    let silence = cluster.processes[0].group().status().members[1].silent_for.unwrap();
    assert!(silence <= Duration::from_millis(2 * cluster.timing.heartbeat));
    assert_eq!(periods(), before);
    cluster.put("key", "value").await;
    assert_eq!(cluster.wait_for_convergence().await.len(), 1);
}

/// With the network delay used here, the two followers send pre-votes simultaneously in a fifth of
/// the groups.
#[tokio::test(start_paused = true)]
async fn each_group_replaces_a_lost_leader_in_one_election_and_is_idle_again() {
    let mut cluster = idle_cluster(GROUPS).await;
    *cluster.links().delay.lock() = Duration::from_millis(30);
    cluster.kill(0);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(Vec::from_iter(cluster.processes.iter().flat_map(leases)), [2; GROUPS as usize]);
    await_idle(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_stopped_replica_renews_no_lease_though_its_node_answers() {
    let cluster = idle_cluster(3).await;
    for follower in &cluster.processes[1..] {
        follower.node().stop_group(ShardId(2)).await.unwrap();
    }
    sleep(Duration::from_millis(cluster.timing.election_max)).await;
    let groups = cluster.processes[0].node().groups();
    assert_eq!(Vec::from_iter(groups.iter().map(|it| it.lease().is_some())), [true, false, true]);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_returns_to_an_idle_group_catches_up() {
    let mut cluster = idle_cluster(1).await;
    let (config, store) = cluster.kill(2);
    cluster.put("key", "value").await;
    await_idle(&cluster).await;
    cluster.start_node(config, store).await;
    assert_eq!(cluster.wait_for_convergence().await.len(), 1);
}
