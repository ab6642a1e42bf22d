//! Values whose records have the right checksum and wrong counts, as a fault of an earlier release
//! could write them. No client may get a reply to another request than its own.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use aryavarth::{Effect, KvStore, WriteBatch};
use aryavarth_resp::{ReplyDecoder, Value, cmd};
use aryavarth_server::Running;
use aryavarth_settings::{Config, Sources};
use aryavarth_values::types::ValueType;
use tempfile::TempDir;

/// Each collection states more elements than it has, or fewer.
fn planted() -> Vec<(&'static str, ValueType, &'static [u8])> {
    vec![
        ("list", ValueType::List, b"\x03\0\0\0\x01a\x01\x01b\x01"),
        ("short_list", ValueType::List, b"\x01\0\0\0\x01a\x01\x01b\x01"),
        ("set", ValueType::Set, b"\x01\x05\x01a\x01b"),
        ("sorted_set", ValueType::SortedSet, b"\0\x05\0\0\0\0\0\0\xf0\x3f\x01a"),
        ("hash", ValueType::Hash, b"\0\x05\x01\x01ab"),
    ]
}

fn start(directory: &Path) -> Running {
    let store = KvStore::open(directory).unwrap();
    let mut batch = WriteBatch::new();
    for (key, value_type, value) in planted() {
        let tag = value_type.tag();
        batch.push(key.as_bytes(), Effect::Set { value, tag, expires_at: None });
    }
    store.write(&batch).unwrap();
    store.close().unwrap();
    let flag = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    let flags = vec![
        flag("port", "0"),
        flag("unixsocket", &directory.join("socket").display().to_string()),
        flag("dir", &directory.display().to_string()),
        flag("durability", "os"),
        flag("admin-address", ""),
    ];
    let sources = Sources { flags, ..Sources::default() };
    aryavarth_server::start(Config::load(&sources).unwrap(), &sources).unwrap()
}

/// Sends requests, and returns all replies until the server closes the connection.
fn replies(directory: &Path, requests: &[Vec<&str>]) -> Vec<Value> {
    let mut client = UnixStream::connect(directory.join("socket")).unwrap();
    client.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    let mut bytes = Vec::new();
    for words in requests.iter().chain([&vec!["ECHO", "end"], &vec!["QUIT"]]) {
        let mut request = cmd(words[0]);
        for word in &words[1..] {
            request = request.arg(word);
        }
        request.pack_into(&mut bytes);
    }
    client.write_all(&bytes).unwrap();
    let mut received = Vec::new();
    client.read_to_end(&mut received).unwrap();
    let (mut decoder, mut rest, mut found) = (ReplyDecoder::default(), &received[..], Vec::new());
    while let Some(reply) = decoder.decode(&mut rest).unwrap() {
        found.push(reply);
    }
    assert!(rest.is_empty());
    found
}

fn is_error(reply: &Value) -> bool {
    matches!(reply, Value::Error(_))
}

#[test]
fn the_connection_is_closed_instead_of_a_reply_of_another_length_than_it_states() {
    let directory = TempDir::new().unwrap();
    let running = start(directory.path());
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
                let found = replies(directory.path(), &requests);
                // The end of the connection, or the replies to all requests.
                if found.len() == count {
                    closed += 1;
                    let are_errors = match &found[count - 1] {
                        Value::Array(replies) => replies.iter().all(is_error),
                        reply => is_error(reply),
                    };
                    assert!(are_errors, "{requests:?}: {found:?}");
                } else {
                    assert_eq!(found.len(), count + 2, "{requests:?}: {found:?}");
                    assert_eq!(found[count], Value::Bulk(b"end".to_vec()), "{requests:?}");
                }
            }
        }
    }
    assert!(closed >= 12, "only {closed} connections were closed");
    running.server().end();
    running.wait().unwrap();
}
