//! Commands that read many elements do not delay other clients, and see one moment.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use aryavarth_testkit::{Connection, Reply};

use super::Test;

/// Time after which the server has begun to run a command.
const HEAD_START: Duration = Duration::from_millis(5);

struct Client(Connection);

impl Client {
    fn new(test: &Test) -> Client {
        Client(test.server.client())
    }

    fn send(&mut self, line: &str) {
        self.0.send(&line.split(' ').collect::<Vec<_>>()).unwrap();
    }

    fn reply(&mut self) -> Reply {
        self.0.reply().unwrap()
    }

    fn call(&mut self, line: &str) -> Reply {
        self.send(line);
        self.reply()
    }

    /// Creates a list of different numbers.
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
    let mut test = Test::new("os");
    let [mut reader, mut writer] = [(); 2].map(|()| Client::new(&test));
    writer.push(300_000);
    for line in ["LPOS list x", "LREM list 0 x", "SORT list LIMIT 0 1", "DUMP list"] {
        let began = Instant::now();
        reader.send(line);
        std::thread::sleep(HEAD_START);
        let asked = Instant::now();
        assert_eq!(writer.call("SET key value"), Reply::Simple("OK".to_owned()));
        let waited = asked.elapsed();
        assert!(!matches!(reader.reply(), Reply::Error(_)), "{line}");
        let took = began.elapsed();
        assert!(waited < took / 2, "{line} took {took:?}, and a write waited {waited:?}");
    }
    test.stop();
}

