//! Tests that data corrupted by bit flips on a node's disk is never served, and is repaired from
//! the other nodes. Cases that need no real file or process are covered by the simulation's
//! `corrupt_*.txt` scripts.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use aryavarth::{KvStore, WriteBatch};
use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{Connection, Reply, TestCluster, TimeoutPreset, eventually};

use crate::load::LoadGenerator;

const KEYS: usize = 60;
/// The exit code of a node that is not allowed to run.
const REFUSED: Option<i32> = Some(14);
const CORRUPT: Option<i32> = Some(3);

fn key(number: usize) -> String {
    format!("key <{number}>")
}

fn value(number: usize) -> String {
    format!("value <{number}> {}", "x".repeat(100))
}

fn set(client: &mut Client, number: usize, value: &str) {
    eventually("a key is not written", || {
        let outcome = client.send_request(&["SET", &key(number), value]);
        matches!(outcome, Outcome::Answered(Reply::Simple(_)))
    });
}

fn write(cluster: &TestCluster) {
    let mut client = Client::new(cluster.addresses());
    (0..KEYS).for_each(|number| set(&mut client, number, &value(number)));
    // Wait until every replica has all the keys.
    for node in 0..3 {
        await_read(cluster, node);
    }
}

/// Reads a key from the node's local replica. Returns `None` if the connection fails.
fn read(cluster: &TestCluster, node: usize, number: usize) -> Option<Reply> {
    let mut connection = Connection::open(cluster.address(node)).ok()?;
    connection.query(&["READONLY"]).ok()?;
    connection.query(&["GET", &key(number)]).ok()
}

/// Waits until the node's local replica contains all keys, asserting that it never returns a wrong
/// value.
fn await_read(cluster: &TestCluster, node: usize) {
    for number in 0..KEYS {
        eventually(&format!("node {node} does not have {}", key(number)), || {
            match read(cluster, node, number) {
                Some(Reply::Bulk(bytes)) => {
                    assert_eq!(bytes, value(number).as_bytes());
                    true
                }
                _ => false,
            }
        });
    }
}

/// Finds `bytes` in the node's log segments and flips one bit of the first byte.
fn flip_bit(cluster: &TestCluster, node: usize, bytes: &str) {
    let (path, place) = find(&cluster.store_path(node).join("segments"), bytes);
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, place).unwrap();
    file.write_all_at(&[byte[0] ^ 1], place).unwrap();
}

/// Overwrites a key on one node only, so that its replica diverges although the checksum is valid.
fn forge(cluster: &mut TestCluster, node: usize, number: usize) {
    cluster.stop(node);
    let store = KvStore::open(cluster.store_path(node)).unwrap();
    store.write_unsynced(WriteBatch::new().set(key(number), "forged")).unwrap();
    store.close().unwrap();
    cluster.start_node(node);
}

fn find(folder: &Path, bytes: &str) -> (PathBuf, u64) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let contents = std::fs::read(&path).unwrap();
        let place = contents.windows(bytes.len()).position(|part| part == bytes.as_bytes());
        if let Some(place) = place {
            return (path, place as u64);
        }
    }
    panic!("{bytes} is not in {}", folder.display());
}

/// Transfers the leadership of all shards to `node`, overriding leader balancing.
fn make_leader(cluster: &TestCluster, node: usize) {
    let id = cluster.node_id(node).to_string();
    eventually("it does not lead", || {
        let mut connection = Connection::open(cluster.address(node)).unwrap();
        matches!(connection.query(&["CLUSTER", "TRANSFER", "ALL", &id]), Ok(Reply::Simple(_)))
    });
}

