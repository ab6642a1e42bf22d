//! Tests that CLI commands survive a cluster failover.

use assert_cmd::assert::Assert;
use predicates::str::contains;

use crate::fake::{FakeServer, Fault};

const NO_LEADER: &str = "CLUSTERDOWN No leader of the key's shard is known here";
const EXPORT: &str = "export - --format tsv";

fn keys() -> impl Iterator<Item = String> {
    (10..30).map(|number: u32| number.to_string())
}

/// Starts two fake nodes with the same keys: a leader and its successor. Each reports itself as the
/// leader.
fn cluster() -> [FakeServer; 2] {
    let nodes = [FakeServer::start(), FakeServer::start()];
    for (node, other) in nodes.iter().zip(nodes.iter().rev()) {
        node.report_as_leader(other);
        keys().for_each(|key| node.put(key.as_bytes(), b"v", None));
    }
    nodes
}

fn run(node: &FakeServer, line: &str) -> Assert {
    crate::aryavarth().args(["--addr", &node.address()]).args(line.split(' ')).assert()
}

fn exported() -> String {
    keys().map(|key| key + "\tv\n").collect()
}

#[test]
fn an_export_has_each_key_once_wherever_the_leader_fails() {
    for (command, after, fault) in [
        ("DBSIZE", 0, Fault::HangsUp),
        ("SCAN", 1, Fault::Refuses("TRYAGAIN The shards of this node changed during the scan")),
        ("TYPE", 13, Fault::Refuses(NO_LEADER)),
        ("GET", 13, Fault::Refuses("MOVED 1 127.0.0.1:1")),
        ("GET", 13, Fault::HangsUp),
    ] {
        let [old, _] = cluster();
        old.inject_fault(command, after, fault);
        run(&old, EXPORT).success().stdout(exported());
    }
}

#[test]
fn an_export_of_a_replicated_server_continues_at_the_same_address() {
    let node = FakeServer::start();
    node.set_extra_info("aryavarth_version:0.1.0\r\naryavarth_mode:replicated\r\n");
    keys().for_each(|key| node.put(key.as_bytes(), b"v", None));
    node.inject_fault("GET", 13, Fault::RefusesOnce("TRYAGAIN Leadership changed"));
    run(&node, EXPORT).success().stdout(exported());
}

#[test]
fn keys_are_listed_and_counted_once() {
    let listed: String = keys().map(|key| key + "\n").collect();
    for (line, expected) in [("list", listed), ("count --prefix 1", "10\n".to_owned())] {
        let [old, _] = cluster();
        old.inject_fault("SCAN", 1, Fault::HangsUp);
        run(&old, line).success().stdout(expected);
    }
}

#[test]
fn commands_for_keys_wait_for_an_election() {
    let [node, _] = cluster();
    for command in ["SET", "GET", "DEL"] {
        node.inject_fault(command, 0, Fault::RefusesOnce(NO_LEADER));
    }
    run(&node, "set key new").success();
    run(&node, "get key").success().stdout("new\n");
    run(&node, "rm key 10").success();
    assert_eq!(node.len(), 19);
}

#[test]
fn a_write_and_a_restore_wait_for_the_leader_of_a_replicated_server() {
    let node = FakeServer::start();
    node.set_extra_info("aryavarth_version:0.1.0\r\naryavarth_mode:replicated\r\n");
    node.inject_fault("SET", 0, Fault::RefusesOnce("MASTERDOWN No leader: no majority"));
    run(&node, "set key new").success();

    let backup = crate::TestDir::new();
    backup.text(&["set", "key", "old"]);
    node.inject_fault("REPLACEDATA", 0, Fault::RefusesOnce("TRYAGAIN no leader"));
    // The fake server does not implement restores, so it rejects the second attempt permanently.
    let restore = format!("restore --replace {}", backup.store().display());
    run(&node, &restore).code(14).stderr(contains("unknown command"));
}

#[test]
fn the_wait_for_a_leader_ends() {
    let nodes = cluster();
    nodes.iter().for_each(|node| node.inject_fault("GET", 0, Fault::Refuses(NO_LEADER)));
    for line in [EXPORT, "get 10"] {
        // On a slow machine the command may time out instead, so check only for the node address,
        // which both errors include.
        run(&nodes[0], &format!("--wait 300ms {line}")).code(13).stderr(contains("127.0.0.1:"));
    }
}
