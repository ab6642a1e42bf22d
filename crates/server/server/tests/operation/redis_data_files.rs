//! Tests Redis 7.0 data files in the server's directory: they are loaded on first startup and
//! written by `SAVE`.
//!
//! `tests/redis-7.0` contains files written by a real Redis. `dump.rdb` holds all the data, and
//! `appendonlydir` holds the same data along with the commands that produced it.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use aryavarth_testkit::eventually;
use redis::{Commands, Connection};

use super::service::Service;

/// Creates a temporary directory that contains copies of the named Redis fixture files.
pub fn directory_with_fixtures(names: &[&str]) -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    for name in names {
        let target = directory.path().join(name);
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        fs::copy(fixture(name), target).unwrap();
    }
    directory
}

pub fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/redis-7.0").join(name)
}

pub const DUMP: &[&str] = &["dump.rdb"];
pub const APPEND_ONLY: &[&str] = &[
    "appendonlydir/appendonly.aof.manifest",
    "appendonlydir/appendonly.aof.2.base.rdb",
    "appendonlydir/appendonly.aof.2.incr.aof",
];

/// Waits until the server has loaded its data, and returns a client connection.
pub fn connect_when_loaded(service: &Service) -> Connection {
    eventually("the data is loaded", || !service.server().loading.is_active());
    let url = format!("redis://127.0.0.1:{}/", service.port);
    redis::Client::open(url).unwrap().get_connection().unwrap()
}

/// Reads back all the data contained in the fixture files.
fn contents(client: &mut Connection) -> Vec<String> {
    const READS: [&str; 13] = [
        "DBSIZE",
        "GET string",
        "PEXPIRETIME expiring",
        "LRANGE list 0 -1",
        "HGETALL hash",
        "SMEMBERS set",
        "ZRANGE sorted 0 -1 WITHSCORES",
        "XRANGE stream - +",
        "XPENDING stream group",
        "FCALL hello 0",
        "GET one",
        "GETBIT bits 7",
        "GET later",
    ];
    let mut read = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        let value = redis::cmd(words[0]).arg(&words[1..]).query::<redis::Value>(client).unwrap();
        format!("{line}: {value:?}")
    };
    let mut all: Vec<String> = READS.iter().map(|line| read(line)).collect();
    all.extend(["SELECT 3", "GET elsewhere", "SELECT 0"].map(read));
    all
}

#[test]
fn an_rdb_file_is_loaded_once_and_stays_as_it_is() {
    let directory = directory_with_fixtures(DUMP);
    let service = Service::start_with_redis_options(directory.path(), &[&["save", ""]]);
    let mut connection = connect_when_loaded(&service);
    let loaded = contents(&mut connection);
    assert!(loaded.contains(&"DBSIZE: int(11)".to_owned()), "{loaded:?}");
    assert!(loaded.contains(&"PEXPIRETIME expiring: int(4102444800000)".to_owned()), "{loaded:?}");
    assert!(loaded.contains(&"FCALL hello 0: bulk-string('\"hello\"')".to_owned()), "{loaded:?}");
    let () = connection.del("string").unwrap();
    drop(service);
    let service = Service::start_in(directory.path()).unwrap();
    assert!(
        !connect_when_loaded(&service).exists::<_, bool>("string").unwrap(),
        "loaded a second time"
    );
    let now = fs::read(directory.path().join("dump.rdb"));
    let before = fs::read(fixture("dump.rdb"));
    assert_eq!(now.unwrap(), before.unwrap());
}

/// Simulates a Redis that took over from an RDB file lacking some of the store's writes, and then
/// saved writes of its own.
#[test]
fn diverged_histories_stop_the_start() {
    let directory = directory_with_fixtures(DUMP);
    let path = directory.path();
    let file = directory.path().join("dump.rdb");
    let start = || Service::start_with_redis_options(path, &[&["save", ""]]);
    let service = start();
    let () = connect_when_loaded(&service).set("here", 1).unwrap();
    drop(service);
    // Copying the volume changes only the modification times, which must not count as divergence.
    let hour = Duration::from_secs(3600);
    for copied in [&file, &path.join("segments/known-files.anchor")] {
        fs::File::open(copied).unwrap().set_modified(SystemTime::now() + hour).unwrap();
    }
    drop(start());
    fs::write(&file, b"REDIS0010\0\x05there\x012\xff\0\0\0\0\0\0\0\0").unwrap();
    fs::File::open(&file).unwrap().set_modified(SystemTime::now() - hour).unwrap();
    let error = Service::start_in(path).err().unwrap().to_string();
    assert!(error.contains("diverged") && error.contains("dump.rdb"), "{error}");
    let read = |service: Service| -> (bool, bool) {
        redis::pipe()
            .exists("here")
            .exists("there")
            .query(&mut connect_when_loaded(&service))
            .unwrap()
    };
    fs::rename(&file, path.join("aside.rdb")).unwrap();
    fs::remove_file(path.join("segments/known-files")).unwrap();
    assert_eq!(read(start()), (true, false));
    fs::rename(path.join("aside.rdb"), &file).unwrap();
    fs::remove_dir_all(path.join("segments")).unwrap();
    assert_eq!(read(start()), (false, true));
}

