//! Tests clusters under load whose links between nodes are slow, lossy, broken or corrupt data.

use std::time::Duration;

use aryavarth_testkit::cluster::{Network, Weather};
use aryavarth_testkit::{TestCluster, Timeouts};

use crate::load::Load;

const BOUND: Duration = Duration::from_secs(20);

#[test]
#[ignore = "needs root"]
fn slow_lossy_and_breaking_lines_cost_time_only() {
    let network = Network::with_lines(3);
    let cluster = TestCluster::plan(3, 4).timeouts(Timeouts::Shipped).on(network).begun();
    let load = Load::start(&cluster);
    load.await_all_written(BOUND);
    let lines = cluster.network().lines.as_ref().unwrap();
    for weather in [
        Weather::Late(Duration::from_millis(40)),
        Weather::Narrow(200_000),
        Weather::Lossy(40),
        Weather::Breaking(60),
    ] {
        lines.set_all(weather);
        load.await_all_written(BOUND);
        load.await_more(100);
    }
    lines.set_all(Weather::Clear);
    load.judge(&cluster);
}

#[test]
#[ignore = "needs root"]
fn the_others_go_on_when_lines_die_in_one_direction() {
    let network = Network::with_lines(3);
    let cluster = TestCluster::plan(3, 4).timeouts(Timeouts::Shipped).on(network).begun();
    let load = Load::start(&cluster);
    load.await_all_written(BOUND);
    let lines = cluster.network().lines.as_ref().unwrap();
    let chief = cluster.chief();
    let others: Vec<usize> = (0..3).filter(|other| *other != chief).collect();
    // Drop the leader's requests to the other nodes, while their requests still reach it.
    others.iter().for_each(|other| lines.set(chief, *other, Weather::Dead));
    load.await_all_written(BOUND);
    lines.set_all(Weather::Clear);
    cluster.await_healthy();
    let chief = cluster.chief();
    let others: Vec<usize> = (0..3).filter(|other| *other != chief).collect();
    others.iter().for_each(|other| lines.set(*other, chief, Weather::Dead));
    load.await_all_written(BOUND);
    // Cut the link between two nodes, both of which can still reach the third.
    lines.set_all(Weather::Clear);
    lines.set(0, 1, Weather::Dead);
    lines.set(1, 0, Weather::Dead);
    load.await_all_written(BOUND);
    lines.set_all(Weather::Clear);
    load.judge(&cluster);
}

#[test]
#[ignore = "needs root"]
fn bits_that_were_turned_on_the_way_are_noticed() {
    let network = Network::with_lines(3);
    let cluster = TestCluster::plan(3, 4).timeouts(Timeouts::Shipped).on(network).begun();
    let load = Load::start(&cluster);
    load.await_all_written(BOUND);
    let lines = cluster.network().lines.as_ref().unwrap();
    lines.set_all(Weather::Noisy(100));
    load.await_more(1500);
    // Break all connections. A corrupted frame header can leave a connection unusable without
    // either side noticing, and non-streaming requests on it would hang until it breaks.
    lines.set_all(Weather::Breaking(1));
    std::thread::sleep(Duration::from_secs(1));
    lines.set_all(Weather::Clear);
    assert!(lines.turned() > 10, "{} bits", lines.turned());
    load.judge(&cluster);
}
