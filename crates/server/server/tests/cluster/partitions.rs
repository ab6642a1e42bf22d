//! Tests network partitions under load, with each node on its own virtual host. Clients can reach
//! all nodes during a partition, and some talk to only one node, so a deposed leader that serves
//! stale reads is detected.

use std::time::Duration;

use aryavarth_testkit::cluster::Network;
use aryavarth_testkit::{Connection, Reply, TestCluster, TimeoutPreset};

use crate::load::LoadGenerator;

/// Time limit for all shards to become available again. Failover takes at most two seconds on an
/// idle machine, but here several clusters and their clients share the machine.
const BOUND: Duration = Duration::from_secs(15);

/// How long a leader may serve reads without hearing from its followers, plus a safety margin.
const LEASE: Duration = Duration::from_millis(1500);

/// Asserts that a partitioned node rejects all up-to-date reads, whether it was the leader or a
/// follower for the key.
fn assert_silent(cluster: &TestCluster, node: usize) {
    let connections = (0..8).map(|number| {
        let mut connection = Connection::open(cluster.address(node)).unwrap();
        connection.send(&["GET", &format!("register:{number}")]).unwrap();
        connection
    });
    for mut connection in connections.collect::<Vec<_>>() {
        let reply = connection.read_reply().unwrap();
        let Reply::Error(error) = &reply else { panic!("cut off, node {node} says {reply:?}") };
        let refusals = ["CLUSTERDOWN", "TRYAGAIN", "MOVED"];
        assert!(refusals.iter().any(|refusal| error.starts_with(refusal)), "{error}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_partitioned_leader_stops_serving_and_the_majority_continues() {
    let network = Network::new(3);
    let cluster = TestCluster::new_unstarted(3, 4)
        .with_timeouts(TimeoutPreset::Shipped)
        .with_network(network)
        .start_all();
    let load = LoadGenerator::start(&cluster);
    load.wait_for_writes_to_all_keys(BOUND);
    let chief = cluster.busiest_leader();
    let pairs: Vec<_> =
        (0..3).filter(|other| *other != chief).map(|other| (chief, other)).collect();
    cluster.network().partition(&pairs);
    load.wait_for_writes_to_all_keys(BOUND);
    std::thread::sleep(LEASE);
    assert_silent(&cluster, chief);
    cluster.network().heal(&pairs);
    cluster.await_healthy();
    load.wait_for_writes_to_all_keys(BOUND);
    // Disconnect the leader from the network entirely, so that clients cannot reach it either.
    let chief = cluster.busiest_leader();
    cluster.network().disconnect_host(chief);
    load.wait_for_writes_to_all_keys(BOUND);
    cluster.network().reconnect_host(chief);
    load.stop_and_verify(&cluster);
}

#[test]
#[ignore = "needs root"]
fn the_cluster_survives_a_one_way_partition_of_the_leader() {
    let network = Network::new(3);
    let cluster = TestCluster::new_unstarted(3, 4)
        .with_timeouts(TimeoutPreset::Shipped)
        .with_network(network)
        .start_all();
    let load = LoadGenerator::start(&cluster);
    load.wait_for_writes_to_all_keys(BOUND);
    // Drop the leader's outgoing messages, while it still receives those of the other nodes.
    let chief = cluster.busiest_leader();
    let others: Vec<usize> = (0..3).filter(|other| *other != chief).collect();
    others.iter().for_each(|other| cluster.network().cut_link(chief, *other));
    load.wait_for_writes_to_all_keys(BOUND);
    others.iter().for_each(|other| cluster.network().restore_link(chief, *other));
    cluster.await_healthy();
    // Drop the leader's incoming messages, while the other nodes still receive the ones it sends.
    let chief = cluster.busiest_leader();
    let others: Vec<usize> = (0..3).filter(|other| *other != chief).collect();
    others.iter().for_each(|other| cluster.network().cut_link(*other, chief));
    load.wait_for_writes_to_all_keys(BOUND);
    others.iter().for_each(|other| cluster.network().restore_link(*other, chief));
    load.stop_and_verify(&cluster);
}

#[test]
#[ignore = "needs root"]
fn a_node_leads_if_a_majority_receives_its_messages() {
    let network = Network::new(5);
    let cluster = TestCluster::new_unstarted(5, 2)
        .with_timeouts(TimeoutPreset::Shipped)
        .with_network(network)
        .start_all();
    let reply = Connection::open(cluster.address(0)).unwrap().query(&[
        "CLUSTER",
        "REPLICATION-FACTOR",
        "5",
    ]);
    assert_eq!(reply.unwrap(), Reply::Simple("OK".to_owned()));
    cluster.await_status(0, "not every shard is on five nodes", |status| {
        let mut shards = status["shards"].as_array().unwrap().iter();
        status["state"] == "ok"
            && shards.all(|shard| shard["voters"].as_array().unwrap().len() == 5)
    });
    let load = LoadGenerator::start(&cluster);
    load.wait_for_writes_to_all_keys(BOUND);
    // Create a bridge partition: two halves cannot reach each other, but one node can reach both.
    let bridge = [(0, 3), (0, 4), (1, 3), (1, 4)];
    cluster.network().partition(&bridge);
    load.wait_for_writes_to_all_keys(BOUND);
    cluster.network().heal(&bridge);
    cluster.await_healthy();
    load.wait_for_writes_to_all_keys(BOUND);
    // The leader can reach only one node, which in turn can reach two more. Those three form a
    // majority and must elect a new leader, even though one of them still hears from the old
    // leader. The fifth node is isolated.
    let leader = cluster.busiest_leader();
    let others: Vec<usize> = (0..5).filter(|other| *other != leader).collect();
    let [alone, between, one, other] = others[..] else { panic!("{others:?}") };
    let line = [
        (leader, one),
        (leader, other),
        (leader, alone),
        (between, alone),
        (one, alone),
        (other, alone),
    ];
    cluster.network().partition(&line);
    load.wait_for_writes_to_all_keys(BOUND);
    std::thread::sleep(LEASE);
    assert_silent(&cluster, alone);
    cluster.network().heal(&line);
    load.stop_and_verify(&cluster);
}
