//! Tests the server as a replication primary. These tests act as the replica themselves, whereas
//! those in `generated` use a second server.

mod generated;
mod resuming;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use aryavarth_testkit::{eventually, free_port, wait_for_value};
use redis::{Connection, FromRedisValue};

use super::service::{Service, TIMEOUT, is_closed};

fn client(service: &Service) -> Connection {
    let url = format!("redis://127.0.0.1:{}/", service.port);
    let client = redis::Client::open(url).unwrap().get_connection().unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client
}

fn try_run<T: FromRedisValue>(client: &mut Connection, line: &str) -> redis::RedisResult<T> {
    redis::Cmd::new().arg(line.split(' ').collect::<Vec<_>>()).query(client)
}

fn run<T: FromRedisValue>(client: &mut Connection, line: &str) -> T {
    try_run(client, line).unwrap_or_else(|error| panic!("{line}: {error}"))
}

fn info(client: &mut Connection, name: &str) -> String {
    let page: String = run(client, "INFO");
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap().to_owned()
}

/// A fake replica: a raw connection that tracks its replication ID and offset.
struct Replica {
    input: BufReader<TcpStream>,
    id: String,
    offset: usize,
}

impl Replica {
    /// Sends `PSYNC`, and returns the first line of the reply.
    fn connect(service: &Service, position: &str) -> (Replica, String) {
        let input = BufReader::new(service.connect());
        let mut replica = Replica { input, id: String::new(), offset: 0 };
        replica.send(&format!("PSYNC {position}"));
        let answer = replica.answer();
        (replica, answer)
    }

    /// Connects with a full resynchronization and discards the snapshot.
    fn begin(service: &Service) -> Replica {
        let (mut replica, answer) = Replica::connect(service, "? -1");
        let (id, offset) = answer.strip_prefix("+FULLRESYNC ").unwrap().split_once(' ').unwrap();
        let mut snapshot = vec![0; replica.answer()[1..].parse().unwrap()];
        replica.input.read_exact(&mut snapshot).unwrap();
        assert!(snapshot.starts_with(b"REDIS0010"));
        assert_eq!(snapshot[snapshot.len() - 9], 0xff, "the end, before the checksum");
        Replica { id: id.to_owned(), offset: offset.parse().unwrap(), ..replica }
    }

    fn send(&mut self, line: &str) {
        self.input.get_mut().write_all(format!("{line}\r\n").as_bytes()).unwrap();
    }

    fn acknowledge(&mut self) {
        self.send(&format!("REPLCONF ACK {}", self.offset));
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.offset += self.input.read_line(&mut line).unwrap();
        assert!(!line.is_empty(), "the connection is closed");
        line.trim_end().to_owned()
    }

    /// Returns the next line, skipping the empty lines that serve as heartbeats.
    fn answer(&mut self) -> String {
        std::iter::repeat_with(|| self.line()).find(|line| !line.is_empty()).unwrap()
    }

    /// Returns the next replicated command other than `PING`, with its arguments joined by spaces.
    /// The arguments must not contain line breaks.
    fn command(&mut self) -> String {
        let count = self.line().strip_prefix('*').unwrap().parse().unwrap();
        let words: Vec<String> = (0..count).map(|_| (self.line(), self.line()).1).collect();
        if words == ["PING"] { self.command() } else { words.join(" ") }
    }

    /// Asserts that the next replicated commands match the comma-separated list.
    #[track_caller]
    fn expect(&mut self, commands: &str) {
        let found: Vec<String> = commands.split(", ").map(|_| self.command()).collect();
        assert_eq!(found.join(", "), commands);
    }
}

