//! Tests that `INFO` and `MEMORY STATS` report real measurements, and that related fields are
//! consistent.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::TcpListener;
use std::sync::mpsc::{self, TryRecvError};

use aryavarth_testkit::{Connection, Reply, TestServer, encode_request, eventually};

use super::roles::{start_primary, start_replica_of, wait_for_catch_up};
use crate::embedded::InProcessServer;

const MIB: usize = 1 << 20;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs comma-separated commands and asserts that each one succeeds.
#[track_caller]
fn run(client: &mut Connection, lines: &str) {
    for line in lines.split(", ") {
        let reply = client.query(&words(line)).unwrap();
        assert!(!reply.has_error(), "{line}: {reply:?}");
    }
}

fn set(client: &mut Connection, key: &str, length: usize) {
    client.call(&[b"SET", key.as_bytes(), &vec![b'x'; length]]);
}

/// A snapshot of the fields reported by `INFO` and `MEMORY STATS`.
#[derive(Debug)]
struct Fields(BTreeMap<String, String>);

impl Fields {
    fn read(client: &mut Connection) -> Fields {
        let mut fields = Fields(BTreeMap::new());
        fields.add(&client.call(&[b"INFO"]));
        // Tolerate an error reply, because `MEMORY STATS` is rejected while the server is loading.
        fields.add(&client.query(&["MEMORY", "STATS"]).unwrap());
        fields
    }

    fn add(&mut self, reply: &Reply) {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match reply {
            Reply::Bulk(info) => {
                let info = text(info);
                let lines = info.lines().filter_map(|line| line.split_once(':'));
                self.0.extend(lines.map(|(name, value)| (name.to_owned(), value.to_owned())));
            }
            Reply::Array(pairs) => {
                for pair in pairs.chunks(2) {
                    match pair {
                        [Reply::Bulk(name), Reply::Integer(value)] => {
                            self.0.insert(text(name), value.to_string());
                        }
                        [Reply::Bulk(name), Reply::Bulk(value)] => {
                            self.0.insert(text(name), text(value));
                        }
                        _ => self.add(&pair[1]),
                    }
                }
            }
            _ => {}
        }
    }

    #[track_caller]
    fn number(&self, name: &str) -> f64 {
        self.0[name].trim_end_matches('%').parse().unwrap()
    }
}

/// Records whether each field has been seen negative, zero or positive. Non-numeric text counts as
/// positive.
#[derive(Default)]
struct Observer(BTreeMap<String, BTreeSet<Sign>>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Sign {
    Negative,
    Zero,
    Positive,
}

impl Observer {
    fn note(&mut self, fields: Fields) {
        for (name, value) in fields.0 {
            let sign = match value.trim_end_matches(['%', 'B']).parse::<f64>() {
                Ok(number) if number < 0.0 => Sign::Negative,
                Ok(0.0) => Sign::Zero,
                _ => Sign::Positive,
            };
            self.0.entry(name).or_default().insert(sign);
        }
    }

    fn observe(&mut self, server: &TestServer) {
        self.note(Fields::read(&mut server.client()));
    }

    /// Returns whether the field counts as changed, which means that it was either seen with a
    /// positive value or seen to switch between -1 and 0.
    fn has_changed(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|signs| signs.len() > 1 || signs.contains(&Sign::Positive))
    }

    /// Polls the server until each of the space-separated fields in `names` has changed.
    fn await_change(&mut self, server: &TestServer, names: &str) {
        for name in words(names) {
            eventually(name, || {
                self.observe(server);
                self.has_changed(name)
            });
        }
    }

    /// Observes a short-lived state by repeatedly pipelining `lines` followed by `INFO`, until the
    /// field `name` has changed.
    fn catch(&mut self, server: &TestServer, lines: &str, name: &str) {
        let mut client = server.client();
        let mut requests: Vec<_> = lines.split(", ").map(words).collect();
        requests.extend([words("INFO memory persistence stats"), words("MEMORY STATS")]);
        eventually(name, || {
            client.send_all(&requests).unwrap();
            let replies: Vec<_> = requests.iter().map(|_| client.read_reply().unwrap()).collect();
            let mut fields = Fields(BTreeMap::new());
            replies.iter().rev().take(2).for_each(|reply| fields.add(reply));
            self.note(fields);
            self.has_changed(name)
        });
    }
}

/// Returns the field names in the first column of the table under `heading` in the monitoring
/// documentation.
fn documented(heading: &str) -> BTreeSet<String> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/monitoring.md");
    let page = std::fs::read_to_string(path).unwrap();
    let (_, section) = page.split_once(heading).unwrap();
    let rows = section.lines().take_while(|line| !line.starts_with('#'));
    let cells = rows.filter_map(|row| row.split('|').nth(1));
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect()
}

