//! Tests that a scan of a sharded cluster either returns all keys or fails, no matter when shard
//! leadership moves.

use std::collections::BTreeSet;

use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{
    Connection, Reply, TestCluster, TimeoutPreset, eventually, free_port, wait_for_value,
};

use crate::replicated::{assert_replies, connect, run_command};

const KEYS: usize = 60;
/// Commands that are typical of cluster-aware clients, although some other clients send them too.
const CLUSTER_COMMANDS: [&str; 5] =
    ["CLUSTER SLOTS", "CLUSTER NODES", "CLUSTER SHARDS", "READONLY", "ASKING"];

fn planned() -> TestCluster {
    TestCluster::new_unstarted(3, 2).with_timeouts(TimeoutPreset::Medium)
}

fn filled() -> TestCluster {
    fill(planned())
}

fn fill(planned: TestCluster) -> TestCluster {
    let cluster = planned.start_all();
    let mut client = Client::new(cluster.addresses());
    for key in (0..KEYS).map(|number| format!("key:{number}")) {
        eventually(&key, || {
            matches!(
                client.send_request(&["SET", &key, "value"]),
                Outcome::Answered(Reply::Simple(_))
            )
        });
    }
    cluster
}

fn transfer(cluster: &TestCluster, shard: &str, node: usize) {
    let id = cluster.node_id(node).to_string();
    eventually("the shard moves", || {
        cluster.run_cluster_command(0, &["transfer", shard, &id]).0 == Some(0)
    });
}

/// Fetches one `SCAN` page into `keys`, retrying during a leadership transfer. Returns the next
/// cursor, or `None` if the scan must restart.
fn page(node: &mut Connection, cursor: &str, keys: &mut BTreeSet<Vec<u8>>) -> Option<String> {
    let bytes = |reply: &Reply| match reply {
        Reply::Bulk(bytes) => bytes.clone(),
        other => panic!("{other:?}"),
    };
    wait_for_value("a page", || match node.query(&["SCAN", cursor]).unwrap() {
        Reply::Array(parts) => {
            let Reply::Array(found) = &parts[1] else { panic!("{parts:?}") };
            keys.extend(found.iter().map(bytes));
            Some(String::from_utf8(bytes(&parts[0])).ok())
        }
        Reply::Error(error) if error.contains("cursor 0") => Some(None),
        _ => None,
    })
}

