//! Tests data directories that are incomplete, were copied, or belong to another cluster. A process
//! started on one must refuse to run and explain why, without harming any cluster member.

use std::path::Path;
use std::process::Command;

use aryavarth_testkit::{Connection, Log, Process, TestCluster, TimeoutPreset, eventually};

use crate::load::LoadGenerator;
use crate::replicated::{connect, reply_text, run_command};

/// The exit code of a node that is not allowed to run.
const REFUSED: Option<i32> = Some(14);
/// The exit code of a command that timed out.
const TIMED_OUT: Option<i32> = Some(6);

/// Runs a process to completion, and returns its exit code and output.
fn end(command: &mut Command) -> (Option<i32>, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    let log = Log(file.path().to_owned());
    let status = Process::spawn(command, &log).unwrap().await_exit();
    (status.and_then(|status| status.code()), log.text())
}

fn assert_refused(command: &mut Command, why: &[&str]) {
    let (code, said) = end(command);
    assert!(why.iter().all(|why| said.contains(why)), "{why:?}: {said}");
    assert_eq!(code, REFUSED, "{said}");
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_wiped_node_cannot_rejoin_under_its_old_id() {
    let mut cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Short).start_all();
    let load = LoadGenerator::start(&cluster);
    load.await_replies(300);
    cluster.kill(1);
    let store = cluster.store_path(1);
    let client = cluster.address(1).to_owned();
    let peer = cluster.peer_address(1).to_owned();
    // The node loses its log but keeps its identity file.
    std::fs::remove_dir_all(store.join("segments")).unwrap();
    assert_refused(
        &mut cluster.build_serve_command(&store, &client, &peer),
        &["its log was lost", "--lost"],
    );
    // With the whole directory lost, the process would join as a new node at an address that is
    // already registered.
    std::fs::remove_dir_all(&store).unwrap();
    let mut command = cluster.build_serve_command(&store, &client, &peer);
    assert_refused(command.args(["--join", cluster.peer_address(0)]), &["is the address of node"]);
    // Follow the advice in the error messages and remove the node as lost.
    let status = cluster.status(0).unwrap();
    let nodes = status["nodes"].as_array().unwrap();
    let wiped = nodes.iter().find(|node| node["client"] == client.as_str()).unwrap();
    let words = ["CLUSTER", "REMOVE", &wiped["id"].to_string(), "LOST"];
    eventually("the node counts as lost", || {
        let reply = reply_text(&connect(&cluster, 0).query(&words).unwrap());
        // The removal is rejected as long as the node's last heartbeat is recent.
        assert!(reply == "OK" || reply.contains("so it is not lost"), "{reply}");
        reply == "OK"
    });
    cluster.await_status(0, "a lost node is not removed", |status| {
        status["nodes"].as_array().unwrap().iter().any(|node| node["state"] == "gone")
    });
    let _ = std::fs::remove_dir_all(&store);
    cluster.start_node(1);
    load.stop_and_verify(&cluster);
}

#[test]
fn a_copy_of_a_running_node_is_rejected() {
    let mut cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Medium).start_all();
    let load = LoadGenerator::start(&cluster);
    load.await_replies(300);
    assert_eq!(cluster.stop(2), Some(0), "{}", cluster.log(2));
    let twin = cluster.store_path(2).with_extension("twin");
    copy(&cluster.store_path(2), &twin);
    cluster.start_node(2);
    load.await_replies(300);
    // Start the copy at another address, with the same node ID and a shorter log.
    let elsewhere = TestCluster::new_unstarted(1, 4);
    let mut command =
        cluster.build_serve_command(&twin, elsewhere.address(0), elsewhere.peer_address(0));
    assert_refused(&mut command, &["runs at", "copied"]);
    load.await_replies(300);
    load.stop_and_verify(&cluster);
}

#[test]
fn a_node_of_another_cluster_is_ignored() {
    let mut cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Medium).start_all();
    let mut other = TestCluster::start(1, 4);
    let load = LoadGenerator::start(&cluster);
    load.await_replies(300);
    // Move a node of another cluster to the peer address of one of this cluster's members.
    cluster.kill(2);
    assert_eq!(other.stop(0), Some(0), "{}", other.log(0));
    // Without any keys, the foreign node looks like a member that lost its disk and then
    // bootstrapped a new cluster instead of joining.
    let serve = |other: &TestCluster| {
        cluster.build_serve_command(&other.store_path(0), other.address(0), cluster.peer_address(2))
    };
    assert_refused(&mut serve(&other), &["has a node", "--join"]);
    other.start_node(0);
    eventually("the other cluster has a key", || {
        run_command(&mut connect(&other, 0), "SET k v") == "OK"
    });
    assert_eq!(other.stop(0), Some(0), "{}", other.log(0));
    let stranger = other.start_command(0, &mut serve(&other));
    load.await_replies(300);
    cluster.await_log(0, "another cluster", 1);
    drop(stranger);
    cluster.start_node(2);
    load.stop_and_verify(&cluster);
}

/// Builds the command that starts a new node with a cluster secret that differs from that of all
/// other nodes. The node uses the directory and addresses of `elsewhere`.
fn without_the_secret(elsewhere: &TestCluster) -> Command {
    let store = elsewhere.store_path(0);
    let secret = store.with_extension("secret");
    std::fs::write(&secret, "open barley, which no other node has").unwrap();
    let mut command =
        elsewhere.build_serve_command(&store, elsewhere.address(0), elsewhere.peer_address(0));
    command.arg("--cluster-secret-file").arg(&secret);
    command
}

