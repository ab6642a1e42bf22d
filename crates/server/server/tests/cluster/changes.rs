//! Tests the change stream through the `CHANGES` command and `aryavarth changes`.

use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Stdio};

use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{Reply, TestCluster, TimeoutPreset};
use serde_json::Value;

use crate::replicated::{assert_replies, connect, leader_and_followers, reply_text, run_command};

const KEEP: &[&str] = &["--changes-keep", "1h"];

/// A change stream consumer: a child process that runs `aryavarth changes --json`.
struct Consumer {
    process: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Consumer {
    fn start(cluster: &TestCluster, options: &[&str]) -> Consumer {
        let words = [&["changes", "--json"], options].concat();
        let mut command =
            TestCluster::cli_command_for_addresses(&cluster.addresses().join(","), &words);
        let mut process = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(process.stdout.take().unwrap()).lines();
        Consumer { process, lines }
    }

    /// Returns the stream position and command of the next change, or `None` if the consumer has
    /// exited.
    fn next(&mut self) -> Option<(String, String)> {
        let line: Value = serde_json::from_str(&self.lines.next()?.unwrap()).unwrap();
        let words = line["command"].as_array().unwrap().iter().map(|word| word.as_str().unwrap());
        Some((line["position"].as_str().unwrap().to_owned(), words.collect::<Vec<_>>().join(" ")))
    }

    /// Returns the stream position and command of the next change. Panics if the consumer has
    /// exited.
    fn expect_next(&mut self) -> (String, String) {
        self.next().unwrap_or_else(|| {
            let errors = std::io::read_to_string(self.process.stderr.take().unwrap());
            panic!("the consumer has ended: {}", errors.unwrap())
        })
    }

    fn commands(mut self) -> Vec<String> {
        std::iter::from_fn(|| self.next()).map(|(_, command)| command).collect()
    }
}

impl Drop for Consumer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        self.process.wait().unwrap();
    }
}

#[test]
fn a_consumer_continues_after_a_restart() {
    let site = TestCluster::new_unstarted(1, None);
    let server = site.start_standalone(0, KEEP);
    let mut client = connect(&site, 0);
    assert_replies(
        &mut client,
        &[("SET user:1 a", "OK"), ("SET other 1", "OK"), ("HSET user:2 f 1", "1")],
    );
    let mut consumer = Consumer::start(&site, &["--prefix", "user:"]);
    let (position, first) = consumer.expect_next();
    assert_eq!(first, "SET user:1 a");
    drop(server);
    let mut server = site.start_standalone(0, KEEP);
    let mut client = connect(&site, 0);
    assert_replies(&mut client, &[("HINCRBY user:2 f 2", "3"), ("SET user:3 c PX 50", "OK")]);
    let later = [(); 5].map(|()| consumer.expect_next().1);
    assert_eq!(later[..3], ["DEL user:2", "HSET user:2 f 1", "HSET user:2 f 3"]);
    assert!(later[3].starts_with("SET user:3 c PXAT ") && later[4] == "DEL user:3", "{later:?}");
    let options = ["--from", &position, "--limit", "2"];
    assert_eq!(Consumer::start(&site, &options).commands(), ["SET other 1", "DEL user:2"]);

    // A connected consumer must not hold up shutdown until the server's 10-second timeout expires.
    let begun = std::time::Instant::now();
    assert!(server.terminate().unwrap().success() && begun.elapsed().as_secs() < 10);
    let mut set = std::process::Command::new(crate::program());
    set.arg("--dir").arg(site.store_path(0)).args(["set", "a", "1"]);
    assert!(set.status().unwrap().success());

    // Offline writes to the data directory bypass the change stream, so the consumer is told that
    // changes were lost.
    let _server = site.start_standalone(0, KEEP);
    let output = site.cli_command(0, &["changes", "--from", &position]).output().unwrap();
    assert!(String::from_utf8(output.stderr).unwrap().contains("CHANGESLOST"));
    assert_eq!(output.status.code(), Some(18));
}

#[test]
fn a_client_waits_for_a_change_of_its_keys() {
    let site = TestCluster::new_unstarted(1, None);
    let _server = site.start_standalone(0, KEEP);
    let mut writer = connect(&site, 0);
    let mut reader = connect(&site, 0);
    let page = run_command(&mut reader, "CHANGES $ BLOCK 20");
    let position =
        page.strip_prefix("[position ").unwrap().strip_suffix(" more 0 changes []]").unwrap();
    reader.send(&["CHANGES", position, "PREFIX", "b", "BLOCK", "0"]).unwrap();
    assert_replies(&mut writer, &[("SET a 1", "OK"), ("MSET b1 1 a 2 b2 2", "OK")]);
    let page = reply_text(&reader.read_reply().unwrap());
    assert!(
        page.contains("[SET b1 1]") && page.contains("[SET b2 2]") && !page.contains("SET a"),
        "{page}"
    );
    for wrong in ["CHANGES x", "CHANGES 0 COUNT 0", "CHANGES 0 BLOCK", "CHANGES 0 SHARD 2"] {
        assert!(run_command(&mut reader, wrong).starts_with("ERR"), "{wrong}");
    }
}

