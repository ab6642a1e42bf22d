//! Tests that every command that Redis allows above `maxmemory` also works on a full disk, and that
//! such commands can empty the disk.
//!
//! The cases are listed in `full_disk_commands.txt` and checked against the server's command table.
//! A new write command without the `denyoom` flag therefore fails these tests until it has a case.

use std::collections::BTreeMap;
use std::time::Duration;

use aryavarth::Durability;
use aryavarth::disk::sim::SimDisk;
use aryavarth_testkit::{Connection, Reply, TestCluster, eventually, sample, wait_for_value};

use crate::machine::SimDiskServer;
use crate::small_disk::SmallDisk;

const CASES: &str = include_str!("full_disk_commands.txt");
/// Collection sizes to test, in elements: one that fits in a single record, and one that is stored
/// in blocks.
const SIZES: [usize; 2] = [5, 400];
const LIBRARY: &str = "#!lua name=library\nredis.register_function('one', function() return 1 end)";

/// A client of a server whose disk has little space.
struct Client(Connection);

impl Client {
    fn ask(&mut self, line: &str) -> Reply {
        self.0.query(&line.split_whitespace().collect::<Vec<_>>()).unwrap()
    }

    #[track_caller]
    fn run(&mut self, line: &str) -> Reply {
        let reply = self.ask(line);
        assert!(!reply.has_error(), "{line:.200}: {reply:?}");
        reply
    }

    fn number(&mut self, line: &str) -> i64 {
        let Reply::Integer(number) = self.run(line) else { panic!("{line} returns no number") };
        number
    }

    /// Sends the commands as one pipeline, and returns `false` if any was rejected because the disk
    /// is full.
    fn stores(&mut self, lines: &[String]) -> bool {
        let requests: Vec<_> = lines.iter().map(|line| line.split_whitespace().collect()).collect();
        self.0.send_all(&requests).unwrap();
        let mut has_stored = true;
        for line in lines {
            if let Reply::Error(error) = self.0.read_reply().unwrap() {
                assert!(error.starts_with("MISCONF"), "{line:.200}: {error}");
                has_stored = false;
            }
        }
        has_stored
    }

    /// Sends the commands `add(1)`, `add(2)`, and so on until the disk stays full. A single
    /// rejection is not enough, because compaction may still free some space.
    ///
    /// `least` is the minimum number of commands that must succeed. Until then, rejections are
    /// ignored, because data from an earlier step may still be being deleted in the background.
    fn fill(&mut self, least: usize, add: impl Fn(usize) -> String) {
        let mut numbers = 1_usize..;
        let mut stores_next =
            || self.stores(&numbers.by_ref().take(20).map(&add).collect::<Vec<_>>());
        for _ in 0..=least / 20 {
            eventually("the disk has space", &mut stores_next);
        }
        let mut refusals = 0;
        while refusals < 6 {
            // Pause before an attempt rather than after it, so that the disk is known to be full
            // when this function returns.
            if refusals > 0 {
                std::thread::sleep(Duration::from_millis(150));
            }
            refusals = if stores_next() { 0 } else { refusals + 1 };
        }
    }

    fn await_space(&mut self) {
        let large = [format!("SET after {}", "x".repeat(300_000))];
        eventually("writes resume", || self.stores(&large));
        self.run("FLUSHALL");
    }

    /// Returns the names and flags of the write commands that Redis allows above `maxmemory`.
    fn allowed_commands(&mut self) -> BTreeMap<String, Vec<String>> {
        let mut found = BTreeMap::new();
        let mut commands = items(self.run("COMMAND"));
        while let Some(command) = commands.pop() {
            let mut fields = items(command);
            commands.extend(items(fields.pop().unwrap()));
            let flags: Vec<_> = items(fields.remove(2)).iter().map(text).collect();
            let has = |flag| flags.iter().any(|it| it == flag);
            // Skip administrative commands such as `CLUSTER REPAIR`, which do not exist in Redis.
            if has("write") && !has("denyoom") && !has("admin") {
                found.insert(text(&fields[0]), flags);
            }
        }
        found
    }

