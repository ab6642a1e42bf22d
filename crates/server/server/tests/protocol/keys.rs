//! Tests commands that operate on the whole keyspace, using stores that are large enough for their
//! size to matter.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth_testkit::{Connection, Reply, TestServer};

use crate::embedded::InProcessServer;

fn start(durability: &str) -> InProcessServer {
    InProcessServer::start(TestServer::new().set("durability", durability))
}

fn connect(server: &TestServer) -> Client {
    Client(server.client().with_timeout(Duration::from_secs(120)).unwrap())
}

fn simple(text: &str) -> Reply {
    Reply::Simple(text.to_owned())
}

/// A client that sends inline requests.
struct Client(Connection);

impl Client {
    fn call(&mut self, command: &str) -> Reply {
        self.0.send_bytes(format!("{command}\r\n").as_bytes()).unwrap();
        self.0.read_reply().unwrap()
    }

    /// Runs one `SCAN` call, and returns the next cursor and the keys.
    fn scan(&mut self, cursor: &str, options: &str) -> (String, Vec<String>) {
        let text = |reply: &Reply| match reply {
            Reply::Bulk(bytes) => String::from_utf8(bytes.clone()).unwrap(),
            other => panic!("{other:?}"),
        };
        let reply = self.call(&format!("SCAN {cursor} {options}"));
        let Reply::Array(parts) = &reply else { panic!("{reply:?}") };
        let [cursor, Reply::Array(keys)] = &parts[..] else { panic!("{reply:?}") };
        (text(cursor), keys.iter().map(text).collect())
    }

    /// Sets `count` keys, named `key:0`, `key:1` and so on.
    fn fill(&mut self, count: usize) {
        const STEP: usize = 1000;
        for first in (0..count).step_by(STEP) {
            let pairs: String =
                (first..count.min(first + STEP)).map(|n| format!(" key:{n} {n}")).collect();
            assert_eq!(self.call(&format!("MSET{pairs}")), simple("OK"));
        }
    }
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn flushall_removes_a_million_keys() {
    const KEYS: usize = 1_000_000;
    let mut server = start("always");
    let mut client = connect(&server);
    client.fill(KEYS);
    assert_eq!(client.call("DBSIZE"), Reply::Integer(KEYS as i64));
    let mut other = connect(&server);
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        // Another client is served during the flush, and what it writes afterwards is kept.
        scope.spawn(|| {
            while !over.load(Ordering::Relaxed) {
                assert_eq!(other.call("SET other:1 x"), simple("OK"));
                assert_eq!(other.call("PING"), simple("PONG"));
            }
            assert_eq!(other.call("SET other:2 x"), simple("OK"));
        });
        assert_eq!(client.call("FLUSHALL"), simple("OK"));
        assert_eq!(client.call("EXISTS key:0 key:999999"), Reply::Integer(0));
        over.store(true, Ordering::Relaxed);
    });
    // This key may or may not exist, because it may have been written for the last time before the
    // flush.
    client.call("DEL other:1");
    assert_eq!(client.call("DEL other:2"), Reply::Integer(1));
    assert_eq!(client.call("DBSIZE"), Reply::Integer(0));
    assert_eq!(client.call("KEYS *"), Reply::Array(Vec::new()));
    server.restart();
    assert_eq!(connect(&server).call("DBSIZE"), Reply::Integer(0));
}

#[test]
fn flushall_removes_more_keys_than_fit_in_one_batch() {
    // Deleting 1900 keys of 60,000 bytes each does not fit in a single write batch.
    let server = start("os");
    let mut client = connect(&server);
    for number in 0..1900 {
        let key = format!("{number:060000}");
        assert_eq!(client.0.call(&[b"SET", key.as_bytes(), b"x"]), simple("OK"));
    }
    let answers = client.0.send_and_receive(b"MULTI\r\nFLUSHALL\r\nSET a 1\r\nEXEC\r\n", 4);
    let Reply::Error(refusal) = &answers[3] else { panic!("{answers:?}") };
    assert!(refusal.starts_with("EXECABORT") && refusal.contains("more keys"), "{refusal}");
    assert_eq!(client.call("DBSIZE"), Reply::Integer(1900));
    assert_eq!(client.call("FLUSHALL"), simple("OK"));
    assert_eq!(client.call("DBSIZE"), Reply::Integer(0));
}

#[test]
fn a_scan_returns_every_key_that_exists_throughout() {
    let server = start("os");
    let mut client = connect(&server);
    let mut other = connect(&server);
    client.fill(5000);
    for options in ["", "COUNT 3000", "MATCH key:* COUNT 100"] {
        let mut seen = HashSet::new();
        let mut cursor = "0".to_owned();
        let mut calls = 0;
        loop {
            let (next, keys) = client.scan(&cursor, options);
            seen.extend(keys);
            calls += 1;
            // During the scan, delete even-numbered keys from 2500 upward and add new keys.
            let number = 2500 + calls * 2 % 2500;
            assert!(matches!(other.call(&format!("DEL key:{number}")), Reply::Integer(0 | 1)));
            assert_eq!(other.call(&format!("SET new:{calls} x")), simple("OK"));
            if next == "0" {
                break;
            }
            cursor = next;
        }
        let missed: Vec<usize> =
            (0..2500).filter(|number| !seen.contains(&format!("key:{number}"))).collect();
        assert_eq!(missed, [0; 0], "with {options:?}");
    }
}

#[test]
fn wait_aof_syncs_what_was_written() {
    for durability in ["os", "interval:1h", "always"] {
        let server = start(durability);
        let mut client = connect(&server);
        for _ in 0..20 {
            let answers =
                client.0.send_and_receive(b"SET a 1\r\nWAITAOF 1 0 0\r\nWAITAOF 0 0 0\r\n", 3);
            let synced = Reply::Array(vec![Reply::Integer(1), Reply::Integer(0)]);
            assert_eq!(answers, [simple("OK"), synced.clone(), synced], "{durability}");
        }
    }
}
