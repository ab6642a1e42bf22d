//! Tests that cluster-wide settings and users propagate to running, restarted and newly joined
//! nodes.

use std::time::{Duration, Instant};

use aryavarth_testkit::{Connection, TestCluster, TimeoutPreset, eventually, wait_for_value};
use serde_json::json;

use crate::replicated::{assert_replies, connect, leader_and_followers, reply_text, run_command};

const USERS: &str = "user default on nopass ~* &* +@all\nuser bob on >old ~* +@all\n";
pub const WRONG_PASSWORD_REPLY: &str =
    "WRONGPASS invalid username-password pair or user is disabled.";
/// A prefix of the SHA-256 digest of the password `hunter2`.
const DIGEST: &str = "f52fbd32b2b3b86f";

/// Starts three nodes, each configured locally with `timeout` 100 and the user `bob`.
pub fn start(
    settings: &'static [&'static str],
    shards: Option<u16>,
    timeouts: TimeoutPreset,
) -> (TestCluster, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    let mut cluster =
        TestCluster::new_unstarted(3, shards).with_timeouts(timeouts).with_args(settings);
    for node in 0..3 {
        let file = directory.path().join(format!("{node}.acl"));
        std::fs::write(&file, USERS).unwrap();
        cluster.configure(node, &["--aclfile", file.to_str().unwrap(), "--timeout", "100"]);
    }
    (cluster.start_all(), directory)
}

/// Runs a command on the given node itself. `READONLY` stops a follower of a replicated server from
/// forwarding it.
pub fn run_on_node(cluster: &TestCluster, node: usize, line: &str) -> String {
    let mut connection = connect(cluster, node);
    run_command(&mut connection, "READONLY");
    run_command(&mut connection, line)
}

fn await_reply(cluster: &TestCluster, node: usize, line: &str, expected: &str) {
    let what = format!("node {node} does not answer {line} with {expected}");
    eventually(&what, || run_on_node(cluster, node, line) == expected);
}

/// Runs a command that changes the cluster-wide configuration, retrying while the meta group elects
/// a leader.
pub fn change_cluster_config(cluster: &TestCluster, node: usize, line: &str) -> String {
    let mut reply = String::new();
    eventually(line, || {
        reply = run_on_node(cluster, node, line);
        !reply.starts_with("TRYAGAIN") && !reply.starts_with("CLUSTERDOWN")
    });
    reply
}

/// Starts a node, and connects as soon as its port is open.
pub fn start_node_and_connect(cluster: &mut TestCluster, node: usize) -> Connection {
    cluster.start_process(node);
    wait_for_value("the node listens", || Connection::open(cluster.address(node)).ok())
}

