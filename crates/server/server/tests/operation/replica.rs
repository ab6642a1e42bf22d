//! Tests the server as a replica of Redis. The tests themselves act as the Redis primary.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, SystemTime};

use aryavarth_testkit::eventually;
use redis::{Commands, Connection};

use super::redis_data_files::fixture;
use super::service::Service;

const ID: &str = "8de1787ba490483314a4d30f1c628bc5025eb761";
const SET_A: &str = "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n";
const SET_B: &str = "*3\r\n$3\r\nSET\r\n$1\r\nb\r\n$1\r\n2\r\n";
const GETACK: &str = "*3\r\n$8\r\nREPLCONF\r\n$6\r\nGETACK\r\n$1\r\n*\r\n";

/// The fake primary's end of a replication connection from the server.
struct Replica(BufReader<TcpStream>);

impl Replica {
    /// Accepts a connection and answers the handshake up to `PSYNC`. Returns the connection and the
    /// arguments of `PSYNC`.
    fn accept(listener: &TcpListener) -> (Replica, String) {
        let accept = || Replica(BufReader::new(listener.accept().unwrap().0));
        let mut replica = accept();
        loop {
            let request = replica.request();
            if request == "INFO" {
                replica.send("$21\r\nredis_mode:standalone\r\n");
                replica = accept();
                continue;
            }
            if let Some(arguments) = request.strip_prefix("PSYNC ") {
                return (replica, arguments.to_owned());
            }
            replica.send(if request == "PING" { "+PONG\r\n" } else { "+OK\r\n" });
        }
    }

    fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.get_mut().write_all(bytes.as_ref()).unwrap();
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    /// Returns the next request with its arguments joined by spaces, skipping the empty lines that
    /// serve as keep-alives.
    fn request(&mut self) -> String {
        let header = std::iter::repeat_with(|| self.line()).find(|line| !line.is_empty()).unwrap();
        let count = header.strip_prefix('*').unwrap().parse().unwrap();
        let mut words = Vec::new();
        for _ in 0..count {
            let length: usize = self.line().strip_prefix('$').unwrap().parse().unwrap();
            let mut word = vec![0; length + 2];
            self.0.read_exact(&mut word).unwrap();
            words.push(String::from_utf8(word[..length].to_vec()).unwrap());
        }
        words.join(" ")
    }

    /// Waits until the replica acknowledges the replication offset `offset`.
    fn await_offset(&mut self, offset: usize) {
        while self.request() != format!("REPLCONF ACK {offset}") {}
    }
}

fn snapshot() -> Vec<u8> {
    std::fs::read(fixture("dump.rdb")).unwrap()
}

fn source() -> (TcpListener, u16) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

fn client(service: &Service) -> Connection {
    let url = format!("redis://127.0.0.1:{}/", service.port);
    redis::Client::open(url).unwrap().get_connection().unwrap()
}

pub fn run(client: &mut Connection, line: &str) -> Result<String, String> {
    let mut words = line.split(' ');
    let mut command = redis::cmd(words.next().unwrap());
    let reply = command.arg(words.collect::<Vec<_>>()).query::<redis::Value>(client);
    reply.map(|reply| format!("{reply:?}")).map_err(|error| error.to_string())
}

#[test]
fn absurd_numbers_of_a_source_only_end_its_connection() {
    for (offset, stream) in [(0, "*1\r\n$18446744073709551614\r\n"), (u64::MAX, SET_A)] {
        let service = Service::start(&[]);
        let (listener, port) = source();
        let mut user = client(&service);
        run(&mut user, &format!("REPLICAOF 127.0.0.1 {port}")).unwrap();
        let (mut replica, _) = Replica::accept(&listener);
        let header = format!("+FULLRESYNC {ID} {offset}\r\n${}\r\n", snapshot().len());
        replica.send([header.as_bytes(), &snapshot(), stream.as_bytes()].concat());
        assert_eq!(Replica::accept(&listener).1, "? -1");
    }
}

