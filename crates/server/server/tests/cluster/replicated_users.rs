//! Tests that all nodes of a replicated server share one set of users and settings, managed with
//! the ordinary `ACL` and `CONFIG SET` commands.

use aryavarth_testkit::{Connection, TestCluster, TimeoutPreset, eventually};

use crate::cluster_wide::{
    WRONG_PASSWORD_REPLY, change_cluster_config, run_on_node, start, start_node_and_connect,
};
use crate::replicated::{assert_replies, connect, leader_and_followers, run_command};

/// The SHA-256 digest of the password `hunter2`.
const DIGEST: &str = "f52fbd32b2b3b86ff88ef6c490628285f482af15ddcb29541f94bcf526a3f6c7";

/// Opens an authenticated connection that `node` serves locally instead of proxying it to the
/// leader.
pub fn connect_without_proxying(cluster: &TestCluster, node: usize, login: &str) -> Connection {
    let mut connection = connect(cluster, node);
    assert_replies(&mut connection, &[(&format!("AUTH {login}"), "OK"), ("READONLY", "OK")]);
    connection
}

#[track_caller]
fn expect_at_each_node(cluster: &TestCluster, line: &str, expected: &str) {
    for node in 0..3 {
        assert_eq!(run_on_node(cluster, node, line), expected, "{line} at node {node}");
    }
}

fn transaction(connection: &mut Connection, lines: &[&str]) -> String {
    assert_replies(connection, &[("MULTI", "OK")]);
    lines.iter().for_each(|line| assert_replies(connection, &[(line, "QUEUED")]));
    run_command(connection, "EXEC")
}