#[test]
fn folders_of_other_programs_are_no_store() {
    let directory = directory_with_fixtures(DUMP);
    for name in ["logs", "segments"] {
        fs::create_dir(directory.path().join(name)).unwrap();
    }
    fs::write(directory.path().join("logs/access.log"), "GET /\n").unwrap();
    // An early version of the store format used this same name for its log file.
    fs::write(directory.path().join("logs/1.log"), "").unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    assert_eq!(connect_when_loaded(&service).get::<_, String>("string").unwrap(), "value");
    drop(service);
    assert_eq!(fs::read(directory.path().join("logs/access.log")).unwrap(), b"GET /\n");
}

#[test]
fn files_of_other_programs_survive_a_load_that_begins_again() {
    let directory = directory_with_fixtures(DUMP);
    let notes = directory.path().join("segments/notes.txt");
    fs::create_dir(notes.parent().unwrap()).unwrap();
    fs::write(&notes, "a video").unwrap();
    for _ in 0..2 {
        let error = Service::start_in(directory.path()).err().unwrap().to_string();
        assert!(error.contains("notes.txt"), "{error}");
        assert_eq!(fs::read(&notes).unwrap(), b"a video");
    }
    fs::remove_file(&notes).unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    assert_eq!(connect_when_loaded(&service).get::<_, String>("string").unwrap(), "value");
}

#[test]
fn the_rdb_file_is_loaded_if_the_append_only_file_is_off() {
    let files = [DUMP, APPEND_ONLY].concat();
    for (value, has_last_write) in [("yes", true), ("no", false)] {
        let directory = directory_with_fixtures(&files);
        let path = directory.path().join(APPEND_ONLY[2]);
        let mut log = fs::OpenOptions::new().append(true).open(path).unwrap();
        log.write_all(b"*3\r\n$3\r\nSET\r\n$4\r\nlast\r\n$1\r\n1\r\n").unwrap();
        let options = [&["appendonly", value][..]];
        let service = Service::start_with_redis_options(directory.path(), &options);
        let exists = connect_when_loaded(&service).exists::<_, bool>("last").unwrap();
        assert_eq!(exists, has_last_write, "appendonly {value}");
    }
}

#[test]
fn no_key_expires_while_an_append_only_file_is_replayed() {
    let directory = tempfile::tempdir().unwrap();
    let past = "1700000000000";
    let far = "4102444800000";
    let mut log = redis::pipe();
    log.cmd("SET").arg(&["s", "ann", "PXAT", past]).cmd("PEXPIREAT").arg(&["s", far]);
    log.incr("n", 1).cmd("PEXPIREAT").arg(&["n", past]).incr("n", 1);
    log.cmd("SET").arg(&["old", "1", "PXAT", past]).rename("old", "new").persist("new");
    log.hset("h", "f", 1).cmd("HPEXPIREAT").arg(&["h", past, "FIELDS", "1", "f"]);
    log.cmd("HPERSIST").arg(&["h", "FIELDS", "1", "f"]);
    fs::write(directory.path().join("appendonly.aof"), log.get_packed_pipeline()).unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    let mut client = connect_when_loaded(&service);
    let values: Vec<Option<String>> = client.mget(&["s", "n", "new"]).unwrap();
    assert_eq!(values, [Some("ann".to_owned()), None, Some("1".to_owned())]);
    assert_eq!(client.hget::<_, _, u8>("h", "f").unwrap(), 1);
}