#[test]
fn a_sharded_cluster_shares_settings_and_users() {
    let (mut cluster, directory) = start(&[], Some(1), TimeoutPreset::Medium);
    refuse_what_cannot_be_shared(&cluster);
    assert_eq!(
        change_cluster_config(&cluster, 1, "CONFIG CLUSTER-SET timeout 200 maxmemory 1gb"),
        "OK"
    );
    assert_eq!(run_on_node(&cluster, 1, "CONFIG GET timeout"), "[timeout 200]");
    await_reply(&cluster, 2, "CONFIG GET maxmemory", "[maxmemory 1073741824]");

    // If a user is deleted and recreated, a node closes the old user's connections even if it never
    // observed the deletion.
    let mut bob = connect(&cluster, 2);
    assert_replies(&mut bob, &[("AUTH bob old", "OK")]);
    change_cluster_config(&cluster, 0, "ACL CLUSTER-DELUSER bob");
    assert_eq!(
        change_cluster_config(&cluster, 0, "ACL CLUSTER-SETUSER bob on >old ~* +ping"),
        "OK"
    );
    eventually("the connection of an earlier user stays open", || bob.query(&["PING"]).is_err());
    cluster.await_status(0, "a node lacks the new user", |status| {
        status["configuration"]["differing_users"] == json!({})
    });

    // A node that was down during changes applies them before it serves its first client.
    let mut bob = connect(&cluster, 1);
    assert_replies(&mut bob, &[("AUTH bob old", "OK")]);
    cluster.kill(2);
    assert_eq!(
        change_cluster_config(&cluster, 0, "ACL CLUSTER-SETUSER alice on >hunter2 +@all"),
        "OK"
    );
    assert_eq!(change_cluster_config(&cluster, 1, "ACL CLUSTER-SETUSER alice -acl|setuser"), "OK");
    change_cluster_config(&cluster, 0, "ACL CLUSTER-DELUSER bob");
    eventually("the connection of a deleted user stays open", || bob.query(&["PING"]).is_err());
    assert_replies(
        &mut start_node_and_connect(&mut cluster, 2),
        &[
            ("AUTH bob old", WRONG_PASSWORD_REPLY),
            ("AUTH alice hunter2", "OK"),
            ("CONFIG GET timeout", "[timeout 200]"),
            (
                "ACL CLUSTER-SETUSER eve",
                "NOPERM This command also needs the permission 'acl|setuser'",
            ),
        ],
    );

    // `ACL LOAD` does not override cluster-wide users, and `ACL SAVE` does not write them to the
    // node's file.
    let steps = [("ACL LOAD", "OK"), ("ACL SAVE", "OK"), ("ACL USERS", "[alice default]")];
    assert_replies(&mut connect(&cluster, 2), &steps);
    let saved = std::fs::read_to_string(directory.path().join("2.acl")).unwrap();
    assert!(saved.contains("user bob") && !saved.contains("alice"), "{saved}");

    show_and_end_differences(&cluster);

    let new = cluster.add_node();
    eventually("the new node does not join", || cluster.count_in_log(new, "setting applied") == 2);
    cluster.await_healthy();
    let steps = [("AUTH alice hunter2", "OK"), ("CONFIG GET timeout", "[timeout 200]")];
    assert_replies(&mut connect(&cluster, new), &steps);

    change_cluster_config(&cluster, 0, "CONFIG CLUSTER-UNSET timeout");
    change_cluster_config(&cluster, 0, "ACL CLUSTER-UNSETUSER alice bob");
    await_reply(&cluster, 2, "ACL USERS", "[bob default]");
    await_reply(&cluster, 2, "CONFIG GET timeout", "[timeout 100]");
    await_reply(&cluster, new, "CONFIG GET timeout", "[timeout 0]");

    let log: String = (0..=new).map(|node| cluster.log(node)).collect();
    for audited in [
        r#"command="config|cluster-set" arguments="timeout 200 maxmemory 1gb" user="default""#,
        r#"command="acl|cluster-setuser" arguments="alice on (redacted) +@all""#,
        r#"command="acl|cluster-deluser" arguments="bob""#,
        r#"command="config|cluster-unset" arguments="timeout""#,
        r#"command="acl|cluster-unsetuser" arguments="alice bob""#,
    ] {
        assert!(log.contains(audited), "{audited}: {log}");
    }
    assert!(!log.contains("hunter2") && !log.contains(DIGEST), "{log}");
}

fn refuse_what_cannot_be_shared(cluster: &TestCluster) {
    let large = format!("ACL CLUSTER-SETUSER large ~{}", "k".repeat(128 << 10));
    for (line, why) in [
        ("CONFIG CLUSTER-SET timeout 5 maxclients 0", "between 1 and"),
        ("CONFIG CLUSTER-SET tls-key-file a.key", "belong to one node"),
        ("CONFIG CLUSTER-SET requirepass hunter2", "belongs to a user"),
        ("ACL CLUSTER-SETUSER eve on +nothing", "Unknown command"),
        ("ACL CLUSTER-DELUSER bob default", "cannot be removed"),
        (&large, "at most 128 KiB"),
    ] {
        let reply = change_cluster_config(cluster, 0, line);
        assert!(reply.starts_with("ERR") && reply.contains(why), "{reply}");
    }
    let nothing = json!({
        "settings": {}, "users": [], "deleted_users": [],
        "differing_settings": {}, "differing_users": {},
    });
    cluster.await_status(0, "something is stored", |status| status["configuration"] == nothing);
}