#[test]
fn a_new_password_and_a_deletion_hold_at_each_node_and_after_a_failover() {
    let (mut cluster, _directory) = start(&["--replicated"], None, TimeoutPreset::Medium);
    let [leader, follower, other] = leader_and_followers(&cluster);
    let steps = [
        ("CONFIG SET requirepass old", "OK"),
        ("CONFIG SET timeout 200 requirepass hunter2 masterauth of-source", "OK"),
        ("CONFIG GET requirepass", "[requirepass hunter2]"),
        ("ACL DELUSER bob", "1"),
    ];
    assert_replies(&mut connect(&cluster, follower), &steps);
    let in_force = [
        ("READONLY", "NOAUTH Authentication required."),
        ("AUTH hunter2", "OK"),
        ("READONLY", "OK"),
        ("ACL USERS", "[default]"),
        ("CONFIG GET timeout masterauth", "[timeout 200 masterauth of-source]"),
    ];
    for node in 0..3 {
        assert_replies(&mut connect(&cluster, node), &in_force);
        let stored = std::fs::read(cluster.store_path(node).join("cluster.topology")).unwrap();
        let stored = String::from_utf8_lossy(&stored);
        assert!(stored.contains(DIGEST) && !stored.contains("hunter2"));
        let status =
            run_command(&mut connect_without_proxying(&cluster, node, "hunter2"), "CLUSTER STATUS");
        let shown = status + &cluster.log(node);
        assert!(!["hunter2", DIGEST, "of-source"].iter().any(|it| shown.contains(it)), "{shown}");
    }
    assert_replies(&mut connect(&cluster, other), &[("AUTH old", WRONG_PASSWORD_REPLY)]);

    cluster.kill(leader);
    let leads = |node| {
        let mut connection = connect(&cluster, node);
        run_command(&mut connection, "AUTH hunter2");
        run_command(&mut connection, "ROLE").starts_with("[master")
    };
    eventually("no node leads", || leads(follower) || leads(other));
    assert_replies(&mut connect(&cluster, follower), &[("AUTH bob old", WRONG_PASSWORD_REPLY)]);
    // The restarted node applies the shared users, even though its ACL file still lists the old
    // ones.
    assert_replies(&mut start_node_and_connect(&mut cluster, leader), &in_force);
    cluster.await_log(leader, r#"users="bob default""#, 1);
    assert_eq!(cluster.count_in_log(leader, r#"users="bob default""#), 1);
}

#[test]
fn shared_settings_change_atomically_and_node_settings_stay_local() {
    let directory = tempfile::tempdir().unwrap();
    let file = |node: usize| directory.path().join(format!("{node}.toml"));
    let mut cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Medium)
        .with_args(&["--replicated"]);
    for node in 0..3 {
        std::fs::write(file(node), "timeout = 100\n").unwrap();
        cluster.configure(node, &["--config", file(node).to_str().unwrap()]);
    }
    let mut cluster = cluster.start_all();
    let [leader, follower, _] = leader_and_followers(&cluster);
    assert_eq!(
        change_cluster_config(
            &cluster,
            follower,
            "CONFIG SET timeout 200 hz 20 admin-hosts a.test"
        ),
        "OK"
    );
    assert_eq!(run_on_node(&cluster, leader, "CONFIG GET admin-hosts"), "[admin-hosts ]");
    let too_long = format!("masteruser {}", "u".repeat(128 << 10));
    for refused in ["maxclients 0", "port 1", &too_long] {
        let line = format!("CONFIG SET timeout 300 requirepass x admin-hosts b.test {refused}");
        assert!(change_cluster_config(&cluster, follower, &line).starts_with("ERR"));
    }
    assert_eq!(run_on_node(&cluster, follower, "CONFIG GET admin-hosts"), "[admin-hosts a.test]");
    expect_at_each_node(&cluster, "CONFIG GET timeout hz", "[timeout 200 hz 20]");

    change_in_transactions(&cluster, follower);

    // `CONFIG REWRITE` saves the effective configuration, and the node can restart from the
    // rewritten file.
    let mut operator = connect_without_proxying(&cluster, follower, "default any");
    assert_replies(
        &mut operator,
        &[("CONFIG SET requirepass first", "OK"), ("CONFIG REWRITE", "OK")],
    );
    assert_replies(
        &mut connect_without_proxying(&cluster, leader, "first"),
        &[("CONFIG SET requirepass hunter2", "OK")],
    );
    let steps = [("CONFIG GET requirepass", "[requirepass ]"), ("CONFIG REWRITE", "OK")];
    assert_replies(&mut connect_without_proxying(&cluster, follower, "hunter2"), &steps);
    let saved = std::fs::read_to_string(file(follower)).unwrap();
    assert!(["timeout = 400", "ann", DIGEST].iter().all(|it| saved.contains(it)), "{saved}");
    assert!(!saved.contains("first"), "{saved}");
    cluster.kill(follower);
    assert_replies(&mut start_node_and_connect(&mut cluster, follower), &[("AUTH hunter2", "OK")]);
}

fn change_in_transactions(cluster: &TestCluster, node: usize) {
    let mut client = connect(cluster, node);
    assert_replies(&mut client, &[("SET old 1", "OK")]);
    let lines = [
        "FLUSHALL",
        "INCR a",
        "CONFIG SET timeout 400",
        "CONFIG GET timeout",
        "ACL SETUSER ann",
        "EVAL return(redis.call('incr','a')) 0",
        "KEYS *",
    ];
    assert_eq!(transaction(&mut client, &lines), "[OK 1 OK [timeout 400] OK 2 [a]]");
    assert_replies(&mut client, &[("GET old", "nil"), ("WATCH a", "OK"), ("INCR a", "3")]);
    assert_eq!(transaction(&mut client, &["ACL DELUSER ann"]), "nil");
    let lines = ["CONFIG SET timeout 400", "HELLO 2"];
    assert!(transaction(&mut client, &lines).starts_with("[OK [server redis"));
    let lines = ["SELECT 1", "CONFIG SET timeout 400", "INCR a", "UNWATCH", "SELECT 0"];
    assert_eq!(transaction(&mut client, &lines), "[OK OK 1 OK OK]");
    expect_at_each_node(cluster, "ACL USERS", "[ann default]");
    expect_at_each_node(cluster, "CONFIG GET timeout", "[timeout 400]");
    let of_sentinel = ["SLAVEOF NO ONE", "CONFIG REWRITE", "CLIENT KILL TYPE pubsub"];
    assert_eq!(transaction(&mut client, &of_sentinel), "[OK OK 0]");
}

#[test]
fn files_of_users_are_loaded_and_saved_for_all_nodes_and_end_a_lockout() {
    let (mut cluster, directory) = start(&["--replicated"], None, TimeoutPreset::Medium);
    let file = |node: usize| directory.path().join(format!("{node}.acl"));
    let read = |node| std::fs::read_to_string(file(node)).unwrap();
    let [leader, follower, absent] = leader_and_followers(&cluster);
    cluster.kill(absent);
    std::fs::write(file(absent), read(absent) + "user stray on nopass +@all\n").unwrap();
    std::fs::write(file(leader), read(leader).replace("bob", "ann")).unwrap();
    assert_eq!(change_cluster_config(&cluster, leader, "ACL LOAD"), "OK");
    cluster.signal(follower, "-HUP");
    eventually("the file is not read", || cluster.count_in_log(follower, "users reloaded") == 1);
    assert_eq!(run_on_node(&cluster, follower, "ACL USERS"), "[ann default]");
    assert_eq!(change_cluster_config(&cluster, follower, "ACL SETUSER eve"), "OK");
    assert_eq!(change_cluster_config(&cluster, leader, "ACL SAVE"), "OK");
    cluster.start_node(absent);
    expect_at_each_node(&cluster, "ACL USERS", "[ann default eve]");
    assert!(read(leader).contains("eve") && (0..3).all(|node| read(node) == read(leader)));

    assert_eq!(change_cluster_config(&cluster, leader, "ACL SETUSER default off"), "OK");
    cluster.kill(absent);
    std::fs::write(file(absent), read(absent) + "user rescue on >pw +@all\n").unwrap();
    cluster.configure(absent, &["--cluster-wide-settings", "no"]);
    cluster.start_node(absent);
    assert!(run_on_node(&cluster, absent, "PING").starts_with("NOAUTH"));
    assert_replies(
        &mut connect_without_proxying(&cluster, absent, "rescue pw"),
        &[("ACL SETUSER default on", "OK")],
    );
    expect_at_each_node(&cluster, "PING", "PONG");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn deleted_users_take_no_room_and_stay_deleted() {
    let (mut cluster, _directory) = start(&["--replicated"], None, TimeoutPreset::Short);
    let [leader, follower, _] = leader_and_followers(&cluster);
    let names: String = (0..3000).map(|number| format!(" temporary-{number}")).collect();
    let mut bob = connect_without_proxying(&cluster, follower, "bob old");
    assert_eq!(change_cluster_config(&cluster, leader, &format!("ACL DELUSER{names}")), "0");
    assert_replies(&mut bob, &[("PING", "PONG")]);
    assert_eq!(change_cluster_config(&cluster, leader, &format!("ACL DELUSER bob{names}")), "1");
    assert!(bob.query(&["PING"]).is_err());
    cluster.kill(follower);
    cluster.start_node(follower);
    expect_at_each_node(&cluster, "ACL USERS", "[default]");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_new_node_gets_the_users_and_closes_earlier_connections() {
    let mut cluster = TestCluster::new_unstarted(2, None)
        .with_timeouts(TimeoutPreset::Short)
        .with_args(&["--replicated"]);
    cluster.start_node(0);
    cluster.await_healthy();
    assert_eq!(
        change_cluster_config(&cluster, 0, "CONFIG SET requirepass hunter2 timeout 200"),
        "OK"
    );
    cluster.signal(0, "-STOP");
    let mut early = start_node_and_connect(&mut cluster, 1);
    assert_replies(&mut early, &[("READONLY", "OK")]);
    assert_ne!(run_command(&mut early, "ACL SETUSER eve on nopass +@all"), "OK");
    cluster.signal(0, "-CONT");
    eventually("an early connection stays open", || early.query(&["PING"]).is_err());
    eventually("the node does not join", || cluster.count_in_log(1, "the cluster overrides") == 1);
    let steps = [("ACL USERS", "[default]"), ("CONFIG GET timeout", "[timeout 200]")];
    assert_replies(&mut connect_without_proxying(&cluster, 1, "hunter2"), &steps);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn no_change_is_lost_when_many_clients_create_users() {
    let (cluster, _directory) = start(&["--replicated"], None, TimeoutPreset::Long);
    std::thread::scope(|scope| {
        for client in 0..8 {
            let mut connection = connect(&cluster, client % 3);
            scope.spawn(move || {
                for user in 0..10 {
                    assert_replies(
                        &mut connection,
                        &[(&format!("ACL SETUSER new-{client}-{user}"), "OK")],
                    );
                }
            });
        }
    });
    for node in 0..3 {
        assert_eq!(run_on_node(&cluster, node, "ACL USERS").matches("new-").count(), 80);
    }
}