#[test]
fn a_rewritten_file_keeps_the_pending_ids_of_deleted_entries() {
    let directory = tempfile::tempdir().unwrap();
    let mut log = Vec::new();
    for line in [
        "XADD s 1-2 a b",
        "XGROUP CREATE s g 1-2",
        "XCLAIM s g c 0 1-0 TIME 5 RETRYCOUNT 1 JUSTID FORCE",
        "XCLAIM s g c 0 1-1 TIME 5 RETRYCOUNT 1 JUSTID FORCE",
        // Redis logs this form of `XCLAIM` when it drops the pending ID of a deleted entry.
        "XCLAIM s g c 0 1-1 TIME 5 RETRYCOUNT 1 FORCE JUSTID LASTID 1-2",
    ] {
        log.extend(redis::Cmd::new().arg(Vec::from_iter(line.split(' '))).get_packed_command());
    }
    fs::write(directory.path().join("appendonly.aof"), log).unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    let pending = redis::cmd("XPENDING").arg(&["s", "g"]).query(&mut connect_when_loaded(&service));
    let (count, first, _, _): (u8, String, String, redis::Value) = pending.unwrap();
    assert_eq!((count, &first[..]), (1, "1-0"));
}

#[test]
fn a_file_runs_only_commands_that_change_data() {
    let directory = tempfile::tempdir().unwrap();
    let log = redis::cmd("ACL").arg(&["SETUSER", "intruder", "on"]).get_packed_command();
    fs::write(directory.path().join("appendonly.aof"), log).unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    eventually("the load fails", || service.server().data.shutdown_signal().is_requested());
    let error = service.stop().unwrap_err().to_string();
    assert!(error.contains("'acl|setuser' changes no data"), "{error}");
}

#[test]
fn an_append_only_file_has_the_same_data_as_the_rdb_file() {
    let read = |names| {
        let directory = directory_with_fixtures(names);
        contents(&mut connect_when_loaded(&Service::start_in(directory.path()).unwrap()))
    };
    assert_eq!(read(APPEND_ONLY), read(DUMP));
}

#[test]
fn a_truncated_last_command_is_ignored() {
    let directory = directory_with_fixtures(APPEND_ONLY);
    let path = directory.path().join(APPEND_ONLY[2]);
    let bytes = fs::read(&path).unwrap();
    fs::write(&path, &bytes[..bytes.len() - 3]).unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    let mut connection = connect_when_loaded(&service);
    assert_eq!(connection.get::<_, u8>("one").unwrap(), 2);
    assert!(!connection.exists::<_, bool>("bits").unwrap());
}

#[test]
fn a_corrupt_file_stops_the_server_and_serves_nothing() {
    let directory = directory_with_fixtures(DUMP);
    let path = directory.path().join("dump.rdb");
    let whole = fs::read(&path).unwrap();
    let mut corrupt = whole.clone();
    corrupt[whole.len() - 20] ^= 1;
    for wrong in [&whole[..whole.len() / 2], &corrupt] {
        fs::write(&path, wrong).unwrap();
        let service = Service::start_in(directory.path()).unwrap();
        eventually("the server stops", || service.server().data.shutdown_signal().is_requested());
        let error = service.stop().unwrap_err().to_string();
        assert!(error.contains("dump.rdb") && error.contains("at offset"), "{error}");
        assert!(error.contains("move it to another directory"), "{error}");
        for left in ["segments", "loading-redis-data"] {
            assert!(!directory.path().join(left).exists(), "the directory has {left}");
        }
    }
    fs::write(&path, whole).unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    assert_eq!(connect_when_loaded(&service).get::<_, String>("string").unwrap(), "value");
}

#[test]
fn what_cannot_be_read_is_skipped_if_the_operator_says_so() {
    let start = |directory: &tempfile::TempDir| {
        let options = [&["skip-unreadable", "yes"][..]];
        let service = Service::start_with_redis_options(directory.path(), &options);
        let mut connection = connect_when_loaded(&service);
        let found = ["string", "k1", "k2"].map(|key| connection.exists::<_, bool>(key).unwrap());
        (found, service)
    };
    // Build an append-only file that contains an overlong key and a corrupt command.
    let log = directory_with_fixtures(APPEND_ONLY);
    let path = log.path().join(APPEND_ONLY[2]);
    let mut file = fs::OpenOptions::new().append(true).open(path).unwrap();
    for key in [&*"k".repeat(70_000), "k1", "?", "k2"] {
        let length = if key == "?" { "$?".to_owned() } else { format!("${}", key.len()) };
        write!(file, "*3\r\n$3\r\nSET\r\n{length}\r\n{key}\r\n$1\r\n1\r\n").unwrap();
    }
    let service = Service::start_in(log.path()).unwrap();
    eventually("the server stops", || service.server().data.shutdown_signal().is_requested());
    let error = service.stop().unwrap_err().to_string();
    assert!(error.contains("the key has 70000 bytes"), "{error}");
    // Even with `skip-unreadable`, the remainder of a corrupt file is never skipped, because the
    // lost keys could not be counted.
    let refusal = |directory: &tempfile::TempDir| {
        let options = [&["skip-unreadable", "yes"][..]];
        let service = Service::start_with_redis_options(directory.path(), &options);
        eventually("the server stops", || service.server().data.shutdown_signal().is_requested());
        service.stop().unwrap_err().to_string()
    };
    assert!(refusal(&log).contains("truncate it at that offset"));
    file.set_len(file.metadata().unwrap().len() - 55).unwrap();
    assert_eq!(start(&log).0, [true, true, false]);
    let dump = directory_with_fixtures(DUMP);
    let path = dump.path().join("dump.rdb");
    let whole = fs::read(&path).unwrap();
    fs::write(&path, &whole[..whole.len() - 20]).unwrap();
    assert!(refusal(&dump).contains("the number of keys in the rest is unknown"));
}