#[test]
fn changes_arrive_as_canonical_commands() {
    let service = Service::start(&[]);
    let mut user = client(&service);
    let () = run(&mut user, "SADD set a b");
    let mut replica = Replica::begin(&service);
    let popped: String = run(&mut user, "SPOP set");
    replica.expect(&format!("SELECT 0, SREM set {popped}"));
    for (command, changes) in [
        ("SET n 1 EXAT 4000000000", "SET n 1 PXAT 4000000000000"),
        ("INCRBYFLOAT n 0.5", "SET n 1.5 PXAT 4000000000000"),
        ("APPEND n 1", "SETRANGE n 3 1"),
        ("EXPIREAT n 4000000001", "PEXPIREAT n 4000000001000"),
        ("EXPIRE n -1", "DEL n"),
        ("HINCRBY h f 2", "MULTI, DEL h, HSET h f 2, EXEC"),
        ("HINCRBY h f 2", "HSET h f 4"),
        ("XADD x 5-* f v", "MULTI, DEL x, XADD x 5-0 f v, EXEC"),
        ("XGROUP CREATE x g $", "XGROUP CREATE x g 5-0 ENTRIESREAD -1"),
        ("EVAL redis.call('SET','a',1);redis.call('DEL','h') 0", "MULTI, SET a 1, DEL h, EXEC"),
        ("MOVE a 2", "SELECT 2, MULTI, DEL a, SELECT 0, MOVE a 2, EXEC"),
        ("SWAPDB 0 2", "SWAPDB 0 2"),
        ("DEL a", "SELECT 0, DEL a"),
        ("FLUSHDB", "SELECT 0, FLUSHDB"),
        ("FLUSHALL", "FLUSHALL"),
    ] {
        let _: redis::Value = run(&mut user, command);
        replica.expect(changes);
    }
}

#[test]
fn redis_6_gets_nothing_that_it_would_refuse() {
    let service = Service::start(&[("replica-format", "redis-6")]);
    let mut user = client(&service);
    let library = "#!lua name=l\nredis.register_function('one',function()end)";
    let load = |user: &mut Connection| {
        redis::cmd("FUNCTION").arg(&["LOAD", "REPLACE", library]).exec(user)
    };
    load(&mut user).unwrap();
    let () = run(&mut user, "XGROUP CREATE old g $ MKSTREAM");
    let (mut replica, _) = Replica::connect(&service, "? -1");
    let mut snapshot = vec![0; replica.answer()[1..].parse().unwrap()];
    replica.input.read_exact(&mut snapshot).unwrap();
    let has = |bytes: &[u8]| snapshot.windows(bytes.len()).any(|part| part == bytes);
    assert!(has(b"REDIS0009") && has(b"\x0f\x03old") && !has(b"lua"));
    load(&mut user).unwrap();
    let () = run(&mut user, "XGROUP SETID old g 1-1");
    let () = run(&mut user, "XSETID old 7-0");
    replica.expect("SELECT 0, XGROUP SETID old g 1-1, XSETID old 7-0");
}

#[test]
fn a_replica_that_may_lose_deadlines_of_fields_is_refused() {
    let service = Service::start(&[]);
    let mut user = client(&service);
    let () = run(&mut user, "HSET hash a 1 b 2");
    let mut unknown = Replica::begin(&service);
    let _: redis::Value = run(&mut user, "HEXPIRE hash 1000 FIELDS 2 a b");
    let mut rest = Vec::new();
    unknown.input.read_to_end(&mut rest).unwrap();
    assert!(!String::from_utf8_lossy(&rest).contains("hash"));
    let (_, answer) = Replica::connect(&service, &format!("{} {}", unknown.id, unknown.offset + 1));
    assert!(answer.contains("count: 2") && answer.contains("`replica-format redis-7`"), "{answer}");
    for (setting, announcement, header) in [
        ("auto", "capa rdb-channel-repl", b"REDIS0012"),
        ("auto", "version 9.1.0", b"VALKEY080"),
        ("redis-7.4", "capa psync2", b"REDIS0012"),
        ("redis-7", "version 8.1.0", b"REDIS0010"),
    ] {
        service.set("replica-format", setting).unwrap();
        let mut replica =
            Replica { input: BufReader::new(service.connect()), id: String::new(), offset: 0 };
        replica.send(&format!("REPLCONF {announcement}"));
        assert_eq!(replica.line(), "+OK");
        replica.send("SYNC");
        while !replica.line().starts_with('$') {}
        let mut start = [0; 9];
        replica.input.read_exact(&mut start).unwrap();
        assert_eq!(&start, header, "{setting}, {announcement}");
    }
}