#[test]
fn a_node_without_the_secret_cannot_join() {
    let cluster = TestCluster::start(1, 4);
    let elsewhere = TestCluster::new_unstarted(1, 4);
    let mut command = without_the_secret(&elsewhere);
    command.args(["--join", cluster.peer_address(0)]);
    assert_refused(&mut command, &["secrets differ"]);
}

#[test]
fn adding_a_node_without_the_secret_reports_that_it_was_refused() {
    let cluster = TestCluster::start(1, 4);
    let elsewhere = TestCluster::new_unstarted(1, 4);
    let address = elsewhere.address(0);
    let mut waiting = elsewhere.start_command(0, &mut without_the_secret(&elsewhere));
    eventually("it waits to be added", || Connection::open(address).is_ok());
    let (code, said) = cluster.run_cluster_command(0, &["add", address]);
    assert_eq!(code, REFUSED, "{said}");
    let reason = format!("{address} has exited or was refused: see its log");
    assert!(said.contains(&reason), "{said}");
    // The error message refers the user to the rejected node's log, so that log must contain the
    // reason.
    let status = waiting.await_exit().unwrap();
    let logged = elsewhere.log(0);
    assert_eq!(status.code(), REFUSED, "{logged}");
    assert!(logged.contains("secrets differ"), "{logged}");
    assert_eq!(cluster.status(0).unwrap()["nodes"].as_array().unwrap().len(), 1);
}

#[test]
fn adding_a_node_that_is_not_admitted_in_time_reports_it_and_the_node_joins_later() {
    let mut cluster =
        TestCluster::new_unstarted(3, 4).with_timeouts(TimeoutPreset::Medium).start_all();
    // Take away the quorum, so that no new node can be admitted.
    (1..3).for_each(|node| cluster.kill(node));
    let elsewhere = TestCluster::new_unstarted(1, 4);
    let address = elsewhere.address(0);
    let mut command =
        elsewhere.build_serve_command(&elsewhere.store_path(0), address, elsewhere.peer_address(0));
    let _waiting = elsewhere.start_command(0, &mut command);
    eventually("it waits to be added", || Connection::open(address).is_ok());
    let (code, said) = cluster.run_cluster_command(0, &["add", address, "--within", "1s"]);
    assert_eq!(code, TIMED_OUT, "{said}");
    assert!(said.contains(&format!("{address} has not joined within 1s")), "{said}");
    (1..3).for_each(|node| cluster.start_node(node));
    cluster.await_status(0, "it does not go on trying", |status| {
        let mut nodes = status["nodes"].as_array().unwrap().iter();
        nodes.any(|node| node["client"] == address && node["state"] == "active")
    });
}

#[test]
fn a_node_with_a_password_and_no_secret_admits_no_stranger() {
    let places = TestCluster::new_unstarted(4, None).with_timeouts(TimeoutPreset::Medium);
    let node = |at: usize, words: &[&str]| {
        let mut command = places.build_serve_command(
            &places.store_path(at),
            places.address(at),
            places.peer_address(at),
        );
        command.env_remove("ARYAVARTH_CLUSTER_SECRET_FILE").args(words);
        command
    };
    let await_ok = |at: usize, words: &str| {
        let mut client = Command::new(crate::program());
        client.args(["--addr", places.address(at), "cli"]).args(words.split(' '));
        eventually(words, || client.output().unwrap().status.success());
    };
    let (code, said) = end(&mut node(0, &["--init", "--requirepass", "secret"]));
    assert!(code == Some(2) && said.contains("cluster-secret-file"), "{said}");

    for (at, mode) in [(0, &["--init"][..]), (1, &["--init", "--replicated"])] {
        let _open = places.start_command(at, &mut node(at, mode));
        await_ok(at, "SET key value");
        for line in [
            "CONFIG SET requirepass secret",
            "CONFIG SET sentinel-password secret",
            "CONFIG CLUSTER-SET sentinel-password secret",
            "ACL SETUSER default >secret",
            "ACL SETUSER default off",
            "ACL CLUSTER-SETUSER default -get",
        ] {
            let reply = run_command(&mut connect(&places, at), line);
            assert!(reply.contains("cluster-secret-file"), "{line}: {reply}");
        }
        await_ok(at, "ACL SETUSER guest on nopass +get");
        await_ok(at, "GET key");
    }

    // Once the cluster has stored a password, its node refuses to restart without a cluster secret.
    let mut closed = places.build_serve_command(
        &places.store_path(0),
        places.address(0),
        places.peer_address(0),
    );
    let closed = places.start_command(0, &mut closed);
    await_ok(0, "ACL CLUSTER-SETUSER default >secret");
    drop(closed);
    let (code, said) = end(&mut node(0, &[]));
    assert!(code == Some(2) && said.contains("cluster-secret-file"), "{said}");

    let mut as_redis = node(2, &["--init"]);
    as_redis.env("ARYAVARTH_IMAGE_VARIABLES", "all");
    as_redis.env("REDIS_ARGS", "--requirepass secret --masterauth secret");
    let _as_redis = places.start_command(2, &mut as_redis);
    await_ok(2, "AUTH secret");
    assert_refused(&mut node(3, &["--join", places.peer_address(2)]), &["secrets differ"]);
}