#[test]
fn an_interrupted_load_begins_again() {
    let directory = directory_with_fixtures(DUMP);
    let service = Service::start_with_redis_options(directory.path(), &[&["save", ""]]);
    let () = connect_when_loaded(&service).set("half", "loaded").unwrap();
    drop(service);
    // Recreate the marker file that a crash during the load would leave behind.
    fs::write(directory.path().join("loading-redis-data"), "").unwrap();
    let service = Service::start_in(directory.path()).unwrap();
    let mut connection = connect_when_loaded(&service);
    assert!(!connection.exists::<_, bool>("half").unwrap());
    assert_eq!(connection.get::<_, String>("string").unwrap(), "value");
    assert!(!directory.path().join("loading-redis-data").exists());
}

#[test]
fn save_writes_a_file_with_everything() {
    let first = directory_with_fixtures(DUMP);
    let service = Service::start_in(first.path()).unwrap();
    let mut connection = connect_when_loaded(&service);
    let () = connection.rpush("long", (0..5000).collect::<Vec<u32>>()).unwrap();
    let before = contents(&mut connection);
    let () = redis::cmd("SAVE").query(&mut connection).unwrap();
    let second = directory_with_fixtures(&[]);
    fs::copy(first.path().join("dump.rdb"), second.path().join("dump.rdb")).unwrap();
    let service = Service::start_in(second.path()).unwrap();
    let mut connection = connect_when_loaded(&service);
    assert_eq!(contents(&mut connection), before);
    assert_eq!(connection.lindex::<_, u32>("long", -1).unwrap(), 4999);
}

/// Sends an inline command and returns the first line of the reply.
pub fn send_inline_command(client: &mut BufReader<TcpStream>, line: &str) -> String {
    client.get_mut().write_all(format!("{line}\r\n").as_bytes()).unwrap();
    let mut answer = String::new();
    client.read_line(&mut answer).unwrap();
    answer.trim_end().to_owned()
}

/// Sends `request` and returns the RDB snapshot, received in the same way as by `redis-cli --rdb`.
pub fn receive_snapshot(client: &mut BufReader<TcpStream>, request: &str) -> Vec<u8> {
    let answer = send_inline_command(client, request);
    let mark = answer.strip_prefix("$EOF:").unwrap_or_else(|| panic!("{answer}"));
    let mut snapshot = Vec::new();
    // The server closes the connection after the EOF marker.
    client.read_to_end(&mut snapshot).unwrap();
    assert!(snapshot.ends_with(mark.as_bytes()) && mark.len() == 40);
    snapshot.truncate(snapshot.len() - mark.len());
    snapshot
}

#[test]
fn a_client_receives_a_snapshot() {
    let first = directory_with_fixtures(DUMP);
    let service = Service::start_in(first.path()).unwrap();
    let mut connection = connect_when_loaded(&service);
    // Use a value larger than the connection's buffers.
    let long = "x".repeat(8 << 20);
    let () = connection.set("long", &long).unwrap();
    let before = contents(&mut connection);
    let mut receiver = BufReader::new(service.connect());
    for announcement in ["capa eof", "rdb-only 1"] {
        assert_eq!(send_inline_command(&mut receiver, &format!("REPLCONF {announcement}")), "+OK");
    }
    let snapshot = receive_snapshot(&mut receiver, "SYNC");
    let second = directory_with_fixtures(&[]);
    fs::write(second.path().join("dump.rdb"), snapshot).unwrap();
    let copy = Service::start_in(second.path()).unwrap();
    let mut connection = connect_when_loaded(&copy);
    assert_eq!(contents(&mut connection), before);
    assert!(connection.get::<_, String>("long").unwrap() == long);

    let mut receiver = BufReader::new(service.connect());
    let all = "REPLCONF capa eof rdb-only 1 rdb-filter-only functions";
    assert_eq!(send_inline_command(&mut receiver, all), "+OK");
    let functions = receive_snapshot(&mut receiver, "SYNC");
    assert!(functions.len() < 1000, "only functions");
    assert!(functions.windows(5).any(|part| part == b"hello"));
}

