//! Tests that commands that read many elements see a consistent snapshot and do not delay other
//! clients.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth_server::start_with_disk;
use aryavarth_testkit::{Connection, Reply, TestServer, eventually, quick_or_full, sample};

use super::Test;
use crate::embedded::InProcessServer;
use crate::test_disk::TestDisk;

/// Number of record reads after which a command is guaranteed to have started, but not finished,
/// reading the list's items.
const AMONG_ITEMS: usize = 20;
/// Delay between the requests of a continuously writing client.
const PAUSE: Duration = Duration::from_millis(5);

/// Starts a server on a test disk, with a single worker thread that all clients share.
fn start_on_test_disk() -> (Test, Arc<TestDisk>) {
    let disk = TestDisk::new();
    let setup = TestServer::new().set("durability", "os").set("io-threads", 1);
    // A script that waits for a long command must not cause `BUSY` replies.
    let setup = setup.set("busy-reply-threshold", 3_600_000);
    let server = InProcessServer::start_with_launcher(setup, |config, sources| {
        start_with_disk(disk.clone(), config, sources)
    });
    (Test::of(server), disk)
}

struct Client(Connection);

impl Client {
    fn new(test: &Test) -> Client {
        Client(test.server.client())
    }

    fn send(&mut self, line: &str) {
        self.0.send(&line.split(' ').collect::<Vec<_>>()).unwrap();
    }

    fn reply(&mut self) -> Reply {
        self.0.read_reply().unwrap()
    }

    fn call(&mut self, line: &str) -> Reply {
        self.send(line);
        self.reply()
    }

    /// Fills the key `list` with `length` distinct numbers.
    fn push(&mut self, length: usize) {
        for start in (0..length).step_by(1000) {
            let items: Vec<String> = (start..start + 1000).map(|item| item.to_string()).collect();
            let reply = self.call(&format!("RPUSH list {}", items.join(" ")));
            assert_eq!(reply, Reply::Integer(start as i64 + 1000));
        }
    }
}

#[test]
fn a_long_read_does_not_delay_writes() {
    let (mut test, disk) = start_on_test_disk();
    let [mut reader, mut writer] = [(); 2].map(|()| Client::new(&test));
    writer.push(50_000);
    for line in ["LPOS list x", "LREM list 0 x", "SORT list LIMIT 0 1", "DUMP list"] {
        let held = disk.suspend_job(AMONG_ITEMS, || reader.send(line));
        assert_eq!(writer.call("SET key value"), Reply::Simple("OK".to_owned()));
        drop(held);
        assert!(!matches!(reader.reply(), Reply::Error(_)), "{line}");
    }
    test.stop();
}

#[test]
fn a_long_read_sees_a_consistent_snapshot() {
    const LENGTH: usize = 20_000;
    let mut test = Test::new("os");
    let [mut reader, mut writer] = [(); 2].map(|()| Client::new(&test));
    writer.push(LENGTH);
    let writing = std::thread::spawn(move || {
        for _ in 0..quick_or_full(1000, 10_000) {
            writer.call("LMOVE list list LEFT RIGHT");
        }
    });
    while !writing.is_finished() {
        let Reply::Array(items) = reader.call("LRANGE list 0 -1") else { panic!("no items") };
        let text = |item: &Reply| match item {
            Reply::Bulk(text) => text.clone(),
            other => panic!("{other:?}"),
        };
        assert_eq!(items.len(), LENGTH);
        assert_eq!(items.iter().map(text).collect::<BTreeSet<Vec<u8>>>().len(), LENGTH);
    }
    writing.join().unwrap();
    test.stop();
}

#[test]
fn keys_returns_a_consistent_snapshot() {
    const COUNT: usize = 4000;
    let mut test = Test::new("os");
    let [mut reader, mut writer] = [(); 2].map(|()| Client::new(&test));
    writer.call(&with_many("MSET", "key:# value", COUNT));
    let writing = std::thread::spawn(move || {
        for number in sample(0..COUNT, 4) {
            writer.call(&format!("RENAME key:{number} renamed:{number}"));
        }
    });
    while !writing.is_finished() {
        let Reply::Array(keys) = reader.call("KEYS *") else { panic!("no keys") };
        assert_eq!(keys.len(), COUNT);
    }
    writing.join().unwrap();
    test.stop();
}

#[test]
fn the_commands_of_a_transaction_add_up_to_long_work() {
    let (mut test, disk) = start_on_test_disk();
    let [mut reader, mut writer] = [(); 2].map(|()| Client::new(&test));
    writer.push(5000);
    reader.call("MULTI");
    (0..4).for_each(|_| _ = reader.call("LPOS list x"));
    let held = disk.suspend_job(1, || reader.send("EXEC"));
    assert_eq!(writer.call("GET key"), Reply::Null);
    drop(held);
    assert_eq!(reader.reply(), Reply::Array(vec![Reply::Null; 4]));
    test.stop();
}

