//! A scan of a sharded cluster has all keys or fails, whenever the leadership of a shard moves.

use std::collections::BTreeSet;

use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{Connection, Reply, TestCluster, Timeouts, eventually, eventually_some};

const KEYS: usize = 60;

fn filled() -> TestCluster {
    let cluster = TestCluster::plan(3, 2).timeouts(Timeouts::Medium).begun();
    let mut client = Client::new(cluster.addresses());
    for key in (0..KEYS).map(|number| format!("key:{number}")) {
        eventually(&key, || {
            matches!(client.ask(&["SET", &key, "value"]), Outcome::Answered(Reply::Simple(_)))
        });
    }
    cluster
}

fn transfer(cluster: &TestCluster, shard: &str, node: usize) {
    let id = cluster.id(node).to_string();
    eventually("the shard moves", || cluster.operate(0, &["transfer", shard, &id]).0 == Some(0));
}

/// Adds the keys of a page, and returns the next cursor. Waits for the end of a handover.
fn page(node: &mut Connection, cursor: &str, keys: &mut BTreeSet<Vec<u8>>) -> Option<String> {
    let bytes = |reply: &Reply| match reply {
        Reply::Bulk(bytes) => bytes.clone(),
        other => panic!("{other:?}"),
    };
    eventually_some("a page", || match node.ask(&["SCAN", cursor]).unwrap() {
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
    let (mut node, mut keys) = (Connection::open(cluster.address(0)).unwrap(), BTreeSet::new());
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
            let output = cluster.command(node, &["export", "-"]).output().unwrap();
            if output.status.success() {
                assert_eq!(String::from_utf8_lossy(&output.stdout).matches("key:").count(), KEYS);
                complete += 1;
            }
        }
    });
    assert!(complete > 0, "no export has succeeded");
}