#[test]
fn a_read_of_a_corrupt_record_starts_its_repair() {
    let cluster = TestCluster::new_unstarted(3, 4)
        .with_timeouts(TimeoutPreset::Medium)
        .with_args(&["--scrub-period", "0s"])
        .start_all();
    write(&cluster);
    let leader = 1;
    make_leader(&cluster, leader);
    flip_bit(&cluster, leader, &value(7));
    let mut connection = Connection::open(cluster.address(leader)).unwrap();
    // Retry, because the node may lose leadership to a transfer that was already scheduled when the
    // test made it the leader.
    eventually("the corruption is not reported", || {
        match connection.query(&["GET", &key(7)]).unwrap() {
            Reply::Error(error) => error.starts_with("IOERR "),
            // The read waited for the repair and then succeeded. On a busy machine it may time out
            // with `IOERR` instead.
            Reply::Bulk(bytes) if cluster.count_in_log(leader, "corrupt record found") > 0 => {
                assert_eq!(bytes, value(7).as_bytes());
                true
            }
            other => panic!("{other:?}"),
        }
    });
    let mut client = Client::new(cluster.addresses());
    eventually("the key is not repaired", || match client.send_request(&["GET", &key(7)]) {
        Outcome::Answered(Reply::Bulk(bytes)) => {
            assert_eq!(bytes, value(7).as_bytes());
            true
        }
        _ => false,
    });
    await_read(&cluster, leader);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn an_unrecoverable_key_stops_the_node_and_it_is_replaced_on_restart() {
    let mut cluster = TestCluster::new_unstarted(3, 4)
        .with_timeouts(TimeoutPreset::Short)
        .with_args(&["--scrub-period", "0s"])
        .start_all();
    write(&cluster);
    forge(&mut cluster, 2, KEYS);
    let load = LoadGenerator::start(&cluster);
    load.await_replies(200);
    cluster.allow_exit(2);
    // Make the key unrecoverable. No other node has it, and with two of its bits flipped, the
    // repair cannot guess the original name.
    flip_bit(&cluster, 2, &key(KEYS));
    flip_bit(&cluster, 2, &key(KEYS)[1..]);
    eventually(
        "the corruption is not met",
        || matches!(read(&cluster, 2, KEYS), Some(Reply::Error(it)) if it.starts_with("IOERR ")),
    );
    assert_eq!(cluster.await_exit(2), REFUSED, "{}", cluster.log(2));
    assert!(cluster.count_in_log(2, "cannot be repaired in place") > 0, "{}", cluster.log(2));
    // With `on-damage = "stop"`, the node keeps its identity and its store instead of being
    // replaced.
    let mut command = cluster.build_serve_command(
        &cluster.store_path(2),
        cluster.address(2),
        cluster.peer_address(2),
    );
    let stopped = cluster.start_command(2, command.args(["--on-damage", "stop"]));
    stopped.allow_exit();
    let mut opens = false;
    eventually("it neither serves nor ends", || {
        let reply = read(&cluster, 2, KEYS);
        opens = matches!(&reply, Some(Reply::Error(error)) if error.starts_with("IOERR "));
        assert!(matches!(reply, None | Some(Reply::Error(_))), "{reply:?}");
        // The node exits at startup if its previous run ended before the corrupt record was
        // quarantined.
        opens || stopped.status().is_some_and(|status| status.code() == CORRUPT)
    });
    drop(stopped);
    let card = std::fs::read_to_string(cluster.store_path(2).join("cluster.toml")).unwrap();
    assert!(card.contains("phase = \"member\""), "{card}");
    cluster.start_node(2);
    if opens {
        // Now that replacement is allowed again, the node exits and is replaced on its next
        // startup.
        assert_eq!(cluster.await_exit(2), REFUSED, "{}", cluster.log(2));
        cluster.start_node(2);
    }
    cluster.await_healthy();
    await_read(&cluster, 2);
    load.await_replies(200);
    load.stop_and_verify(&cluster);
}

#[test]
fn the_only_replica_is_not_removed() {
    for settings in [&["--on-damage", "replace"], &["--on-damage", "stop"]] {
        let mut cluster = TestCluster::new_unstarted(1, 2).with_args(settings).start_all();
        let mut client = Client::new(cluster.addresses());
        for number in 0..KEYS {
            client.send_request(&["SET", &key(number), &value(number)]);
        }
        cluster.kill(0);
        let card = std::fs::read(cluster.store_path(0).join("cluster.toml")).unwrap();
        flip_bit(&cluster, 0, &value(20));
        let client = cluster.address(0).to_owned();
        let peer = cluster.peer_address(0).to_owned();
        let mut command = cluster.build_serve_command(&cluster.store_path(0), &client, &peer);
        let output = command.stderr(Stdio::piped()).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), CORRUPT, "{said}");
        assert!(said.contains("corruption in "), "{said}");
        assert_eq!(said.contains("has the only replica"), settings[1] == "replace", "{said}");
        assert_eq!(std::fs::read(cluster.store_path(0).join("cluster.toml")).unwrap(), card);
        assert!(cluster.store_path(0).join("segments").exists());
    }
}

