//! Checks that any data a server accepts under its limits can be moved, by every transfer method,
//! to a server with the same limits. To cover a new limit, add a row to [`LIMITS`]; for a new kind
//! of value, add one to [`WRITES`].

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use aryavarth_resp::cmd;
use aryavarth_testkit::{Connection, Reply, TestCluster, eventually, sample_in_round};

use crate::TestDir;
use crate::ways_out::{Node, TRANSFER_METHODS, reply_to_string, run, start_server};

struct Limits {
    settings: &'static [&'static str],
    /// Upper bound on the string lengths to try, in bytes.
    longest: usize,
    /// Transfer methods to skip under these limits, because they send a whole value or definition
    /// in a single client request.
    refusing: &'static [&'static str],
}

static LIMITS: [Limits; 3] = [
    // Keys, names and definitions have fixed limits of about 64 KiB.
    Limits { settings: &[], longest: 70_000, refusing: &[] },
    Limits {
        settings: &["--max-key-length=100", "--max-value-length=5000", "--databases=4"],
        longest: 6000,
        refusing: &[],
    },
    Limits {
        settings: &[
            "--proto-max-bulk-len=1mb",
            "--client-query-buffer-limit=2mb",
            "--max-arguments=16",
            "--max-multi-commands=1",
        ],
        longest: 1 << 20,
        refusing: &["DUMP and RESTORE", "export of a server, jsonl", "export of a server, rdb"],
    },
];

/// Test cases, each a list of `;`-separated writes and a command that reads back their result.
///
/// `?` stands for the longest string that the server accepts there. A write containing `#` is sent
/// three times, with `#` replaced by 1, 2 and 3, so that the value can grow beyond what a single
/// write allows.
const WRITES: &[(&str, &str)] = &[
    ("SET ? 1", "DBSIZE"),
    ("HSET h? 1 1", "DBSIZE"),
    ("SET string ?", "GET string"),
    ("APPEND appended #?", "GET appended"),
    ("RPUSH list #?", "LRANGE list 0 -1"),
    ("SADD set #?", "SORT set ALPHA"),
    ("ZADD zset inf #?", "ZRANGE zset 0 -1 WITHSCORES"),
    ("HSET values # ?", "HMGET values 1 2 3"),
    ("HSET names #? 1", "HLEN names"),
    ("HSET late a 1;HPEXPIREAT late 70368744177663 FIELDS 1 a", "HPEXPIRETIME late FIELDS 1 a"),
    ("SADD last 1;PEXPIREAT last 9223372036854775807", "PEXPIRETIME last"),
    ("XADD stream 18446744073709551615-1844674407370955161# f ?", "XRANGE stream - +"),
    ("XGROUP CREATE groups #? 0 MKSTREAM", "XINFO GROUPS groups"),
    (
        "XADD read #-1 f 1;XGROUP CREATE read g 0;XREADGROUP GROUP g #? COUNT 1 STREAMS read >",
        "XPENDING read g",
    ),
    ("JSON.SET json $ \"?\"", "JSON.GET json"),
    ("JSON.SET grown $ [];JSON.ARRAPPEND grown $ \"#?\"", "JSON.GET grown"),
    ("BF.RESERVE filter 0.001 20000;BF.ADD filter 1", "BF.CARD filter"),
    ("FT.CREATE i? PREFIX 1 none: SCHEMA n TAG", "FT._DUMP"),
    ("FT.CREATE index PREFIX 1 none: SCHEMA ? TAG", "FT._DUMP"),
    (
        "FT.CREATE wide PREFIX 1 none: SCHEMA n TAG;FT.ALTER wide SCHEMA ADD a# TAG b#? TAG",
        "FT._DUMP",
    ),
    ("FT.CREATE named PREFIX 1 none: SCHEMA n TAG;FT.ALIASADD #? named", "FT._DUMP"),
    (
        "FUNCTION LOAD !lua\tname=l#\nredis.register_function('f#',function()end)--?",
        "FUNCTION LIST WITHCODE",
    ),
];

/// Finds the greatest accepted length by binary search. `most` is the upper bound of the search.
fn longest(most: usize, mut is_accepted: impl FnMut(usize) -> bool) -> Option<usize> {
    let mut accepted = None;
    let mut refused = most + 1;
    let mut length = most;
    while accepted.map_or(0, |it| it + 1) < refused {
        if is_accepted(length) {
            accepted = Some(length);
        } else {
            refused = length;
        }
        length = (accepted.map_or(0, |it| it + 1) + refused) / 2;
    }
    accepted
}

