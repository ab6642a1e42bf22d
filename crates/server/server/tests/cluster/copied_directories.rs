//! Tests a staging environment created by copying the volumes of a replicated server. The copies
//! can reach production and share its secret, but must not disturb it.

use std::process::Command;

use aryavarth_testkit::{Reply, TestCluster, TimeoutPreset, eventually, wait_for_value};

use crate::replicated::{connect, run_command};

/// The exit code of a node that is not allowed to run, and of a rejected command.
const REFUSED: Option<i32> = Some(14);

/// Configures, but does not start, three nodes that list each other in their `join` setting.
fn environment() -> TestCluster {
    let mut cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Short)
        .with_args(&["--replicated"]);
    let peers: Vec<&str> = (0..3).map(|node| cluster.peer_address(node)).collect();
    cluster.set_join_address(Some(peers.join(",")));
    cluster
}

fn start_production() -> TestCluster {
    let mut production = environment();
    (0..3).for_each(|node| production.start_node(node));
    eventually("the cluster is founded", || {
        production.run_cluster_command(0, &["init"]).0 == Some(0)
    });
    production.await_healthy();
    production
}

/// Repeats a command until it is answered as expected, because a leader may change at any time.
fn await_reply(cluster: &TestCluster, node: usize, line: &str, reply: &str) {
    let words: Vec<&str> = line.split(' ').collect();
    eventually(line, || {
        let answer = connect(cluster, node).query(&words);
        answer.is_ok_and(|answer| crate::replicated::reply_text(&answer) == reply)
    });
}

/// Copies the directory of a frozen node, which gives the same files as a snapshot of its volume.
fn snapshot(from: &TestCluster, to: &TestCluster, node: usize) {
    from.signal(node, "-STOP");
    let copied =
        Command::new("cp").arg("-a").args([from.store_path(node), to.store_path(node)]).status();
    from.signal(node, "-CONT");
    assert!(copied.unwrap().success());
}

/// Returns the id and the peer address of each node in the status.
fn members(cluster: &TestCluster, node: usize) -> Vec<(u64, String)> {
    let status = wait_for_value("the status is known", || cluster.status(node));
    let nodes = status["nodes"].as_array().unwrap().iter();
    nodes.map(|it| (it["id"].as_u64().unwrap(), it["peer"].as_str().unwrap().to_owned())).collect()
}

fn fork(staging: &TestCluster, nodes: &[usize]) -> (Option<i32>, String) {
    let mut command = Command::new(crate::program());
    command.args(["cluster", "fork"]).args(nodes.iter().map(|node| staging.store_path(*node)));
    let output = command.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code(), text)
}

#[test]
fn copies_wait_while_a_node_of_production_restarts_and_a_fork_makes_them_independent() {
    let mut production = start_production();
    let mut staging = environment();
    await_reply(&production, 0, "ACL SETUSER analyst on >secret ~* +get", "OK");
    for node in 0..3 {
        await_reply(&production, 0, &format!("SET snapshots {}", node + 1), "OK");
        await_reply(&production, 0, "WAIT 2 0", "2");
        snapshot(&production, &staging, node);
    }
    await_reply(&production, 0, "SET snapshots none", "OK");
    let before = members(&production, 0);

    // Simulate a supervisor that keeps restarting the nodes that run on the copied volumes, first
    // while all the original nodes run and then while one is down.
    for node in 0..3 {
        staging.start_process(node);
        assert_eq!(staging.await_exit(node), REFUSED, "{}", staging.log(node));
        assert!(staging.log(node).contains("aryavarth cluster fork"), "{}", staging.log(node));
    }
    let id = production.node_id(2);
    production.kill(2);
    staging.start_process(2);
    let command = format!("aryavarth cluster set-address {id} {}", staging.peer_address(2));
    staging.await_log(2, &command, 1);
    eventually("the status has the command", || {
        production.run_cluster_command(0, &["status"]).1.contains(&command)
    });
    production.start_node(2);
    assert_eq!(staging.await_exit(2), REFUSED, "{}", staging.log(2));
    production.await_healthy();
    assert_eq!(members(&production, 0), before);

    let (code, said) = fork(&production, &[0]);
    assert_eq!(code, Some(4), "a running node must not be forked: {said}");
    let (code, said) = fork(&staging, &[0, 1, 2]);
    assert!(code == Some(0) && said.contains("node-2 has the newest data"), "{said}");
    (0..3).for_each(|node| staging.start_node(node));
    staging.await_healthy();
    await_reply(&staging, 0, "GET snapshots", "3");
    assert!(run_command(&mut connect(&staging, 1), "ACL USERS").contains("analyst"));
    assert_ne!(staging.status(0).unwrap()["cluster"], production.status(0).unwrap()["cluster"]);
    await_reply(&staging, 0, "FLUSHALL", "OK");
    await_reply(&production, 0, "GET snapshots", "none");
    assert_eq!(members(&production, 0), before);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_node_whose_registered_host_name_leads_to_its_new_address_needs_no_confirmation() {
    // The node moves to 127.0.0.1, because `localhost` is the only host name that resolves on every
    // test machine.
    let mut cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Short)
        .with_args(&["--replicated"]);
    let port = aryavarth_testkit::free_port("127.0.0.1");
    let client = cluster.address(2).to_owned();
    let old_peer = format!("{}:{port}", cluster.peer_address(2).rsplit_once(':').unwrap().0);
    let new_peer = format!("127.0.0.1:{port}");
    (0..2).for_each(|node| cluster.start_node(node));
    let start_at = |peer: &str| {
        let mut command = cluster.build_serve_command(&cluster.store_path(2), &client, peer);
        command.args(["--join", cluster.peer_address(0), "--announce-address", "localhost:1"]);
        let process = cluster.start_command(2, &mut command);
        cluster.await_status(0, "the node is not found at its address", |status| {
            let mut nodes = status["nodes"].as_array().unwrap().iter();
            status["state"] == "ok" && nodes.any(|node| node["peer"] == peer)
        });
        process
    };
    start_at(&old_peer).terminate();
    start_at(&new_peer);
}

#[test]
fn set_address_refuses_malformed_arguments() {
    let cluster = TestCluster::start(1, 1);
    for (node, peer, why) in [
        ("1", "127.0.0.1:1", "stop it first"),
        ("2", "127.0.0.1:1", "node 2"),
        ("-1", "127.0.0.1:1", "node 0"),
        ("one", "127.0.0.1:1", "not an integer"),
        ("1", "localhost:1", "IP:PORT"),
    ] {
        let reply = connect(&cluster, 0).query(&["CLUSTER", "SET-ADDRESS", node, peer]).unwrap();
        assert!(matches!(&reply, Reply::Error(error) if error.contains(why)), "{why}: {reply:?}");
    }
}