#[test]
fn a_redis_is_followed_until_its_clients_move_here() {
    let directory = tempfile::tempdir().unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    let (listener, port) = source();
    let mut user = client(&service);
    run(&mut user, "SET old 1").unwrap();
    run(&mut user, &format!("REPLICAOF 127.0.0.1 {port}")).unwrap();

    let (mut replica, position) = Replica::accept(&listener);
    assert_eq!(position, "? -1");
    assert!(user.exists::<_, bool>("old").unwrap(), "removed before there is a snapshot");
    let snapshot = snapshot();
    replica.send(format!("+FULLRESYNC {ID} 100\r\n\n\n${}\r\n", snapshot.len()));
    replica.send(&snapshot);
    let transaction = format!("*1\r\n$5\r\nMULTI\r\n{SET_B}*1\r\n$4\r\nEXEC\r\n");
    let stream = format!("*2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n{SET_A}{transaction}{GETACK}");
    replica.send(&stream);
    let offset = 100 + stream.len();
    replica.await_offset(offset);
    assert!(!user.exists::<_, bool>("old").unwrap());
    assert_eq!(run(&mut user, "GET string").unwrap(), "bulk-string('\"value\"')");
    let refused = run(&mut user, "SET c 1").unwrap_err();
    assert!(refused.to_lowercase().contains("read"), "{refused}");
    let refused = run(&mut user, "EVAL return{redis.call('SET','c',1)} 0").unwrap_err();
    assert!(refused.to_lowercase().contains("read"), "{refused}");
    let role = run(&mut user, "ROLE").unwrap();
    assert!(role.contains("slave") && role.contains("connected"), "{role}");

    run(&mut user, "CLIENT KILL TYPE normal").unwrap();

    // Break the connection in the middle of a transaction. The resumed stream must continue in the
    // same database.
    replica.send(&transaction[..transaction.len() - 9]);
    drop(replica);
    let (mut replica, position) = Replica::accept(&listener);
    assert_eq!(position, format!("{ID} {}", offset + 1));
    replica.send(format!("+CONTINUE\r\n{}", SET_A.replace("a\r\n", "c\r\n")));
    replica.await_offset(offset + SET_A.len());

    run(&mut user, "REPLICAOF NO ONE").unwrap();
    // Imitate a Sentinel of the old Redis deployment, which would send this transaction to turn
    // this server back into a replica.
    let mut sentinel = client(&service);
    run(&mut sentinel, "MULTI").unwrap();
    run(&mut sentinel, &format!("SLAVEOF 127.0.0.1 {port}")).unwrap();
    run(&mut sentinel, "CLIENT KILL TYPE normal").unwrap();
    run(&mut sentinel, "EXEC").unwrap_err();
    run(&mut user, "SELECT 3").unwrap();
    run(&mut user, "SET d 1").unwrap();
    service.stop().unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    let mut user = client(&service);
    run(&mut user, "SELECT 3").unwrap();
    assert_eq!(run(&mut user, "MGET a b c d").unwrap().matches("bulk").count(), 4);
}

/// Encodes tokens as a RESP array of bulk strings, with `[` and `]` delimiting nested arrays.
fn packed<'w>(words: &mut impl Iterator<Item = &'w str>) -> String {
    let next = || match words.next()? {
        "]" => None,
        "[" => Some(packed(words)),
        word => Some(format!("${}\r\n{word}\r\n", word.len())),
    };
    let items: Vec<String> = std::iter::from_fn(next).collect();
    format!("*{}\r\n{}", items.len(), items.concat())
}