/// The change stream records only the key of a very large value, because the write batch has no
/// room for a second copy of the value.
#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_very_long_value_is_reported_by_its_key() {
    let site = TestCluster::new_unstarted(1, None);
    let _server = site.start_standalone(0, KEEP);
    let mut client = connect(&site, 0);
    for length in [40 << 20, 130 << 20] {
        assert_eq!(reply_text(&client.query(&["SET", "long", &"x".repeat(length)]).unwrap()), "OK");
        assert_replies(&mut client, &[("STRLEN long", &length.to_string()), ("SET a 1", "OK")]);
    }
    let expected = ["CHANGED long", "SET a 1"].repeat(2);
    assert_eq!(Consumer::start(&site, &["--no-wait"]).commands(), expected);
}

/// Increments ten counters in round-robin order. A write with an unknown outcome may still take
/// effect.
fn count(cluster: &TestCluster, writes: usize) {
    let mut client = Client::new(cluster.running_addresses());
    (0..writes)
        .for_each(|number| _ = client.send_request(&["INCR", &format!("counter:{}", number % 10)]));
}

/// Asserts that the consumer sees every value of every counter exactly once and in order. Returns
/// the last stream position.
fn assert_counted(cluster: &TestCluster, consumer: &mut Consumer) -> String {
    let mut client = Client::new(cluster.running_addresses());
    let last = std::array::from_fn::<u64, 10, _>(|key| {
        match client.send_request(&["GET", &format!("counter:{key}")]) {
            Outcome::Answered(reply @ Reply::Bulk(_)) => reply.as_u64().unwrap(),
            other => panic!("{other:?}"),
        }
    });
    let mut seen = [0; 10];
    let mut position = String::new();
    while seen != last {
        let (after, command) = consumer.expect_next();
        let (key, value) = command.strip_prefix("SET counter:").unwrap().split_once(' ').unwrap();
        let seen = &mut seen[key.parse::<usize>().unwrap()];
        (*seen, position) = (*seen + 1, after);
        assert_eq!(value, seen.to_string(), "{command}");
    }
    position
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn no_change_is_missed_or_repeated_when_the_leader_is_killed() {
    let mut cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Short)
        .with_args(&["--replicated", "--changes-keep", "1h"])
        .start_all();
    let mut consumer = Consumer::start(&cluster, &[]);
    for _ in 0..2 {
        let [leader, ..] = leader_and_followers(&cluster);
        count(&cluster, 100);
        cluster.kill(leader);
        count(&cluster, 100);
        cluster.start_node(leader);
    }
    assert_counted(&cluster, &mut consumer);
    assert_replies(&mut connect(&cluster, 0), &[("SWAPDB 0 1", "OK"), ("DBSIZE", "0")]);
    assert_eq!(consumer.expect_next().1, "SWAPDB 0 1");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn the_changes_of_a_key_stay_in_order_when_its_shard_is_split() {
    let mut cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Short)
        .with_args(KEEP)
        .start_all();
    let mut live = Consumer::start(&cluster, &[]);
    count(&cluster, 100);
    cluster.add_node();
    let has_split =
        |cluster: &TestCluster| cluster.status(0).unwrap()["shards"].as_array().unwrap().len() > 4;
    while !has_split(&cluster) {
        count(&cluster, 20);
    }
    count(&cluster, 100);
    assert_counted(&cluster, &mut live);
    let position = assert_counted(&cluster, &mut Consumer::start(&cluster, &[]));
    count(&cluster, 10);
    assert_eq!(
        Consumer::start(&cluster, &["--from", &position, "--limit", "10"]).commands().len(),
        10
    );
}

#[test]
fn a_shard_that_is_split_off_before_the_first_change_has_all_its_changes() {
    let cluster = TestCluster::new_unstarted(3, None)
        .with_timeouts(TimeoutPreset::Medium)
        .with_args(KEEP)
        .start_all();
    cluster.await_shards(3);
    count(&cluster, 100);
    // `1:0` is the stream position of a consumer that has not seen the shard splits yet.
    assert_counted(&cluster, &mut Consumer::start(&cluster, &["--from", "1:0"]));
}