/// The receiver reads nothing while the data is modified, so the snapshot is still stalled in the
/// first database when the second database changes.
#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_snapshot_is_point_in_time_consistent() {
    let service = Service::start(&[]);
    let mut connection = connect_when_loaded(&service);
    let run = |connection: &mut Connection, line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        redis::cmd(words[0]).arg(&words[1..]).query::<redis::Value>(connection).unwrap()
    };
    // Use random data, so that the value exceeds the connection's buffers even after compression.
    let mut random = fastrand::Rng::with_seed(1);
    let long: Vec<u8> = (0..2 << 20).flat_map(|_| random.u64(..).to_le_bytes()).collect();
    let () = connection.set("long", long).unwrap();
    run(&mut connection, "SELECT 1");
    let () = connection.rpush("jobs", (0..5000).collect::<Vec<u32>>()).unwrap();
    for line in [
        "SET old value",
        "SETBIT bits 9000000 1",
        "HSET hash a 1 b 2",
        "HPEXPIRE hash 1 FIELDS 1 a",
    ] {
        run(&mut connection, line);
    }
    eventually("the field expires", || !connection.hexists::<_, _, bool>("hash", "a").unwrap());
    let reads =
        ["DBSIZE", "GET old", "LLEN jobs", "LINDEX jobs 0", "BITPOS bits 1", "HGETALL hash"];
    let before = reads.map(|line| run(&mut connection, line));

    let mut receiver = BufReader::new(service.connect());
    assert_eq!(send_inline_command(&mut receiver, "REPLCONF capa eof rdb-only 1"), "+OK");
    let mark = send_inline_command(&mut receiver, "SYNC").strip_prefix("$EOF:").unwrap().to_owned();
    for line in ["RENAME old new", "LMOVE jobs active LEFT LEFT", "DEL bits", "SWAPDB 1 2"] {
        run(&mut connection, line);
    }
    let mut snapshot = Vec::new();
    receiver.read_to_end(&mut snapshot).unwrap();

    let second = directory_with_fixtures(&[]);
    let file = snapshot.strip_suffix(mark.as_bytes()).unwrap();
    fs::write(second.path().join("dump.rdb"), file).unwrap();
    let copy = Service::start_in(second.path()).unwrap();
    let mut connection = connect_when_loaded(&copy);
    run(&mut connection, "SELECT 1");
    assert_eq!(reads.map(|line| run(&mut connection, line)), before);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn a_client_that_leaves_ends_its_snapshot() {
    let service = Service::start(&[]);
    let () = connect_when_loaded(&service).set("long", "x".repeat(8 << 20)).unwrap();
    // Start and abandon more snapshot transfers than may run concurrently.
    for _ in 0..10 {
        let mut receiver = BufReader::new(service.connect());
        assert_eq!(send_inline_command(&mut receiver, "REPLCONF capa eof rdb-only 1"), "+OK");
        eventually("a transfer begins", || {
            send_inline_command(&mut receiver, "SYNC").starts_with("$EOF:")
        });
    }
}

#[test]
fn shutdown_writes_an_rdb_file_only_if_asked() {
    for (options, is_written) in [(&["SAVE"][..], true), (&["NOSAVE"], false), (&[], false)] {
        let directory = directory_with_fixtures(&[]);
        let service = Service::start_in(directory.path()).unwrap();
        let mut connection = connect_when_loaded(&service);
        let () = connection.set("key", "value").unwrap();
        // `SHUTDOWN` yields an error here because the server closes the connection without
        // replying.
        redis::cmd("SHUTDOWN").arg(options).exec(&mut connection).unwrap_err();
        assert!(service.server().data.shutdown_signal().is_requested());
        drop(service);
        assert_eq!(directory.path().join("dump.rdb").exists(), is_written, "{options:?}");
    }
}