fn use_data_and_scripts(observer: &mut Observer, server: &InProcessServer) {
    let mut client = server.client();
    run(&mut client, "SET key value, GET key, GET missing, SET brief value PX 1, HSET doc n 1");
    client.call(&[b"EVAL", b"return 1", b"0"]);
    let library = b"#!lua name=library\nredis.register_function('one', function() return 1 end)";
    client.call(&[b"FUNCTION", b"LOAD", library]);
    run(&mut client, "FT.CREATE index SCHEMA n NUMERIC, HSET other n 2");
    run(&mut client, "FT.AGGREGATE index * LOAD 1 @n WITHCURSOR COUNT 1");
    observer.await_change(server, "expired_keys search_cursors instantaneous_ops_per_sec");
    run(&mut client, "FT.DROPINDEX index");
}

/// Uses a separate process, because only the server's own allocator measures an index's buffer.
fn flush_a_search_index(observer: &mut Observer) {
    let server = TestServer::new().set("search-buffer-size", "1kb").start();
    run(&mut server.client(), "FT.CREATE index SCHEMA n NUMERIC, HSET doc n 1, HSET other n 2");
    observer.await_change(&server, "search_file_bytes");
}

fn wait_and_subscribe(observer: &mut Observer, server: &InProcessServer) {
    run(&mut server.client(), "XGROUP CREATE stream group $ MKSTREAM");
    let sessions = [
        "WATCH key, BLPOP list 1000",
        "XREADGROUP GROUP group consumer BLOCK 0 STREAMS stream >",
        "SUBSCRIBE channel, PSUBSCRIBE pattern, SSUBSCRIBE shard",
        "HELLO 3, CLIENT TRACKING ON, GET key",
        "HELLO 3, CLIENT TRACKING ON BCAST PREFIX prefix",
    ];
    let clients = sessions.map(|lines| {
        let mut client = server.client();
        client.send_all(&lines.split(", ").map(words).collect::<Vec<_>>()).unwrap();
        client
    });
    observer.await_change(server, "clients_in_timeout_table total_blocking_keys_on_nokey");
    observer
        .await_change(server, "pubsubshard_channels tracking_total_keys tracking_total_prefixes");
    assert_eq!(server.client().info_field("total_blocking_keys_on_nokey"), "1");
    drop(clients);
    eventually("the consumer has left", || {
        server.client().info_field("total_blocking_keys_on_nokey") == "0"
    });
}

fn cause_errors(observer: &mut Observer, server: &InProcessServer) {
    let mut client = server.client();
    run(&mut client, "ACL SETUSER ann on nopass ~key resetchannels db=0 +@all -del, AUTH ann any");
    for line in ["NOSUCH", "DEL key", "GET other", "PUBLISH channel 1", "SELECT 1", "AUTH bob 1"] {
        assert!(client.query(&words(line)).unwrap().has_error(), "{line}");
    }
    observer.observe(server);
}

fn exceed_limits_of_clients(observer: &mut Observer) {
    let server = InProcessServer::start(TestServer::new().set("io-threads", 2));
    let mut admin = server.client();
    set(&mut admin, "large", 4 * MIB);
    let long_request = encode_request(&[&b"SET"[..], b"key", &vec![b'x'; 8 * MIB]]);
    let send_half_of_a_request = || {
        let mut client = server.client();
        // The server may close the connection before it has read everything.
        let _ = client.send_bytes(&long_request[..4 * MIB]);
        client
    };
    let mut slow_reader = server.client();
    slow_reader.send(&["GET", "large"]).unwrap();
    let _slow_writer = send_half_of_a_request();
    observer
        .await_change(&server, "client_recent_max_input_buffer client_recent_max_output_buffer");
    run(&mut admin, "CONFIG SET maxmemory-clients 1mb");
    observer.await_change(&server, "evicted_clients");
    run(&mut admin, "CONFIG SET maxmemory-clients 0, CONFIG SET client-query-buffer-limit 1mb");
    let _sender = send_half_of_a_request();
    observer.await_change(&server, "client_query_buffer_limit_disconnections");
    admin.call(&[b"CONFIG", b"SET", b"client-output-buffer-limit", b"normal 1mb 0 0"]);
    let mut receiver = server.client();
    receiver.send(&["GET", "large"]).unwrap();
    observer.await_change(&server, "client_output_buffer_limit_disconnections");
    run(&mut admin, "CONFIG SET maxclients 1");
    server.client().read_reply_or_eof();
    observer.note(Fields::read(&mut admin));
}