/// Sends one row of [`WRITES`], substituting a string of the given length. Returns whether every
/// write was accepted.
fn send(client: &mut Connection, limits: &Limits, writes: &str, length: usize) -> bool {
    // Cap the argument length, because the server would close the connection on a longer one.
    let text = |word: &str| "x".repeat(length.min(limits.longest + 1 - word.len()));
    writes.split(';').all(|write| {
        (1..=if write.contains('#') { 3 } else { 1 }).all(|round| {
            let write = write.replace('#', &round.to_string()).replace("!lua", "#!lua");
            let words = Vec::from_iter(write.split(' ').map(|it| it.replace('?', &text(it))));
            !client.query(&Vec::from_iter(words.iter().map(String::as_str))).unwrap().has_error()
        })
    })
}

/// Finds the longest accepted string for each row of [`WRITES`].
fn find_lengths(limits: &Limits) -> Vec<usize> {
    let mut node = Node::start(TestDir::with(limits.settings));
    let mut is_accepted = |writes, length| {
        ["FLUSHALL", "FUNCTION FLUSH"].iter().for_each(|line| _ = run(&mut node.client, line));
        send(&mut node.client, limits, writes, length)
    };
    WRITES
        .iter()
        .map(|&(writes, _)| longest(limits.longest, |it| is_accepted(writes, it)).expect(writes))
        .collect()
}

fn contents(client: &mut Connection) -> BTreeMap<&'static str, Reply> {
    WRITES.iter().map(|(_, read)| (*read, run(client, read))).collect()
}

fn check_all_ways(limits: &'static Limits) {
    let lengths = find_lengths(limits);
    let mut failures = Vec::new();
    let methods = TRANSFER_METHODS.iter().filter(|(name, _)| !limits.refusing.contains(name));
    for (name, way) in sample_in_round(methods, 4, 1) {
        let lengths = lengths.clone();
        let fill = move |client: &mut Connection| {
            for ((writes, _), length) in WRITES.iter().zip(&lengths) {
                assert!(send(client, limits, writes, *length), "{writes}");
            }
        };
        let check = || {
            let mut from = Node::start_with_data(TestDir::with(limits.settings), fill);
            let before = contents(&mut from.client);
            let to = TestDir::with(limits.settings);
            way(from, &to);
            let after = contents(&mut Node::start(to).client);
            Vec::from_iter(before.keys().copied().filter(|read| before[read] != after[read]))
        };
        let differing = catch_unwind(AssertUnwindSafe(check)).unwrap_or(vec!["fails"]);
        failures.extend(differing.into_iter().map(|read| format!("{name}: {read}")));
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn every_transfer_preserves_data_at_the_fixed_limits() {
    check_all_ways(&LIMITS[0]);
}

#[test]
fn every_transfer_preserves_data_at_low_limits() {
    check_all_ways(&LIMITS[1]);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn every_transfer_preserves_values_longer_than_a_request() {
    check_all_ways(&LIMITS[2]);
}

fn library(rest: &str) -> String {
    format!("#!lua name=one\nredis.register_function('one', function() return 1 end) {rest}")
}

#[test]
fn a_cluster_restores_the_largest_catalog_that_it_accepts() {
    let cluster = TestCluster::start(1, 1);
    let client = &mut Connection::open(cluster.address(0)).unwrap();
    let code = |length| library(&"-".repeat(length));
    let mut load = |length| client.query(&["FUNCTION", "LOAD", "REPLACE", &code(length)]).unwrap();
    eventually("the cluster has a leader", || !load(2).has_error());
    // Start the search close to the limit, to save iterations.
    const FIRST: usize = (384 << 10) - 256;
    let length = FIRST + longest(256, |more| !load(FIRST + more).has_error()).unwrap();
    let command = cmd("FUNCTION").arg("LOAD").arg(code(length)).to_resp_bytes();
    run(client, "FUNCTION FLUSH");
    run(client, "REPLACEDATA BEGIN");
    client.call(&[b"REPLACEDATA", b"ADD", &command]);
    run(client, "REPLACEDATA COMMIT");
    assert_eq!(reply_to_string(&run(client, "FCALL one 0")), ":1");
}

/// Uses a library that loads too slowly for the time limit. This simulates a library that was
/// originally accepted on a faster machine.
#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_stored_library_has_more_time_to_load_than_a_new_one() {
    let places = [TestDir::new(), TestDir::new()];
    let (_first, mut client, _) = start_server(&places[0], &[]);
    let mut codes = (16..40).map(|it| library(&format!("for i = 1, 2 ^ {it} do end")));
    let is_slow =
        |code: &String| client.query(&["FUNCTION", "LOAD", "REPLACE", code]).unwrap().has_error();
    let line = format!("{{\"cmd\":\"Function\",\"value\":{:?}}}\n", codes.find(is_slow).unwrap());
    places[1].write("all.jsonl", line);
    places[1].text(&["import", "all.jsonl"]);
    let (_second, mut client, _) = start_server(&places[1], &[]);
    assert_eq!(reply_to_string(&run(&mut client, "FCALL one 0")), ":1");
}
