//! Tests for reading the elements of large collections that have uncommitted changes.

use std::collections::BTreeSet;
use std::ops::Range;

use aryavarth_keyspace::error::{CommandError, RestartReason};
use aryavarth_keyspace::handles::context::Visibility;
use aryavarth_keyspace::handles::probe::TestProbe;
use aryavarth_types::list::ListEnd;

use super::client::{Client, run, try_run, with_client, with_client_and_log};
use super::stepped_log::{CommitTiming, ManualCommitLog, propose_open_batch};

/// Returns the items in the index range `places` of the large list stored at `list`.
fn items(client: &mut Client<'_>, places: Range<usize>, first: ListEnd) -> Vec<String> {
    texts(
        client
            .with_context(&["LLEN", "list"], |cx, _| {
                TestProbe(cx).read_list_range(b"list", places, first)
            })
            .unwrap(),
    )
}

fn texts(items: Vec<Vec<u8>>) -> Vec<String> {
    items.into_iter().map(|item| String::from_utf8(item).unwrap()).collect()
}

/// Asserts that several ranges of the list match `expected` when read in either direction.
fn check(client: &mut Client<'_>, expected: &[String]) {
    let length = expected.len();
    for places in [0..length, 0..3, 0..80, 1..length, 30..35, 10..90, length - 3..length] {
        let mut part = expected[places.clone()].to_vec();
        assert_eq!(items(client, places.clone(), ListEnd::Left), part);
        part.reverse();
        assert_eq!(items(client, places, ListEnd::Right), part);
    }
}

fn commit(client: &mut Client<'_>) {
    client.queue().propose_now();
}

#[test]
fn uncommitted_changes_are_merged_with_committed_elements() {
    with_client(|client, _| {
        let mut expected = vec!["x".repeat(9000)];
        expected.extend((1..100).map(|number| number.to_string()));
        let mut push = vec!["RPUSH", "list"];
        push.extend(expected.iter().map(String::as_str));
        client.run(&push);
        check(client, &expected);
        commit(client);
        check(client, &expected);

        client.run(&["LSET", "list", "50", "replaced"]);
        expected[50] = "replaced".to_owned();
        client.run(&["LREM", "list", "1", "60"]);
        expected.remove(60);
        client.run(&["LINSERT", "list", "BEFORE", "70", "added"]);
        expected.insert(69, "added".to_owned());
        client.run(&["LPOP", "list", "2"]);
        expected.drain(..2);
        client.run(&["RPOP", "list"]);
        expected.pop();
        check(client, &expected);
        client.run(&["LPUSH", "list", "first"]);
        expected.insert(0, "first".to_owned());
        client.run(&["RPUSH", "list", "last"]);
        expected.push("last".to_owned());
        check(client, &expected);
        commit(client);
        check(client, &expected);
    });
}

/// Walks the list one item at a time from each end, and asserts that the items match `expected`.
fn check_neighbors(client: &mut Client<'_>, expected: &[String]) {
    for first in [ListEnd::Left, ListEnd::Right] {
        let items = client.with_context(&["LLEN", "list"], |cx, _| {
            TestProbe(cx).read_items_one_by_one(b"list", first)
        });
        let mut items = texts(items.unwrap());
        if first == ListEnd::Right {
            items.reverse();
        }
        assert_eq!(items, expected);
    }
}

type Change = (&'static [&'static str], fn(&mut Vec<String>));

/// Commands that modify a list at or near its ends, each paired with the equivalent change to the
/// model.
const CHANGES: [Change; 8] = [
    (&["LPUSH", "list", "first"], |items| items.insert(0, "first".to_owned())),
    (&["LPOP", "list", "4"], |items| drop(items.drain(..4))),
    (&["LSET", "list", "0", "left"], |items| items[0] = "left".to_owned()),
    (&["LREM", "list", "1", "5"], |items| items.retain(|item| item != "5")),
    (&["RPUSH", "list", "last"], |items| items.push("last".to_owned())),
    (&["RPOP", "list", "4"], |items| items.truncate(items.len() - 4)),
    (&["LSET", "list", "-1", "right"], |items| *items.last_mut().unwrap() = "right".to_owned()),
    (&["LREM", "list", "1", "14"], |items| items.retain(|item| item != "14")),
];

#[test]
fn single_elements_are_found_next_to_uncommitted_changes() {
    let create = |store| ManualCommitLog::new(store, CommitTiming::Later);
    with_client_and_log(create, |client, log| {
        let mut expected = vec!["x".repeat(9000)];
        expected.extend((1..20).map(|number| number.to_string()));
        let mut push = vec!["RPUSH", "list"];
        push.extend(expected.iter().map(String::as_str));
        client.run(&push);
        log.commit_all(client);
        for (command, change) in CHANGES {
            client.run(command);
            change(&mut expected);
            // Check the list at every stage of the change's batch: open, in flight, applied and
            // complete.
            check_neighbors(client, &expected);
            propose_open_batch(client);
            check_neighbors(client, &expected);
            log.apply_next_batch();
            check_neighbors(client, &expected);
            log.complete_oldest_batch(client);
            check_neighbors(client, &expected);
        }
        for pop in ["LPOP", "RPOP"].into_iter().cycle() {
            let item = if pop == "LPOP" { expected.remove(0) } else { expected.pop().unwrap() };
            assert_eq!(client.run(&[pop, "list"]), format!("${}\r\n{item}\r\n", item.len()));
            if expected.is_empty() {
                break;
            }
            check_neighbors(client, &expected);
        }
        assert_eq!(client.run(&["RPOP", "list"]), "$-1\r\n");
    });
}