fn exceed_maxmemory(observer: &mut Observer, server: &InProcessServer) {
    let mut client = server.client();
    set(&mut client, "large", 2 * MIB);
    run(&mut client, "CONFIG SET maxmemory 1mb");
    observer.await_change(server, "current_eviction_exceeded_time");
    run(&mut client, "CONFIG SET maxmemory-policy allkeys-lru");
    observer.await_change(server, "evicted_keys");
    let count_again = "CONFIG SET maxmemory 0, CONFIG SET maxmemory 1gb";
    observer.catch(server, count_again, "aryavarth_counting_data");
    run(&mut client, "CONFIG SET maxmemory 0");
}

fn replicate(observer: &mut Observer, server: &InProcessServer) {
    let replica = start_replica_of(server);
    let mut client = server.client();
    set(&mut client, "replicated", 2 * MIB);
    wait_for_catch_up(&replica, server);
    observer.await_change(server, "instantaneous_output_repl_kbps mem_clients_slaves");
    observer.await_change(&replica, "instantaneous_input_repl_kbps");
    run(&mut client, "CLIENT KILL TYPE replica");
    observer.await_change(server, "sync_partial_ok");
    let mut stranger = server.client();
    stranger.send(&["PSYNC", &"a".repeat(40), "1"]).unwrap();
    observer.await_change(server, "sync_partial_err");
    run(&mut replica.client(), "REPLICAOF NO ONE");
    observer.await_change(&replica, "second_repl_offset");
}

/// Observes a replica whose primary stalls partway through its snapshot and later sends a command
/// that fails.
fn follow_a_faulty_source(observer: &mut Observer) {
    let source = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("127.0.0.1 {}", source.local_addr().unwrap().port());
    let replica = InProcessServer::start(TestServer::new().set("replicaof", address));
    // The replica's first connection only requests the primary's `INFO`.
    let (mut discovery, _) = source.accept().unwrap();
    discovery.write_all(b"$0\r\n\r\n").unwrap();
    let (mut link, _) = source.accept().unwrap();
    observer.await_change(&replica, "master_link_down_since_seconds");
    // The snapshot needs many keys, because the replica reports its progress only after each batch
    // of keys. The snapshot ends with a checksum of 0, which disables checksum verification.
    let keys = (10_000..30_000).map(|key| format!("\0\x05{key}\x3f{}", "x".repeat(0x3f)));
    let end = b"\xff\0\0\0\0\0\0\0\0";
    let snapshot = [b"REDIS0009\xfe\0", keys.collect::<String>().as_bytes(), end].concat();
    let id = "a".repeat(40);
    write!(link, "+PONG\r\n+OK\r\n+OK\r\n+OK\r\n+FULLRESYNC {id} 1\r\n${}\r\n", snapshot.len())
        .unwrap();
    link.write_all(&snapshot[..snapshot.len() - end.len()]).unwrap();
    observer.await_change(&replica, "master_sync_in_progress master_sync_read_bytes");
    link.write_all(end).unwrap();
    observer.await_change(&replica, "master_last_io_seconds_ago");
    link.write_all(&encode_request(&["INCR", "10000"])).unwrap();
    observer.await_change(&replica, "unexpected_error_replies");
}

fn save(observer: &mut Observer, server: &InProcessServer) {
    observer.catch(server, "BGSAVE", "rdb_bgsave_in_progress");
    observer.await_change(server, "rdb_saves");
    run(&mut server.client(), "CONFIG SET appendonly yes");
    observer.catch(server, "BGREWRITEAOF", "aof_rewrite_in_progress");
    observer.await_change(server, "aof_rewrites");
    // Keep a writer running, because the AOF buffer fields are zero unless a write is in progress.
    std::thread::scope(|scope| {
        let (_keep_writing, stop) = mpsc::channel::<()>();
        let mut writer = server.client();
        scope.spawn(move || {
            while stop.try_recv() == Err(TryRecvError::Empty) {
                set(&mut writer, "busy", 50_000);
            }
        });
        observer.await_change(server, "aof_pending_bio_fsync aof_buffer_length");
        observer.await_change(server, "mem_aof_buffer aof.buffer");
    });
}

#[test]
fn a_workload_changes_every_field_that_the_documentation_does_not_list() {
    let mut observer = Observer::default();
    let server = start_primary();
    use_data_and_scripts(&mut observer, &server);
    flush_a_search_index(&mut observer);
    wait_and_subscribe(&mut observer, &server);
    cause_errors(&mut observer, &server);
    exceed_limits_of_clients(&mut observer);
    exceed_maxmemory(&mut observer, &server);
    replicate(&mut observer, &server);
    follow_a_faulty_source(&mut observer);
    save(&mut observer, &server);
    let mut listed = documented("### Constant fields");
    listed.extend(documented("### Fields that are usually 0"));
    let is_unexplained = |name: &&String| !observer.has_changed(name) && !listed.contains(*name);
    let unexplained: Vec<_> = observer.0.keys().filter(is_unexplained).collect();
    assert!(
        unexplained.is_empty(),
        "measure these, or list them in monitoring.md: {unexplained:?}"
    );
    listed.retain(|name| !observer.0.contains_key(name));
    assert!(listed.is_empty(), "monitoring.md lists fields that do not exist: {listed:?}");
}

