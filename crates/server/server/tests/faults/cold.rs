//! Tests reads of data that is not in memory. A request that needs the disk must not block other
//! clients, and must appear to have run exactly once.

use aryavarth::disk::sim::SimDisk;
use aryavarth::{Durability, Snapshot};
use aryavarth_settings::Bytes;
use aryavarth_testkit::{Connection, Reply, encode_request, eventually};

use crate::machine::SimDiskServer;

const WORKERS: &str = "aryavarth-io";
const OWNERS: usize = 8;

struct Cold {
    /// Held to suspend compression and defragmentation, which would load pages and move records.
    _snapshot: Snapshot,
    disk: SimDisk,
    machine: SimDiskServer,
    client: Connection,
}

impl Cold {
    /// Starts a server whose data exceeds its memory budget. The data consists of strings and of
    /// collections whose records are interleaved in the log.
    fn start() -> Cold {
        let disk = SimDisk::new();
        let machine = SimDiskServer::start_with(&disk, |config| {
            (config.durability, config.memory_budget) = (Durability::Os, Bytes(1));
        });
        let client = Connection::open_unix(machine.socket()).unwrap();
        let _snapshot = machine.server().data.snapshot().unwrap();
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
            cold.machine.server().data.is_larger_than_memory()
        });
        cold
    }

    /// Sends the lines as one pipeline and returns the replies. An underscore in an argument stands
    /// for a space.
    fn send(&mut self, lines: &[impl AsRef<str>]) -> Vec<Reply> {
        let words = |line: &str| line.split(' ').map(|it| it.replace('_', " ").into()).collect();
        let requests = lines.iter().map(|line| words(line.as_ref()));
        let bytes: Vec<u8> =
            requests.flat_map(|words: Vec<Vec<u8>>| encode_request(&words)).collect();
        self.client.send_and_receive(&bytes, lines.len())
    }

    /// Evicts all pages from memory, sends the commands, and returns the last reply.
    ///
    /// Asserts that no worker blocked on the disk. The pages may be loaded by any other thread,
    /// such as a script thread or background maintenance.
    fn send_cold(&mut self, lines: &[&str]) -> Reply {
        let loaded = self.disk.bytes_loaded();
        let waits = self.disk.cold_reads_on_thread(WORKERS);
        self.disk.evict_pages();
        let reply = self.send(lines).pop().unwrap();
        assert!(self.disk.bytes_loaded() > loaded, "{lines:?} needs no disk");
        assert_eq!(
            self.disk.cold_reads_on_thread(WORKERS),
            waits,
            "a worker has waited for {lines:?}"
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
        &["SCAN 0 COUNT 100"],
        &["SET text:6:1 blind", "SET text:6:40 blind", "SCAN 0 COUNT 1000 STRICT"],
        &["KEYS text:1:11"],
        &["MULTI", "SCAN 0 COUNT 1000", "EXEC"],
        &["EVAL return_redis.call('SCAN',0,'COUNT',100) 0"],
        &["MULTI", "APPEND text:4:1 more", "HGETALL hash:5", "LPOP list:5", "EXEC"],
        &["EVAL return_redis.call('HVALS','hash:'..redis.call('STRLEN','text:5:5')%7) 0"],
    ];
    for lines in cases {
        let reply = cold.send_cold(lines);
        assert!(!matches!(reply, Reply::Error(_)), "{lines:?}: {reply:?}");
    }
}

#[test]
fn the_elements_of_a_pipeline_are_fetched_together() {
    let mut cold = Cold::start();
    let lines: Vec<_> = (20..32).map(|number| format!("HGET hash:1 field:{number}")).collect();
    let waits = |cold: &Cold| cold.machine.server().stats.server_totals().disk_waits;
    let before = waits(&cold);
    cold.send_cold(&lines.iter().map(String::as_str).collect::<Vec<_>>());
    assert!(waits(&cold) - before <= 3);
}

/// With a 6 MB memory budget, single-record reads bypass the page cache and share a fetch thread.
#[test]
fn many_clients_get_their_own_values_from_shared_fetches() {
    let mut cold = Cold::start();
    // Every fourth value is too long for the record cache.
    let value = |number: usize| number.to_string().repeat([100, 100, 2000, 20_000][number % 4]);
    cold.send(&(10..50).map(|it| format!("SET value:{it} {}", value(it))).collect::<Vec<_>>());
    let filler = |number| format!("SET filler:{number} {}", "x".repeat(50_000));
    cold.send(&(0..240).map(filler).collect::<Vec<_>>());
    cold.send(&["CONFIG SET memory-budget 6mb"]);
    eventually("reads are direct", || cold.machine.server().data.uses_direct_io());
    let connect = |number| (number, Connection::open_unix(cold.machine.socket()).unwrap());
    let mut clients: Vec<_> = (10..50).map(connect).collect();
    let before = cold.disk.cold_reads_on_thread(WORKERS);
    cold.disk.evict_pages();
    for (number, client) in &mut clients {
        client.send_and_receive(
            &encode_request(&["GET".into(), format!("value:{number}").into_bytes()]),
            0,
        );
    }
    for (number, client) in &mut clients {
        assert_eq!(client.send_and_receive(&[], 1), [Reply::Bulk(value(*number).into())]);
    }
    assert_eq!(cold.disk.cold_reads_on_thread(WORKERS), before);
}