/// Checks that a node's local changes to settings and users override the cluster-wide values and
/// are reported in the cluster status. Setting the cluster-wide values again must remove the
/// differences.
fn show_and_end_differences(cluster: &TestCluster) {
    cluster.await_healthy();
    let steps = [("CONFIG SET timeout 300", "OK"), ("ACL SETUSER alice off", "OK")];
    assert_replies(&mut connect(cluster, 2), &steps);
    assert_eq!(change_cluster_config(cluster, 2, "CONFIG CLUSTER-SET maxmemory 2gb"), "OK");
    let odd = cluster.node_id(2);
    let mut others = [cluster.node_id(0), cluster.node_id(1)];
    others.sort_unstable();
    let has = |variants: &serde_json::Value, usual: &str, local: &str| {
        let usual = json!({ "value": usual, "nodes": others });
        let local = json!({ "value": local, "nodes": [odd] });
        *variants == json!([usual, local]) || *variants == json!([local, usual])
    };
    cluster.await_status(0, "the differences are not shown", |status| {
        let shown = &status["configuration"];
        has(&shown["differing_settings"]["timeout"], "200", "300")
            && has(&shown["differing_users"]["alice"], "cluster-wide rules", "local rules")
    });
    eventually("the command line does not show the differences", || {
        let (_, text) = cluster.run_cluster_command(0, &["status"]);
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        text.contains(&format!("timeout {odd} 300")) && text.contains("deleted users bob")
    });
    assert!(run_on_node(cluster, 0, "ACL LIST").contains(DIGEST));
    assert!(!run_on_node(cluster, 0, "CLUSTER STATUS").contains(DIGEST));

    assert_eq!(change_cluster_config(cluster, 0, "CONFIG CLUSTER-SET timeout 200"), "OK");
    assert_eq!(change_cluster_config(cluster, 0, "ACL CLUSTER-SETUSER alice"), "OK");
    cluster.await_status(2, "the differences stay", |status| {
        let shown = &status["configuration"];
        shown["differing_settings"] == json!({}) && shown["differing_users"] == json!({})
    });
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_replicated_server_keeps_settings_and_users_without_a_majority() {
    let (mut cluster, _directory) = start(&["--replicated"], None, TimeoutPreset::Short);
    let [leader, follower, absent] = leader_and_followers(&cluster);

    // The node is down during the first cluster-wide change.
    cluster.kill(absent);
    change_cluster_config(&cluster, follower, "ACL CLUSTER-DELUSER bob");
    let steps = [("READONLY", "OK"), ("ACL USERS", "[default]")];
    assert_replies(&mut start_node_and_connect(&mut cluster, absent), &steps);

    // Concurrent changes do not overwrite each other.
    std::thread::scope(|scope| {
        for node in 0..3 {
            let cluster = &cluster;
            let line = format!("ACL CLUSTER-SETUSER u{node} on nopass");
            scope.spawn(move || assert_eq!(change_cluster_config(cluster, node, &line), "OK"));
        }
    });
    await_reply(&cluster, absent, "ACL USERS", "[default u0 u1 u2]");
    assert_eq!(change_cluster_config(&cluster, leader, "CONFIG CLUSTER-SET timeout 200"), "OK");
    assert_eq!(
        change_cluster_config(&cluster, follower, "ACL CLUSTER-SETUSER default >hunter2"),
        "OK"
    );

    // `CLUSTER STATUS` does not reply until the follower has persisted its topology.
    let mut operator = connect(&cluster, follower);
    assert_replies(&mut operator, &[("AUTH hunter2", "OK")]);
    assert!(run_command(&mut operator, "CLUSTER STATUS").contains(r#""users":["default","u0""#));
    (0..3).for_each(|node| cluster.kill(node));
    assert_replies(
        &mut start_node_and_connect(&mut cluster, follower),
        &[
            ("PING", "NOAUTH Authentication required."),
            ("AUTH hunter2", "OK"),
            ("READONLY", "OK"),
            ("ACL USERS", "[default u0 u1 u2]"),
            ("CONFIG GET timeout", "[timeout 200]"),
        ],
    );
}

#[test]
fn a_value_that_locks_out_all_clients_is_removed_by_way_of_one_node() {
    let mut cluster = crate::replicated::start();
    let [leader, follower, _] = leader_and_followers(&cluster);
    // With `maxclients` set to 1, this is the only connection that the leader accepts.
    let mut other = connect(&cluster, leader);
    assert_replies(&mut other, &[("CONFIG CLUSTER-SET maxclients 1", "OK")]);
    let answers = |cluster: &TestCluster| {
        let reply = connect(cluster, leader).query(&["PING"]);
        reply.is_ok_and(|reply| reply_text(&reply) == "PONG")
    };
    assert!(!answers(&cluster));
    cluster.kill(follower);
    cluster.configure(follower, &["--cluster-wide-settings", "no"]);
    cluster.start_node(follower);
    assert_ne!(run_on_node(&cluster, follower, "CONFIG GET maxclients"), "[maxclients 1]");
    assert_eq!(change_cluster_config(&cluster, follower, "CONFIG CLUSTER-UNSET maxclients"), "1");
    eventually("the leader admits no client", || answers(&cluster));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_restarted_node_without_a_leader_waits_two_seconds_or_five_with_entries() {
    let (mut cluster, _directory) = start(&["--replicated"], None, TimeoutPreset::Shipped);
    for (seconds, login) in [(2, "OK"), (5, WRONG_PASSWORD_REPLY)] {
        (0..3).for_each(|node| cluster.kill(node));
        let started = Instant::now();
        let mut connection = start_node_and_connect(&mut cluster, 0);
        let listening = Instant::now();
        assert_replies(&mut connection, &[("AUTH bob old", login)]);
        assert!(started.elapsed() >= Duration::from_secs(seconds));
        assert!(listening.elapsed() < Duration::from_secs(seconds + 3));
        (1..3).for_each(|node| cluster.start_node(node));
        cluster.await_healthy();
        change_cluster_config(&cluster, 0, "ACL DELUSER bob");
    }
}