#[test]
fn a_command_waits_if_another_one_has_popped_many_items_before() {
    const LENGTH: usize = 20_000;
    let mut test = Test::new("os");
    let [mut one, mut other, mut writer] = [(); 3].map(|()| Client::new(&test));
    writer.push(LENGTH);
    let line = format!("BLMPOP 0 1 list LEFT COUNT {LENGTH}");
    one.send(&line);
    other.send(&line);
    eventually("one command has popped all items, and the other one waits", || {
        writer.call("LLEN list") == Reply::Integer(0)
            && writer.0.info_field("blocked_clients") == "1"
    });
    writer.call("RPUSH list last");
    let mut popped = [one.reply(), other.reply()].map(|reply| match reply {
        Reply::Array(parts) => match parts.last() {
            Some(Reply::Array(items)) => items.len(),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    });
    popped.sort_unstable();
    assert_eq!(popped, [1, LENGTH]);
    test.stop();
}

/// Builds a command line from `words` followed by `count` copies of `argument`, with `#` replaced
/// by each copy's index.
fn with_many(words: &str, argument: &str, count: usize) -> String {
    let arguments =
        (0..count).map(|number| format!(" {}", argument.replace('#', &number.to_string())));
    words.to_owned() + &arguments.collect::<String>()
}

#[test]
fn a_command_with_many_arguments_does_not_delay_reads() {
    const COUNT: usize = 30_000;
    let (mut test, disk) = start_on_test_disk();
    let [mut one, mut other] = [(); 2].map(|()| Client::new(&test));
    for (words, argument) in [
        ("MSET", "key:# value"),
        ("EXISTS", "key:#"),
        ("DEL", "key:#"),
        ("HSET hash", "field:# value"),
        ("HDEL hash", "field:#"),
    ] {
        eprintln!("{words}");
        let held = disk.suspend_job(1, || one.send(&with_many(words, argument, COUNT)));
        assert_eq!(other.call("GET other"), Reply::Null);
        drop(held);
        assert!(!matches!(one.reply(), Reply::Error(_) | Reply::Integer(0)), "{words}");
    }
    test.stop();
}

#[test]
fn a_command_with_many_keys_is_atomic() {
    const COUNT: usize = 6000;
    let mut test = Test::new("always");
    let [mut reader, mut writer] = [(); 2].map(|()| Client::new(&test));
    let last = COUNT - 1;
    let writing = std::thread::spawn(move || {
        for round in 0..quick_or_full(3, 10) {
            writer.call(&with_many("MSET", &format!("key:# {round}"), COUNT));
            let removed = writer.call(&with_many("UNLINK key:0", "key:#", COUNT));
            assert_eq!(removed, Reply::Integer(COUNT as i64), "a key counts once");
        }
    });
    while !writing.is_finished() {
        let Reply::Array(found) = reader.call(&format!("MGET key:0 key:{last}")) else {
            panic!("no values")
        };
        assert_eq!(found[0], found[1]);
    }
    writing.join().unwrap();
    test.stop();
}

/// Runs commands in `MULTI`, and returns the reply to `EXEC`.
fn transaction(client: &mut Client, commands: &[&str]) -> Reply {
    client.send("MULTI");
    commands.iter().for_each(|command| client.send(command));
    client.send("EXEC");
    (0..=commands.len()).for_each(|_| _ = client.reply());
    client.reply()
}

#[test]
fn a_transaction_with_many_commands_is_atomic() {
    const COUNT: i64 = 3000;
    let mut test = Test::new("always");
    let [mut reader, mut writer] = [(); 2].map(|()| Client::new(&test));
    let mut commands = vec!["INCR n"; COUNT as usize];
    let counted = |from: i64| (from..from + COUNT).map(Reply::Integer).collect::<Vec<Reply>>();
    let writing = std::thread::spawn({
        let commands = commands.clone();
        move || {
            for round in 0..10 {
                let expected = Reply::Array(counted(round * COUNT + 1));
                assert_eq!(transaction(&mut writer, &commands), expected);
            }
            writer
        }
    });
    while !writing.is_finished() {
        if let Reply::Bulk(number) = reader.call("GET n") {
            let number: i64 = String::from_utf8(number).unwrap().parse().unwrap();
            assert_eq!(number % COUNT, 0);
        }
    }
    let mut writer = writing.join().unwrap();
    writer.call("WATCH n");
    reader.call("SET n 0");
    assert_eq!(transaction(&mut writer, &commands), Reply::Null, "a watched key has changed");
    assert_eq!(reader.call("GET n"), Reply::Bulk(b"0".to_vec()));
    writer.call("WATCH n");
    commands[0] = "LPUSH n x";
    let Reply::Array(replies) = transaction(&mut writer, &commands) else { panic!("no replies") };
    assert!(matches!(&replies[0], Reply::Error(text) if text.starts_with("WRONGTYPE")));
    assert_eq!(replies[1..], counted(1)[..COUNT as usize - 1]);
    // A transaction that changes the state of the connection, as `SELECT` does, runs on the worker
    // thread.
    commands[0] = "SELECT 1";
    let Reply::Array(replies) = transaction(&mut writer, &commands) else { panic!("no replies") };
    assert_eq!(replies[1], Reply::Integer(1));
    assert_eq!(writer.call("GET n"), Reply::Bulk((COUNT - 1).to_string().into_bytes()));
    test.stop();
}

/// `SORT … STORE` replaces the list, so any item pushed concurrently would be lost unless the
/// writer waits.
#[test]
fn a_long_write_delays_only_the_writers_of_its_keys() {
    const LENGTH: usize = 50_000;
    const SORT: &str = "SORT list STORE list";
    const PUSH: &str = "EVAL return(redis.call('RPUSH','list',1)) 0";
    let (mut test, disk) = start_on_test_disk();
    let mut sorter = Client::new(&test);
    sorter.push(LENGTH);
    let held = disk.suspend_job(AMONG_ITEMS, || sorter.send(SORT));
    let mut pusher = Client::new(&test);
    pusher.send("RPUSH list 0");
    test.client.call(&[b"SET", b"other", b"value"]);
    drop(held);
    assert_eq!(sorter.reply(), Reply::Integer(LENGTH as i64));
    assert_eq!(pusher.reply(), Reply::Integer(LENGTH as i64 + 1));

    let pushes: [fn(&mut Client, &mut Client); 5] = [
        |client, _| _ = client.call("RPUSH list 1"),
        |client, _| _ = client.call(PUSH),
        |client, _| _ = transaction(client, &["RPUSH list 1"]),
        |client, _| _ = transaction(client, &[PUSH]),
        |client, waiting| {
            waiting.send("BLMOVE source list LEFT RIGHT 0");
            std::thread::sleep(PAUSE * 4);
            client.call("RPUSH source 1");
            waiting.reply();
        },
    ];
    let is_over = AtomicBool::new(false);
    let repeat = |run: fn(&mut Client, &mut Client)| {
        let [mut one, mut other] = [(); 2].map(|()| Client::new(&test));
        let is_over = &is_over;
        move || {
            let mut count = 0;
            while !is_over.load(Ordering::Relaxed) {
                run(&mut one, &mut other);
                count += 1;
                std::thread::sleep(PAUSE);
            }
            count
        }
    };
    let pushed: usize = std::thread::scope(|scope| {
        let pushing = pushes.map(|push| scope.spawn(repeat(push)));
        let replies = [(); 2].map(|()| sorter.call(SORT));
        is_over.store(true, Ordering::Relaxed);
        assert!(replies.iter().all(|reply| matches!(reply, Reply::Integer(_))), "{replies:?}");
        pushing.map(|thread| thread.join().unwrap()).iter().sum()
    });
    assert_eq!(sorter.call("LLEN list"), Reply::Integer((LENGTH + 1 + pushed) as i64));
    test.stop();
}

#[test]
fn each_key_of_a_long_watch_is_watched() {
    const COUNT: usize = 20_000;
    let mut test = Test::new("os");
    let [mut one, mut other] = [(); 2].map(|()| Client::new(&test));
    let watch = with_many("WATCH", "key:#", COUNT);
    for changed in ["key:0", "key:9000", "key:19999", "other"] {
        assert_eq!(one.call(&watch), Reply::Simple("OK".to_owned()));
        other.call(&format!("SET {changed} x"));
        let pong = Reply::Array(vec![Reply::Simple("PONG".to_owned())]);
        let expected = if changed == "other" { pong } else { Reply::Null };
        assert_eq!(transaction(&mut one, &["PING"]), expected, "{changed}");
    }
    test.stop();
}

#[test]
fn disk_waits_do_not_count_towards_the_script_time_limit() {
    // The script's CPU time is only about a hundredth of this threshold.
    const THRESHOLD: Duration = Duration::from_secs(1);
    let (test, disk) = start_on_test_disk();
    let mut user = Client::new(&test);
    let mut writer = Client::new(&test);
    user.push(1000);
    let pairs: Vec<String> = (0..100).map(|key| format!("{key} text")).collect();
    user.call(&format!("MSET {}", pairs.join(" ")));
    user.call(&format!("CONFIG SET busy-reply-threshold {}", THRESHOLD.as_millis()));
    // The empty loops give the server a chance to check the script's time limit. `HELLO` moves the
    // transaction to another thread immediately.
    let script = "for i = 1, 5000 do end \
        local removed = redis.call('DEL', unpack(redis.call('LRANGE', 'list', 0, 99))) \
        for i = 1, 5000 do end return removed";
    user.call("MULTI");
    user.call("HELLO 2");
    user.0.send(&["EVAL", script, "0"]).unwrap();
    user.reply();
    user.call("DEL list");
    let held = disk.suspend_script(AMONG_ITEMS, || user.send("EXEC"));
    writer.send("INCR 7");
    std::thread::sleep(THRESHOLD + THRESHOLD / 4);
    drop(held);
    let Reply::Array(replies) = user.reply() else { panic!("the transaction was undone") };
    assert_eq!(replies[1..], [Reply::Integer(100), Reply::Integer(1)]);
    assert_eq!(writer.reply(), Reply::Integer(1));
}
