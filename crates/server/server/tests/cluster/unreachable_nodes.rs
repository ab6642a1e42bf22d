//! Tests that the cluster status reports why a node is unreachable, and that the suggested remedy
//! works.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use aryavarth_testkit::{TestCluster, TimeoutPreset, eventually, free_port, wait_for_value};
use serde_json::Value;

/// Formats the problems in a cluster status, one per line, each with its suggested action.
pub fn format_problems(status: &Value) -> String {
    let problems = status["problems"].as_array().unwrap().iter();
    problems.map(|problem| format!("{} -> {}\n", problem["what"], problem["action"])).collect()
}

/// Polls the cluster status on one node (`asked`) until it reports another node (`id`) as
/// unreachable. The report must contain the given cause and remedy.
pub fn wait_for_unreachable_report(
    cluster: &TestCluster,
    asked: usize,
    id: u64,
    cause: &str,
    remedy: &str,
) {
    cluster.await_status(asked, &format!("node {id} is not reported as {cause}"), |status| {
        let mut diagnoses = status["unreachable"].as_array().into_iter().flatten();
        let is_advised = |line: &str| {
            line.starts_with(&format!("\"node {id} ("))
                && line.split_once(" -> ").is_some_and(|(_, advice)| advice.contains(remedy))
        };
        diagnoses.any(|it| it["node"] == id && it["cause"] == cause)
            && format_problems(status).lines().any(is_advised)
    });
}

/// Waits until all three nodes report the state `ok` and no problems.
pub fn await_no_problems(cluster: &TestCluster) {
    for node in 0..3 {
        cluster.await_status(node, "problems remain", |status| {
            status["state"] == "ok"
                && format_problems(status).is_empty()
                && status["unreachable"].is_null()
        });
    }
}

/// Configures an admin endpoint for a node that has not started yet, and returns the endpoint's
/// address.
pub fn add_admin_endpoint(cluster: &mut TestCluster, node: usize) -> String {
    let host = cluster.address(node).rsplit_once(':').unwrap().0.to_owned();
    let address = format!("{host}:{}", free_port(&host));
    cluster.configure(node, &["--admin-address", &address]);
    address
}

pub fn http_get(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn plan() -> TestCluster {
    TestCluster::new_unstarted(3, 1)
        .with_timeouts(TimeoutPreset::Shipped)
        .with_node_loss_timeout("1h")
}

fn wipe(cluster: &mut TestCluster, node: usize) {
    cluster.kill(node);
    std::fs::remove_dir_all(cluster.store_path(node)).unwrap();
}

fn remove_as_lost(cluster: &TestCluster, asked: usize, id: u64) {
    eventually("the node is removed", || {
        cluster.run_cluster_command(asked, &["remove", &id.to_string(), "--lost"]).0 == Some(0)
    });
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_frozen_node_a_stopped_node_and_a_foreign_program_have_different_causes() {
    let mut cluster = plan().start_all();
    let id = cluster.node_id(2);
    cluster.signal(2, "-STOP");
    wait_for_unreachable_report(&cluster, 0, id, "no-answer", "not frozen");
    cluster.kill(2);
    wait_for_unreachable_report(&cluster, 1, id, "connection-refused", "start it again");
    let listener = TcpListener::bind(cluster.peer_address(2)).unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.write_all(b"HTTP/1.1 400 \x1b[31mhostile\r\n\r\n");
            let _ = std::io::copy(&mut stream, &mut std::io::sink());
        }
    });
    wait_for_unreachable_report(&cluster, 0, id, "not-a-node", "stop that program");
    assert!(!cluster.status(0).unwrap().to_string().contains("hostile"));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_wiped_volume_is_reported_with_the_command_that_heals_the_cluster() {
    let mut cluster = plan();
    let admin = add_admin_endpoint(&mut cluster, 0);
    let mut cluster = cluster.start_all();
    let id = cluster.node_id(2);
    let remedy = format!("run `aryavarth cluster remove {id} --lost`");
    wipe(&mut cluster, 2);
    // Start the wiped node without `join`, so that it has no peer to contact and stays idle.
    let mut idle = cluster.build_serve_command(
        &cluster.store_path(2),
        cluster.address(2),
        cluster.peer_address(2),
    );
    let idle = cluster.start_command(2, &mut idle);
    wait_for_unreachable_report(&cluster, 0, id, "no-cluster", &remedy);
    drop(idle);
    wait_for_unreachable_report(&cluster, 0, id, "connection-refused", "start it again");

    cluster.start_node(2);
    (0..2)
        .for_each(|asked| wait_for_unreachable_report(&cluster, asked, id, "no-cluster", &remedy));
    let (_, text) = cluster.run_cluster_command(1, &["status"]);
    assert!(text.contains("empty data directory") && text.contains(&remedy), "{text}");
    let series = format!("aryavarth_cluster_unreachable{{node=\"{id}\",cause=\"no-cluster\"}} 1");
    eventually("the cause is a metric", || http_get(&admin, "/metrics").contains(&series));
    eventually("the console has the remedy", || http_get(&admin, "/status").contains(&remedy));
    remove_as_lost(&cluster, 0, id);
    await_no_problems(&cluster);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_wrong_secret_is_reported_on_both_sides_and_corrected_by_a_reload() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("secret");
    let mut cluster = plan().start_all();
    let first = cluster.node_id(0);
    let id = cluster.node_id(2);
    cluster.kill(2);
    std::fs::write(&file, "the secret of another cluster").unwrap();
    cluster.configure(2, &["--cluster-secret-file", file.to_str().unwrap()]);
    cluster.start_node(2);
    wait_for_unreachable_report(&cluster, 0, id, "wrong-secret", "cluster-secret-file");
    // The misconfigured node has no quorum, but it must not suggest a recovery, which would split
    // the cluster.
    wait_for_unreachable_report(&cluster, 2, first, "wrong-secret", "cluster-secret-file");
    let advice = wait_for_value("both other nodes are diagnosed", || {
        Some(format_problems(&cluster.status(2)?))
            .filter(|it| it.matches("secret differs").count() == 2)
    });
    assert!(!advice.contains("cluster recover") && !advice.contains("--lost"), "{advice}");
    std::fs::write(&file, "the secret of all tests").unwrap();
    cluster.signal(2, "-HUP");
    await_no_problems(&cluster);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn the_survivors_report_a_second_cluster_bootstrapped_on_a_wiped_volume() {
    let mut cluster = plan().start_all();
    let id = cluster.node_id(0);
    wipe(&mut cluster, 0);
    // The first node of a test cluster always runs with `--init`, so it bootstraps a second
    // cluster. It exits once the survivors contact it.
    cluster.start_process(0);
    cluster.allow_exit(0);
    assert_eq!(cluster.await_exit(0), Some(14));
    let remedy = format!("run `aryavarth cluster remove {id} --lost`");
    (1..3).for_each(|asked| {
        wait_for_unreachable_report(&cluster, asked, id, "another-cluster", &remedy)
    });

    std::fs::remove_dir_all(cluster.store_path(0)).unwrap();
    remove_as_lost(&cluster, 1, id);
    cluster.set_join_address(Some(cluster.peer_address(1).to_owned()));
    cluster.start_node(0);
    await_no_problems(&cluster);
}