#[test]
fn a_long_read_sees_one_moment() {
    const LENGTH: usize = 20_000;
    let mut test = Test::new("os");
    let [mut reader, mut writer] = [(); 2].map(|()| Client::new(&test));
    writer.push(LENGTH);
    let writing = std::thread::spawn(move || {
        for _ in 0..10_000 {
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
fn keys_lists_those_of_one_moment() {
    const COUNT: usize = 4000;
    let mut test = Test::new("os");
    let [mut reader, mut writer] = [(); 2].map(|()| Client::new(&test));
    writer.call(&with_many("MSET", "key:# value", COUNT));
    let writing = std::thread::spawn(move || {
        for number in 0..COUNT {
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
fn a_command_waits_if_another_one_has_popped_many_items_before() {
    const LENGTH: usize = 20_000;
    let mut test = Test::new("os");
    let [mut one, mut other, mut writer] = [(); 3].map(|()| Client::new(&test));
    writer.push(LENGTH);
    let line = format!("BLMPOP 0 1 list LEFT COUNT {LENGTH}");
    one.send(&line);
    other.send(&line);
    std::thread::sleep(Duration::from_millis(500));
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

/// `words`, and then `argument` with each number below `count`.
fn with_many(words: &str, argument: &str, count: usize) -> String {
    let arguments =
        (0..count).map(|number| format!(" {}", argument.replace('#', &number.to_string())));
    words.to_owned() + &arguments.collect::<String>()
}

/// How long a command takes, and the longest time that another client waits for a value meanwhile.
fn measure(one: &mut Client, other: &mut Client, line: &str) -> (Duration, Duration) {
    let began = Instant::now();
    std::thread::scope(|scope| {
        let reply = scope.spawn(|| one.call(line));
        let mut longest = Duration::ZERO;
        while !reply.is_finished() {
            let asked = Instant::now();
            assert_eq!(other.call("GET other"), Reply::Null);
            longest = longest.max(asked.elapsed());
        }
        assert!(!matches!(reply.join().unwrap(), Reply::Error(_) | Reply::Integer(0)));
        (began.elapsed(), longest)
    })
}

#[test]
fn a_command_with_many_arguments_does_not_delay_reads() {
    const COUNT: usize = 30_000;
    let mut test = Test::new("os");
    let [mut one, mut other] = [(); 2].map(|()| Client::new(&test));
    for commands in [
        &[("MSET", "key:# value"), ("EXISTS", "key:#"), ("DEL", "key:#")][..],
        &[("HSET hash", "field:# value"), ("HDEL hash", "field:#")],
    ] {
        // On a busy machine, another program may delay the client.
        let mut slow = Vec::new();
        let is_quick = (0..3).any(|_| {
            slow.clear();
            for (words, argument) in commands {
                let line = with_many(words, argument, COUNT);
                let (took, waited) = measure(&mut one, &mut other, &line);
                if waited >= took / 2 {
                    slow.push(format!("{words} took {took:?}, and a read waited {waited:?}"));
                }
            }
            slow.is_empty()
        });
        assert!(is_quick, "{slow:?}");
    }
    test.stop();
}

#[test]
fn a_command_with_many_keys_is_one_step() {
    const COUNT: usize = 6000;
    let mut test = Test::new("always");
    let [mut reader, mut writer] = [(); 2].map(|()| Client::new(&test));
    let last = COUNT - 1;
    let writing = std::thread::spawn(move || {
        for round in 0..10 {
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
fn a_transaction_with_many_commands_is_one_step() {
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
    // The worker runs commands that change the state of the connection.
    commands[0] = "SELECT 1";
    let Reply::Array(replies) = transaction(&mut writer, &commands) else { panic!("no replies") };
    assert_eq!(replies[1], Reply::Integer(1));
    assert_eq!(writer.call("GET n"), Reply::Bulk((COUNT - 1).to_string().into_bytes()));
    test.stop();
}

/// `SORT … STORE` replaces the list, so it would lose each item that is pushed while it runs.
#[test]
fn a_long_write_delays_only_the_writers_of_its_keys() {
    const LENGTH: usize = 200_000;
    const PUSH: &str = "EVAL return(redis.call('RPUSH','list',1)) 0";
    let mut test = Test::new("os");
    let mut sorter = Client::new(&test);
    sorter.push(LENGTH);
    let pushes: [fn(&mut Client, &mut Client); 5] = [
        |client, _| _ = client.call("RPUSH list 1"),
        |client, _| _ = client.call(PUSH),
        |client, _| _ = transaction(client, &["RPUSH list 1"]),
        |client, _| _ = transaction(client, &[PUSH]),
        |client, waiting| {
            waiting.send("BLMOVE source list LEFT RIGHT 0");
            std::thread::sleep(HEAD_START * 4);
            client.call("RPUSH source 1");
            waiting.reply();
        },
    ];
    let is_over = AtomicBool::new(false);
    let repeat = |run: fn(&mut Client, &mut Client)| {
        let ([mut one, mut other], is_over) = ([(); 2].map(|()| Client::new(&test)), &is_over);
        move || {
            let (mut count, mut longest) = (0, Duration::ZERO);
            while !is_over.load(Ordering::Relaxed) {
                let asked = Instant::now();
                run(&mut one, &mut other);
                (count, longest) = (count + 1, longest.max(asked.elapsed()));
                std::thread::sleep(HEAD_START);
            }
            (count, longest)
        }
    };
    let (pushed, took, waited) = std::thread::scope(|scope| {
        let pushing = pushes.map(|push| scope.spawn(repeat(push)));
        let setting = scope.spawn(repeat(|client, _| _ = client.call("SET other value")));
        std::thread::sleep(HEAD_START * 10);
        let began = Instant::now();
        let replies = [(); 2].map(|()| sorter.call("SORT list STORE list"));
        is_over.store(true, Ordering::Relaxed);
        assert!(replies.iter().all(|reply| matches!(reply, Reply::Integer(_))), "{replies:?}");
        let pushed: usize = pushing.map(|thread| thread.join().unwrap().0).iter().sum();
        (pushed, began.elapsed() / 2, setting.join().unwrap().1)
    });
    assert_eq!(sorter.call("LLEN list"), Reply::Integer((LENGTH + pushed) as i64));
    assert!(waited < took / 2, "SORT took {took:?}, and a write of another key {waited:?}");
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
