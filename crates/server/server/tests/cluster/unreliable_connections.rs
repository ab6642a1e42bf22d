//! Tests a cluster under load while the links between its nodes are slow, lose packets, break, or
//! corrupt data.

use std::time::Duration;

use aryavarth_testkit::cluster::{LinkCondition, Network};
use aryavarth_testkit::{TestCluster, TimeoutPreset};

use crate::load::LoadGenerator;

const BOUND: Duration = Duration::from_secs(20);

#[test]
#[ignore = "needs root"]
fn slow_lossy_and_breaking_links_only_add_latency() {
    let network = Network::with_proxies(3);
    let cluster = TestCluster::new_unstarted(3, 4)
        .with_timeouts(TimeoutPreset::Shipped)
        .with_network(network)
        .start_all();
    let load = LoadGenerator::start(&cluster);
    load.wait_for_writes_to_all_keys(BOUND);
    let lines = cluster.network().lines.as_ref().unwrap();
    for weather in [
        LinkCondition::Late(Duration::from_millis(40)),
        LinkCondition::Narrow(200_000),
        LinkCondition::Lossy(40),
        LinkCondition::Breaking(60),
    ] {
        lines.set_all_conditions(weather);
        load.wait_for_writes_to_all_keys(BOUND);
        load.await_replies(100);
    }
    lines.set_all_conditions(LinkCondition::Clear);
    load.stop_and_verify(&cluster);
}

#[test]
#[ignore = "needs root"]
fn the_cluster_survives_one_way_link_failures() {
    let network = Network::with_proxies(3);
    let cluster = TestCluster::new_unstarted(3, 4)
        .with_timeouts(TimeoutPreset::Shipped)
        .with_network(network)
        .start_all();
    let load = LoadGenerator::start(&cluster);
    load.wait_for_writes_to_all_keys(BOUND);
    let lines = cluster.network().lines.as_ref().unwrap();
    let chief = cluster.busiest_leader();
    let others: Vec<usize> = (0..3).filter(|other| *other != chief).collect();
    // Drop the leader's requests to the other nodes, while their requests still reach it.
    others.iter().for_each(|other| lines.set_condition(chief, *other, LinkCondition::Dead));
    load.wait_for_writes_to_all_keys(BOUND);
    lines.set_all_conditions(LinkCondition::Clear);
    cluster.await_healthy();
    let chief = cluster.busiest_leader();
    let others: Vec<usize> = (0..3).filter(|other| *other != chief).collect();
    others.iter().for_each(|other| lines.set_condition(*other, chief, LinkCondition::Dead));
    load.wait_for_writes_to_all_keys(BOUND);
    // Cut the link between two nodes, both of which can still reach the third.
    lines.set_all_conditions(LinkCondition::Clear);
    lines.set_condition(0, 1, LinkCondition::Dead);
    lines.set_condition(1, 0, LinkCondition::Dead);
    load.wait_for_writes_to_all_keys(BOUND);
    lines.set_all_conditions(LinkCondition::Clear);
    load.stop_and_verify(&cluster);
}

#[test]
#[ignore = "needs root"]
fn bits_flipped_in_transit_are_detected() {
    let network = Network::with_proxies(3);
    let cluster = TestCluster::new_unstarted(3, 4)
        .with_timeouts(TimeoutPreset::Shipped)
        .with_network(network)
        .start_all();
    let load = LoadGenerator::start(&cluster);
    load.wait_for_writes_to_all_keys(BOUND);
    let lines = cluster.network().lines.as_ref().unwrap();
    lines.set_all_conditions(LinkCondition::Noisy(100));
    load.await_replies(1500);
    // Break all connections. A corrupted frame header can leave a connection unusable without
    // either side noticing, and non-streaming requests on it would hang until it breaks.
    lines.set_all_conditions(LinkCondition::Breaking(1));
    std::thread::sleep(Duration::from_secs(1));
    lines.set_all_conditions(LinkCondition::Clear);
    assert!(lines.flipped_bit_count() > 10, "{} bits", lines.flipped_bit_count());
    load.stop_and_verify(&cluster);
}
