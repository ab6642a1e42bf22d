//! Tests when writers wait for compaction, and that this bounds the size of the log.

use super::*;
use crate::Durability;
use crate::compaction::backpressure::GarbageLevel;
use crate::log::credit::{GarbagePressure, MAX_WAIT};

const SEGMENT: u64 = 16 << 10;
const KEYS: u32 = 1000;

fn filled(disk: &SimDisk, options: Options) -> KvStore {
    let options = options.segment_size(SEGMENT).durability(Durability::Os);
    let store = KvStore::open_with("/store", options.disk(Arc::new(disk.clone()))).unwrap();
    (0..KEYS).for_each(|key| submit(&store, key));
    store
}

/// Writes a key without waiting for backpressure.
fn submit(store: &KvStore, key: u32) {
    store.submit(WriteBatch::new().set(key.to_be_bytes(), [7; 300]), |done| _ = done.unwrap());
}

/// Measures the garbage and updates the backpressure level, as the background threads would.
fn measure(store: &KvStore) -> GarbagePressure {
    let pressure = GarbageLevel::measure(&store.core().compactor).pressure();
    store.contents().segments.credit.set_pressure(pressure);
    pressure
}

fn compact_one(store: &KvStore) {
    measure(store);
    store.core().compactor.run_background(CompactionGoal::Busy).unwrap();
    measure(store);
}

/// Simulates the worst case, in which compaction only runs while the writer is throttled.
#[test]
fn the_log_stays_below_twice_the_live_data_at_any_write_rate() {
    let store = filled(&SimDisk::new(), Options::tiny_for_tests());
    let live = store.stats().live_bytes;
    let mut random = fastrand::Rng::with_seed(1);
    store.contents().segments.credit.grant(0);
    for _ in 0..8 * KEYS {
        submit(&store, random.u32(..KEYS));
        measure(&store);
        if store.is_throttling_writes() {
            compact_one(&store);
            assert!(!store.is_throttling_writes());
        }
        assert!(store.stats().log_bytes < 2 * live);
    }
}

#[test]
fn a_write_of_several_segments_pays_for_all_of_them() {
    let store = filled(&SimDisk::new(), Options::tiny_for_tests());
    let live = store.stats().live_bytes;
    let mut random = fastrand::Rng::with_seed(1);
    store.contents().segments.credit.grant(0);
    for _ in 0..100 {
        (0..KEYS / 10).for_each(|_| submit(&store, random.u32(..KEYS)));
        measure(&store);
        while store.is_throttling_writes() {
            compact_one(&store);
        }
        assert!(store.stats().log_bytes < 2 * live);
    }
}

#[test]
fn writers_continue_after_a_mass_delete_and_beside_a_stuck_compaction() {
    let disk = SimDisk::new();
    let store = filled(&disk, Options::tiny_for_tests());
    (0..KEYS).for_each(|key| assert!(store.remove(key.to_be_bytes()).unwrap()));
    assert_eq!(measure(&store), GarbagePressure::Behind);
    (0..100).for_each(|key| submit(&store, key));
    assert!(!store.is_throttling_writes(), "compaction has not begun");
    for _ in 0..3 {
        compact_one(&store);
        assert!(measure(&store) == GarbagePressure::Behind && !store.is_throttling_writes());
        (0..20).for_each(|key| submit(&store, key));
        assert!(store.is_throttling_writes());
    }
    disk.advance_clocks(MAX_WAIT);
    assert!(!store.is_throttling_writes());
    assert_eq!(store.stats().backpressure_time, MAX_WAIT);
}

#[test]
fn retained_garbage_causes_no_backpressure() {
    let disk = SimDisk::new();
    let minute = Duration::from_secs(60);
    let store = filled(&disk, Options::tiny_for_tests().keep_changes(minute));
    (0..KEYS).for_each(|key| submit(&store, key));
    assert_eq!(measure(&store), GarbagePressure::Low);
    disk.advance_clocks(2 * minute);
    assert_eq!(measure(&store), GarbagePressure::Behind);
}