#[test]
fn idempotent_producers_reach_only_replicas_that_keep_them() {
    let add = "XADD x IDMP p m * f v";
    for (format, expected) in [
        ("auto", ""),
        ("redis-7", "SELECT 0, XADD x 9000000000000-1 f v, DEL x"),
        (
            "redis-8.6",
            "SELECT 0, MULTI, XADD x 9000000000000-1 f v, XIDMPRECORD x p m 9000000000000-1",
        ),
    ] {
        let service = Service::start(&[("replica-format", format)]);
        let mut user = client(&service);
        let () = run(&mut user, "XADD x 9000000000000-0 f v");
        let mut replica = Replica::begin(&service);
        let () = run(&mut user, add);
        if format == "auto" {
            let mut rest = Vec::new();
            replica.input.read_to_end(&mut rest).unwrap();
            assert!(!String::from_utf8_lossy(&rest).contains("XIDMPRECORD"));
            let (_, answer) = Replica::connect(&service, "? -1");
            assert!(answer.contains("idempotent producers (streams: 1)"), "{answer}");
        } else {
            let () = run(&mut user, "DEL x");
            replica.expect(expected);
        }
    }
}

#[test]
fn what_expires_or_is_evicted_is_deleted() {
    let service = Service::start(&[("replica-format", "redis-7")]);
    let mut user = client(&service);
    let () = run(&mut user, "HSET small a 1 b 2");
    let () = run(&mut user, &format!("HSET large a 1 b {}", "v".repeat(9000)));
    let () = run(&mut user, "SET key 1");
    let mut replica = Replica::begin(&service);
    for (command, removal) in [
        ("PEXPIRE key 20", "DEL key"),
        ("HPEXPIRE small 20 FIELDS 1 a", "HDEL small a"),
        ("HPEXPIRE large 20 FIELDS 1 a", "HDEL large a"),
    ] {
        let _: redis::Value = run(&mut user, command);
        // Read raw bytes, because the stream may contain the binary payload of `RESTORE`.
        let mut seen = Vec::new();
        let wanted = removal.split(' ').collect::<Vec<_>>();
        while !seen.iter().rev().step_by(2).take(wanted.len()).eq(wanted.iter().rev()) {
            let mut line = Vec::new();
            assert!(replica.input.read_until(b'\n', &mut line).unwrap() > 0);
            seen.push(String::from_utf8_lossy(&line).trim_end().to_owned());
        }
    }
    let () = run(&mut user, "DEL small");
    service.set("maxmemory-policy", "allkeys-random").unwrap();
    service.set("maxmemory", "1").unwrap();
    while replica.command() != "DEL large" {}
}

#[test]
fn a_replica_continues_while_the_backlog_has_its_offset() {
    let service = Service::start(&[]);
    let mut user = client(&service);
    let mut replica = Replica::begin(&service);
    let () = run(&mut user, "SET a 1");
    replica.expect("SELECT 0, SET a 1");
    let id = replica.id.clone();
    let next = replica.offset + 1;
    drop(replica);
    eventually("the replica has left", || info(&mut user, "connected_slaves") == "0");
    let () = run(&mut user, "SET b 2");
    let (mut replica, answer) = Replica::connect(&service, &format!("{id} {next}"));
    assert_eq!(answer, format!("+CONTINUE {id}"));
    replica.expect("SET b 2");
    drop(replica);
    eventually("the replica has left", || info(&mut user, "connected_slaves") == "0");

    let other = "0".repeat(40);
    let () = run(&mut user, &format!("SET c {}", "v".repeat(2 << 20)));
    for position in [format!("{id} {next}"), format!("{id} 99999999"), format!("{other} 2000000")] {
        let (_, answer) = Replica::connect(&service, &position);
        assert!(answer.starts_with("+FULLRESYNC "), "{position}: {answer}");
    }
}

