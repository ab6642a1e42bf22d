//! Tests the command-line tool as a cluster client. It must work when given the address of any
//! node.

use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use aryavarth_testkit::{
    Log, Process, TestCluster, TimeoutPreset, free_port, is_port_free, wait_for_value,
};

/// Runs a CLI command against `node`, asserts that it succeeds, and returns its standard output.
fn print(cluster: &TestCluster, node: usize, words: &[&str]) -> String {
    let output = cluster.cli_command(node, words).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{words:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// Pipes `lines` into the interactive prompt and returns its output.
fn converse(cluster: &TestCluster, node: usize, lines: &str) -> String {
    let mut command = cluster.cli_command(node, &["cli"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    String::from_utf8(child.wait_with_output().unwrap().stdout).unwrap()
}

fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<&str> = text.lines().collect();
    lines.sort_unstable();
    lines
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_command_finds_its_keys_whichever_node_it_is_sent_to() {
    let cluster = TestCluster::new_unstarted(3, 3).with_timeouts(TimeoutPreset::Short).start_all();
    cluster.await_balanced_leaders();
    let names = || (0..12).map(|number| format!("key:{number}"));
    for (number, name) in names().enumerate() {
        print(&cluster, number % 3, &["set", &name, &number.to_string()]);
    }
    for (number, name) in names().enumerate() {
        let value = print(&cluster, (number + 1) % 3, &["get", &name]);
        assert_eq!(value.trim(), number.to_string());
    }
    print(&cluster, 1, &["set", "soon", "gone", "--ttl", "1h"]);
    assert_eq!(print(&cluster, 0, &["count"]).trim(), "13");
    assert_eq!(print(&cluster, 0, &["count", "--prefix", "key:"]).trim(), "12");
    let mut all: Vec<String> = names().collect();
    all.sort_unstable();
    for node in 0..3 {
        assert_eq!(
            sorted(&print(&cluster, node, &["list", "--prefix", "key:"])),
            all,
            "node {node}"
        );
    }
    let some: Vec<String> = names().take(6).collect();
    let words: Vec<&str> = ["rm"].into_iter().chain(some.iter().map(String::as_str)).collect();
    print(&cluster, 2, &words);
    assert_eq!(print(&cluster, 1, &["count"]).trim(), "7");
    // `key:0` no longer exists, which is reported as an error, but `key:6` is still removed.
    let output = cluster.cli_command(0, &["rm", "key:0", "key:6"]).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("key:0"));
    let said = converse(&cluster, 0, "SET a 1\nINCR b\nINCR b\nGET a\nGET key:7\nDEL a\n");
    assert_eq!(said.lines().collect::<Vec<_>>(), ["OK", "1", "2", "1", "7", "1"]);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn the_first_reachable_address_is_used() {
    let mut cluster =
        TestCluster::new_unstarted(3, 3).with_timeouts(TimeoutPreset::Short).start_all();
    cluster.await_balanced_leaders();
    let addresses = cluster.addresses().join(",");
    let run = |words: &[&str]| {
        let output = TestCluster::cli_command_for_addresses(&addresses, words).output().unwrap();
        let said = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8_lossy(&said).into_owned())
    };
    assert_eq!(run(&["set", "key", "value"]), (Some(0), String::new()));
    cluster.kill(0);
    cluster.await_status(1, "the dead node's shards are not led by others", |status| {
        let nodes = status["nodes"].as_array().unwrap();
        let dead = nodes.iter().find(|node| node["client"] == cluster.address(0)).unwrap();
        let shards = status["shards"].as_array().unwrap();
        shards.iter().all(|shard| !shard["leader"].is_null() && shard["leader"] != dead["id"])
    });
    assert_eq!(run(&["get", "key"]), (Some(0), "value\n".to_owned()));
    cluster.await_status(1, "copies are not missing", |status| status["state"] == "at-risk");
    // Retry, because the other nodes briefly continue to report the dead node as reachable.
    let (code, said) = wait_for_value("the node is unreachable", || {
        Some(run(&["cluster", "status"])).filter(|(_, said)| said.contains("unreachable for"))
    });
    assert_eq!(code, Some(16), "{said}");
    assert!(said.contains("unreachable for") && said.contains("would stop shards"), "{said}");
    cluster.kill(1);
    cluster.kill(2);
    let (code, said) = run(&["get", "key"]);
    assert_eq!(code, Some(13), "{said}");
    assert!(said.contains(cluster.address(2)), "{said}");
}

#[test]
fn a_command_waits_for_the_next_leader() {
    let mut cluster =
        TestCluster::new_unstarted(3, 2).with_timeouts(TimeoutPreset::Medium).start_all();
    print(&cluster, 0, &["set", "name", "john"]);
    let (code, said) =
        cluster.run_cluster_command(0, &["transfer", "all", &cluster.node_id(0).to_string()]);
    assert_eq!(code, Some(0), "{said}");
    cluster.kill(0);
    assert_eq!(print(&cluster, 1, &["get", "name"]), "john\n");
    print(&cluster, 1, &["set", "name", "jane"]);
    assert_eq!(print(&cluster, 2, &["count"]), "1\n");
}

fn import(cluster: &TestCluster, node: usize, file: &Path) -> Child {
    let words = ["import", "--batch", "200", file.to_str().unwrap()];
    cluster.cli_command(node, &words).stderr(Stdio::piped()).spawn().unwrap()
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_file_is_imported_into_all_shards_while_their_leaders_change() {
    const RECORDS: usize = 40_000;
    let cluster = TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Medium).start_all();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("in.tsv");
    let copy = directory.path().join("out.tsv");
    // Some keys appear twice in the file, and the later value must win.
    let line = |number: usize| format!("key:{}\tvalue {number}\n", number % (RECORDS - 500));
    std::fs::write(&file, (0..RECORDS).map(line).collect::<String>()).unwrap();
    let ids: Vec<String> = (0..3).map(|node| cluster.node_id(node).to_string()).collect();
    let mut importing = import(&cluster, 1, &file);
    let mut transfers = 0;
    // Skip the first node, because it is already the leader.
    for id in ids.iter().cycle().skip(1) {
        if importing.try_wait().unwrap().is_some() {
            break;
        }
        // A leadership transfer may time out on a busy machine, so failures are tolerated.
        let (code, _) = cluster.run_cluster_command(0, &["transfer", "all", id]);
        transfers += usize::from(code == Some(0));
        std::thread::sleep(Duration::from_millis(100));
    }
    let output = importing.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "after {transfers} transfers: {said}");
    assert!(transfers > 0, "it was over before anything changed");
    print(&cluster, 2, &["export", copy.to_str().unwrap()]);
    let exported = std::fs::read_to_string(&copy).unwrap();
    let expected: String = (500..RECORDS).map(line).collect();
    assert_eq!(sorted(&exported), sorted(&expected));
}

#[test]
fn a_cluster_that_runs_is_not_started_again() {
    let program = crate::program();
    let directory = tempfile::tempdir().unwrap();
    // A node also listens on a peer port and an admin port, which connections of other tests may be
    // occupying.
    let is_free = |port: u16| is_port_free("127.0.0.1", port);
    let mut ports = std::iter::repeat_with(|| free_port("127.0.0.1"));
    let mut port = || ports.find(|port| is_free(port + 10_000) && is_free(port + 20_000)).unwrap();
    let ports = [port(), port()];
    let start = |port: u16| {
        let mut command = Command::new(&program);
        command.args(["cluster", "start", "--nodes", "1", "--port", &port.to_string(), "--dir"]);
        command.arg(directory.path()).env_remove("ARYAVARTH_ADDR").stdin(Stdio::null());
        command
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    let log = Log(file.path().to_owned());
    let mut running = Process::spawn(&mut start(ports[0]), &log).unwrap();
    let address = format!("127.0.0.1:{}", ports[0]);
    let mut ping = TestCluster::cli_command_for_addresses(&address, &["cli", "PING"]);
    running.await_ready(&log, || ping.output().unwrap().status.success());
    let again = ports.map(|port| start(port).output().unwrap());
    running.terminate().expect("the cluster ends");
    for output in again {
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(4), "{said}");
        assert!(said.contains("this cluster runs already") && said.contains(&address), "{said}");
    }
}
