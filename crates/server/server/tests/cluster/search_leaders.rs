//! Tests that nodes with complete search indexes are preferred as leaders. A node that is still
//! building its indexes may lead only if no such node is eligible.

use std::time::{Duration, Instant};

use aryavarth_testkit::{Connection, TestCluster, TimeoutPreset, eventually, free_port};

use crate::replicated::{assert_replies, connect, leader_and_followers, run_command};

/// How long the test keeps creating indexes. This creates enough of them that, on any machine,
/// rebuilding them takes longer than a leadership transfer.
const BUILD_TIME: Duration = Duration::from_secs(20);
const DOCUMENTS: usize = 200;
const ELECTED: &str = "elected leader (term";

/// Writes the test documents, and then keeps creating indexes over them for up to `BUILD_TIME`.
/// Returns the number of indexes created.
fn fill(cluster: &TestCluster, leader: usize) -> usize {
    let mut client = connect(cluster, leader);
    for key in 0..DOCUMENTS {
        let words: Vec<_> = (0..5000).map(|word| format!("words{}", word % 50)).collect();
        assert_replies(&mut client, &[(&format!("HSET {key} text {}", words.join(",")), "1")]);
    }
    let begun = Instant::now();
    let mut count = 0;
    while begun.elapsed() < BUILD_TIME && count < 500 {
        assert_replies(&mut client, &[(&format!("FT.CREATE {count} SCHEMA text TEXT"), "OK")]);
        count += 1;
        (0..3).for_each(|node| await_built(cluster, node, count));
    }
    count
}

fn built(cluster: &TestCluster, node: usize) -> usize {
    run_command(&mut connect(cluster, node), "INFO search").matches("percent=100").count()
}

fn await_built(cluster: &TestCluster, node: usize, indexes: usize) {
    eventually("the indexes are not built", || built(cluster, node) == indexes);
}

fn restart_without_indexes(cluster: &mut TestCluster, node: usize) {
    cluster.kill(node);
    start_without_indexes(cluster, node);
}

fn start_without_indexes(cluster: &mut TestCluster, node: usize) {
    let files = cluster.store_path(node).join("segments/search-checkpoint");
    if files.exists() {
        std::fs::remove_file(files).unwrap();
    }
    cluster.start_node(node);
    cluster.await_healthy();
}

fn await_leader(cluster: &TestCluster, node: usize) {
    let leads = || run_command(&mut connect(cluster, node), "ROLE").starts_with("[master");
    eventually("the ready node does not lead", leads);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn leadership_goes_to_nodes_whose_indexes_are_ready() {
    let mut cluster = TestCluster::new_unstarted(3, None).with_timeouts(TimeoutPreset::Short);
    let host = cluster.address(0).rsplit_once(':').unwrap().0.to_owned();
    let ports = [(); 3].map(|()| free_port(&host).to_string());
    for (node, port) in ports.iter().enumerate() {
        cluster.configure(node, &["--replicated", "--sentinel-port", port]);
    }
    let mut cluster = cluster.start_all();
    let elections = |cluster: &TestCluster| [0, 1, 2].map(|it| cluster.count_in_log(it, ELECTED));
    let [leader, one, other] = leader_and_followers(&cluster);
    // A failover tries the node with the lowest ID first, so choose that node to rebuild its
    // indexes.
    let [building, ready] =
        if cluster.node_id(one) < cluster.node_id(other) { [one, other] } else { [other, one] };
    let before = elections(&cluster);
    let indexes = fill(&cluster, leader);
    assert_eq!(elections(&cluster), before, "new indexes move no leadership");

    restart_without_indexes(&mut cluster, building);
    let mut reader = connect(&cluster, building);
    let info = run_command(&mut reader, "INFO search");
    let line = info.lines().rfind(|it| it.contains("percent=") && !it.contains("percent=100"));
    let name = line.unwrap().split(['=', ',']).nth(1).unwrap();
    let search = format!("FT.SEARCH {name} * LIMIT 0 0");
    let all = format!("[{DOCUMENTS}]");
    assert_replies(&mut reader, &[("READONLY", "OK"), (&search, &all)]);
    let complete = run_command(&mut reader, "INFO search").matches("percent=100").count();
    assert_eq!(complete, indexes, "the connection is passed on to the leader");
    cluster.await_status(leader, "the status hides the build", |status| {
        status.to_string().contains("search indexes building")
    });
    let mut sentinel = Connection::open(&format!("{host}:{}", ports[leader])).unwrap();
    assert_replies(&mut sentinel, &[("SENTINEL FAILOVER mymaster", "OK")]);
    await_leader(&cluster, ready);
    cluster.stop(ready);
    await_leader(&cluster, leader);
    assert!(built(&cluster, building) < indexes, "the rebuild is too short for this test");
    assert_eq!(elections(&cluster)[building], before[building]);
    cluster.start_node(ready);
    await_built(&cluster, ready, indexes);

    // Make the ready node miss log entries, so that the rebuilding node wins the election.
    restart_without_indexes(&mut cluster, building);
    cluster.signal(ready, "-STOP");
    let mut client = connect(&cluster, leader);
    (0..150).for_each(|_| assert_replies(&mut client, &[("SET filler 1", "OK")]));
    cluster.kill(leader);
    cluster.signal(ready, "-CONT");
    cluster.await_log(building, "search indexes not ready here", 1);
    await_leader(&cluster, ready);

    // If no node has complete indexes, one that is still building them becomes leader.
    start_without_indexes(&mut cluster, leader);
    restart_without_indexes(&mut cluster, building);
    cluster.stop(ready);
    assert_eq!(cluster.count_in_log(ready, "not transferred"), 0);
    let write = || connect(&cluster, building).query(&["SET", "filler", "2"]);
    eventually("writes fail", || write().is_ok_and(|reply| !reply.has_error()));
}
