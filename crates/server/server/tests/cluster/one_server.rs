//! Tests that a replicated server looks like a single server to operators and to clients behind a
//! load balancer.

use std::io::{Read, Write};
use std::net::TcpStream;

use aryavarth_testkit::{
    Connection, TestCluster, TimeoutPreset, eventually, free_port, wait_for_value,
};
use serde_json::Value;

use crate::replicated::{connect, leader_and_followers, run_command};

/// Reads all operator-facing output of a replicated server, and fails if any of it uses sharding
/// terminology.
struct Operator {
    cluster: TestCluster,
    admin_addresses: Vec<String>,
}

#[track_caller]
fn assert_no_sharding_terms(text: &str) {
    let text = text.to_lowercase();
    let mut words = text.split(|it: char| !it.is_alphanumeric());
    let found = words.find(|word| ["shard", "shards", "meta", "slots"].contains(word));
    assert_eq!(found, None, "in: {text}");
}

fn host_of(cluster: &TestCluster) -> String {
    cluster.address(0).rsplit_once(':').unwrap().0.to_owned()
}

impl Operator {
    fn start() -> Operator {
        let mut cluster = TestCluster::new_unstarted(3, None)
            .with_timeouts(TimeoutPreset::Short)
            .with_args(&["--replicated"]);
        let host = host_of(&cluster);
        let admin_addresses =
            Vec::from_iter((0..3).map(|_| format!("{host}:{}", free_port(&host))));
        for (node, address) in admin_addresses.iter().enumerate() {
            cluster.configure(node, &["--admin-address", address]);
        }
        Operator { cluster: cluster.start_all(), admin_addresses }
    }

    /// Runs an `aryavarth cluster` subcommand and returns its output, asserting that it contains no
    /// sharding terminology.
    #[track_caller]
    fn run(&self, node: usize, line: &str) -> String {
        let (_, said) = self.cluster.run_cluster_command(node, &Vec::from_iter(line.split(' ')));
        assert_no_sharding_terms(&said);
        said
    }

    /// Returns the body of a page of the admin endpoint.
    fn fetch(&self, node: usize, path: &str) -> String {
        let mut stream = TcpStream::connect(&self.admin_addresses[node]).unwrap();
        write!(stream, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (_, body) = response.split_once("\r\n\r\n").unwrap();
        body.to_owned()
    }

    /// Fetches a page from the admin endpoint and returns its body, asserting that it contains no
    /// sharding terminology.
    fn page(&self, node: usize, path: &str) -> String {
        let body = self.fetch(node, path);
        assert_no_sharding_terms(&body);
        body
    }

    /// Polls a node until its status contains `expected`, checking all of its reports for sharding
    /// terminology each time.
    #[track_caller]
    fn await_status(&self, node: usize, expected: &str) -> String {
        wait_for_value(expected, || {
            let status = self.run(node, "status");
            self.run(node, "status --json");
            for path in ["/readyz", "/status", "/api/events"] {
                self.page(node, path);
            }
            // Metric names are the same in replicated and sharded mode, but their labels and help
            // texts must not mention shards.
            assert_no_sharding_terms(&self.fetch(node, "/metrics").replace("aryavarth_shard_", ""));
            assert_no_sharding_terms(&run_command(&mut connect(&self.cluster, node), "INFO"));
            status.contains(expected).then_some(status)
        })
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn operators_never_read_of_shards_or_the_meta_group() {
    let mut operator = Operator::start();
    let [first, second, third] = leader_and_followers(&operator.cluster);
    let [first_id, second_id, third_id] =
        [first, second, third].map(|it| operator.cluster.node_id(it));
    let status = operator.await_status(second, ": ok\n");
    assert_eq!(
        [" leader ", " follower "].map(|role| status.matches(role).count()),
        [1, 2],
        "{status}"
    );
    let json: Value = serde_json::from_str(&operator.page(second, "/api/cluster")).unwrap();
    assert_eq!(json["voters"].as_array().unwrap().len(), 3, "{json}");
    assert_eq!(json["leader"], first_id, "{json}");

    for (line, expected) in [
        (format!("drain {third_id}"), "the server would have 1 copy instead of 3"),
        (format!("remove {third_id}"), "the server would have 1 copy instead of 3"),
        (format!("remove {third_id} --lost"), "is not lost"),
        (format!("transfer 7 {third_id}"), "has one leader"),
        (format!("transfer leader {third_id}"), "has one leader"),
        (format!("transfer {second_id}"), "leads"),
        ("rebalance".to_owned(), "no longer pinned"),
        ("recover".to_owned(), "the server has a majority"),
        ("finalize".to_owned(), "nothing to finalize"),
        ("replication-factor 5".to_owned(), "the server will have 5 replicas"),
    ] {
        eventually(&line, || operator.run(first, &line).contains(expected));
    }
    operator.await_status(first, "the server has 3 of 5 copies");
    operator.run(first, "replication-factor 3");
    operator.await_status(first, ": ok\n");

    operator.cluster.stop(second);
    let status = operator.await_status(first, "1 copy missing");
    assert!(status.contains("would stop the server"), "{status}");
    operator.run(first, &format!("transfer {first_id}"));

    operator.cluster.kill(third);
    operator.await_status(first, ": down");
    eventually("the node is ready", || operator.page(first, "/readyz").contains("no leader"));
    operator.run(first, &format!("remove {third_id} --lost"));
    let plan = operator.run(first, "recover");
    let (_, code) = plan.split_once("--confirm ").unwrap_or_else(|| panic!("no code: {plan}"));
    let done = operator.run(first, &format!("recover --confirm {}", &code[..8]));
    assert!(done.contains("The server has one copy"), "{done}");
    operator.await_status(first, "the server has 1 of 3 copies");

    for node in 0..3 {
        assert_no_sharding_terms(&operator.cluster.log(node));
    }
}

#[test]
fn every_node_reports_master_at_its_forward_port() {
    let settings = &["--replicated", "--replica-reads", "local"];
    let mut cluster = TestCluster::new_unstarted(3, None).with_args(settings);
    let host = host_of(&cluster);
    let ports = [(); 3].map(|()| free_port(&host).to_string());
    for (node, port) in ports.iter().enumerate() {
        cluster.configure(node, &["--forward-port", port]);
    }
    let cluster = cluster.start_all();
    let [leader, ..] = leader_and_followers(&cluster);
    let claims_master = |connection: &mut Connection| {
        [("ROLE", "[master"), ("INFO replication", "role:master"), ("HELLO 2", "role master")]
            .map(|(line, master)| run_command(connection, line).contains(master))
    };
    for (node, port) in ports.iter().enumerate() {
        let mut forwarding = Connection::open(&format!("{host}:{port}")).unwrap();
        let mut ordinary = connect(&cluster, node);
        // Run the checks twice. In the first round, a follower answers them itself. In the second,
        // it is already proxying the connections to the leader.
        for _ in 0..2 {
            assert_eq!(claims_master(&mut forwarding), [true; 3]);
            assert_eq!(claims_master(&mut ordinary), [node == leader; 3]);
            let count = run_command(&mut ordinary, "INCR count");
            assert_eq!(run_command(&mut forwarding, "GET count"), count);
        }
    }
}