#[test]
fn acknowledgements_count_for_wait_and_for_writes() {
    let service = Service::start(&[]);
    let mut user = client(&service);
    service.set("min-replicas-max-lag", "1000").unwrap();
    service.set("min-replicas-to-write", "1").unwrap();
    for write in ["SET a 1", "EVAL redis.call('SET','a',1) 0"] {
        let refused = try_run::<()>(&mut user, write).unwrap_err().to_string();
        assert!(refused.contains("NOREPLICAS"), "{refused}");
    }
    let mut replica = Replica::begin(&service);
    replica.acknowledge();
    eventually("writes are accepted", || try_run::<()>(&mut user, "SET a 1").is_ok());
    assert_eq!(run::<u8>(&mut user, "WAIT 1 20"), 0);
    replica.expect("SELECT 0, SET a 1");
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            let () = run(&mut user, "SET b 2");
            run::<u8>(&mut user, "WAIT 1 0")
        });
        while replica.command() != "SET b 2" {}
        replica.expect("REPLCONF GETACK *");
        replica.acknowledge();
        assert_eq!(waiting.join().unwrap(), 1);
    });
    let line = format!("ip=127.0.0.1,port=0,state=online,offset={},", replica.offset);
    assert!(info(&mut user, "slave0").starts_with(&line));
    let (role, _, replicas): (String, u64, Vec<Vec<String>>) = run(&mut user, "ROLE");
    assert_eq!((&role[..], &replicas[0][2]), ("master", &replica.offset.to_string()));
}

#[test]
fn a_replica_that_reads_nothing_is_disconnected() {
    let service = Service::start(&[("maxmemory-clients", "16mb"), ("durability", "os")]);
    let mut user = client(&service);
    let mut replica = Replica::begin(&service);
    let write = format!("SET a {}", "v".repeat(1 << 19));
    // Write enough to exceed half of `maxmemory-clients` plus the backlog and the socket buffers.
    (0..80).for_each(|_| run(&mut user, &write));
    eventually("it is dropped", || info(&mut user, "connected_slaves") == "0");
    assert!(info(&mut user, "repl_backlog_histlen").parse::<u64>().unwrap() < 2 << 20);
    assert!(is_closed(&mut replica.input));
}

#[test]
fn a_replica_that_may_lack_a_module_is_refused() {
    let service = Service::start(&[]);
    let mut user = client(&service);
    let mut unknown = Replica::begin(&service);
    let () = run(&mut user, "BF.ADD filter a");
    let mut rest = Vec::new();
    unknown.input.read_to_end(&mut rest).unwrap();
    assert!(!String::from_utf8_lossy(&rest).contains("BF."));
    let (_, answer) = Replica::connect(&service, &format!("{} {}", unknown.id, unknown.offset + 1));
    assert!(
        answer.contains("count: 1") && answer.contains("`replicas-have-modules yes`"),
        "{answer}"
    );
    service.set("replicas-have-modules", "yes").unwrap();
    let mut replica = Replica::begin(&service);
    let () = run(&mut user, "BF.MADD filter a b");
    let () = run(&mut user, "BF.ADD new a");
    replica.expect("SELECT 0, BF.MADD filter b, MULTI, DEL new");
    replica.expect("BF.INSERT new CAPACITY 100 ERROR 0.01 EXPANSION 2 ITEMS a, EXEC");
}

/// Sends `PSYNC` as soon as the port accepts connections, and returns the reply.
fn first_answer(port: u16) -> String {
    let stream =
        wait_for_value("the server listens", || TcpStream::connect(("127.0.0.1", port)).ok());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut replica = Replica { input: BufReader::new(stream), id: String::new(), offset: 0 };
    replica.send("PSYNC ? -1");
    replica.answer()
}

