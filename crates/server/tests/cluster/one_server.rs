//! A replicated server looks like one server to its operators, and to clients behind a load balancer.

use std::io::{Read, Write};
use std::net::TcpStream;

use aryavarth_testkit::{TestCluster, Timeouts, eventually, eventually_some, free_port};
use serde_json::Value;

use crate::replicated::{ask, connect, roles};

/// Reads everything that a replicated server shows to operators, and fails on the terms of a sharded cluster.
struct Operator {
    cluster: TestCluster,
    admin_addresses: Vec<String>,
}

#[track_caller]
fn assert_plain(text: &str) {
    // Redis has this field of `INFO`, and some commands, with the word in their names.
    let text = text.to_lowercase().replace("pubsubshard", "");
    let words = text.split(|it: char| !it.is_alphanumeric());
    let mut words = words.filter(|word| !word.is_empty());
    let found = words.find(|word| ["shard", "shards", "meta", "slots"].contains(word));
    assert_eq!(found, None, "in: {text}");
}

impl Operator {
    fn start() -> Operator {
        let mut cluster =
            TestCluster::plan(3, None).timeouts(Timeouts::Medium).with(&["--replicated"]);
        let admin_addresses = Vec::from_iter((0..3).map(|_| format!("127.0.0.1:{}", free_port())));
        for (node, address) in admin_addresses.iter().enumerate() {
            cluster.configure(node, &["--admin-address", address]);
        }
        Operator { cluster: cluster.begun(), admin_addresses }
    }

    /// Runs `aryavarth cluster …`, and returns its checked output.
    #[track_caller]
    fn run(&self, node: usize, line: &str) -> String {
        let (_, said) = self.cluster.operate(node, &Vec::from_iter(line.split(' ')));
        assert_plain(&said);
        said
    }

    /// Returns the checked body of a page of the admin endpoint.
    fn page(&self, node: usize, path: &str) -> String {
        let mut stream = TcpStream::connect(&self.admin_addresses[node]).unwrap();
        write!(stream, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        let (_, body) = response.split_once("\r\n\r\n").unwrap();
        assert_plain(body);
        body.to_owned()
    }

    /// Checks all reports of a node, until its status contains `expected`.
    #[track_caller]
    fn await_status(&self, node: usize, expected: &str) -> String {
        eventually_some(expected, || {
            let status = self.run(node, "status");
            self.run(node, "status --json");
            for path in ["/readyz", "/status", "/api/cluster", "/api/events"] {
                self.page(node, path);
            }
            assert_plain(&ask(&mut connect(&self.cluster, node), "INFO"));
            status.contains(expected).then_some(status)
        })
    }
}

#[test]
fn operators_never_read_of_shards_or_the_meta_group() {
    let mut operator = Operator::start();
    let [first, second, third] = roles(&operator.cluster);
    let [first_id, second_id, third_id] = [first, second, third].map(|it| operator.cluster.id(it));
    let status = operator.await_status(second, ": ok\n");
    assert_eq!(
        [" leader ", " follower "].map(|role| status.matches(role).count()),
        [1, 2],
        "{status}"
    );
    let json: Value = serde_json::from_str(&operator.page(second, "/api/cluster")).unwrap();
    assert_eq!(json["voters"].as_array().unwrap().len(), 3, "{json}");
    assert_eq!(json["nodes"][first]["role"], "leader", "{json}");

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
    assert!(operator.page(first, "/readyz").contains("no leader"));
    operator.run(first, &format!("remove {third_id} --lost"));
    let plan = operator.run(first, "recover");
    let (_, code) = plan.split_once("--confirm ").unwrap_or_else(|| panic!("no code: {plan}"));
    let done = operator.run(first, &format!("recover --confirm {}", &code[..8]));
    assert!(done.contains("The server has one copy"), "{done}");
    operator.await_status(first, "the server has 1 of 3 copies");

    for node in 0..3 {
        assert_plain(&operator.cluster.log(node));
    }
}
