//! Tests for commands whose writes do not fit in the open batch, including when the log rejects
//! batches.

use std::sync::atomic::Ordering;

use aryavarth_keyspace::Context;
use aryavarth_keyspace::batch_size::MAX_BEFORE_LAST;
use aryavarth_keyspace::error::CommandError;
use aryavarth_keyspace::handles::batch_limits::{ELEMENT_OVERHEAD, RECORD_OVERHEAD};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_keyspace::handles::probe::TestProbe;
use aryavarth_write_path::BatchError;

use super::client::{Client, run, try_run, with_client};

/// Size in bytes of an element that only fits into an otherwise empty batch.
const FULL: usize = (MAX_BEFORE_LAST - ELEMENT_OVERHEAD) as usize;

/// Fills the open batch until only `room` bytes remain, and switches to transaction mode so that no
/// new batch can be started.
fn leave_room(cx: &mut Context<'_, '_>, room: u64) {
    cx.mode = CommandMode::Transaction;
    let (records, bytes) = TestProbe(cx).queue().open_batch_size();
    let used = bytes + (records as u64 + 1) * RECORD_OVERHEAD;
    let filler = vec![0u8; (MAX_BEFORE_LAST - used - room) as usize];
    TestProbe(cx).queue().stage_element(b"filler", Some(&filler));
}

/// Runs a command like [`Client::run`], but with only `room` bytes left in the open batch.
fn run_within(client: &mut Client<'_>, room: u64, words: &[&str]) -> String {
    client.with_context(words, |cx, args| {
        leave_room(cx, room);
        run(cx, args)
    })
}

#[test]
fn a_command_fails_if_writes_that_it_has_seen_are_refused() {
    with_client(|client, refuses| {
        client.run(&["SET", "a", "1"]);
        refuses.store(true, Ordering::SeqCst);
        let checked = client.with_context(&["APPEND", "a", "2"], |cx, _| {
            assert!(cx.exists(b"a").unwrap());
            cx.batch_limits().check_elements_fit(1, FULL)
        });
        let is_refused = matches!(checked, Err(CommandError::Batch(BatchError::NotLed)));
        assert!(is_refused, "{checked:?}");
        assert_eq!(client.run(&["EXISTS", "a"]), ":0\r\n");
    });
}

#[test]
fn a_command_that_has_not_seen_refused_writes_continues() {
    with_client(|client, refuses| {
        client.run(&["SET", "a", "1"]);
        refuses.store(true, Ordering::SeqCst);
        let checked = client.with_context(&["SET", "b", "2"], |cx, _| {
            cx.batch_limits().check_elements_fit(1, FULL)
        });
        assert!(checked.is_ok(), "{checked:?}");
    });
}

#[test]
fn the_effects_of_a_command_are_not_proposed_before_its_end() {
    with_client(|client, _| {
        let (checked, gathered) = client.with_context(&["SET", "a", "1"], |cx, _| {
            cx.string(b"a").set(b"1", None, "set").unwrap();
            (
                cx.batch_limits().check_elements_fit(1, FULL),
                TestProbe(cx).queue().open_batch_size().0,
            )
        });
        assert!(checked.is_err());
        assert_eq!(gathered, 1);
    });
}

#[test]
fn a_command_writes_all_of_its_keys_or_none() {
    with_client(|client, _| {
        client.run(&["SET", "a", "1"]);
        client.with_context(&["RENAME", "a", "b"], |cx, _| {
            let written = TestProbe(cx).write_atomically(|cx| {
                cx.remove(b"a");
                cx.batch_limits().check_elements_fit(1, FULL)
            });
            assert!(written.is_err());
            assert_eq!(
                (TestProbe(cx).queue().open_batch_size().0, TestProbe(cx).call_state().depends),
                (1, None)
            );
        });
        assert_eq!(client.run(&["GET", "a"]), "$1\r\n1\r\n");
    });
}

