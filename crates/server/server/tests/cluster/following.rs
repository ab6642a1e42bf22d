//! Tests a replicated server or sharded cluster that replicates from a Redis primary. A standalone
//! server stands in for Redis.

use std::io::{Read, Write};
use std::process::Stdio;

use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{Process, TestCluster, TimeoutPreset, eventually, send_signal};

use crate::cluster_wide::run_on_node;
use crate::replicated::{
    assert_replies, connect, leader_and_followers, reply_text, run_command, start, start_with,
};

struct Source {
    _process: Process,
    site: TestCluster,
}

impl Source {
    fn start() -> Source {
        let site = TestCluster::new_unstarted(1, None);
        Source { _process: site.start_standalone(0, &[]), site }
    }

    fn ask(&self, line: &str) -> String {
        run_command(&mut connect(&self.site, 0), line)
    }
}

#[track_caller]
fn migrate(cluster: &TestCluster, node: usize, words: &[&str]) {
    let output = cluster.cli_command(node, &[&["migrate"], words].concat()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Sends a command to the node that serves its key, and returns the reply as text.
fn reply(cluster: &TestCluster, line: &str) -> String {
    match Client::new(cluster.running_addresses())
        .send_request(&line.split(' ').collect::<Vec<_>>())
    {
        Outcome::Answered(reply) => reply_text(&reply),
        other => format!("{other:?}"),
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_replicated_server_follows_across_a_failover_of_its_own() {
    let source = Source::start();
    let mut cluster = start_with(TimeoutPreset::Short);
    let [leader, follower, _] = leader_and_followers(&cluster);
    source.ask("RPUSH list a");
    assert_replies(&mut connect(&cluster, leader), &[("SET old 1", "OK")]);
    source.ask("ACL SETUSER mover on >pw ~* &* +@all");
    assert_replies(&mut connect(&cluster, leader), &[("ACL SETUSER mover", "OK")]);
    let url = format!("redis://mover:pw@{}", source.site.address(0));
    migrate(&cluster, follower, &[&url, "--replace"]);
    for node in 0..3 {
        let mut client = connect(&cluster, node);
        eventually("it loads", || run_command(&mut client, "EXISTS old list") == "1");
        assert!(run_command(&mut client, "SET a 1").starts_with("READONLY"));
    }
    cluster.kill(leader);
    source.ask("RPUSH list b");
    source.ask("RENAME list renamed");
    source.ask("SET brief 1 PX 100");
    eventually("no node follows", || reply(&cluster, "LRANGE renamed 0 -1") == "[a b]");
    cluster.start_node(leader);
    assert_eq!(run_on_node(&cluster, leader, "CONFIG GET masterauth"), "[masterauth pw]");
    migrate(&cluster, leader, &["finish"]);
    assert_eq!(run_on_node(&cluster, leader, "CONFIG GET masterauth"), "[masterauth ]");
    assert_eq!(reply(&cluster, "SET new 1 PX 100"), "OK");
    eventually("its clock stands still", || reply(&cluster, "EXISTS new brief") == "0");
    assert!(source.ask("SET a 1").starts_with("NOREPLICAS"));
}

#[test]
fn a_migration_survives_a_leader_change_on_the_target() {
    let source = Source::start();
    let cluster = start();
    let [leader, next, _] = leader_and_followers(&cluster);
    let mut command = cluster.cli_command(leader, &["migrate", source.site.address(0)]);
    let moving = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let info = || run_command(&mut connect(&cluster, leader), "INFO replication");
    eventually("it follows nothing", || info().contains("aryavarth_source"));
    send_signal(&moving.id().to_string(), "-STOP");
    let (code, said) = cluster.run_cluster_command(leader, &["transfer", cluster.address(next)]);
    send_signal(&moving.id().to_string(), "-CONT");
    assert_eq!(code, Some(0), "{said}");
    let output = moving.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_sharded_cluster_follows_while_a_node_joins() {
    let source = Source::start();
    let mut cluster =
        TestCluster::new_unstarted(3, None).with_timeouts(TimeoutPreset::Short).start_all();
    let mut writer = connect(&source.site, 0);
    let pairs: String = (0..3000).map(|key| format!(" key:{key} {key}")).collect();
    let fields: String = (0..2000).map(|field| format!(" field:{field} {field}")).collect();
    assert_replies(
        &mut writer,
        &[(&format!("MSET{pairs}"), "OK"), (&format!("HSET large{fields}"), "2000")],
    );
    (0..20).for_each(|key| assert_eq!(reply(&cluster, &format!("SET old:{key} 1")), "OK"));
    migrate(&cluster, 1, &[source.site.address(0), "--replace"]);
    cluster.add_node();
    let mut rounds = 0;
    while rounds < 50 || cluster.status(0).unwrap()["shards"].as_array().unwrap().len() < 5 {
        (0..10).for_each(|key| _ = run_command(&mut writer, &format!("RPUSH list:{key} {rounds}")));
        rounds += 1;
    }
    assert_replies(
        &mut writer,
        &[("DEL key:1 key:2 key:3", "3"), ("XGROUP CREATE s g $ MKSTREAM", "OK")],
    );
    assert_replies(
        &mut writer,
        &[("MOVE key:4 1", "1"), ("SELECT 1", "OK"), ("MOVE key:4 0", "1")],
    );
    cluster.await_balanced_leaders();
    migrate(&cluster, 2, &[source.site.address(0)]);
    migrate(&cluster, 2, &["finish"]);
    for key in 0..20 {
        assert_eq!(reply(&cluster, &format!("EXISTS old:{key}")), "0");
        for line in [format!("LRANGE list:{key} 0 -1"), format!("GET key:{key}")] {
            assert_eq!(reply(&cluster, &line), source.ask(&line), "{line}");
        }
    }
    assert_eq!([reply(&cluster, "HLEN large"), reply(&cluster, "TYPE s")], ["2000", "stream"]);
    assert_eq!(reply(&cluster, "SET key:1 1"), "OK");
}

#[test]
fn the_data_stays_until_a_snapshot_is_complete() {
    let mut cluster = start_with(TimeoutPreset::Medium);
    let [leader, follower, _] = leader_and_followers(&cluster);
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let replica_of = format!("REPLICAOF 127.0.0.1 {}", listener.local_addr().unwrap().port());
    assert_replies(&mut connect(&cluster, leader), &[("SET old 1", "OK"), (&replica_of, "OK")]);
    // Act as a fake primary that answers the replication handshake and then sends only the start of
    // a snapshot. `INFO` is answered separately.
    let greeting = format!(
        "+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+FULLRESYNC {} 0\r\n$999\r\nREDIS0010",
        "0".repeat(40)
    );
    listener.set_nonblocking(true).unwrap();
    let info = || run_command(&mut connect(&cluster, leader), "INFO replication");
    let mut connections = Vec::new();
    // Keep accepting connections, because the node reconnects if a reply is late.
    eventually("no snapshot arrives", || {
        if let Ok((mut connection, _)) = listener.accept() {
            let mut request = [0; 64];
            let length = connection.read(&mut request).unwrap_or(0);
            let asks_info = String::from_utf8_lossy(&request[..length]).contains("INFO");
            let answer = if asks_info { "$0\r\n\r\n" } else { greeting.as_str() };
            if connection.write_all(answer.as_bytes()).is_ok() {
                connections.push(connection);
            }
        }
        !connections.is_empty() && info().contains("master_sync_in_progress:1")
    });
    assert_eq!(run_command(&mut connect(&cluster, follower), "GET old"), "1");
    drop(listener);
    cluster.kill(leader);
    cluster.start_node(leader);
    cluster.await_healthy();
    let steps = [("REPLICAOF NO ONE", "OK"), ("GET old", "1"), ("SET new 1", "OK")];
    eventually("it has no leader", || {
        run_command(&mut connect(&cluster, follower), steps[0].0) == "OK"
    });
    assert_replies(&mut connect(&cluster, follower), &steps);
}