#[test]
fn single_items_are_popped_next_to_uncommitted_changes() {
    let create = |store| ManualCommitLog::new(store, CommitTiming::Later);
    with_client_and_log(create, |client, log| {
        let mut expected = vec!["x".repeat(9000)];
        expected.extend((1..200).map(|number| number.to_string()));
        let mut push = vec!["RPUSH", "list"];
        push.extend(expected.iter().map(String::as_str));
        client.run(&push);
        // `steps` selects how far the change's batch has progressed: open, in flight, applied or
        // complete.
        for steps in 0..4 {
            for (command, change) in CHANGES {
                log.commit_all(client);
                client.run(command);
                change(&mut expected);
                if steps > 0 {
                    propose_open_batch(client);
                }
                if steps > 1 {
                    log.apply_next_batch();
                }
                if steps > 2 {
                    log.complete_oldest_batch(client);
                }
                for pop in ["LPOP", "RPOP"] {
                    let left = pop == "LPOP";
                    let item = if left { expected.remove(0) } else { expected.pop().unwrap() };
                    let reply = format!("${}\r\n{item}\r\n", item.len());
                    assert_eq!(client.run(&[pop, "list"]), reply, "{command:?}, {steps}");
                }
            }
        }
        log.commit_all(client);
        assert_eq!(items(client, 0..expected.len(), ListEnd::Left), expected);
    });
}

#[test]
fn a_missing_element_is_an_error() {
    with_client(|client, _| {
        client.run(&["RPUSH", "list", &"x".repeat(9000), "1", "2"]);
        client.with_context(&["LRANGE", "list", "0", "-1"], |cx, _| {
            assert!(TestProbe(cx).read_list_range(b"list", 0..3, ListEnd::Left).is_ok());
            assert!(TestProbe(cx).read_list_range(b"list", 0..4, ListEnd::Left).is_err());
            assert!(TestProbe(cx).read_element_names(b"list", 4).is_err());
        });
        client.run(&["ZADD", "set", "0", &"x".repeat(9000), "1", "a", "2", "b"]);
        client.with_context(&["ZPOPMIN", "set", "4"], |cx, _| {
            assert_eq!(TestProbe(cx).count_members(b"set", 0..3).unwrap(), 3);
            assert!(TestProbe(cx).count_members(b"set", 0..4).is_err());
        });
    });
}

#[test]
fn each_member_is_popped_once_while_changes_are_uncommitted() {
    with_client(|client, _| {
        let mut members: BTreeSet<String> = (0..200).map(|n| format!("member {n}")).collect();
        members.insert("x".repeat(9000));
        // Add the long member first, so that the set uses the large representation from the start.
        for (number, member) in members.iter().rev().enumerate() {
            client.run(&["SADD", "set", member]);
            if number == 100 {
                commit(client);
            }
        }
        client.run(&["SREM", "set", "member 7", "member 70"]);
        members.retain(|member| !["member 7", "member 70"].contains(&member.as_str()));
        while !members.is_empty() {
            let reply = client.run(&["SPOP", "set"]);
            let member = reply.lines().nth(1).unwrap();
            assert!(members.remove(member), "{member}");
            if members.len().is_multiple_of(20) {
                commit(client);
            }
        }
        assert_eq!(client.run(&["SPOP", "set"]), "$-1\r\n");
    });
}

#[test]
fn many_random_elements_are_read_on_another_thread() {
    with_client(|client, _| {
        let members: Vec<String> = (0..30_000).map(|number| format!("member {number}")).collect();
        for some in members.chunks(4000) {
            let mut add = vec!["SADD", "set"];
            add.extend(some.iter().map(String::as_str));
            client.run(&add);
        }
        commit(client);
        // The counts cover both strategies: random sampling for up to half of the members, and
        // lookup by rank for more.
        for (count, is_long) in [("10000", false), ("10001", true), ("20000", true)] {
            let has_moved = client.with_context(&["SRANDMEMBER", "set", count], |cx, args| {
                let result = try_run(cx, args);
                let reply = result.clone().unwrap_or_default();
                assert_eq!(reply.starts_with(&format!("*{count}\r\n")), !is_long);
                matches!(result, Err(CommandError::Again(RestartReason::OtherThread)))
            });
            assert_eq!(has_moved, is_long);
        }
    });
}

#[test]
fn the_root_is_read_again_if_it_has_uncommitted_changes() {
    with_client(|client, _| {
        // This command starts out reading only committed data, until it finds that the key holds a
        // large collection.
        let is_member = |client: &mut Client<'_>| {
            client.with_context(&["SISMEMBER", "set", "a"], |cx, args| {
                TestProbe(cx).call_state().visibility = Visibility::Committed;
                run(cx, args)
            })
        };
        client.run(&["SADD", "set", &"x".repeat(9000), "a"]);
        commit(client);
        assert_eq!(is_member(client), ":1\r\n");
        // The write queue is still locked at this point.
        client.run(&["DEL", "set"]);
        assert_eq!(is_member(client), ":0\r\n");
        commit(client);
        assert_eq!(is_member(client), ":0\r\n");
    });
}
