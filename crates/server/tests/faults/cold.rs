//! A slow disk: a request that needs it makes no other client wait, and looks as if it ran once.

use aryavarth::disk::sim::SimDisk;
use aryavarth::{Durability, Snapshot};
use aryavarth_settings::Bytes;
use aryavarth_testkit::{Connection, Reply, eventually, request};

use crate::machine::Machine;

const WORKERS: &str = "aryavarth-io";
const OWNERS: usize = 8;

struct Cold {
    /// Stops compression and gathering, which would read pages and move records.
    _snapshot: Snapshot,
    disk: SimDisk,
    machine: Machine,
    client: Connection,
}

impl Cold {
    /// A server with strings, and with collections that have grown in turn.
    fn start() -> Cold {
        let disk = SimDisk::new();
        let machine = Machine::start_with(&disk, |config| {
            (config.durability, config.memory_budget) = (Durability::Os, Bytes(1));
        });
        let client = Connection::at_socket(machine.socket()).unwrap();
        let _snapshot = machine.server().data.store.snapshot().unwrap();
        let mut cold = Cold { _snapshot, disk, machine, client };
        let filler = "x".repeat(600);
        for (number, owner) in (0..50 * OWNERS).map(|it| (it / OWNERS, it % OWNERS)) {
            cold.send(&[
                format!("SET text:{owner}:{number} {filler}"),
                format!("HSET hash:{owner} field:{number} {filler}"),
                format!("ZADD scores:{owner} {number} {number}:{filler}"),
                format!("RPUSH list:{owner} {filler}"),
                format!("SADD set:{owner} {number}:{filler}"),
            ]);
        }
        eventually("the log exceeds its memory", || {
            cold.machine.server().data.store.exceeds_memory()
        });
        cold
    }

    /// Sends lines as one pipeline. `_` in a word is a space.
    fn send(&mut self, lines: &[impl AsRef<str>]) -> Vec<Reply> {
        let words = |line: &str| line.split(' ').map(|it| it.replace('_', " ").into()).collect();
        let requests = lines.iter().map(|line| words(line.as_ref()));
        let bytes: Vec<u8> = requests.flat_map(|words: Vec<Vec<u8>>| request(&words)).collect();
        self.client.exchange(&bytes, lines.len())
    }

    /// The last reply, if no page was in memory before.
    fn send_cold(&mut self, lines: &[&str]) -> Reply {
        self.disk.evict_pages();
        let before = self.machine.server().stats.counts().disk_waits;
        let reply = self.send(lines).pop().unwrap();
        assert!(
            self.machine.server().stats.counts().disk_waits > before,
            "{lines:?} needs no disk"
        );
        reply
    }
}

#[test]
fn workers_never_wait_for_the_disk() {
    let mut cold = Cold::start();
    let cases: &[&[&str]] = &[
        &["GET text:1:7"],
        &["MGET text:1:7 text:2:20 text:3:40"],
        &["GET text:1:8", "GET text:2:21", "GET text:3:41"],
        &["APPEND text:1:9 more"],
        &["DEL text:1:10 text:2:22"],
        &["HGETALL hash:1"],
        &["HGET hash:2 field:30"],
        &["HSET hash:3 field:30 new"],
        &["ZREVRANGE scores:1 0 19"],
        &["ZPOPMIN scores:2"],
        &["LRANGE list:1 10 30"],
        &["LMOVE list:2 list:3 LEFT RIGHT"],
        &["BLPOP list:4 1"],
        &["SINTER set:1 set:2"],
        &["COPY hash:4 copy"],
        &["MULTI", "APPEND text:4:1 more", "HGETALL hash:5", "LPOP list:5", "EXEC"],
        &["EVAL return_redis.call('HVALS','hash:'..redis.call('STRLEN','text:5:5')%7) 0"],
    ];
    let mut waited = Vec::new();
    for lines in cases {
        let before = cold.disk.cold_reads_of(WORKERS);
        let reply = cold.send_cold(lines);
        assert!(!matches!(reply, Reply::Error(_)), "{lines:?}: {reply:?}");
        let waits = cold.disk.cold_reads_of(WORKERS) - before;
        waited.extend((waits > 0).then_some((lines, waits)));
    }
    assert!(waited.is_empty(), "{waited:#?}");
}

#[test]
fn a_request_that_keeps_missing_ends_on_another_thread() {
    let mut cold = Cold::start();
    let before = cold.disk.cold_reads_of(WORKERS);
    let fields: Vec<String> = (0..50).map(|number| format!("field:{number}")).collect();
    let command = format!("HMGET hash:1 {}", fields.join(" "));
    let values = Reply::Array(vec![Reply::Bulk(vec![b'x'; 600]); 50]);
    assert_eq!(cold.send_cold(&[&command]), values);
    assert_eq!(cold.send_cold(&["MULTI", &command, "EXEC"]), Reply::Array(vec![values]));
    let script =
        "EVAL for_n=0,49_do_redis.call('INCR','runs')_redis.call('GET','text:1:'..n)_end 0";
    cold.send_cold(&[script]);
    assert_eq!(cold.send(&["GET runs"]), [Reply::Bulk("50".into())]);
    assert_eq!(cold.disk.cold_reads_of(WORKERS), before);
    assert!(
        cold.disk.cold_reads_of("aryavarth-job") > 0
            && cold.disk.cold_reads_of("aryavarth-lua") > 0
    );
}

#[test]
fn a_transaction_that_runs_again_keeps_its_watch_and_its_database() {
    let mut cold = Cold::start();
    let lines = ["WATCH n", "MULTI", "INCR n", "HLEN hash:1", "HVALS hash:1", "SELECT 1", "EXEC"];
    let Reply::Array(replies) = cold.send_cold(&lines) else {
        panic!("its own write has ended it")
    };
    assert_eq!(replies[..2], [Reply::Integer(1), Reply::Integer(50)]);
    assert_eq!(cold.send(&["EXISTS n", "SELECT 0", "GET n"])[2], Reply::Bulk("1".into()));

    cold.send(&["WATCH n", "INCR n"]);
    let reply = cold.send_cold(&["MULTI", "INCR n", "HVALS hash:2", "EXEC"]);
    assert!(!matches!(reply, Reply::Array(_)), "{reply:?}");
    assert_eq!(cold.send(&["GET n"]), [Reply::Bulk("2".into())]);
}

#[test]
fn attempts_leave_no_trace_in_events_and_statistics() {
    let mut cold = Cold::start();
    let mut listener = Connection::at_socket(cold.machine.socket()).unwrap();
    listener.exchange(&request(&["SUBSCRIBE", "__keyevent@0__:incrby", "news"].map(Vec::from)), 2);
    cold.send(&["CONFIG SET notify-keyspace-events EA", "CONFIG RESETSTAT"]);
    cold.send_cold(&["HGETALL hash:1"]);
    assert_eq!(cold.machine.server().stats.counts().hits, 1);
    cold.send_cold(&["MULTI", "INCR n", "PUBLISH news first", "HVALS hash:2", "EXEC"]);
    cold.send(&["PUBLISH news last"]);
    let mut messages: Vec<String> =
        (0..3).map(|_| format!("{:?}", listener.reply_or_end())).collect();
    messages.sort();
    messages.dedup();
    assert_eq!(messages.len(), 3, "{messages:?}");
    let errors = cold.send(&["INFO errorstats"]);
    assert_eq!(errors, [Reply::Bulk("# Errorstats\r\n".into())]);
}
