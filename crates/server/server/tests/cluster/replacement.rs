//! Tests that replacing all data is atomic: a cluster that loses a node partway through ends up
//! with either all the old data or all the new data.

use std::process::Stdio;

use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{
    Connection, TestCluster, TimeoutPreset, eventually, sample_in_round, send_signal,
};

use crate::replicated::{self, assert_replies, connect, leader_and_followers, reply_text};

const KEYS: usize = 40;

/// Sends a command to the node that serves its key, and returns the reply as text.
fn reply(cluster: &TestCluster, words: &[&str]) -> String {
    match Client::new(cluster.running_addresses()).send_request(words) {
        Outcome::Answered(reply) => reply_text(&reply),
        other => format!("{other:?}"),
    }
}

/// Begins a data replacement through `node` and stages one generation of test data, without
/// committing it.
fn stage(cluster: &TestCluster, node: usize, generation: usize) -> Connection {
    let mut commands = redis::pipe();
    for key in 0..KEYS {
        commands.set(format!("both:{key}"), generation).set(format!("{generation}:{key}"), 1);
    }
    commands.rpush("large", vec![format!("{generation:060}"); 1500]);
    let code =
        format!("#!lua name=l\nredis.register_function('f', function() return {generation} end)");
    commands.cmd("FUNCTION").arg("LOAD").arg(code);
    let packed = String::from_utf8(commands.get_packed_pipeline()).unwrap();
    let mut loader = connect(cluster, node);
    assert_replies(&mut loader, &[("REPLACEDATA BEGIN", "OK")]);
    assert_eq!(reply_text(&loader.query(&["REPLACEDATA", "ADD", &packed]).unwrap()), "OK");
    loader
}

/// Waits until the cluster accepts writes, then asserts that it contains this generation of the
/// data and no key from the previous or next one.
#[track_caller]
fn assert_has(cluster: &TestCluster, generation: usize) {
    for key in 0..KEYS {
        let missing = format!("missing:{key}");
        eventually("clients cannot write", || reply(cluster, &["DEL", &missing]) == "0");
    }
    let read = |words: &[&str]| {
        let mut found = String::new();
        eventually("no node answers", || {
            found = reply(cluster, words);
            found.parse::<u64>().is_ok() || found == "nil"
        });
        found.parse::<usize>().ok()
    };
    for key in 0..KEYS {
        assert_eq!(read(&["GET", &format!("both:{key}")]), Some(generation));
        for other in generation - 1..=generation + 1 {
            let found = read(&["GET", &format!("{other}:{key}")]);
            assert_eq!(found.is_some(), other == generation, "{other}:{key}");
        }
    }
    assert_eq!(read(&["LLEN", "large"]), Some(1500));
    assert_eq!(read(&["LINDEX", "large", "-1"]), Some(generation));
    assert_eq!(read(&["FCALL", "f", "1", "large"]), Some(generation));
}

fn phases_logged(cluster: &TestCluster, phase: &str) -> usize {
    (0..3).map(|node| cluster.count_in_log(node, &format!("phase=\"{phase}\""))).sum()
}

/// Checks that the cluster survives a crash of the node that is loading the new data. The node is
/// crashed once before the commit, and then during each of `phases`.
fn survives(mut cluster: TestCluster, loader: impl Fn(&TestCluster) -> usize, phases: &[&str]) {
    assert_replies(&mut stage(&cluster, 0, 1), &[("REPLACEDATA COMMIT", "OK")]);
    assert_has(&cluster, 1);

    let node = loader(&cluster);
    let _connection = stage(&cluster, node, 2);
    assert_eq!(reply(&cluster, &["GET", "both:0"]), "1");
    assert_eq!(reply(&cluster, &["SET", "both:0", "0"]), "NotDone");
    cluster.kill(node);
    assert_has(&cluster, 1);
    cluster.start_node(node);

    for (generation, phase) in (2..).zip(sample_in_round(phases, 2, 1)) {
        cluster.await_healthy();
        let node = loader(&cluster);
        let before = phases_logged(&cluster, phase);
        let mut connection = stage(&cluster, node, generation);
        connection.send(&["REPLACEDATA", "COMMIT"]).unwrap();
        eventually("the phase does not begin", || phases_logged(&cluster, phase) > before);
        cluster.kill(node);
        assert_has(&cluster, generation);
        cluster.start_node(node);
    }
}

#[test]
fn a_replicated_server_loses_its_leader() {
    survives(
        replicated::start_with(TimeoutPreset::Medium),
        |cluster| leader_and_followers(cluster)[0],
        &["removing", "moving"],
    );
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_sharded_cluster_loses_a_node() {
    let phases = ["removing", "moving", "removing", "moving", "removing", "moving"];
    let next = std::cell::Cell::new(0);
    survives(
        TestCluster::new_unstarted(3, None).with_timeouts(TimeoutPreset::Short).start_all(),
        |_| next.replace(next.get() + 1) % 3,
        &phases,
    );
}

#[test]
fn a_multi_shard_backup_is_unaffected_by_a_concurrent_data_replacement() {
    let cluster = TestCluster::start(1, 8);
    let directory = tempfile::tempdir().unwrap();
    let value = "x".repeat(1 << 20);
    (0..KEYS).for_each(|key| assert_eq!(reply(&cluster, &["SET", &key.to_string(), &value]), "OK"));
    let target = directory.path().join("backup");
    let mut command = cluster.cli_command(0, &["backup", target.to_str().unwrap()]);
    let backup = command.stdout(Stdio::piped()).spawn().unwrap();
    eventually("no backup begins", || cluster.count_in_log(0, "backup of shards started") > 0);
    send_signal(&backup.id().to_string(), "-STOP");
    assert_replies(&mut stage(&cluster, 0, 1), &[("REPLACEDATA COMMIT", "OK")]);
    send_signal(&backup.id().to_string(), "-CONT");
    let said = String::from_utf8(backup.wait_with_output().unwrap().stdout).unwrap();
    assert!(said.contains(&format!("backed up {KEYS} keys, 40.00 MiB")), "{said}");
}
