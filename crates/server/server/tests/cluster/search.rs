//! Tests that a search on a replicated server or sharded cluster either reflects all acknowledged
//! writes or fails.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::{
    Connection, Reply, TIMEOUT, TestCluster, TestServer, TimeoutPreset, eventually, wait_for_value,
};

use crate::replicated::{
    self, assert_replies, connect, leader_and_followers, reply_text, run_command,
};

const CREATE: &str = "FT.CREATE books PREFIX 1 book: SCHEMA shelf TAG page NUMERIC title TEXT \
                      place VECTOR HNSW 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";
const COUNT: &str = "FT.SEARCH books * LIMIT 0 0";
const BOOKS: u8 = 90;
/// Number of filler writes used to force a Raft log purge. A log is only purged once enough entries
/// have accumulated, and this is more than twice that threshold.
const FILLERS: u64 = 150;

fn book(number: u8) -> String {
    let title = ["red,fox", "dog"][usize::from(number % 2)];
    let place = char::from(b'!' + number);
    format!("HSET book:{number} shelf s{} page {number} title {title} place {place}", number % 7)
}

/// Retries a write until it is acknowledged.
fn write(client: &mut Client, line: &str) {
    let words: Vec<&str> = line.split(' ').collect();
    eventually(line, || matches!(client.send_request(&words), Outcome::Answered(_)));
}

fn fill(cluster: &TestCluster) {
    let mut client = Client::new(cluster.addresses());
    (0..BOOKS).for_each(|number| write(&mut client, &book(number)));
    write(&mut client, CREATE);
    (0..3).for_each(|node| assert_eq!(answer(cluster, node, "FT._LIST"), "[books]"));
}

