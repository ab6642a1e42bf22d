//! Tests that a command writes only the records that it changes, however often it names an element.

use aryavarth_keyspace::handles::probe::TestProbe;

use super::client::{Client, with_client};

/// Length in bytes of the key prefix that identifies an element's collection.
const ID: usize = 12;

/// Pairs of a command, with its key argument omitted, and the number of records that the command
/// changes.
const CHANGES: &[(&[&str], usize)] = &[
    (&["SADD", "a"], 0),
    (&["SADD", "new"], 1),
    (&["SREM", "a"], 1),
    (&["SREM", "missing"], 0),
    (&["HSET", "a", "1"], 0),
    (&["HSET", "a", "long value"], 1),
    (&["HSET", "new", "1"], 1),
    (&["HSET", "brief", "1"], 3),
    (&["HDEL", "b"], 1),
    (&["HDEL", "missing"], 0),
    (&["ZADD", "1", "a"], 0),
    (&["ZADD", "5", "a"], 2),
    (&["ZADD", "-5", "a"], 3),
    (&["ZADD", "3", "new"], 2),
    (&["ZREM", "b"], 2),
    (&["ZREM", "missing"], 0),
];

/// Runs a command and returns its reply, along with the key and effect of each record that it
/// wrote.
fn run(client: &mut Client<'_>, words: &[&str]) -> (String, Vec<(Vec<u8>, String)>) {
    let reply = client.run(words);
    let changes = client.with_context(&["EXISTS"], |cx, _| {
        let mut changes = Vec::new();
        TestProbe(cx).queue().for_each_uncommitted_write(|operation| {
            let key = operation.key.get(ID..).unwrap_or_default().to_vec();
            changes.push((key, format!("{:?}", operation.effect)));
        });
        TestProbe(cx).queue().propose_now();
        changes
    });
    (reply, changes)
}

#[test]
fn naming_an_element_twice_writes_the_same_records() {
    with_client(|client, _| {
        let long = "x".repeat(9000);
        for number in 1..=2 {
            let [set, hash, sorted] = ["S", "H", "Z"].map(|kind| format!("{kind}{number}"));
            run(client, &["SADD", &set, &long, "a", "b"]);
            run(client, &["HSET", &hash, "long", &long, "a", "1", "b", "2", "brief", "3"]);
            run(client, &["HEXPIREAT", &hash, "9999999999", "FIELDS", "1", "brief"]);
            run(client, &["ZADD", &sorted, "0", &long, "1", "a", "2", "b"]);
        }
        for (words, count) in CHANGES {
            let (command, arguments) = words.split_first().unwrap();
            let [first, second] = [1, 2].map(|number| format!("{}{number}", &command[..1]));
            let first = [*command, first.as_str()];
            let second = [*command, second.as_str()];
            let once = run(client, &[&first[..], arguments].concat());
            let twice = run(client, &[&second[..], arguments, arguments].concat());
            assert_eq!(once, twice, "{words:?}");
            assert_eq!(once.1.len(), *count, "{words:?}");
        }
    });
}

#[test]
fn fields_that_lose_their_deadlines_precede_new_fields() {
    with_client(|client, _| {
        // These fields are enough to split the hash, and short enough to keep its insertion order.
        (0..20).for_each(|name| _ = client.run(&["HSET", "h", &name.to_string(), &"x".repeat(60)]));
        client.run(&["HEXPIRE", "h", "1000", "FIELDS", "1", "7"]);
        client.run(&["HSET", "h", "b", "", "7", "", "a", ""]);
        assert!(client.run(&["HKEYS", "h"]).ends_with("$1\r\n7\r\n$1\r\nb\r\n$1\r\na\r\n"));
    });
}

#[test]
fn zadd_applies_the_scores_of_a_repeated_member_in_order() {
    with_client(|client, _| {
        for (key, length) in [("packed", 1), ("blocks", 9000)] {
            client.run(&["ZADD", key, "0", &"x".repeat(length), "1", "a"]);
            let mut count = |words: &[&str]| {
                client.run(words).trim_matches(|it: char| !it.is_ascii_digit()).to_owned()
            };
            assert_eq!(count(&["ZADD", key, "2", "b", "5", "a", "3", "b", "1", "a"]), "1");
            assert_eq!(count(&["ZADD", key, "GT", "CH", "9", "c", "8", "c"]), "1");
            assert_eq!(count(&["ZADD", key, "NX", "6", "d", "7", "d"]), "1");
            for score in ["1", "3", "6", "9"] {
                assert_eq!(count(&["ZCOUNT", key, score, score]), "1");
            }
            assert_eq!(count(&["ZCOUNT", key, "0", "10"]), "5");
            assert_eq!(count(&["ZCARD", key]), "5");
        }
    });
}