#[test]
fn search_indexes_of_a_redis_are_taken_over() {
    const INFO: &str = "index_name books index_definition [ key_type HASH prefixes [ b ] ] \
                        attributes [ [ identifier n attribute page type NUMERIC ] ]";
    let service = Service::start(&[]);
    let (listener, port) = source();
    let mut user = client(&service);
    let pack = |line: &str| packed(&mut line.split(' '));
    run(&mut user, &format!("REPLICAOF 127.0.0.1 {port}")).unwrap();
    let (mut replica, _) = Replica::accept(&listener);
    // This snapshot describes one search index, whose data contains the strings `alias` and `page`.
    let snapshot = b"REDIS0012\xf7\x81\x7e\xdf\xe2\x9d\xd7\xb1\xd0\x18\x02\x01\x02\x01\
                     \x05\x06alias\0\x05\x05page\0\0\xff\0\0\0\0\0\0\0\0";
    replica.send(format!("+FULLRESYNC {ID} 0\r\n${}\r\n", snapshot.len()));
    replica.send(snapshot);
    let mut questions = Replica(BufReader::new(listener.accept().unwrap().0));
    for (question, answer) in [
        ("FT._LIST", pack("books")),
        ("FT.INFO books", pack(INFO)),
        ("FT.SYNDUMP books", "*0\r\n".to_owned()),
        ("FT.EXPLAIN books smith", "$5\r\nsmith\r\n".to_owned()),
        ("FT.INFO alias", pack(INFO)),
        ("FT.INFO page", "-Unknown index name\r\n".to_owned()),
    ] {
        assert_eq!(questions.request(), question);
        questions.send(answer);
    }
    let mut offset = 0;
    let mut apply = |lines: &[&str]| {
        let stream = lines.iter().map(|line| pack(line)).collect::<String>() + GETACK;
        replica.send(&stream);
        offset += stream.len();
        replica.await_offset(offset);
    };
    apply(&["HSET b1 n 7", "HSET b2 n 1"]);
    let found = run(&mut user, "FT.SEARCH alias @page:[5,9] NOCONTENT").unwrap();
    assert!(found.contains("b1") && !found.contains("b2"), "{found}");
    // `_FT._CREATEIFNX` is the command name that Redis 8 uses.
    apply(&["MULTI", "FLUSHALL", "_FT._CREATEIFNX later SCHEMA n NUMERIC", "EXEC"]);
    let names = run(&mut user, "FT._LIST").unwrap();
    assert!(names.contains("later") && !names.contains("books"), "{names}");
}

#[test]
fn search_indexes_in_a_known_encoding_load_without_querying_the_primary() {
    let service = Service::start(&[]);
    let (listener, port) = source();
    let mut user = client(&service);
    run(&mut user, &format!("REPLICAOF 127.0.0.1 {port}")).unwrap();
    let (mut replica, _) = Replica::accept(&listener);
    let snapshot = include_bytes!("../redis-stack-7.4/indexes.rdb");
    replica.send(format!("+FULLRESYNC {ID} 0\r\n${}\r\n", snapshot.len()));
    replica.send(snapshot);
    replica.send(GETACK);
    replica.await_offset(GETACK.len());
    assert!(run(&mut user, "FT.SEARCH library @kind:{long}").unwrap().contains("book:1"));
    let flush = format!("*1\r\n$8\r\nFLUSHALL\r\n{GETACK}");
    replica.send(&flush);
    replica.await_offset(GETACK.len() + flush.len());
    assert!(!run(&mut user, "FT._LIST").unwrap().contains("books"));
}

#[test]
fn the_data_stays_if_the_source_dies_during_its_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    let (listener, port) = source();
    let mut user = client(&service);
    run(&mut user, "SET old 1").unwrap();
    run(&mut user, &format!("REPLICAOF 127.0.0.1 {port}")).unwrap();
    let (mut replica, _) = Replica::accept(&listener);
    let snapshot = snapshot();
    replica.send(format!("+FULLRESYNC {ID} 0\r\n${}\r\n", snapshot.len()));
    replica.send(&snapshot[..snapshot.len() - 20]);
    drop(replica);
    // Wait for the replica to reconnect, which shows that its first attempt is over.
    let _next = Replica::accept(&listener);
    assert_eq!(user.keys::<_, Vec<String>>("*").unwrap(), ["old"]);
    service.stop().unwrap();

    // After a restart the server accepts writes, because its configuration names no primary.
    let service = Service::start_in(directory.path()).unwrap();
    assert_eq!(run(&mut client(&service), "INCR old").unwrap(), "int(2)");
}