/// Writes a large hash and some strings, then corrupts a different field of the hash on each node.
fn corrupt_a_field_on_each_node(cluster: &TestCluster) {
    let mut client = Client::new(cluster.addresses());
    // Write all fields with one command, so that no field also appears in an obsolete block.
    let pairs: Vec<String> = (100..200).flat_map(|number| [key(number), value(number)]).collect();
    let words: Vec<&str> =
        ["HSET", "hash"].into_iter().chain(pairs.iter().map(String::as_str)).collect();
    eventually("the hash is not written", || {
        matches!(client.send_request(&words), Outcome::Answered(Reply::Integer(_)))
    });
    write(cluster);
    for (node, bytes) in [value(150), key(170), value(190)].iter().enumerate() {
        flip_bit(cluster, node, bytes);
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_backup_waits_for_the_repair_of_a_corrupt_element() {
    let cluster = TestCluster::new_unstarted(3, 1)
        .with_timeouts(TimeoutPreset::Medium)
        .with_args(&["--scrub-period", "0s"])
        .start_all();
    corrupt_a_field_on_each_node(&cluster);
    let scratch = tempfile::tempdir().unwrap();
    let backup = scratch.path().join("backup");
    let done = cluster.cli_command(0, &["backup", backup.to_str().unwrap()]).output().unwrap();
    assert!(done.status.success(), "{done:?}");
    assert!((0..3).any(|node| cluster.count_in_log(node, "corrupt record found") > 0));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn corrupt_elements_on_all_nodes_and_a_forged_value_are_repaired_in_place() {
    let mut cluster = TestCluster::new_unstarted(3, 1)
        .with_timeouts(TimeoutPreset::Medium)
        .with_args(&["--scrub-period", "1s"])
        .start_all();
    corrupt_a_field_on_each_node(&cluster);
    for node in 0..3 {
        let has_logged = |text: &str| cluster.count_in_log(node, text) > 0;
        // A replica comparison may rewrite the record before the scrub finds it. In that case the
        // node only quarantines the record's old location.
        eventually(&format!("node {node} does not repair its record"), || {
            has_logged("corrupt record repaired")
                || (has_logged("corrupt region quarantined") && !has_logged("corrupt record found"))
        });
    }
    forge(&mut cluster, 1, 7);
    cluster.await_log(1, "until all its records have been compared", 1);
    cluster.await_log(1, "matches the other replicas again", 1);
    for node in 0..3 {
        await_read(&cluster, node);
        let mut connection = Connection::open(cluster.address(node)).unwrap();
        connection.query(&["READONLY"]).unwrap();
        for number in 100..200 {
            eventually("a field is not repaired", || {
                connection.query(&["HGET", "hash", &key(number)]).unwrap()
                    == Reply::Bulk(value(number).into_bytes())
            });
        }
        assert_eq!(cluster.count_in_log(node, "asking the other nodes to replace"), 0);
    }
}
