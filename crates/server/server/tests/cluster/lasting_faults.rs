//! Tests persistent network faults over real connections. The simulation covers all variants of the
//! same faults.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use aryavarth_testkit::cluster::{LinkCondition, Network};
use aryavarth_testkit::{Connection, TestCluster, TimeoutPreset, eventually};

use crate::replicated::{connect, leader_and_followers, reply_text, run_command};

const REPLICATED: &[&str] = &["--replicated", "--admin-address", "127.0.0.1:9121"];

fn start_on(network: Network) -> TestCluster {
    TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Shipped)
        .with_args(REPLICATED)
        .with_network(network)
        .start_all()
}

/// Writes a 3 kB value through `node`, and returns the reply or the I/O error as text.
fn write(cluster: &TestCluster, node: usize) -> String {
    let connection = Connection::open(cluster.address(node));
    let reply =
        connection.and_then(|mut it| it.query(&["SET", "key", &"x".repeat(3_000), "EX", "999"]));
    reply.map_or_else(|error| error.to_string(), |reply| reply_text(&reply))
}

fn await_write(cluster: &TestCluster, node: usize) {
    eventually("no write succeeds", || write(cluster, node) == "OK");
}

fn await_risk(cluster: &TestCluster, node: usize, problem: &str) {
    cluster.await_status(node, problem, |it| {
        it["state"] == "at-risk" && it.to_string().contains(problem)
    });
}

fn is_ready(cluster: &TestCluster, node: usize) -> bool {
    let host = cluster.network().host_namespace(node);
    let mut stream =
        cluster.network().run_in_namespace(&host, || TcpStream::connect("127.0.0.1:9121").unwrap());
    stream.write_all(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    status.ends_with(b"200")
}

#[test]
#[ignore = "needs root"]
fn a_leader_whose_large_packets_are_lost_steps_down_until_they_arrive() {
    let cluster = start_on(Network::new(3));
    let [leader, follower, _] = leader_and_followers(&cluster);
    cluster.network().set_mtu(leader, 1_400);
    let begun = Instant::now();
    let reply = write(&cluster, leader);
    assert!(reply.starts_with("UNKNOWN"), "{reply}");
    await_write(&cluster, follower);
    eprintln!("writes succeed again after {:.1?}", begun.elapsed());
    eventually("the cause is not logged", || cluster.count_in_log(leader, "check the MTU") > 0);
    await_risk(&cluster, follower, "large packets lost");
    cluster.network().set_mtu(leader, 1_500);
    cluster.await_healthy();
}

#[test]
#[ignore = "needs root"]
fn a_leader_that_is_cut_off_answers_the_write_in_flight() {
    let cluster = start_on(Network::new(3));
    let [leader, one, other] = leader_and_followers(&cluster);
    let mut connection = connect(&cluster, leader);
    cluster.network().partition(&[(leader, one)]);
    cluster.network().cut_link(leader, other);
    let begun = Instant::now();
    let reply = run_command(&mut connection, "SET key value");
    eprintln!("{reply}, after {:.1?}", begun.elapsed());
    assert!(reply.starts_with("UNKNOWN") && begun.elapsed() < Duration::from_secs(5), "{reply}");
}

#[test]
#[ignore = "needs root"]
fn a_follower_without_a_link_to_its_leader_is_not_ready() {
    let cluster = start_on(Network::new(3));
    // Partition each follower in turn, because any of the three nodes may be leading the meta
    // group.
    for place in [1, 2] {
        let roles = leader_and_followers(&cluster);
        let leader = roles[0];
        let follower = roles[place];
        let third = roles[3 - place];
        eventually("not all are ready", || (0..3).all(|node| is_ready(&cluster, node)));
        cluster.network().partition(&[(leader, follower)]);
        eventually("the follower stays ready", || !is_ready(&cluster, follower));
        (0..3).for_each(|node| await_risk(&cluster, node, "unreachable for each other"));
        assert!(is_ready(&cluster, leader) && is_ready(&cluster, third));
        assert_eq!(write(&cluster, third), "OK");
        cluster.network().heal(&[(leader, follower)]);
        cluster.await_healthy();
    }
}

#[test]
#[ignore = "needs root"]
fn a_graceful_stop_waits_for_a_follower_behind_a_narrow_link() {
    let mut cluster = start_on(Network::with_proxies(3));
    let [leader, slow, fast] = leader_and_followers(&cluster);
    let lines = cluster.network().lines.as_ref().unwrap();
    [leader, fast]
        .into_iter()
        .for_each(|from| lines.set_condition(from, slow, LinkCondition::Narrow(250_000)));
    // Write 5 MB, which takes the slow follower 20 seconds to receive.
    let mut connection = connect(&cluster, leader);
    let value = "x".repeat(100_000);
    for number in 0..50 {
        assert_eq!(run_command(&mut connection, &format!("SET key:{number} {value}")), "OK");
    }
    await_risk(&cluster, leader, "behind");
    eventually("the follower stays ready", || !is_ready(&cluster, slow));
    assert_eq!(cluster.stop(fast), Some(0));
    assert_eq!(cluster.count_in_log(fast, "stop delayed"), 1);
    let stopped = Instant::now();
    await_write(&cluster, leader);
    eprintln!("first write {:.1?} after the stop", stopped.elapsed());
    assert!(stopped.elapsed() < Duration::from_secs(5));
}

fn restart_with_round_trips(round_trip: Duration, cluster_timeout: &str) {
    let mut cluster = start_on(Network::with_proxies(3));
    await_write(&cluster, 0);
    (0..3).for_each(|node| cluster.kill(node));
    cluster
        .network()
        .lines
        .as_ref()
        .unwrap()
        .set_all_conditions(LinkCondition::Late(round_trip / 2));
    let begun = Instant::now();
    for node in 0..3 {
        cluster.configure(node, &["--cluster-timeout", cluster_timeout]);
        cluster.start_process(node);
    }
    await_write(&cluster, 0);
    eprintln!("round trips of {round_trip:?}: first write after {:.1?}", begun.elapsed());
    (1..3).for_each(|node| await_write(&cluster, node));
    eventually("not all are ready", || (0..3).all(|node| is_ready(&cluster, node)));
    cluster.await_healthy();
}

#[test]
#[ignore = "needs root"]
fn restarted_nodes_take_writes_with_round_trips_of_half_a_second() {
    restart_with_round_trips(Duration::from_millis(500), "1s");
}

#[test]
#[ignore = "needs root"]
fn a_longer_cluster_timeout_permits_longer_round_trips() {
    restart_with_round_trips(Duration::from_millis(1_200), "3s");
}
