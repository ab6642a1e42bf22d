//! Round-trips the same data through every method of moving it out of a store. To cover a new
//! method, add a row to [`TRANSFER_METHODS`].

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;

use aryavarth_testkit::{Connection, Reply, TestServer, eventually, free_port, sample};
use assert_cmd::assert::Assert;
use predicates::prelude::PredicateBooleanExt as _;
use predicates::str::contains;

use crate::TestDir;

/// A transfer method: copies the data of a running node into a directory that does not contain a
/// store yet.
type TransferMethod = fn(Node, &TestDir);

pub const TRANSFER_METHODS: &[(&str, TransferMethod)] = &[
    ("SAVE", |from, to| save(from, to, "auto", b"REDIS0012")),
    ("SAVE for Valkey", |from, to| save(from, to, "valkey-9", b"VALKEY080")),
    ("append-only files at shutdown", append_only_files),
    ("redis-cli --rdb", rdb_file_of_client),
    ("snapshot of a replica", |from, to| follow(from, to, |_| ())),
    ("stream of a replica", |from, to| follow(from, to, Node::refill)),
    ("DUMP and RESTORE", dump_and_restore),
    ("export of a directory, jsonl", |from, to| export_directory(from, to, "jsonl")),
    ("export of a directory, rdb", |from, to| export_directory(from, to, "rdb")),
    ("export of a directory, rdb-valkey", |from, to| export_directory(from, to, "rdb-valkey")),
    ("export of a server, jsonl", |from, to| export_server(from, to, "jsonl")),
    ("export of a server, rdb", |from, to| export_server(from, to, "rdb")),
    ("import --from", |from, to| _ = to.text(&["import", "--from", &from.url()])),
    ("BGSAVE TO", hard_links),
    ("backup --hard-links", |from, to| backup_directory(from, to, &["--hard-links"])),
    ("backup of a directory", |from, to| backup_directory(from, to, &[])),
    ("backup of a server", backup_server),
    ("restore of a backup to a server", |from, to| restore_to_server(from, to, &[])),
    ("restore of files to a server", |from, to| restore_to_server(from, to, &["--hard-links"])),
];

const LIBRARY: &str = "#!lua name=library\nredis.register_function('one', function() return 1 end)";
/// An expiry time far in the future, in Unix milliseconds.
const LATER: u64 = 4_102_444_800_000;

#[derive(Clone, Copy)]
enum Size {
    /// Small enough for each collection to be stored as a single record.
    Small = 3,
    /// Large enough for each collection to be split into element records.
    Large = 30,
    /// Large enough for each collection to span several pieces of a dump.
    Huge = 700,
}

pub struct Node {
    server: TestServer,
    pub client: Connection,
    port: u16,
    place: TestDir,
    fill: Box<dyn Fn(&mut Connection)>,
}

impl Node {
    pub fn start(test_dir: TestDir) -> Node {
        let (server, client, port) = serve(&test_dir);
        Node { server, client, port, place: test_dir, fill: Box::new(|_| ()) }
    }

    fn filled(sizes: &[Size]) -> Node {
        let sizes = sizes.to_vec();
        Node::start_with_data(TestDir::new(), move |client| {
            sizes.iter().for_each(|it| fill(client, *it))
        })
    }

    pub fn start_with_data(directory: TestDir, fill: impl Fn(&mut Connection) + 'static) -> Node {
        let mut node = Node { fill: Box::new(fill), ..Node::start(directory) };
        node.refill();
        node
    }

    fn refill(&mut self) {
        run(&mut self.client, "FLUSHALL");
        run(&mut self.client, "FUNCTION FLUSH");
        (self.fill)(&mut self.client);
    }

    fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    fn stop(self) -> TestDir {
        assert_eq!(self.server.terminate(), Some(0));
        self.place
    }
}

fn serve(place: &TestDir) -> (TestServer, Connection, u16) {
    start_server(place, &[])
}

pub fn start_server(test_dir: &TestDir, settings: &[&str]) -> (TestServer, Connection, u16) {
    let port = free_port("127.0.0.1");
    let server = test_dir.serve_on(port, &[&["--durability", "os"], settings].concat());
    let mut client = server.client();
    eventually("the data is loaded", || client.info_field("loading") == "0");
    (server, client, port)
}