    fn create(&mut self, kind: &str, key: &str, size: usize) {
        let each = |item: &dyn Fn(usize) -> String| (1..=size).map(item).collect::<String>();
        let members =
            each(&|it| format!(" m{it}-with-a-longer-name")).replacen("-with-a-longer-name", "", 4);
        let lines = match kind {
            "-" => Vec::new(),
            "string" => vec![format!("SET {key} {}", "x".repeat(size * 20))],
            "hash" => vec![format!("HSET {key}{}", each(&|it| format!(" m{it} value-{it}")))],
            "list" => vec![format!("RPUSH {key}{members}")],
            "set" => vec![format!("SADD {key}{members}")],
            "zset" => vec![format!("ZADD {key}{}", each(&|it| format!(" {it} m{it}")))],
            "json" => {
                let array = each(&|it| format!(r#","item-number-{it}""#));
                vec![format!(r#"JSON.SET {key} $ {{"number":3,"flag":true,"array":[0{array}]}}"#)]
            }
            "stream" => {
                let value = "x".repeat(size / 4 + 1);
                let entries = (1..=size.min(60)).map(|id| format!("XADD {key} {id} field {value}"));
                let group = [
                    format!("XGROUP CREATE {key} group 0"),
                    format!("XREADGROUP GROUP group first COUNT 2 STREAMS {key} >"),
                ];
                entries.chain(group).collect()
            }
            _ => panic!("unknown kind of value: {kind}"),
        };
        assert!(self.stores(&lines), "the disk is too small");
    }

    /// Returns the serialized value of a key and its expiration time.
    fn state(&mut self, key: &str) -> [Reply; 2] {
        [self.run(&format!("DUMP {key}")), self.run(&format!("PEXPIRETIME {key}"))]
    }

    fn run_wrapped(&mut self, line: &str, wrapper: Wrapper) {
        match wrapper {
            Wrapper::None => _ = self.run(line),
            Wrapper::Transaction => {
                self.run("MULTI");
                self.run(line);
                let reply = self.ask("EXEC");
                assert!(!reply.has_error(), "{line} in a transaction: {reply:?}");
            }
            Wrapper::Script => {
                _ = self.run(&format!("EVAL return(redis.call(unpack(ARGV))) 0 {line}"))
            }
        }
    }
}

fn items(reply: Reply) -> Vec<Reply> {
    match reply {
        Reply::Array(items) | Reply::Set(items) => items,
        other => panic!("not an array: {other:?}"),
    }
}

fn text(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => text.clone(),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => panic!("not a string: {other:?}"),
    }
}

#[derive(Clone, Copy, Debug)]
enum Wrapper {
    None,
    Transaction,
    Script,
}

/// A test case: a sequence of commands that runs on the full disk against a dedicated key.
struct Trial {
    /// The key that the commands must modify, or `None` for keyless commands.
    key: Option<String>,
    lines: Vec<String>,
    wrapper: Wrapper,
}

/// Creates the keys for all test cases and returns the trials to run. Panics if a command has no
/// case.
fn prepare_trials(client: &mut Client) -> Vec<Trial> {
    let commands = client.allowed_commands();
    let mut untried = commands.clone();
    let mut trials = Vec::new();
    for case in CASES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (kind, case) = case.split_once(' ').unwrap();
        let (before, lines) = case.split_once("=>").unwrap_or(("", case));
        let mut flags = Vec::new();
        for line in lines.split(';').map(|line| line.trim().to_lowercase().replacen(' ', "|", 1)) {
            let with_subcommand = line.split(' ').next().unwrap();
            let names = [with_subcommand, with_subcommand.split('|').next().unwrap()];
            let name = names.into_iter().find(|name| commands.contains_key(*name));
            let name = name.unwrap_or_else(|| panic!("{line} needs no case"));
            untried.remove(name);
            flags.extend(commands[name].iter().map(String::as_str));
        }
        // Keyless commands are not repeated in a transaction or script, because they would remove
        // the data of the other trials.
        let wrappers = [
            (Wrapper::None, true),
            (Wrapper::Transaction, kind != "-" && !flags.contains(&"no_multi")),
            (Wrapper::Script, kind != "-" && !flags.contains(&"noscript")),
        ];
        for (wrapper, _) in wrappers.into_iter().filter(|(_, is_allowed)| *is_allowed) {
            for &size in if kind == "-" { &SIZES[..1] } else { &SIZES } {
                let key = format!("key:{}", trials.len());
                let other = format!("other:{}", trials.len());
                let with_keys = |line: &str| line.replace("{key}", &key).replace("{other}", &other);
                client.create(kind, &key, size);
                if !before.is_empty() {
                    client.run(&with_keys(before));
                }
                let lines = lines.split(';').map(with_keys).collect();
                trials.push(Trial { key: (kind != "-").then_some(key), lines, wrapper });
            }
        }
    }
    assert!(untried.is_empty(), "commands without a case: {:?}", untried.keys());
    trials
}

fn try_all_commands(client: &mut Client) {
    let trials = prepare_trials(client);
    client.run(&format!("SET long {} EX 10000", "x".repeat(150_000)));
    client.0.call(&[b"FUNCTION", b"LOAD", LIBRARY.as_bytes()]);
    let value = "x".repeat(2000);
    client.fill(0, |number| format!("SET filler:{number} {value}"));
    try_scripts(client);
    // Removing the TTL rewrites the value. This value is too large for the part of the disk reserve
    // that is set aside for updates.
    client.run("GETEX long PERSIST");
    let mut fillers = 0..;
    for Trial { key, lines, wrapper } in trials {
        // Fill any space that the previous commands have freed.
        while client.stores(&[format!("SET more:{} {value}", fillers.next().unwrap())]) {}
        let before = key.as_ref().map(|key| client.state(key));
        lines.iter().for_each(|line| client.run_wrapped(line, wrapper));
        if let Some(key) = key {
            assert!(Some(client.state(&key)) != before, "{lines:?}, {wrapper:?} changed nothing");
        }
    }
    client.await_space();
}

/// Checks that on a full disk, a script may store data only after its first write or if it has the
/// `allow-oom` flag.
fn try_scripts(client: &mut Client) {
    let store = "return redis.call('SET', 'of-script', string.rep('x', 5000))";
    let mut eval =
        |first: &str| client.0.query(&["EVAL", &format!("{first}\n{store}"), "0"]).unwrap();
    let refused = eval("");
    assert!(matches!(&refused, Reply::Error(it) if it.starts_with("MISCONF")), "{refused:?}");
    for first in ["redis.call('DEL', 'missing')", "#!lua flags=allow-oom"] {
        assert_eq!(eval(first), Reply::Simple("OK".to_owned()), "{first}");
    }
}

/// Fills the volume with one collection, then drains the collection with commands that remove
/// elements, while a producer tries to add data in the same pipeline.
fn drain_collections(client: &mut Client) {
    let value = "x".repeat(200);
    for (add, length, remove) in [
        ("RPUSH key {n}{v}", "LLEN key", "LPOP key 20"),
        ("RPUSH key {n}{v}", "LLEN key", "LTRIM key 200 -1"),
        ("SADD key {n}{v}", "SCARD key", "SPOP key 20"),
        ("ZADD key {n} {n}{v}", "ZCARD key", "ZPOPMIN key 20"),
    ] {
        client.fill(1000, |number| add.replace("{n}", &number.to_string()).replace("{v}", &value));
        assert!(client.number(length) > 1000, "{add}");
        while client.number(length) > 0 {
            client
                .0
                .send_all(&[vec!["SET", "produced", &value], remove.split(' ').collect()])
                .unwrap();
            client.0.read_reply().unwrap();
            let reply = client.0.read_reply().unwrap();
            assert!(!reply.has_error(), "{remove}: {reply:?}");
        }
        client.await_space();
    }
}

fn fill_stream(client: &mut Client) {
    // The data of an earlier step may not have been compacted yet.
    let create = ["XGROUP CREATE key group 0 MKSTREAM".to_owned()];
    eventually("the stream is created", || client.stores(&create));
    let value = "x".repeat(200);
    client.fill(1000, |number| format!("XADD key {number} field {value}"));
    assert!(client.number("XLEN key") > 1000);
}

const READ: &str = "XREADGROUP GROUP group consumer COUNT 50 STREAMS key >";

/// Reads, acknowledges and trims a stream that has filled the volume.
fn consume_stream(client: &mut Client) {
    fill_stream(client);
    while let Reply::Array(mut streams) = client.run(READ) {
        let entries = items(items(streams.remove(0)).remove(1));
        let ids: Vec<_> = entries.into_iter().map(|entry| text(&items(entry)[0])).collect();
        assert_eq!(client.number(&format!("XACK key group {}", ids.join(" "))), ids.len() as i64);
        client.run(&format!("XTRIM key MINID {}", ids.last().unwrap()));
    }
    assert_eq!(client.number("XLEN key"), 1);
    client.await_space();
}

/// Fills the volume with a collection and then trims it with a single command, for several
/// collection types. Writing tombstones for all removed elements would take several times as much
/// space as the disk reserve has.
fn trim_at_once(client: &mut Client) {
    let value = "x".repeat(300);
    for (add, trim, length, left) in [
        ("XADD key * {n} {v}", "XTRIM key MAXLEN 0", "XLEN key", 0),
        ("XADD key * {n} {v}", "XTRIM key MAXLEN 30", "XLEN key", 30),
        ("RPUSH key {n}{v}", "LTRIM key -30 -1", "LLEN key", 30),
        ("ZADD key {n} {n}{v}", "ZREMRANGEBYRANK key 0 -21", "ZCARD key", 20),
    ] {
        client.fill(1000, |number| add.replace("{n}", &number.to_string()).replace("{v}", &value));
        client.run(trim);
        assert_eq!(client.number(length), left, "{trim}");
        client.await_space();
    }
}

/// A collection that fills the volume, and a command that removes a large part of it.
struct PartialTrim {
    /// The command that adds elements, and its arguments for the element with the number `{n}`.
    add: (&'static str, &'static str),
    /// The length of `{v}` in bytes.
    padding: usize,
    /// The number of elements that one command adds.
    per_command: usize,
    trim: &'static str,
    removed_percent: i64,
}

/// The trims that need the most disk space. The ordinary disk reserve can hold neither tombstones
/// for the removed elements nor a copy of the remaining ones.
const PARTIAL_TRIMS: [PartialTrim; 6] = [
    PartialTrim {
        add: ("XADD key *", "{n} {v}"),
        padding: 300,
        per_command: 1,
        trim: "XTRIM key MAXLEN {kept}",
        removed_percent: 80,
    },
    PartialTrim {
        add: ("RPUSH key", "{n}{v}"),
        padding: 300,
        per_command: 4,
        trim: "LTRIM key -{kept} -1",
        removed_percent: 80,
    },
    PartialTrim {
        add: ("RPUSH key", "{n}{v}"),
        padding: 60,
        per_command: 20,
        trim: "LTRIM key 1 {kept}",
        removed_percent: 85,
    },
    PartialTrim {
        add: ("ZADD key", "{n} {n}{v}"),
        padding: 40,
        per_command: 4,
        trim: "ZREMRANGEBYRANK key {kept} -1",
        removed_percent: 35,
    },
    PartialTrim {
        add: ("ZADD key", "{n} {n}{v}"),
        padding: 260,
        per_command: 2,
        trim: "ZREMRANGEBYRANK key {kept} -1",
        removed_percent: 75,
    },
    PartialTrim {
        add: ("ZADD key", "{n} {n}{v}"),
        padding: 2000,
        per_command: 1,
        trim: "ZREMRANGEBYRANK key {kept} -1",
        removed_percent: 60,
    },
];

impl PartialTrim {
    fn check(&self, client: &mut Client) {
        let (command, arguments) = self.add;
        let arguments = arguments.replace("{v}", &"x".repeat(self.padding));
        client.fill(0, |number| {
            let numbers = number * self.per_command..(number + 1) * self.per_command;
            let elements: Vec<_> =
                numbers.map(|it| arguments.replace("{n}", &it.to_string())).collect();
            format!("{command} {}", elements.join(" "))
        });
        let count = match text(&client.run("TYPE key")).as_str() {
            "stream" => "XLEN key",
            "list" => "LLEN key",
            _ => "ZCARD key",
        };
        let kept = client.number(count) * (100 - self.removed_percent) / 100;
        client.run("EXPIRE key 10000");
        client.run(&self.trim.replace("{kept}", &kept.to_string()));
        assert_eq!(client.number(count), kept, "{}", self.trim);
        client.await_space();
    }
}

/// Empties a stream that has too many pending entries to copy. Trimming a stream must preserve the
/// pending entries of its consumer groups.
fn trim_with_many_pending_entries(client: &mut Client) {
    let groups = ["group", "second", "third"];
    for group in groups {
        client.run(&format!("XGROUP CREATE key {group} 0 MKSTREAM"));
    }
    let value = "x".repeat(300);
    for _ in 0..40 {
        assert!(client.stores(&vec![format!("XADD key * field {value}"); 50]));
        for group in groups {
            client.run(&READ.replace("group", group));
        }
    }
    client.fill(0, |_| format!("XADD key * field {value}"));
    client.run_wrapped("XTRIM key MAXLEN 0", Wrapper::Transaction);
    assert_eq!(client.number("XLEN key"), 0);
    assert_eq!(items(client.run("XPENDING key third"))[0], Reply::Integer(2000));
    client.await_space();
}

/// Checks that reading a stream without acknowledging is rejected before the pending entries, which
/// are live data, use up the space reserved for deletes.
fn read_without_acknowledging(client: &mut Client) {
    // Use several consumer groups, because one may not be enough to run out of space. Updates may
    // also use the leader's free space margin and any surplus in the disk reserve. On a small
    // volume, that extra space can hold all the pending entries of one group.
    let groups = ["group", "second", "third", "fourth"];
    for group in &groups[1..] {
        let create = [format!("XGROUP CREATE key {group} 0 MKSTREAM")];
        eventually("the group is created", || client.stores(&create));
    }
    fill_stream(client);
    let value = "x".repeat(2000);
    let mut fillers = 0..;
    let mut reads = 0;
    while client.stores(&[READ.replace("group", groups[reads % groups.len()])]) {
        reads += 1;
        // Fill the disk again, because the removal of an earlier collection may have freed more
        // space since the stream was filled.
        while client.stores(&[format!("SET more:{} {value}", fillers.next().unwrap())]) {}
        let pending = (reads / groups.len() * 50) as i64;
        assert!(pending <= client.number("XLEN key"), "the whole stream is pending");
    }
    assert!(reads > 5, "only {reads} reads");
    // Look up the IDs of the oldest entries, because rejected `XADD` commands have left gaps in the
    // stream's IDs.
    let oldest = items(client.run("XRANGE key - + COUNT 2"));
    let ids: Vec<_> = oldest.into_iter().map(|entry| text(&items(entry)[0])).collect();
    assert_eq!(client.number(&format!("XACK key group {}", ids.join(" "))), 2);
    client.run("XTRIM key MAXLEN 0");
    for filler in 0..fillers.start {
        client.run(&format!("DEL more:{filler}"));
    }
    client.await_space();
}

/// A write that exceeds the free space and the reserve together is refused, and later ones succeed.
fn write_more_than_fits(client: &mut Client) {
    assert!(!client.stores(&[format!("SET large {}", "x".repeat(4 << 20))]));
    assert_eq!(client.number("EXISTS large"), 0);
    // Each of these values fits on the empty disk, but all of them together do not.
    let value = "x".repeat(900_000);
    assert!(!(0..4).all(|key| client.stores(&[format!("SET {key} {value}")])));
    client.run("DEL 0 1 2 3");
    client.await_space();
}

/// Tests deleting so many small keys that their tombstones do not fit in the free space, even
/// though the disk is far from full. A plain `FLUSHALL` handles this by writing several batches,
/// which is not possible inside a transaction.
fn flush_small_keys(client: &mut Client) {
    for batch in 0..150 {
        let pairs: String = (0..100).map(|key| format!(" {batch:040}:{key:040} 1")).collect();
        let lines = [format!("MSET{pairs}")];
        eventually("the keys are stored", || client.stores(&lines));
    }
    assert!(!client.stores(&["MULTI", "FLUSHALL", "EXEC"].map(str::to_owned)));
    assert_eq!(client.number("DBSIZE"), 15_000);
    client.run("FLUSHALL");
    assert_eq!(client.number("DBSIZE"), 0);
    client.await_space();
}

fn on_single_server(durability: Durability, megabytes: u64, test: impl Fn(&mut Client)) {
    let disk = SimDisk::new();
    disk.set_capacity(megabytes << 20);
    let machine = SimDiskServer::start_with(&disk, |config| {
        config.durability = durability;
        // Let one segment hold all the data, as happens with the default segment size on a small
        // volume.
        config.segment_size.0 = 16 << 20;
    });
    test(&mut Client(Connection::open_unix(machine.socket()).unwrap()));
}

/// Runs `test` against the leader of three nodes with equally sized disks, and asserts that no
/// replica stopped.
fn on_replicated_server(megabytes: u32, test: impl Fn(&mut Client)) {
    with_replicated_server(megabytes, |client, _, _| test(client));
}

/// Like [`on_replicated_server`], but also passes the nodes and the number of the leader to the
/// test.
fn with_replicated_server(megabytes: u32, test: impl Fn(&mut Client, &mut TestCluster, usize)) {
    let cluster = TestCluster::new_unstarted(3, None).with_args(&["--replicated"]);
    let disks: Vec<_> =
        (0..3).map(|node| SmallDisk::mount(&cluster.store_path(node), megabytes)).collect();
    let mut cluster = cluster.start_all();
    let (mut client, leader) = wait_for_value("a node leads", || {
        (0..3).find_map(|node| {
            let mut client = Client(Connection::open(cluster.address(node)).unwrap());
            (text(&items(client.run("ROLE"))[0]) == "master").then_some((client, node))
        })
    });
    test(&mut client, &mut cluster, leader);
    for node in 0..3 {
        assert_eq!(cluster.count_in_log(node, "stopped"), 0, "{}", cluster.log(node));
    }
    drop(cluster);
    drop(disks);
}

/// Writes 12 MB in values of `length` bytes, of which only 1 MB is live at any time.
fn overwrite_keys(client: &mut Client, length: usize) {
    let value = "x".repeat(length);
    for number in 0..12_000_000 / length {
        client.run(&format!("SET {} {value}", number % (1_000_000 / length)));
    }
}

#[test]
fn garbage_makes_a_single_server_reject_no_write() {
    for (durability, length) in [(Durability::Os, 10_000), (Durability::Always, 200_000)] {
        on_single_server(durability, 4, |client| overwrite_keys(client, length));
    }
}

#[test]
#[ignore = "needs root"]
fn garbage_makes_a_replicated_server_reject_no_write() {
    for length in [10_000, 200_000] {
        on_replicated_server(4, |client| overwrite_keys(client, length));
    }
}

#[test]
fn every_command_without_denyoom_works_on_a_single_server() {
    on_single_server(Durability::Os, 6, try_all_commands);
}

#[test]
fn a_collection_that_fills_a_single_server_is_drained() {
    for durability in sample([Durability::Always, Durability::Os], 2) {
        on_single_server(durability, 1, drain_collections);
        on_single_server(durability, 1, consume_stream);
    }
}

#[test]
fn a_collection_that_fills_a_single_server_is_trimmed_by_one_command() {
    on_single_server(Durability::Os, 2, trim_at_once);
}

#[test]
fn a_large_part_of_a_collection_that_fills_a_single_server_is_trimmed() {
    for trim in PARTIAL_TRIMS {
        on_single_server(Durability::Os, 2, |client| trim.check(client));
    }
    on_single_server(Durability::Os, 3, trim_with_many_pending_entries);
}

#[test]
#[ignore = "needs root"]
fn a_large_part_of_a_collection_that_fills_a_replicated_server_is_trimmed() {
    for trim in PARTIAL_TRIMS {
        on_replicated_server(3, |client| trim.check(client));
    }
    on_replicated_server(4, trim_with_many_pending_entries);
}

#[test]
fn the_space_for_a_large_trim_is_released_with_its_collection() {
    on_single_server(Durability::Os, 2, |client| {
        let value = "x".repeat(1000);
        client.fill(0, |number| format!("ZADD key {number} {number}{value}"));
        client.run("DEL key");
        client.fill(1500, |number| format!("SET {number} {value}"));
    });
}

#[test]
fn the_deadline_of_a_large_string_changes_on_a_full_single_server() {
    on_single_server(Durability::Os, 2, |client| {
        client.run(&format!("SET key {}", "x".repeat(600_000)));
        let value = "x".repeat(2000);
        client.fill(0, |number| format!("SET {number} {value}"));
        for line in ["EXPIRE key 10000", "EXPIRE key 20000", "PERSIST key"] {
            assert_eq!(client.number(line), 1);
        }
    });
}

/// Trims remove whole blocks without reading them, including blocks that are not yet committed.
#[test]
fn a_long_trim_keeps_exactly_the_requested_items() {
    on_single_server(Durability::Always, 16, |client| {
        // Some of the items are too long to share a block.
        let item = |number: usize| format!("{number}{}", "x".repeat(number * 37 % 290));
        let mut model: Vec<_> = (0..5000).map(item).collect();
        client.run(&format!("RPUSH key {}", model.join(" ")));
        for (front, back) in [(2100, 0), (0, 128), (129, 301), (1, 500), (640, 2)] {
            let added: Vec<_> = (front..front + 200).map(item).collect();
            let push = format!("RPUSH key {}", added.join(" "));
            let trim = format!("LTRIM key {front} -{}", back + 1);
            assert!(client.stores(&[push, trim, "LPUSH key first".to_owned()]));
            model.extend(added);
            model.truncate(model.len() - back);
            model.splice(..front, ["first".to_owned()]);
            assert_eq!(client.number("LLEN key"), model.len() as i64);
            assert!(items(client.run("LRANGE key 0 -1")).iter().map(text).eq(model.clone()));
        }
    });
}

#[test]
fn pending_entries_leave_a_single_server_the_space_for_removes() {
    on_single_server(Durability::Os, 2, read_without_acknowledging);
}

#[test]
#[ignore = "needs root"]
fn every_command_without_denyoom_works_on_a_replicated_server() {
    on_replicated_server(8, try_all_commands);
}

#[test]
#[ignore = "needs root"]
fn a_collection_that_fills_a_replicated_server_is_drained() {
    on_replicated_server(3, |client| {
        drain_collections(client);
        consume_stream(client);
    });
}

#[test]
#[ignore = "needs root"]
fn a_collection_that_fills_a_replicated_server_is_trimmed_by_one_command() {
    on_replicated_server(3, |client| {
        trim_at_once(client);
        read_without_acknowledging(client);
    });
}

#[test]
fn a_single_server_refuses_or_splits_batches_that_exceed_its_disk() {
    on_single_server(Durability::Os, 3, write_more_than_fits);
    on_single_server(Durability::Os, 3, flush_small_keys);
}

#[test]
#[ignore = "needs root"]
fn a_replicated_server_refuses_or_splits_batches_that_exceed_its_disks() {
    on_replicated_server(3, write_more_than_fits);
    on_replicated_server(3, flush_small_keys);
}

/// Log entries retained for a follower that is down must not prevent the other nodes from
/// compacting.
#[test]
#[ignore = "needs root"]
fn a_full_replicated_server_is_drained_while_a_follower_is_down() {
    with_replicated_server(3, |client, cluster, leader| {
        let value = "x".repeat(200);
        client.fill(1000, |number| format!("SADD key {number}{value}"));
        cluster.kill((leader + 1) % 3);
        while client.number("SCARD key") > 0 {
            client.run("SPOP key 20");
        }
        client.await_space();
    });
}