#[test]
fn a_scan_does_not_continue_without_a_shard_that_it_began_with() {
    let cluster = filled();
    transfer(&cluster, "all", 0);
    let mut node = Connection::open(cluster.address(0)).unwrap();
    let mut keys = BTreeSet::new();
    let mut cursor = page(&mut node, "0", &mut keys).unwrap();
    transfer(&cluster, "1", 1);
    assert_eq!(page(&mut node, &cursor, &mut keys), None);
    transfer(&cluster, "1", 0);
    while cursor != "0" {
        cursor = page(&mut node, &cursor, &mut keys).unwrap();
    }
    assert_eq!(keys.len(), KEYS);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn an_export_during_handovers_has_all_keys_or_fails() {
    let cluster = filled();
    let mut complete = 0;
    std::thread::scope(|scope| {
        let handovers = scope.spawn(|| (0..18).for_each(|it| transfer(&cluster, "all", it % 3)));
        for node in (0..3).cycle().take_while(|_| !handovers.is_finished()) {
            let output = cluster.cli_command(node, &["export", "-"]).output().unwrap();
            if output.status.success() {
                assert_eq!(String::from_utf8_lossy(&output.stdout).matches("key:").count(), KEYS);
                complete += 1;
            }
        }
    });
    assert!(complete > 0, "no export has succeeded");
}

/// Starts a cluster in which two nodes lead one shard each, and connects to the third node, which
/// forwards requests.
fn forwarding() -> (TestCluster, Connection) {
    let cluster = filled();
    transfer(&cluster, "1", 0);
    transfer(&cluster, "2", 1);
    let mut plain = connect(&cluster, 2);
    assert_replies(&mut plain, &[("CONFIG SET routing forward", "OK")]);
    eventually("all keys count", || run_command(&mut plain, "DBSIZE") == KEYS.to_string());
    (cluster, plain)
}

#[test]
fn a_plain_client_gets_all_keys_or_an_error() {
    let (mut cluster, mut plain) = forwarding();
    assert_eq!(run_command(&mut plain, "KEYS *").matches("key:").count(), KEYS);
    assert!(run_command(&mut plain, "RANDOMKEY").starts_with("key:"));
    let counts =
        "# Keyspace\r\ndb0:keys=60,expires=0,avg_ttl=0\r\ndb1:keys=2,expires=0,avg_ttl=0\r\n";
    assert_replies(
        &mut plain,
        &[("KEYS key:7", "[key:7]"), ("SCAN 0 COUNT 0", "ERR syntax error")],
    );
    assert_replies(&mut plain, &[("SELECT 1", "OK"), ("SET a 1", "OK"), ("SET b 1", "OK")]);
    assert_replies(
        &mut plain,
        &[("INFO keyspace", counts), ("FLUSHDB", "OK"), ("RANDOMKEY", "nil")],
    );
    for line in ["DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY", "INFO keyspace", "FLUSHALL"] {
        for keys in ["0", "1 a"] {
            let said = run_command(
                &mut plain,
                &format!("EVAL return(redis.call(unpack(ARGV))) {keys} {line}"),
            );
            assert!(said.starts_with("ERR") && said.contains("shard"), "{line}: {said}");
        }
        assert_replies(&mut plain, &[("MULTI", "OK")]);
        assert!(run_command(&mut plain, line).contains("send it by itself"), "{line}");
        assert!(run_command(&mut plain, "EXEC").starts_with("EXECABORT"));
    }
    // A script may scan for a pattern with its own hash tag, because all matching keys are in the
    // script's shard.
    assert_replies(&mut plain, &[("SET {a}1 1", "OK")]);
    let mut script = |line: &str| {
        run_command(&mut plain, &format!("EVAL return(redis.call(unpack(ARGV))) 1 a {line}"))
    };
    assert_eq!(script("KEYS {a}*"), "[{a}1]");
    assert_eq!(script("SCAN 0 MATCH {a}* COUNT 1000"), "[0 [{a}1]]");
    for line in ["KEYS {b}*", "KEYS *{a}*", "KEYS a*", "KEYS b"] {
        assert!(script(line).contains("send it by itself"), "{line}");
    }
    assert_replies(
        &mut connect(&cluster, 2),
        &[("CLIENT SETNAME cluster-client-1", "OK"), ("DBSIZE", "0")],
    );
    for sign in CLUSTER_COMMANDS {
        run_command(&mut plain, sign);
        for line in ["DBSIZE", "KEYS *", "SCAN 0", "INFO keyspace"] {
            assert!(run_command(&mut plain, line).contains("forward-port"), "{sign}, {line}");
        }
        assert_replies(&mut plain, &[("RESET", "RESET"), ("DBSIZE", "60")]);
    }
    assert_replies(&mut connect(&cluster, 0), &[("CONFIG SET routing forward", "OK")]);
    assert_eq!(cluster.cli_command(2, &["count"]).output().unwrap().stdout, b"60\n");
    run_command(&mut plain, "CLUSTER NODES");
    assert_replies(&mut plain, &[("FLUSHALL", "OK"), ("RESET", "RESET"), ("DBSIZE", "0")]);
    (0..2).for_each(|node| cluster.kill(node));
    assert!(run_command(&mut plain, "FLUSHALL").starts_with("CLUSTERDOWN"));
}

#[test]
fn a_scan_of_a_plain_client_has_all_keys_although_leaders_change() {
    let (cluster, mut plain) = forwarding();
    for moves in [&[][..], &[("1", 1), ("2", 0)]] {
        let mut keys = BTreeSet::new();
        let mut cursor = page(&mut plain, "0", &mut keys).unwrap();
        moves.iter().for_each(|(shard, node)| transfer(&cluster, shard, *node));
        while cursor != "0" {
            assert!(cursor.parse::<u64>().unwrap() < 1 << f64::MANTISSA_DIGITS);
            cursor = page(&mut connect(&cluster, 2), &cursor, &mut keys).unwrap();
        }
        assert_eq!(keys.len(), KEYS);
    }
}

#[test]
fn the_port_decides_whether_a_client_gets_all_keys() {
    let mut cluster = planned();
    let host = cluster.address(2).rsplit_once(':').unwrap().0.to_owned();
    let port = free_port(&host).to_string();
    cluster.configure(2, &["--forward-port", &port]);
    let cluster = fill(cluster);
    transfer(&cluster, "1", 0);
    transfer(&cluster, "2", 1);
    let address = format!("{host}:{port}");
    let mut plain = Connection::open(&address).unwrap();
    eventually("all keys count", || run_command(&mut plain, "DBSIZE") == KEYS.to_string());
    for line in CLUSTER_COMMANDS.into_iter().chain(["RESET"]) {
        assert!(!run_command(&mut plain, line).contains(&address), "{line} announces the port");
        assert_eq!(run_command(&mut plain, "KEYS *").matches("key:").count(), KEYS, "{line}");
    }
    assert_replies(&mut plain, &[("WATCH key:1", "OK"), ("GET key:1", "value"), ("UNWATCH", "OK")]);
    assert!(run_command(&mut plain, "EVAL return(redis.call('DBSIZE')) 0").contains("by itself"));
    // The regular port assumes that every client is cluster-aware, even if the client has not
    // indicated that it is.
    assert!(run_command(&mut connect(&cluster, 2), "GET key:1").starts_with("MOVED"));
    let count = |node| run_command(&mut connect(&cluster, node), "DBSIZE").parse::<usize>().ok();
    eventually("each key counts once", || (0..3).map(count).sum::<Option<usize>>() == Some(KEYS));
    assert_eq!(
        TestCluster::cli_command_for_addresses(&address, &["count"]).output().unwrap().stdout,
        b"60\n"
    );
    run_command(&mut plain, "CLUSTER NODES");
    assert_replies(&mut plain, &[("FLUSHALL", "OK"), ("DBSIZE", "0")]);
}