#[test]
fn the_data_stays_if_the_server_refuses_a_part_of_the_snapshot() {
    let service = Service::start(&[("max-key-length", "4")]);
    let (listener, port) = source();
    let mut user = client(&service);
    run(&mut user, "SET old 1").unwrap();
    run(&mut user, &format!("REPLICAOF 127.0.0.1 {port}")).unwrap();
    let (mut replica, _) = Replica::accept(&listener);
    let snapshot = snapshot();
    replica.send(format!("+FULLRESYNC {ID} 0\r\n${}\r\n", snapshot.len()));
    replica.send(&snapshot);
    let info = || run(&mut client(&service), "INFO replication").unwrap();
    eventually("the snapshot is refused", || info().contains("refuses"));
    assert_eq!(user.keys::<_, Vec<String>>("*").unwrap(), ["old"]);
    run(&mut user, "REPLICAOF NO ONE").unwrap();
    assert_eq!(run(&mut user, "INCR old").unwrap(), "int(2)");
}

#[test]
fn a_source_cannot_administer_the_server() {
    let service = Service::start(&[("skip-unreadable", "yes"), ("slowlog-log-slower-than", "0")]);
    let (listener, port) = source();
    let mut user = client(&service);
    run(&mut user, "ECHO evidence").unwrap();
    run(&mut user, &format!("REPLICAOF 127.0.0.1 {port}")).unwrap();
    let (mut replica, _) = Replica::accept(&listener);
    let snapshot = snapshot();
    replica.send(format!("+FULLRESYNC {ID} 0\r\n${}\r\n", snapshot.len()));
    replica.send(&snapshot);
    let mut stream = redis::pipe();
    stream.cmd("ACL").arg(&["SETUSER", "intruder", "on"]);
    stream.cmd("CONFIG").arg(&["SET", "requirepass", "intruder"]);
    stream.cmd("EVAL").arg("redis.call('SLOWLOG', 'RESET')").arg(0);
    stream.cmd("EVAL").arg("redis.call('SET', 'a', redis.call('GET', 'string'))").arg(0);
    let stream = stream.get_packed_pipeline();
    replica.send(&stream);
    replica.await_offset(stream.len());
    assert!(!run(&mut client(&service), "ACL USERS").unwrap().contains("intruder"));
    assert!(run(&mut user, "SLOWLOG GET -1").unwrap().contains("evidence"));
    assert_eq!(user.get::<_, String>("a").unwrap(), "value");
}

