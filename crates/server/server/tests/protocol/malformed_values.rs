//! Tests stored values with a valid checksum but a wrong element count, which could result from a
//! bug in an earlier release. Such a value must never cause replies to be matched with the wrong
//! requests.

use std::io::{Read, Write};

use aryavarth::{KvStore, WriteBatch, WriteEffect};
use aryavarth_testkit::{Reply, TestServer, encode_request, take_reply};
use aryavarth_types::types::ValueType;

use crate::embedded::InProcessServer;

/// Returns encoded collections whose headers claim more or fewer elements than they contain.
fn planted() -> Vec<(&'static str, ValueType, &'static [u8])> {
    vec![
        ("list", ValueType::List, b"\x03\0\0\0\x01a\x01\x01b\x01"),
        ("short_list", ValueType::List, b"\x01\0\0\0\x01a\x01\x01b\x01"),
        ("set", ValueType::Set, b"\x01\x05\x01a\x01b"),
        ("sorted_set", ValueType::SortedSet, b"\0\x05\0\0\0\0\0\0\xf0\x3f\x01a"),
        ("hash", ValueType::Hash, b"\0\x05\x01\x01ab"),
    ]
}

fn start() -> InProcessServer {
    let setup = TestServer::new().set("durability", "os");
    let store = KvStore::open(setup.store_path()).unwrap();
    let mut batch = WriteBatch::new();
    for (key, value_type, value) in planted() {
        let tag = value_type.tag();
        batch.push(key.as_bytes(), WriteEffect::Set { value, tag, expires_at: None });
    }
    store.write(&batch).unwrap();
    store.close().unwrap();
    InProcessServer::start(setup)
}

/// Sends requests, and returns all replies until the server closes the connection.
fn replies(server: &TestServer, requests: &[Vec<&str>]) -> Vec<Reply> {
    let mut client = server.connect_raw();
    let mut bytes = Vec::new();
    for words in requests.iter().chain([&vec!["ECHO", "end"], &vec!["QUIT"]]) {
        bytes.extend(encode_request(words));
    }
    client.write_all(&bytes).unwrap();
    let mut received = Vec::new();
    client.read_to_end(&mut received).unwrap();
    let found = std::iter::from_fn(|| take_reply(&mut received)).collect();
    assert!(received.is_empty());
    found
}

fn is_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(_))
}

#[test]
fn the_connection_is_closed_instead_of_a_reply_of_another_length_than_it_states() {
    let server = start();
    let mut closed = 0;
    for words in [
        &["LRANGE", "list", "0", "-1"][..],
        &["LRANGE", "short_list", "0", "-1"],
        &["LPOP", "list", "3"],
        &["SMEMBERS", "set"],
        &["SUNION", "set", "none"],
        &["SRANDMEMBER", "set", "5"],
        &["ZRANGE", "sorted_set", "0", "-1", "WITHSCORES"],
        &["ZRANDMEMBER", "sorted_set", "5"],
        &["HGETALL", "hash"],
        &["HKEYS", "hash"],
        &["HVALS", "hash"],
        &["SORT", "list", "BY", "none"],
    ] {
        let quoted: Vec<String> = words.iter().map(|word| format!("'{word}'")).collect();
        let script = format!("return redis.pcall({})", quoted.join(","));
        for protocol in ["2", "3"] {
            let hello = vec!["HELLO", protocol];
            for requests in [
                vec![hello.clone(), words.to_vec()],
                vec![hello.clone(), vec!["MULTI"], words.to_vec(), vec!["EXEC"]],
                vec![hello.clone(), vec!["EVAL", &script, "0"]],
            ] {
                let count = requests.len();
                let found = replies(&server, &requests);
                // Either the connection was closed after an error, or every request received its
                // own reply.
                if found.len() == count {
                    closed += 1;
                    let are_errors = match &found[count - 1] {
                        Reply::Array(replies) => replies.iter().all(is_error),
                        reply => is_error(reply),
                    };
                    assert!(are_errors, "{requests:?}: {found:?}");
                } else {
                    assert_eq!(found.len(), count + 2, "{requests:?}: {found:?}");
                    assert_eq!(found[count], Reply::Bulk(b"end".to_vec()), "{requests:?}");
                }
            }
        }
    }
    assert!(closed >= 12, "only {closed} connections were closed");
}