#[test]
fn the_first_client_finds_the_server_in_its_role() {
    for is_replica in [false, true].repeat(5) {
        let port = free_port("127.0.0.1");
        let number = port.to_string();
        let early = std::thread::spawn(move || first_answer(port));
        let mut settings = vec![("port", number.as_str())];
        settings.extend(is_replica.then_some(("replicaof", "127.0.0.1 1")));
        let _service = Service::start(&settings);
        let answer = early.join().unwrap();
        let wanted = if is_replica { "-NOMASTERLINK" } else { "+FULLRESYNC" };
        assert!(answer.starts_with(wanted), "{answer}");
    }
}

#[test]
fn a_replica_that_sends_sync_needs_no_acknowledgements() {
    let service = Service::start(&[("repl-timeout", "1")]);
    let mut user = client(&service);
    let mut replica =
        Replica { input: BufReader::new(service.connect()), id: String::new(), offset: 0 };
    replica.send("REPLCONF capa eof");
    assert_eq!(replica.line(), "+OK");
    replica.send("SYNC");
    let mut snapshot = vec![0; replica.answer()[1..].parse().unwrap()];
    replica.input.read_exact(&mut snapshot).unwrap();
    let () = run(&mut user, "SET a 1");
    replica.expect("SELECT 0, SET a 1");
    // Send a single acknowledgement. The primary must not start expecting regular ones, or it would
    // disconnect this replica after a timeout.
    replica.acknowledge();
    std::thread::sleep(Duration::from_millis(1500));
    let () = run(&mut user, "SET b 2");
    replica.expect("SET b 2");
}

#[test]
fn the_copy_of_a_nearly_empty_filter_is_described_by_its_chunks() {
    let service = Service::start(&[("changes-keep", "1h")]);
    let follower = Service::start(&[]);
    let mut user = client(&service);
    let mut reader = client(&follower);
    let () = run(&mut reader, &format!("REPLICAOF 127.0.0.1 {}", service.port));
    eventually("the replica follows", || info(&mut reader, "master_link_status") == "up");
    let items: Vec<String> = (0..110).map(|number| number.to_string()).collect();
    for line in [
        "BF.RESERVE large 0.01 76000000",
        "BF.ADD large item",
        "EXPIRE large 10000",
        "COPY large large2",
        // The first chunk of this Bloom filter spans both of its layers.
        "BF.RESERVE layers 0.01 100 EXPANSION 10000",
        &format!("BF.MADD layers {}", items.join(" ")),
        "COPY layers layers2",
    ] {
        let _: redis::Value = run(&mut user, line);
    }
    let changes = format!("{:?}", run::<redis::Value>(&mut user, "CHANGES 0"));
    assert!(changes.contains("BF.LOADCHUNK"));
    assert!(!changes.contains("CHANGED") && !changes.contains("RESTORE"));
    eventually("the copies have arrived", || run::<u8>(&mut reader, "EXISTS layers2") == 1);
    assert_eq!(run::<u8>(&mut user, "WAIT 1 0"), 1);
    assert_eq!(run::<u8>(&mut reader, "BF.EXISTS large2 item"), 1);
    assert!(run::<i64>(&mut reader, "TTL large2") > 0);
    let original: Vec<u8> = run(&mut user, "DUMP layers");
    assert!(run::<Vec<u8>>(&mut reader, "DUMP layers2") == original);
}

#[test]
fn synchronizations_are_counted_until_a_reset() {
    let service = Service::start(&[]);
    let mut user = client(&service);
    let counts = |user: &mut Connection| {
        ["sync_full", "sync_partial_ok", "sync_partial_err"].map(|name| info(user, name))
    };
    let first = Replica::begin(&service);
    assert_eq!(counts(&mut user), ["1", "0", "0"]);
    let _resumed = Replica::connect(&service, &format!("{} {}", first.id, first.offset + 1));
    let _unknown = Replica::connect(&service, &format!("{} 1", "0".repeat(40)));
    eventually("both are counted", || counts(&mut user) == ["2", "1", "1"]);
    let () = run(&mut user, "CONFIG RESETSTAT");
    assert_eq!(counts(&mut user), ["0", "0", "0"]);
}