#[test]
fn a_command_that_changes_nothing_needs_no_room() {
    with_client(|client, _| {
        let long = "x".repeat(9000);
        client.run(&["RPUSH", "list", &long, "1", "2"]);
        client.run(&["HSET", "hash", "a", &long]);
        client.run(&["SETRANGE", "string", "100000", "x"]);
        client.with_context(&["EXISTS"], |cx, _| leave_room(cx, 0));
        let mut reply_to = |words: &[&str]| {
            client.with_context(words, |cx, args| {
                cx.mode = CommandMode::Transaction;
                try_run(cx, args).unwrap_or_else(|error| error.to_string())
            })
        };
        for (words, reply) in [
            (&["LREM", "list", "0", "3"][..], ":0\r\n"),
            (&["LTRIM", "list", "0", "-1"], "+OK\r\n"),
            (&["LSET", "list", "3", "x"], "ERR index out of range"),
            (&["LMOVE", "list", "list", "RIGHT", "RIGHT"], "$1\r\n2\r\n"),
            (
                &["LMOVEM", "list", "list", "RIGHT", "RIGHT", "COUNT", "2", "BULK"],
                "*2\r\n$1\r\n1\r\n$1\r\n2\r\n",
            ),
            (&["HSET", "hash", "a", &long], ":0\r\n"),
            (&["APPEND", "string", ""], ":100001\r\n"),
            (&["DEL", "missing", "other"], ":0\r\n"),
            (&["BITOP", "OR", "missing", "other"], ":0\r\n"),
            (&["MSETEX", "1", "list", "x", "NX"], ":0\r\n"),
        ] {
            assert_eq!(reply_to(words), reply, "{words:?}");
        }
        // Commands that do write must fail, which confirms that the batch really is full.
        for words in [&["LREM", "list", "0", "1"][..], &["DEL", "list", "hash"]] {
            assert!(reply_to(words).starts_with("ERR too much is written"), "{words:?}");
        }
    });
}

/// Adds 1000 entries to a stream. The first ten are pending for the consumer `few`, the others for
/// `many`.
fn fill_stream(client: &mut Client<'_>) {
    client.run(&["XGROUP", "CREATE", "s", "g", "0", "MKSTREAM"]);
    for id in 1..=1000 {
        client.run(&["XADD", "s", &id.to_string(), "f", "v"]);
    }
    for (consumer, count) in [("few", "10"), ("many", "990")] {
        let group = ["XREADGROUP", "GROUP", "g", consumer, "COUNT", count, "STREAMS", "s", ">"];
        client.run(&group);
    }
}

/// A batch capacity, in bytes, that is too small to remove 1000 pending entries individually.
const LITTLE_ROOM: u64 = 16 << 10;

#[test]
fn a_group_is_removed_whatever_the_number_of_its_pending_entries() {
    with_client(|client, _| {
        fill_stream(client);
        let removed = run_within(client, LITTLE_ROOM, &["XGROUP", "DESTROY", "s", "g"]);
        assert_eq!(removed, ":1\r\n");
        client.run(&["XGROUP", "CREATE", "s", "g", "0"]);
        assert_eq!(client.run(&["XPENDING", "s", "g"]), "*4\r\n:0\r\n$-1\r\n$-1\r\n*-1\r\n");
        assert_eq!(client.run(&["XACK", "s", "g", "1", "500"]), ":0\r\n");
    });
}

#[test]
fn a_consumer_with_most_of_the_pending_entries_is_removed() {
    with_client(|client, _| {
        fill_stream(client);
        let words = ["XGROUP", "DELCONSUMER", "s", "g", "many"];
        assert_eq!(run_within(client, LITTLE_ROOM, &words), ":990\r\n");
        let pending = client.run(&["XPENDING", "s", "g"]);
        assert!(pending.starts_with("*4\r\n:10\r\n$3\r\n1-0\r\n$4\r\n10-0\r\n*1\r\n"), "{pending}");
        assert_eq!(client.run(&["XACK", "s", "g", "1", "500"]), ":1\r\n");
    });
}

#[test]
fn a_hash_is_stored_as_one_record_if_separate_records_do_not_fit() {
    with_client(|client, _| {
        client.run(&["HSET", "hash", "a", &"x".repeat(9000), "b", "2"]);
        let value = "y".repeat(9000);
        // This leaves enough space to store the hash as one record, but not as a large collection,
        // which needs extra metadata records.
        let room = 9000 + 2 * ELEMENT_OVERHEAD;
        assert_eq!(run_within(client, room, &["HSET", "hash", "a", &value]), ":0\r\n");
        assert_eq!(client.run(&["HGET", "hash", "a"]), format!("$9000\r\n{value}\r\n"));
        assert_eq!(client.run(&["HGET", "hash", "b"]), "$1\r\n2\r\n");
        let is_large = client
            .with_context(&["HLEN", "hash"], |cx, _| TestProbe(cx).collection_id(b"hash").is_ok());
        assert!(!is_large);
    });
}
