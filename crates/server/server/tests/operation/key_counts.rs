//! Tests that key counts are exact even when keys with colliding hashes are written blindly, that
//! is, without reading the existing record.
//!
//! A blind write overwrites the index entry of any other key with the same hash. The index
//! therefore has too few entries until the store detects the collision. To provoke this, these
//! stores use only 16 distinct hashes, and no page of the log is in memory when a key is written.

use std::sync::Arc;

use aryavarth::disk::sim::SimDisk;
use aryavarth::{KvStore, Options};
use aryavarth_node::StartupMode;
use aryavarth_server::start_node_with_disk;
use aryavarth_testkit::{Connection, Reply, TestServer, eventually, free_port};
use aryavarth_topology::{Database, ReplicationFactor, ShardCount, Sharding};

use crate::embedded::InProcessServer;

const KEYS: u64 = 12;
/// The hash slot of the tag `{a}`, which all keys in these tests share.
const SLOT: &str = "15495";

/// A function that queries the server's key count in one particular way.
type Count = fn(&mut Connection) -> u64;

fn start(setup: TestServer, start: StartupMode) -> (InProcessServer, SimDisk) {
    let disk = SimDisk::new();
    let options = Options::default().disk(Arc::new(disk.clone())).with_colliding_hashes();
    KvStore::open_with(setup.store_path(), options).unwrap().close().unwrap();
    std::fs::create_dir_all(setup.store_path()).unwrap();
    let server =
        InProcessServer::start_with_launcher(setup.set("memory-budget", 1), |config, sources| {
            start_node_with_disk(Arc::new(disk.clone()), config, sources, start)
        });
    eventually("the server accepts writes", || {
        !server.client().query(&["SET", "{a}", "value"]).unwrap().has_error()
    });
    eventually("the log exceeds the memory", || server.server().data.is_larger_than_memory());
    (server, disk)
}

fn start_node(mode: &str, shards: Sharding) -> (InProcessServer, SimDisk) {
    let setup = TestServer::new()
        .set_all(&[(mode, "yes"), ("cluster-timeout", "10s")])
        .set("announce-address", "node-1.example:7001")
        .set("peer-address", format!("127.0.0.1:{}", free_port("127.0.0.1")));
    start(setup, StartupMode::Found { shards, factor: ReplicationFactor::Three })
}

/// For each counting method, writes new keys one at a time and checks the count after every write.
fn check((server, disk): (InProcessServer, SimDisk), counts: &[(&str, Count)]) {
    let mut client = server.client();
    let keyspace = server.server().data.databases().keyspace(Database::FIRST);
    let mut wrong = Vec::new();
    for (name, count) in counts {
        client.call(&[b"FLUSHALL"]);
        let mut blind_writes = 0;
        for written in 1..=KEYS {
            disk.evict_pages();
            client.call(&[b"SET", format!("{{a}}{written}").as_bytes(), &[b'x'; 10_000]]);
            blind_writes += u64::from(keyspace.len_requires_disk_read());
            let counted = count(&mut client);
            if counted != written {
                wrong.push(format!("{name} counts {counted} of {written} keys"));
            }
        }
        assert!(blind_writes > 0, "no write was blind before {name}");
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

fn dbsize(client: &mut Connection) -> u64 {
    client.call(&[b"DBSIZE"]).as_u64().unwrap()
}

fn dbsize_in_transaction(client: &mut Connection) -> u64 {
    client.call(&[b"MULTI"]);
    client.call(&[b"DBSIZE"]);
    let Reply::Array(replies) = client.call(&[b"EXEC"]) else { panic!("EXEC has no array") };
    replies[0].as_u64().unwrap()
}

fn dbsize_in_script(client: &mut Connection) -> u64 {
    client.call(&[b"EVAL", b"return redis.call('DBSIZE')", b"0"]).as_u64().unwrap()
}

fn keys_in_info(client: &mut Connection, request: &[&[u8]]) -> u64 {
    let Reply::Bulk(text) = client.call(request) else { panic!("INFO has no string") };
    let text = String::from_utf8(text).unwrap();
    let Some((_, counts)) = text.split_once("db0:keys=") else { return 0 };
    counts.split_once(",expires=0,").unwrap().0.parse().unwrap()
}

const EVERYWHERE: [(&str, Count); 5] = [
    ("DBSIZE", dbsize),
    ("DBSIZE in a transaction", dbsize_in_transaction),
    ("DBSIZE in a script", dbsize_in_script),
    ("INFO keyspace", |client| keys_in_info(client, &[b"INFO", b"keyspace"])),
    ("INFO cpu keyspace", |client| keys_in_info(client, &[b"INFO", b"cpu", b"keyspace"])),
];

#[test]
fn a_single_server_counts_colliding_keys() {
    check(start(TestServer::new(), StartupMode::Resume), &EVERYWHERE);
}

#[test]
fn a_replicated_server_counts_colliding_keys() {
    check(start_node("replicated", Sharding::DEFAULT), &EVERYWHERE);
}

#[test]
fn a_sharded_cluster_counts_colliding_keys() {
    let in_slot: Count =
        |client| client.call(&[b"CLUSTER", b"COUNTKEYSINSLOT", SLOT.as_bytes()]).as_u64().unwrap();
    let counts = [&EVERYWHERE[..], &[("CLUSTER COUNTKEYSINSLOT", in_slot)]].concat();
    check(start_node("cluster", Sharding::Fixed(ShardCount::new(1).unwrap())), &counts);
}