#[test]
fn randomkey_and_scan_do_not_block_a_worker() {
    let mut cold = Cold::start();
    let before = cold.disk.cold_reads_on_thread(WORKERS);
    cold.disk.evict_pages();
    assert!(matches!(cold.send(&["RANDOMKEY"])[..], [Reply::Bulk(_)]));
    let Reply::Array(page) = cold.send_cold(&["SCAN 0 COUNT 1000"]) else { panic!("no page") };
    assert!(matches!(&page[1], Reply::Array(keys) if keys.len() == (50 + 4) * OWNERS));
    assert_eq!(cold.disk.cold_reads_on_thread(WORKERS), before);
}

#[test]
fn a_pass_over_all_keys_is_not_repeated_and_leaves_the_worker_if_it_can() {
    let mut cold = Cold::start();
    let before = cold.disk.cold_reads_on_thread(WORKERS);
    for call in ["'KEYS','text:1:*'", "'SCAN',0,'COUNT',5000", "'RANDOMKEY'"] {
        cold.disk.evict_pages();
        let reply = cold.send(&[format!("EVAL return_#redis.call({call})>0 0")]);
        assert_eq!(
            (reply, cold.disk.cold_reads_on_thread(WORKERS)),
            (vec![Reply::Integer(1)], before)
        );
    }
    cold.disk.evict_pages();
    cold.send(&["MULTI", "KEYS none*", "HVALS hash:1", "HVALS hash:2", "EXEC"]);
    let stats = cold.send(&["INFO commandstats"]).pop();
    let Some(Reply::Bulk(stats)) = stats else { panic!("{stats:?}") };
    assert!(String::from_utf8(stats).unwrap().contains("cmdstat_keys:calls=2,"));
}

#[test]
fn a_request_that_keeps_missing_ends_on_another_thread() {
    let mut cold = Cold::start();
    let before = cold.disk.cold_reads_on_thread(WORKERS);
    let fields: Vec<String> = (0..50).map(|number| format!("field:{number}")).collect();
    let command = format!("HMGET hash:1 {}", fields.join(" "));
    let values = Reply::Array(vec![Reply::Bulk(vec![b'x'; 600]); 50]);
    assert_eq!(cold.send_cold(&[&command]), values);
    assert_eq!(cold.send_cold(&["MULTI", &command, "EXEC"]), Reply::Array(vec![values]));
    let script =
        "EVAL for_n=0,49_do_redis.call('INCR','runs')_redis.call('GET','text:1:'..n)_end 0";
    cold.send_cold(&[script]);
    assert_eq!(cold.send(&["GET runs"]), [Reply::Bulk("50".into())]);
    assert_eq!(cold.disk.cold_reads_on_thread(WORKERS), before);
    assert!(
        cold.disk.cold_reads_on_thread("aryavarth-job") > 0
            && cold.disk.cold_reads_on_thread("aryavarth-lua") > 0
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
    let mut listener = Connection::open_unix(cold.machine.socket()).unwrap();
    listener.send_and_receive(
        &encode_request(&["SUBSCRIBE", "__keyevent@0__:incrby", "news"].map(Vec::from)),
        2,
    );
    cold.send(&["CONFIG SET notify-keyspace-events EA", "CONFIG RESETSTAT"]);
    cold.send_cold(&["HGETALL hash:1"]);
    assert_eq!(cold.machine.server().stats.server_totals().hits, 1);
    cold.send_cold(&["MULTI", "INCR n", "PUBLISH news first", "HVALS hash:2", "EXEC"]);
    cold.send(&["PUBLISH news last"]);
    let mut messages: Vec<String> =
        (0..3).map(|_| format!("{:?}", listener.read_reply_or_eof())).collect();
    messages.sort();
    messages.dedup();
    assert_eq!(messages.len(), 3, "{messages:?}");
    let errors = cold.send(&["INFO errorstats"]);
    assert_eq!(errors, [Reply::Bulk("# Errorstats\r\n".into())]);
}