/// Runs the CLI against the server on `port`, with `test_dir` as the working directory.
pub fn run_cli_on_port(port: u16, test_dir: &TestDir, arguments: &[&str]) -> Assert {
    let mut command = crate::aryavarth();
    command.current_dir(test_dir.path("")).args(["--addr", &format!("127.0.0.1:{port}")]);
    command.args(arguments).assert()
}

pub fn run(client: &mut Connection, line: &str) -> Reply {
    client.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

fn bytes(reply: Reply) -> Vec<u8> {
    let Reply::Bulk(bytes) = reply else { panic!("{reply:?}") };
    bytes
}

fn items(reply: Reply) -> Vec<Reply> {
    let Reply::Array(items) = reply else { panic!("{reply:?}") };
    items
}

fn await_info(client: &mut Connection, text: &str) {
    eventually(text, || reply_to_string(&run(client, "INFO")).contains(text));
}

/// Populates databases 0 and 3 with values of every type, including expiry times and a consumer
/// group, and adds a function and an index.
fn fill(client: &mut Connection, size: Size) {
    let count = size as u64;
    let padding = if matches!(size, Size::Small) { 1 } else { 2000 };
    let text = |number: u64| format!("{number:0padding$}");
    let all = |word: &dyn Fn(u64) -> String| (1..=count).map(word).collect::<Vec<_>>().join(" ");
    client.call(&[b"FUNCTION", b"LOAD", b"REPLACE", LIBRARY.as_bytes()]);
    run(client, "FT._RESTORE APPEND index 1 alias PREFIX 1 none: SCHEMA n TAG");
    run(client, "FT.SYNUPDATE index young boy child");
    run(client, "FT.DICTADD names ada grace");
    for database in [3, 0].into_iter().skip(usize::from(matches!(size, Size::Huge))) {
        let mut lines = vec![
            format!("SELECT {database}"),
            format!("SET string{count} {}", text(database)),
            format!("SETRANGE string{count} {} end", count * count * 5),
            format!("RPUSH list{count} {}", all(&text)),
            format!("SADD set{count} {}", all(&text)),
            format!("ZADD zset{count} {} -inf low", all(&|it| format!("{it}.1 {}", text(it)))),
            format!("BF.INSERT filter{count} CAPACITY 2 ITEMS {}", all(&text)),
            format!(
                "BF.INSERT filter{count}0 CAPACITY {} ITEMS a b c",
                (count * 4000).min(2_000_000)
            ),
            format!("PEXPIREAT filter{count}0 {LATER}"),
            format!("JSON.SET document{count} $ {{\"z\":1e20,\"a\":[\"{}\"]}}", text(database)),
            format!("HSET hash{count} {}", all(&|it| format!("{it} {}", text(it)))),
            format!("HPEXPIREAT hash{count} {LATER} FIELDS 1 1"),
            format!("HPEXPIREAT hash{count} {} FIELDS 1 {count}", LATER + 7),
            format!("COPY hash{count} fleeting{count} REPLACE"),
            format!(
                "HPEXPIREAT fleeting{count} {LATER} FIELDS {count} {}",
                all(&|it| it.to_string())
            ),
        ];
        lines.extend((1..=count).map(|it| format!("XADD stream{count} {it}-1 f {}", text(it))));
        lines.extend([
            format!("XGROUP CREATE stream{count} group 0"),
            format!("XREADGROUP GROUP group ann COUNT 2 STREAMS stream{count} >"),
            format!("XGROUP CREATECONSUMER stream{count} group bob"),
            format!("XDEL stream{count} {count}-1"),
        ]);
        let expiring = ["string", "list", "fleeting", "stream"];
        lines.extend(expiring.map(|key| format!("PEXPIREAT {key}{count} {}", LATER + 9)));
        lines.iter().for_each(|line| _ = run(client, line));
    }
}

/// Reads back all test data, and returns the replies keyed by the command that produced them.
fn contents(client: &mut Connection) -> BTreeMap<String, String> {
    let mut found = BTreeMap::from([("FCALL".into(), format!("{:?}", run(client, "FCALL one 0")))]);
    found.insert("FT._DUMP".into(), reply_to_string(&run(client, "FT._DUMP")));
    for database in [3, 0] {
        run(client, &format!("SELECT {database}"));
        for key in items(run(client, "KEYS *")) {
            let key = String::from_utf8(bytes(key)).unwrap();
            let (kind, count) = key.split_at(key.find(char::is_numeric).unwrap());
            let reads = match kind {
                "string" => vec![format!("GET {key}")],
                "filter" => vec![format!("DUMP {key}"), format!("BF.MEXISTS {key} a z")],
                "document" => vec![format!("JSON.GET {key}")],
                "list" => vec![format!("LRANGE {key} 0 -1")],
                "set" => vec![format!("SORT {key} ALPHA")],
                "zset" => vec![format!("ZRANGE {key} 0 -1 WITHSCORES")],
                "stream" => {
                    ["XRANGE # - +", "XPENDING # group", "XINFO GROUPS #", "XINFO STREAM #"]
                        .map(|read| read.replace('#', &key))
                        .to_vec()
                }
                _ => {
                    let names = (1..=count.parse().unwrap()).map(|it: u64| it.to_string());
                    let names = names.collect::<Vec<_>>().join(" ");
                    let deadlines = format!("HPEXPIRETIME {key} FIELDS {count} {names}");
                    vec![format!("HLEN {key}"), format!("HMGET {key} {names}"), deadlines]
                }
            };
            for read in reads.into_iter().chain([format!("PEXPIRETIME {key}")]) {
                let reply = match run(client, &read) {
                    // Ignore the second and third fields, which describe the stream's internal
                    // block layout.
                    Reply::Array(mut pairs) if read.starts_with("XINFO STREAM") => {
                        pairs.drain(2..6);
                        Reply::Array(pairs)
                    }
                    reply => reply,
                };
                found.insert(format!("{database}: {read:.40}"), reply_to_string(&reply));
            }
        }
    }
    found
}

pub fn reply_to_string(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => format!("+{text}"),
        Reply::Integer(number) => format!(":{number}"),
        Reply::Null => "nil".to_owned(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Array(items) => items.iter().map(reply_to_string).collect::<Vec<_>>().join(","),
        other => panic!("{other:?}"),
    }
}

// --- transfer methods ---

fn save(mut from: Node, to: &TestDir, format: &str, header: &[u8]) {
    run(&mut from.client, &format!("CONFIG SET rdb-format {format}"));
    run(&mut from.client, "SAVE");
    let file = from.place.read("store/dump.rdb");
    assert!(file.starts_with(header));
    to.write("store/dump.rdb", file);
}

fn append_only_files(mut from: Node, to: &TestDir) {
    run(&mut from.client, "CONFIG SET appendonly yes");
    fs::create_dir(to.store()).unwrap();
    fs::rename(from.stop().path("store/appendonlydir"), to.path("store/appendonlydir")).unwrap();
}

fn rdb_file_of_client(from: Node, to: &TestDir) {
    fs::create_dir(to.store()).unwrap();
    let mut client = crate::redis_cli();
    client.args(["-p", &from.port.to_string(), "--rdb"]).arg(to.path("store/dump.rdb"));
    client.assert().success();
}

/// Transfers the data by replication. `write` runs after the replica has loaded its initial
/// snapshot.
fn follow(mut from: Node, to: &TestDir, write: fn(&mut Node)) {
    let (server, mut replica, _) = serve(to);
    run(&mut replica, &format!("REPLICAOF 127.0.0.1 {}", from.port));
    await_info(&mut replica, "master_link_status:up");
    write(&mut from);
    assert_eq!(reply_to_string(&run(&mut from.client, "WAIT 1 50000")), ":1");
    run(&mut replica, "REPLICAOF NO ONE");
    assert_eq!(server.terminate(), Some(0));
}

fn dump_and_restore(mut from: Node, to: &TestDir) {
    let (server, mut target, _) = serve(to);
    target.call(&[b"FUNCTION", b"RESTORE", &bytes(run(&mut from.client, "FUNCTION DUMP"))]);
    for index in items(run(&mut from.client, "FT._DUMP")) {
        let words: Vec<String> = items(index).iter().map(reply_to_string).collect();
        run(&mut target, &format!("FT._RESTORE APPEND {}", words.join(" ")));
    }
    for select in ["SELECT 3", "SELECT 0"] {
        run(&mut from.client, select);
        run(&mut target, select);
        for key in items(run(&mut from.client, "KEYS *")).into_iter().map(bytes) {
            let deadline =
                reply_to_string(&from.client.call(&[b"PEXPIRETIME", &key])).replace("-1", "0");
            let payload = bytes(from.client.call(&[b"DUMP", &key]));
            target.call(&[b"RESTORE", &key, &deadline.as_bytes()[1..], &payload, b"ABSTTL"]);
        }
    }
    assert_eq!(server.terminate(), Some(0));
}

fn export_directory(from: Node, to: &TestDir, format: &str) {
    let file = to.path(&format!("all.{format}"));
    from.stop().text(&["export", file.to_str().unwrap(), "--format", format]);
    to.text(&["import", file.to_str().unwrap()]);
}

fn export_server(from: Node, to: &TestDir, format: &str) {
    let (server, _, port) = serve(to);
    for (port, verb) in [(from.port, "export"), (port, "import")] {
        let mut command = crate::aryavarth();
        command.args(["--addr", &format!("127.0.0.1:{port}"), verb]);
        command.arg(to.path(&format!("all.{format}"))).assert().success().stderr("");
    }
    assert_eq!(server.terminate(), Some(0));
}

fn hard_links(mut from: Node, to: &TestDir) {
    from.client.call(&[b"BGSAVE", b"TO", to.path("copy").to_str().unwrap().as_bytes()]);
    to.text(&["restore", "copy"]);
}

fn backup_directory(from: Node, to: &TestDir, options: &[&str]) {
    from.stop().text(&[&["backup", to.path("copy").to_str().unwrap()], options].concat());
    to.text(&["restore", "copy"]);
}

fn backup_server(from: Node, to: &TestDir) {
    run_cli_on_port(from.port, to, &["backup", "copy"]).success().stderr("");
    to.text(&["restore", "copy"]);
}

fn restore_to_server(from: Node, to: &TestDir, options: &[&str]) {
    from.stop().text(&[&["backup", to.path("copy").to_str().unwrap()], options].concat());
    let (server, mut target, port) = serve(to);
    run(&mut target, "SET string1 old");
    run_cli_on_port(port, to, &["restore", "copy", "--replace"]).success().stderr("");
    assert_eq!(server.terminate(), Some(0));
}

// --- the tests ---

fn check_all_ways(sizes: &[Size]) {
    let mut differences = Vec::new();
    for (name, way) in sample(TRANSFER_METHODS, 4) {
        eprintln!("{name}");
        let mut from = Node::filled(sizes);
        let to = TestDir::new();
        let before = contents(&mut from.client);
        assert!(before["3: HPEXPIRETIME hash3 FIELDS 3 1 2 3"].starts_with(":4102444800000,:-1,"));
        way(from, &to);
        let after = contents(&mut Node::start(to).client);
        let reads = before.keys().chain(after.keys().filter(|it| !before.contains_key(*it)));
        let differing = reads.filter(|read| before.get(*read) != after.get(*read));
        differences.extend(differing.map(|read| format!("{name}: {read}")));
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn a_server_starts_beside_the_rdb_file_that_was_imported() {
    let place = TestDir::new();
    place.text(&["set", "own", "1"]);
    place.write("store/dump.rdb", RDB_WITH_ONE_KEY);
    place.text(&["import", "store/dump.rdb"]);
    // A new copy of a file that is already known must be recorded too.
    fs::rename(place.write("copy.rdb", RDB_WITH_ONE_KEY), place.path("store/dump.rdb")).unwrap();
    place.text(&["import", "store/dump.rdb"]);
    let mut node = Node::start(place);
    assert_eq!(bytes(run(&mut node.client, "GET own")), b"1");
    assert_eq!(bytes(run(&mut node.client, "GET there")), b"2");
}

#[test]
fn an_offline_write_marks_the_files_for_a_redis_as_outdated() {
    let place = TestDir::new();
    let serve_and_count = || {
        let (server, mut client, _) = start_server(&place, &["--appendonly", "yes"]);
        let keys = run(&mut client, "DBSIZE").as_u64();
        assert_eq!(server.terminate(), Some(0));
        keys
    };
    let assert_outdated = |expected: bool| {
        assert_eq!(place.path("store/dump.rdb").exists(), !expected);
        assert_eq!(place.path("store/dump.rdb.outdated").exists(), expected);
        let manifest = fs::read(place.path("store/appendonlydir/appendonly.aof.manifest")).unwrap();
        assert_eq!(manifest.starts_with(b"OUTDATED"), expected);
    };
    place.write("b.tsv", "b\t2\n");
    serve_and_count();
    for (write, keys) in [(&["set", "a", "1"][..], 1), (&["import", "b.tsv"], 2), (&["rm", "a"], 1)]
    {
        place.text(&["count"]);
        assert_outdated(false);
        place.run(write).success().stderr(contains("dump.rdb.outdated"));
        assert_outdated(true);
        assert_eq!(serve_and_count(), Some(keys));
    }
}

const RDB_WITH_ONE_KEY: &[u8] = b"REDIS0010\0\x05there\x012\xff\0\0\0\0\0\0\0\0";

/// Asserts that every command that writes is refused without adding or renaming a file, and returns
/// the last command that the hint suggests.
fn assert_offline_writes_refused(place: &TestDir) -> String {
    let names = || Vec::from_iter(place.store().read_dir().unwrap().map(|it| it.unwrap().path()));
    let before = names();
    place.write("b.tsv", "b\t2\n");
    place.write("b.rdb", RDB_WITH_ONE_KEY);
    for write in ["rm a", "import b.tsv", "import b.rdb", "keyspaces create k", "keyspaces drop k"]
    {
        place.run(&Vec::from_iter(write.split(' '))).code(14);
    }
    let refused = place.run(&["set", "refused", "1"]).code(14);
    assert_eq!(names(), before);
    let message = String::from_utf8_lossy(&refused.get_output().stderr);
    message.rsplit('`').nth(1).unwrap().to_owned()
}

#[test]
fn an_offline_write_is_refused_until_changed_redis_files_are_loaded_or_set_aside() {
    let place = TestDir::new();
    let serve_and_count = || {
        let (server, mut client, _) = start_server(&place, &["--appendonly", "no"]);
        eventually("the load", || !client.query(&["DBSIZE"]).unwrap().has_error());
        let keys = run(&mut client, "DBSIZE").as_u64();
        run(&mut client, "SAVE");
        assert_eq!(server.terminate(), Some(0));
        keys
    };
    place.write("store/dump.rdb", RDB_WITH_ONE_KEY);
    assert_offline_writes_refused(&place);
    assert_eq!(serve_and_count(), Some(1));
    let backup = place.read("store/dump.rdb");
    place.run(&["set", "a", "1"]).success();
    assert_eq!(serve_and_count(), Some(2));

    let changes: [&dyn Fn(); 3] = [
        &|| _ = place.write("store/dump.rdb", &backup),
        &|| _ = place.write("store/appendonlydir/appendonly.aof.1.base.rdb", RDB_WITH_ONE_KEY),
        &|| fs::remove_file(place.path("store/dump.rdb")).unwrap(),
    ];
    for (keys, change) in (3_u64..).zip(changes) {
        change();
        let set_aside = assert_offline_writes_refused(&place);
        assert_cmd::Command::new("sh").args(["-c", &set_aside]).assert().success();
        place.text(&["set", &keys.to_string(), "1"]);
        assert_eq!(serve_and_count(), Some(keys));
    }
    place.write("store/loading-redis-data", "");
    assert!(assert_offline_writes_refused(&place).ends_with(" serve"));
}

#[test]
fn a_possible_backup_is_kept_and_saved_again_after_an_offline_write() {
    let place = TestDir::new();
    let (server, mut client, _) = start_server(&place, &[]);
    assert!(!run(&mut client, "SAVE").has_error());
    assert_eq!(server.terminate(), Some(0));
    let backup = fs::read(place.path("store/dump.rdb")).unwrap();
    let list = place.path("store/segments/known-files");
    let entries = fs::read_to_string(&list).unwrap();
    fs::write(list, entries.replace(r#""written""#, r#""sent","may_be_backup":true"#)).unwrap();

    place.run(&["set", "a", "1"]).success();
    assert!(place.path("store/dump.rdb.outdated").exists());
    assert_eq!(start_server(&place, &[]).0.terminate(), Some(0));
    assert_ne!(fs::read(place.path("store/dump.rdb")).unwrap(), backup);
    assert_eq!(fs::read(place.path("store/dump.rdb.outdated.1")).unwrap(), backup);
}

#[test]
fn every_transfer_method_preserves_all_data() {
    check_all_ways(&[Size::Small, Size::Large]);
}

/// Backups split a huge value across several commands, unlike the other transfer methods, which
/// send it whole.
#[test]
fn the_commands_of_a_backup_rebuild_values_of_several_pieces() {
    let mut from = Node::filled(&[Size::Huge]);
    for line in [
        // Cover two edge cases: a pending entry that has been deleted, and a group that has read
        // every entry.
        "XCLAIM stream700 group cid 0 2-1 350-1 699-1 TIME 1000 RETRYCOUNT 7 FORCE",
        "XDEL stream700 350-1 1-1",
        "XGROUP CREATE stream700 late $ ENTRIESREAD 700",
    ] {
        run(&mut from.client, line);
    }
    let all = |client: &mut Connection| {
        let Reply::Array(full) = run(client, "XINFO STREAM stream700 FULL COUNT 9") else {
            panic!()
        };
        (contents(client), reply_to_string(full.last().unwrap()))
    };
    let before = all(&mut from.client);
    let to = TestDir::new();
    let place = TestDir::new();
    assert!(before.1.contains("350-1,cid,:1000,:7"), "{}", before.1);
    let check = |client: &mut Connection| {
        let (reads, groups) = all(client);
        assert_eq!(groups, before.1);
        assert!(reads.keys().eq(before.0.keys()));
        reads.iter().for_each(|(read, reply)| assert!(*reply == before.0[read], "{read}"));
    };
    backup_server(from, &to);
    to.text(&["verify"]);
    check(&mut serve(&to).1);
    let (_server, mut running, port) = serve(&place);
    run_cli_on_port(port, &to, &["restore", "copy"]).success();
    check(&mut running);
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn every_transfer_method_preserves_huge_values() {
    check_all_ways(&[Size::Small, Size::Huge]);
}

#[test]
fn a_format_that_cannot_keep_everything_counts_the_loss() {
    let place = Node::filled(&[Size::Small]).stop();
    let of_text = "10 keys of other databases (--format jsonl keeps that), 9 keys of other types than \
                   string (--format jsonl keeps that), 1 function library";
    for (format, losses) in [
        ("tsv", [of_text, "the expiry of 1 record"]),
        ("lines", [of_text, "the key of 1 record"]),
        ("rdb-7.0", ["10 deadlines of hash fields", "rdb-valkey"]),
    ] {
        let named = || contains(losses[0]).and(contains(losses[1]));
        let failed = place.run(&["export", format, "--format", format]).code(9);
        failed.stderr(named().and(contains("--allow-loss")));
        assert!(!place.path(format).exists());
        place
            .run(&["export", format, "--format", format, "--allow-loss"])
            .success()
            .stderr(named());
        assert!(place.path(format).exists());
    }
    assert!(place.read("rdb-7.0").starts_with(b"REDIS0010"));
    place.text(&["keyspaces", "create", "people"]);
    place.text(&["--keyspace", "people", "set", "a", "1"]);
    place.run(&["export", "all.jsonl"]).code(9).stderr(contains("1 other keyspace"));
}

#[test]
fn no_transfer_from_a_server_skips_a_corrupt_record() {
    let mut from = Node::start(TestDir::new());
    run(&mut from.client, "SET needle value");
    run(&mut from.client, "SET other value");
    let directory = bytes(items(run(&mut from.client, "CONFIG GET dir")).remove(1));
    for entry in fs::read_dir(String::from_utf8(directory).unwrap() + "/segments").unwrap() {
        let file = fs::File::options().read(true).write(true).open(entry.unwrap().path()).unwrap();
        let mut start = vec![0; 1 << 16];
        let length = file.read_at(&mut start, 0).unwrap();
        if let Some(at) = start[..length].windows(6).position(|it| it == b"needle") {
            file.write_all_at(b"N", at as u64).unwrap();
        }
    }
    for way in [&["export", "a.jsonl"], &["export", "a.rdb"]] {
        run_cli_on_port(from.port, &TestDir::new(), way).failure().stderr(contains("corrupt"));
    }
    let to = TestDir::new();
    let mut import = crate::aryavarth();
    import.current_dir(to.path("")).args(["import", "--from", &from.url()]).assert().failure();
}

#[test]
fn a_record_above_a_limit_of_the_server_fails_alone_and_later_values_win() {
    let place = TestDir::new();
    let (_server, _, port) = start_server(&place, &["--max-key-length", "16"]);
    let line = |number: usize| match number {
        5 => "a-key-that-is-too-long\tx\n".to_owned(),
        _ if number.is_multiple_of(100) => format!("often\t{number}\n"),
        _ => format!("{number}\tx\n"),
    };
    let file = place.path("a.tsv");
    fs::write(&file, (0..2500).map(line).collect::<String>()).unwrap();
    let output = run_cli_on_port(port, &place, &["import", file.to_str().unwrap()]).code(14);
    output.stderr(contains("after 5 records (and 2,494 later ones): key \"a-key-that"));
    run_cli_on_port(port, &place, &["get", "often"]).stdout(contains("2400"));
}