/// Retries a command until it succeeds, and returns the reply. Transient errors are acceptable,
/// whereas wrong results are not.
fn answer(cluster: &TestCluster, node: usize, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let reply = || connect(cluster, node).query(&words).ok().filter(|reply| !reply.has_error());
    reply_text(&wait_for_value(line, reply))
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_new_leader_that_has_got_a_snapshot_finds_all_writes() {
    let mut cluster = replicated::start_with(TimeoutPreset::Short);
    fill(&cluster);
    let [leader, behind, third] = leader_and_followers(&cluster);
    assert_eq!(answer(&cluster, behind, COUNT), "[90]");
    let mut pinned = connect(&cluster, behind);
    assert_replies(&mut pinned, &[("READONLY", "OK")]);
    assert_replies(&mut pinned, &[(COUNT, "[90]"), ("CONFIG SET loglevel debug", "OK")]);
    assert_replies(&mut connect(&cluster, leader), &[("CONFIG SET raft-log-keep 0", "OK")]);

    // Freeze the follower instead of killing it, so that its index still contains the old keys when
    // the snapshot arrives.
    cluster.signal(behind, "-STOP");
    let mut client = Client::new(vec![cluster.address(leader).to_owned()]);
    // The leader sends only a few entries to an unresponsive follower, so these filler writes keep
    // the later changes from reaching it.
    (0..FILLERS).for_each(|_| write(&mut client, "INCR filler"));
    for line in ["DEL book:1 book:2 book:3", "HSET book:4 page 400", "DEL book:5"] {
        write(&mut client, line);
    }
    // Wait for the log to be purged. The leader retains entries for a follower until it has been
    // unresponsive for several seconds.
    cluster.await_status(leader, "the log is not purged", |status| {
        let number = |field: &str| status["shards"][1][field].as_u64().unwrap_or(0);
        number("last") > number("log_held") + u64::from(BOOKS) + FILLERS / 2
    });
    cluster.signal(behind, "-CONT");
    eventually("no snapshot arrives", || cluster.count_in_log(behind, "snapshot installed") > 0);
    cluster.await_healthy();

    let id = cluster.node_id(behind).to_string();
    eventually("the leader stays", || {
        cluster.run_cluster_command(third, &["transfer", "1", &id]).0 == Some(0)
    });
    let changed = "FT.SEARCH books @page:[100,+inf] NOCONTENT";
    assert_eq!(answer(&cluster, behind, COUNT), "[86]");
    assert_eq!(answer(&cluster, behind, changed), "[1 book:4]");

    write(&mut Client::new(cluster.addresses()), "DEL book:4");
    cluster.kill(behind);
    for node in [leader, third] {
        assert_eq!(answer(&cluster, node, COUNT), "[85]");
        assert_eq!(answer(&cluster, node, changed), "[0]");
    }
}

fn read_cursor(connection: &mut Connection, steps: &str) -> Vec<String> {
    let mut line = format!("FT.AGGREGATE books * {steps} WITHCURSOR COUNT 40");
    let mut pages = Vec::new();
    while !line.ends_with(" 0") {
        let reply = run_command(connection, &line);
        let (rows, cursor) = reply.trim_end_matches(']').rsplit_once(' ').unwrap();
        pages.push(rows.to_owned());
        line = format!("FT.CURSOR READ books {cursor}");
    }
    pages
}

#[test]
fn shards_answer_as_a_single_server() {
    let cluster = TestCluster::new_unstarted(3, 3).with_timeouts(TimeoutPreset::Medium).start_all();
    let server = TestServer::new().start();
    let mut single = server.client();
    (0..BOOKS)
        .map(book)
        .chain([CREATE.to_owned()])
        .for_each(|line| _ = run_command(&mut single, &line));
    cluster.await_balanced_leaders();
    fill(&cluster);
    for line in [
        "FT.SYNUPDATE books pets dog hound",
        "FT.DICTADD words fog",
        "FT.ADD books book:1 1 REPLACE PARTIAL FIELDS shelf spare",
    ] {
        run_command(&mut single, line);
        write(&mut Client::new(cluster.addresses()), line);
    }
    assert_eq!(answer(&cluster, 0, "FT.SEARCH books hound LIMIT 0 0"), "[45]");
    assert!(answer(&cluster, 0, "FT.GET books book:1").contains("shelf spare"));
    for line in [
        "FT.SPELLCHECK books dox|red TERMS INCLUDE words",
        "FT.SEARCH books * SORTBY page DESC LIMIT 5 7",
        "FT.SEARCH books * SORTBY page DESC LIMIT 70 7",
        "FT.AGGREGATE books * LOAD * SORTBY 2 @page DESC LIMIT 3 4",
        "FT.SEARCH books fox LIMIT 0 0",
        "FT.AGGREGATE books * GROUPBY 1 @shelf REDUCE AVG 1 @page AS mean SORTBY 1 @shelf",
        "FT.TAGVALS books shelf",
        "FT.GET books book:1",
    ] {
        let wanted = run_command(&mut single, line);
        (0..3).for_each(|node| assert_eq!(answer(&cluster, node, line), wanted, "{line}"));
    }
    let mut node = connect(&cluster, 1);
    for query in [
        "@shelf:{s2}=>[KNN 4 @place $x AS d]",
        "@place:[VECTOR_RANGE 10 $x]=>{$YIELD_DISTANCE_AS: d}",
    ] {
        let mut words = vec!["FT.SEARCH", "books", query];
        words.extend("PARAMS 2 x ! SORTBY d RETURN 2 d page DIALECT 2".split(' '));
        let wanted = reply_text(&single.query(&words).unwrap());
        assert!(wanted.starts_with("[4 book:"), "{wanted}");
        assert_eq!(reply_text(&node.query(&words).unwrap()), wanted);
    }
    let excerpts = "FT.SEARCH books fox RETURN 1 title SUMMARIZE HIGHLIGHT LIMIT 0 90";
    assert_eq!(answer(&cluster, 0, excerpts).matches("title <b>fox</b>...").count(), 45);
    assert!(answer(&cluster, 2, "FT.INFO books").contains(" num_docs 90 "));
    for steps in [
        "SORTBY 1 @page MAX 99",
        "LOAD * APPLY 0-@page AS back SORTBY 1 @back FILTER @page!=50 LIMIT 2 85",
        "LOAD * GROUPBY 2 @page @title SORTBY 1 @page",
    ] {
        let pages = read_cursor(&mut node, steps);
        assert_eq!((pages.len(), pages), (3, read_cursor(&mut single, steps)), "{steps}");
    }

    // The settings of the node that receives a search apply to all shards.
    let short = "FT.SEARCH books @shelf:{s*} LIMIT 0 0";
    assert_replies(
        &mut node,
        &[(short, "[0]"), ("CONFIG SET search-min-prefix 1", "OK"), (short, "[90]")],
    );
    assert_eq!(answer(&cluster, 0, short), "[0]");
    assert_replies(&mut node, &[("FT.CONFIG SET MINPREFIX 1", "OK")]);
    eventually("the setting stays on one node", || answer(&cluster, 0, short) == "[90]");

    // A JSON value has both a numeric and a textual form, and both must be transmitted between
    // nodes.
    assert_replies(&mut node, &[("FT.CREATE json ON JSON SCHEMA $.n AS n NUMERIC", "OK")]);
    write(&mut Client::new(cluster.addresses()), r#"JSON.SET one $ {"n":9}"#);
    let doubled = "FT.AGGREGATE json * LOAD 1 n APPLY @n*2 AS a DIALECT 3";
    (0..3).for_each(|node| assert_eq!(answer(&cluster, node, doubled), "[1 [n [9] a 18]]"));
    assert_replies(&mut node, &[("FT.DROPINDEX json DD", "OK")]);

    assert_replies(&mut node, &[("FT.DROPINDEX books DD", "OK"), ("FT._LIST", "[]")]);
    (0..3).for_each(|node| assert_eq!(answer(&cluster, node, "KEYS *"), "[]"));
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_search_during_splits_and_a_failover_is_complete_or_fails() {
    let mut cluster =
        TestCluster::new_unstarted(3, None).with_timeouts(TimeoutPreset::Short).start_all();
    fill(&cluster);
    let shards =
        |cluster: &TestCluster| cluster.status(0).unwrap()["shards"].as_array().unwrap().len();
    let mut link = connect(&cluster, 0);
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let searches = scope.spawn(|| {
            let begun = Instant::now();
            let mut complete = 0;
            while !is_over.load(Ordering::Relaxed) && begun.elapsed() < 3 * TIMEOUT {
                let reply = link.query(&COUNT.split(' ').collect::<Vec<_>>()).unwrap();
                if !matches!(reply, Reply::Error(_)) {
                    assert_eq!(reply_text(&reply), "[90]");
                    complete += 1;
                }
            }
            complete
        });
        let before = shards(&cluster);
        let mut client = Client::new(cluster.addresses());
        (0..200).for_each(|key| write(&mut client, &format!("SET {key} {}", "x".repeat(2000))));
        for node in 0..3 {
            assert_replies(
                &mut connect(&cluster, node),
                &[("CONFIG SET shard-split-size 70000", "OK")],
            );
        }
        eventually("no shard is split", || shards(&cluster) > before);
        let id = cluster.node_id(2).to_string();
        eventually("the leaders stay", || {
            cluster.run_cluster_command(0, &["transfer", "all", &id]).0 == Some(0)
        });
        cluster.kill(2);
        assert_eq!(answer(&cluster, 1, COUNT), "[90]");
        is_over.store(true, Ordering::Relaxed);
        assert!(searches.join().unwrap() > 0);
    });
}

#[test]
fn a_transaction_of_a_replicated_server_changes_definitions_or_keys_but_not_both() {
    let cluster = replicated::start();
    let exec = |lines: [&str; 2]| {
        let mut client = connect(&cluster, leader_and_followers(&cluster)[0]);
        assert_replies(&mut client, &[("MULTI", "OK"), (lines[0], "QUEUED"), (lines[1], "QUEUED")]);
        run_command(&mut client, "EXEC")
    };
    let refused = exec([CREATE, &book(1)]);
    assert!(refused.contains("EXECABORT") && refused.contains("separately"), "{refused}");
    assert_eq!(answer(&cluster, 0, "FT._LIST"), "[]");
    assert_eq!(exec([CREATE, "FT.ALIASADD all books"]), "[OK OK]");
    (0..3).for_each(|node| assert_eq!(answer(&cluster, node, "FT.SEARCH all *"), "[0]"));
}