#[test]
fn a_server_that_follows_itself_keeps_its_data() {
    let directory = tempfile::tempdir().unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    let mut user = client(&service);
    run(&mut user, "SET old 1").unwrap();
    run(&mut user, &format!("REPLICAOF 127.0.0.1 {}", service.port)).unwrap();
    let is_refused =
        || run(&mut client(&service), "INFO replication").unwrap().contains("NOMASTERLINK");
    eventually("the snapshot is refused", is_refused);
    run(&mut user, "REPLICAOF NO ONE").unwrap();
    assert_eq!(run(&mut user, "INCR old").unwrap(), "int(2)");
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_refused_command_leads_to_a_new_snapshot() {
    let service = Service::start(&[("databases", "16")]);
    let (listener, port) = source();
    run(&mut client(&service), &format!("REPLICAOF 127.0.0.1 {port}")).unwrap();
    let snapshot = snapshot();
    for stream in ["*2\r\n$6\r\nSELECT\r\n$2\r\n99\r\n", SET_A] {
        let (mut replica, position) = Replica::accept(&listener);
        assert_eq!(position, "? -1");
        replica.send(format!("+FULLRESYNC {ID} 0\r\n${}\r\n", snapshot.len()));
        replica.send(&snapshot);
        replica.send(stream);
        if stream == SET_A {
            replica.await_offset(SET_A.len());
        } else {
            // Wait for the server to close the connection first. Otherwise it might never read the
            // command.
            let _ = replica.0.read_to_end(&mut Vec::new());
        }
    }
    assert_eq!(run(&mut client(&service), "GET a").unwrap(), "bulk-string('\"1\"')");
}

#[test]
fn a_key_does_not_expire_before_the_command_that_extends_its_life_has_arrived() {
    let directory = tempfile::tempdir().unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    let (listener, port) = source();
    let mut user = client(&service);
    run(&mut user, "SET dumped 1").unwrap();
    let payload: Vec<u8> = redis::cmd("DUMP").arg("dumped").query(&mut user).unwrap();
    run(&mut user, &format!("REPLICAOF 127.0.0.1 {port}")).unwrap();
    let (mut replica, _) = Replica::accept(&listener);
    let lifetime = Duration::from_millis(100);
    let deadline = (SystemTime::UNIX_EPOCH.elapsed().unwrap() + lifetime).as_millis().to_string();
    // Delay the snapshot until after the keys' expiration time.
    std::thread::sleep(3 * lifetime);
    let snapshot = snapshot();
    replica.send(format!("+FULLRESYNC {ID} 0\r\n${}\r\n", snapshot.len()));
    replica.send(&snapshot);
    let mut stream = redis::pipe();
    stream.cmd("SET").arg(&["set", "1", "PXAT", &deadline]).persist("set");
    stream
        .cmd("RESTORE")
        .arg(&["restored", &deadline])
        .arg(payload)
        .arg("ABSTTL")
        .persist("restored");
    stream.set("later", 1).cmd("PEXPIREAT").arg(&["later", &deadline]).persist("later");
    stream.cmd("SET").arg(&["expires", "1", "PXAT", &deadline]);
    let stream = stream.get_packed_pipeline();
    replica.send(&stream);
    replica.await_offset(stream.len());
    assert_eq!(user.exists::<_, u8>(&["set", "restored", "later"]).unwrap(), 3);
    assert!(!user.exists::<_, bool>("expires").unwrap());
    // Simulate a network stall, which the replica cannot distinguish from an idle primary.
    std::thread::sleep(Duration::from_secs(2));
    let late = redis::cmd("PERSIST").arg("expires").get_packed_command();
    replica.send(&late);
    replica.await_offset(stream.len() + late.len());
    assert!(user.exists::<_, bool>("expires").unwrap());
}

#[test]
fn a_replica_without_a_source_hides_expired_keys_and_keeps_them() {
    let service = Service::start(&[]);
    let (listener, port) = source();
    let mut user = client(&service);
    run(&mut user, &format!("REPLICAOF 127.0.0.1 {port}")).unwrap();
    let (mut replica, _) = Replica::accept(&listener);
    let deadline = (SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() + 50).to_string();
    let snapshot = snapshot();
    replica.send(format!("+FULLRESYNC {ID} 0\r\n${}\r\n", snapshot.len()));
    replica.send(&snapshot);
    let mut stream = redis::pipe();
    stream.cmd("SELECT").arg(5).cmd("SET").arg(&["brief", "1", "PXAT", &deadline]);
    stream.sadd("large", Vec::from_iter(0..20_000)).cmd("PEXPIREAT").arg(&["large", &deadline]);
    stream.hset_multiple("hash", &[("brief", 1), ("stays", 2)]);
    stream.cmd("HPEXPIREAT").arg(&["hash", &deadline, "FIELDS", "1", "brief"]);
    let stream = stream.get_packed_pipeline();
    replica.send(&stream);
    replica.await_offset(stream.len());
    drop(replica);
    let (mut replica, _) = Replica::accept(&listener);
    std::thread::sleep(Duration::from_millis(60));
    run(&mut user, "SELECT 5").unwrap();
    for (read, same) in [
        ("GET brief", "GET missing"),
        ("PTTL brief", "PTTL missing"),
        ("SCARD large", "SCARD missing"),
        ("SMEMBERS large", "SMEMBERS missing"),
        ("HVALS hash", "HMGET hash stays"),
        ("KEYS *", "KEYS hash"),
        ("SCAN 0 COUNT 1000", "SCAN 0 COUNT 1000 MATCH hash"),
        ("RANDOMKEY", "ECHO hash"),
        ("EVAL_RO return(redis.call('GET','brief')) 0", "GET missing"),
    ] {
        assert_eq!(run(&mut user, read), run(&mut user, same), "{read}");
    }
    let mut rest = redis::pipe();
    rest.persist("brief").persist("large").cmd("HPERSIST").arg(&["hash", "FIELDS", "1", "brief"]);
    let rest = rest.get_packed_pipeline();
    replica.send([b"+CONTINUE\r\n", &rest[..]].concat());
    replica.await_offset(stream.len() + rest.len());
    assert_eq!(user.exists::<_, u8>(&["brief", "large"]).unwrap(), 2);
    assert_eq!(user.hlen::<_, u8>("hash").unwrap(), 2);
}
