//! Tests that the key index stays within its memory limit. The `index-memory` setting stands in for
//! a container's limit.

use aryavarth_keyspace::eviction::machine_limits::BYTES_PER_INDEX_ENTRY;
use aryavarth_testkit::{Connection, Reply, TestServer, eventually};

use crate::embedded::InProcessServer;

/// Number of entries that fit in the index.
const ROOM: u64 = 12_000;
/// Number of elements that each write adds. Together, their records count as 3000 entries towards
/// the index limit.
const ELEMENTS: usize = 1000;
const CACHE: &[(&str, &str)] = &[("maxmemory", "32mb"), ("maxmemory-policy", "allkeys-lru")];

fn start(settings: &[(&str, &str)]) -> (InProcessServer, Connection) {
    let setup =
        TestServer::new().set("durability", "os").set("index-memory", ROOM * BYTES_PER_INDEX_ENTRY);
    let server = InProcessServer::start(setup.set_all(settings));
    let client = server.client();
    (server, client)
}

/// Grows the index by adding `count` elements to the collection `key`, each long enough to need its
/// own record. With `MSET`, writes `count` tiny keys prefixed with `key` instead.
pub fn add_index_entries(client: &mut Connection, command: &str, key: &str, count: usize) -> Reply {
    let element = |number: usize| match command {
        "MSET" => vec![format!("{key}:{number}"), "1".to_owned()],
        "HSET" | "ZADD" => vec![number.to_string(), format!("{number:0250}")],
        _ => vec![format!("{number:0250}")],
    };
    let elements: Vec<String> = (0..count).flat_map(element).collect();
    let mut words = if command == "MSET" { vec![command] } else { vec![command, key] };
    words.extend(elements.iter().map(String::as_str));
    client.query(&words).unwrap()
}

pub fn is_index_full_error(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("OOM ") && text.contains("index-memory"))
}

fn ask(client: &mut Connection, line: &str) -> Reply {
    client.query(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

fn set_room(server: &InProcessServer, client: &mut Connection, entries: u64) {
    let bytes = entries * BYTES_PER_INDEX_ENTRY;
    client.call(&[b"CONFIG", b"SET", b"index-memory", bytes.to_string().as_bytes()]);
    eventually("the limit applies", || {
        server.server().data.index_memory_usage_and_limit().1 == bytes
    });
}

/// Overfills the index by writing `count` lists under a raised limit and then restoring the limit.
fn overfill(server: &InProcessServer, client: &mut Connection, count: usize) {
    set_room(server, client, 100 * ROOM);
    for list in 0..count {
        assert!(!add_index_entries(client, "RPUSH", &format!("list:{list}"), ELEMENTS).has_error());
    }
    set_room(server, client, ROOM);
}

#[test]
fn a_cache_of_short_elements_evicts_long_before_maxmemory() {
    for command in ["RPUSH", "SADD", "HSET", "ZADD", "MSET"] {
        let (server, mut client) = start(CACHE);
        let data = &server.server().data;
        for key in 0..8 {
            let reply = add_index_entries(
                &mut client,
                command,
                &key.to_string(),
                if command == "MSET" { 3 * ELEMENTS } else { ELEMENTS },
            );
            assert!(!reply.has_error(), "{command}: {reply:?}");
            eventually("the index is within its limit", || data.index_entry_count() <= ROOM);
        }
        assert!(data.index_entry_count() > ROOM / 3, "{command}: too much was evicted");
        let newest = if command == "MSET" { "EXISTS 7:0" } else { "EXISTS 7" };
        assert_eq!(ask(&mut client, newest), Reply::Integer(1), "{command}");
    }
}

#[test]
fn deleted_collections_make_room_before_keys_are_evicted() {
    let (server, mut client) = start(CACHE);
    ask(&mut client, "SET oldest 1");
    set_room(&server, &mut client, 100 * ROOM);
    for list in ["a", "b", "c"] {
        add_index_entries(&mut client, "RPUSH", list, 3 * ELEMENTS);
    }
    assert_eq!(ask(&mut client, "DEL a b c"), Reply::Integer(3));
    set_room(&server, &mut client, ROOM);
    eventually("the index is within its limit", || !server.server().data.is_index_full());
    assert_eq!(client.info_field("evicted_keys"), "0");
}

#[test]
fn a_full_index_refuses_what_adds_data_until_keys_are_deleted() {
    let unlimited_cache = [("maxmemory-policy", "allkeys-lru")];
    let nothing_expires = [("maxmemory", "32mb"), ("maxmemory-policy", "volatile-lru")];
    for settings in [&[][..], &[("maxmemory", "32mb")], &unlimited_cache, &nothing_expires] {
        let (mut server, mut client) = start(settings);
        overfill(&server, &mut client, 5);
        eventually("writes are refused", || is_index_full_error(&ask(&mut client, "SET key 1")));
        server.restart();
        let client = &mut server.client();
        eventually("writes are still refused", || is_index_full_error(&ask(client, "SET key 1")));
        let script = client.query(&["EVAL", "return redis.call('SET', 'key', 1)", "0"]).unwrap();
        assert!(is_index_full_error(&script), "{script:?}");
        assert_eq!(ask(client, "LLEN list:0").as_u64(), Some(ELEMENTS as u64));
        assert_eq!(ask(client, "LPOP list:0").as_u64(), Some(0));
        assert_eq!(ask(client, "DEL list:0 list:1 list:2"), Reply::Integer(3));
        eventually("writes resume", || !ask(client, "SET key 1").has_error());
        assert_eq!(client.info_field("evicted_keys"), "0");
    }
}

#[test]
fn pending_entries_cannot_overflow_the_index() {
    let (server, mut client) = start(&[]);
    ask(&mut client, "XGROUP CREATE stream group 0 MKSTREAM");
    let read = "XREADGROUP GROUP group consumer STREAMS stream >";
    overfill(&server, &mut client, 4);
    eventually("writes are refused", || is_index_full_error(&ask(&mut client, "SET key 1")));
    assert!(!ask(&mut client, read).has_error(), "consumers may empty a full server");
    overfill(&server, &mut client, 2);
    eventually("the read is refused", || is_index_full_error(&ask(&mut client, read)));
}

#[test]
fn a_change_stream_does_not_empty_a_cache() {
    let (server, mut client) = start(&[CACHE, &[("changes-keep", "1h")]].concat());
    set_room(&server, &mut client, 400);
    add_index_entries(&mut client, "MSET", "key", 300);
    eventually("the stream fills the index", || {
        (0..50).any(|_| is_index_full_error(&ask(&mut client, "SET hot 1")))
    });
    let keys = ask(&mut client, "DBSIZE").as_u64().unwrap();
    assert!((190..=200).contains(&keys), "{keys} keys");
}

#[test]
fn a_replica_drops_its_old_data_if_the_index_cannot_hold_both() {
    let source =
        InProcessServer::start(TestServer::new().with_free_tcp_port().set("durability", "os"));
    // Use long values, so that the snapshot is loaded in several batches.
    let mut writer = source.client();
    let value = [7; 4000];
    for key in 0..1000 {
        writer.call(&[b"SET", key.to_string().as_bytes(), &value]);
    }
    let (server, mut client) = start(&[]);
    add_index_entries(&mut client, "MSET", "old", 2600);
    set_room(&server, &mut client, 2000);
    ask(&mut client, &format!("REPLICAOF 127.0.0.1 {}", source.port()));
    eventually("the new data is there", || ask(&mut client, "DBSIZE") == Reply::Integer(1000));
}