#[test]
fn the_peak_under_maxmemory_is_the_largest_size_of_the_data() {
    let server = InProcessServer::start(TestServer::new().set("maxmemory", "20mb"));
    let mut client = server.client();
    eventually("the data is counted", || client.info_field("aryavarth_counting_data") == "0");
    set(&mut client, "small", MIB);
    set(&mut client, "large", 3 * MIB);
    let mut usage = |key: &[u8]| client.call(&[b"MEMORY", b"USAGE", key]).as_u64().unwrap();
    let small = usage(b"small");
    let large = usage(b"large");
    run(&mut client, "DEL large");
    let fields = Fields::read(&mut client);
    assert_eq!(fields.0["used_memory"], small.to_string());
    assert_eq!(fields.0["used_memory_peak"], (small + large).to_string());
    assert_eq!(fields.0["peak.allocated"], (small + large).to_string());
    assert_eq!(fields.0["used_memory_peak_human"], "4.00M");
    assert_eq!(fields.0["used_memory_peak_perc"], "25.00%");
}

#[test]
fn the_peak_without_maxmemory_includes_a_buffer_that_is_gone() {
    let server = InProcessServer::start(TestServer::new());
    let mut client = server.client();
    let before = Fields::read(&mut client).number("used_memory_peak");
    assert!(before < 2.0 * MIB as f64, "{before}");
    set(&mut server.client(), "large", 8 * MIB);
    eventually("the buffer is freed", || {
        Fields::read(&mut client).number("used_memory") < 2.0 * MIB as f64
    });
    let peak = Fields::read(&mut client).number("used_memory_peak");
    assert!((4.0..40.0).contains(&(peak / MIB as f64)), "{peak}");
}

#[test]
fn related_fields_agree() {
    let server = start_primary();
    let replica = start_replica_of(&server);
    let mut client = server.client();
    set(&mut client, "key", 100_000);
    client.call(&[b"EVAL", b"return 1", b"0"]);
    wait_for_catch_up(&replica, &server);
    for limit in ["0", "1gb"] {
        run(&mut client, &format!("CONFIG SET maxmemory {limit}"));
        eventually("the data is counted", || client.info_field("aryavarth_counting_data") == "0");
        let fields = Fields::read(&mut client);
        let number = |name| fields.number(name);
        let used = number("used_memory");
        assert_eq!(used, number("used_memory_dataset") + number("used_memory_overhead"));
        assert!(
            (100.0 * used / number("used_memory_peak") - number("used_memory_peak_perc")).abs()
                < 0.01
        );
        for (info, stats) in [
            ("used_memory_dataset", "dataset.bytes"),
            ("mem_replication_backlog", "replication.backlog"),
            ("used_memory_scripts_eval", "lua.caches"),
        ] {
            assert!(number(info) > 0.0 && number(info) == number(stats), "{info}: {fields:?}");
        }
        assert!(number("mem_replication_backlog") >= number("repl_backlog_histlen"));
    }
    let sent = Fields::read(&mut client);
    let received = Fields::read(&mut replica.client());
    assert!((100_000.0..110_000.0).contains(&sent.number("total_net_repl_output_bytes")));
    // The replica's byte count can be slightly higher, because it includes the replies received
    // during the handshake.
    let handshake =
        received.number("total_net_repl_input_bytes") - sent.number("total_net_repl_output_bytes");
    assert!((0.0..100.0).contains(&handshake), "{handshake}");
    // The replication stream must be counted only once, even though the replica forwards it through
    // a local connection.
    let of_clients =
        received.number("total_net_input_bytes") - received.number("total_net_repl_input_bytes");
    assert!((1.0..50_000.0).contains(&of_clients), "{of_clients}");
    eventually("a replica is no client", || client.info_field("connected_clients") == "1");
    let mut waiting = server.client();
    waiting.send(&["WAIT", "2", "0"]).unwrap();
    eventually("WAIT blocks its client", || client.info_field("blocked_clients") == "1");
    let _second = start_replica_of(&server);
    assert_eq!(waiting.read_reply().unwrap(), Reply::Integer(2));
    assert_eq!(client.info_field("blocked_clients"), "0");
    run(&mut client, "CONFIG RESETSTAT");
    assert!(Fields::read(&mut client).number("total_net_repl_output_bytes") < 1000.0);
}
