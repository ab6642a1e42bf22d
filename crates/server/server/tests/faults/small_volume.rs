//! Tests that a server used as a cache never rejects writes on a small volume.

use aryavarth::Durability;
use aryavarth::disk::sim::SimDisk;
use aryavarth_settings::{Bytes, EvictionPolicy};
use aryavarth_testkit::{Connection, sample_in_round};

use crate::machine::SimDiskServer;

const VOLUME: u64 = 32 << 20;
const LENGTH: u64 = 50_000;

/// Writes three times the volume's capacity, and returns the percentage of the volume occupied by
/// the remaining keys.
fn fill(maxmemory: u64, policy: EvictionPolicy) -> u64 {
    let disk = SimDisk::new();
    disk.set_capacity(VOLUME);
    let machine = SimDiskServer::start_with(&disk, |config| {
        (config.durability, config.segment_size) = (Durability::Os, Bytes(VOLUME / 2));
        (config.maxmemory, config.maxmemory_policy) = (Bytes(maxmemory), policy);
    });
    let mut client = Connection::open_unix(machine.socket()).unwrap();
    for key in 0..3 * VOLUME / LENGTH {
        client.call(&[b"SET", key.to_string().as_bytes(), &[7; LENGTH as usize]]);
    }
    client.call(&[b"DBSIZE"]).as_u64().unwrap() * LENGTH * 100 / VOLUME
}

#[test]
fn writers_wait_for_compaction() {
    for policy in sample_in_round([EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysRandom], 2, 1)
    {
        let part = fill(VOLUME / 4 * 3, policy);
        assert!(part >= 70, "{policy:?}: {part} %");
    }
}

#[test]
fn keys_are_evicted_if_maxmemory_exceeds_the_volume() {
    let part = fill(2 * VOLUME, EvictionPolicy::AllKeysLru);
    assert!(part >= 70, "{part} %");
}
