//! Tests the results and cost of defragmentation, and its interaction with work that runs between
//! its steps.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_testkit::{quick_or_full, sample};

use super::*;
use crate::ids::Location;
use crate::index::TableNumber;
use crate::reclaim::pin;
use crate::store::Keyspace;
use crate::{Durability, SetOptions};

const SEGMENT: u64 = 256 << 10;

struct Bench {
    disk: SimDisk,
    store: KvStore,
    keyspace: Keyspace,
    gathering: Defragmenter,
    model: BTreeMap<Vec<u8>, Vec<u8>>,
}

fn field(collection: usize, field: usize) -> Vec<u8> {
    format!("{collection:04}:{field}").into_bytes()
}

fn contents(store: &KvStore) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let entries = store.keyspace("elements", Keyspace::ordered()).unwrap().range(..);
    entries.map(Result::unwrap).map(|entry| (entry.key, entry.value)).collect()
}

fn options(segment: u64) -> Options {
    let options = Options::tiny_for_tests().segment_size(segment).durability(Durability::Os);
    options.memory_budget(0).compaction_budget(u64::MAX)
}

impl Bench {
    fn on(disk: SimDisk, options: Options) -> Bench {
        let store = KvStore::open_with("/store", options.disk(Arc::new(disk.clone()))).unwrap();
        let keyspace = store.keyspace("elements", Keyspace::ordered()).unwrap();
        let model = contents(&store);
        Bench { disk, store, keyspace, gathering: Defragmenter::default(), model }
    }

    /// Creates a store whose collections were filled round-robin, so that their records are
    /// interleaved.
    fn filled(options: Options, collections: usize, fields: usize) -> Bench {
        let mut bench = Bench::on(SimDisk::new(), options);
        (0..fields).for_each(|field| bench.grow(collections, field));
        bench
    }

    fn grow(&mut self, collections: usize, number: usize) {
        (0..collections).for_each(|collection| self.set(field(collection, number), 60));
    }

    fn set(&mut self, key: Vec<u8>, length: usize) {
        let value = format!("{:length$}", self.store.last_change().0).into_bytes();
        self.keyspace.set(&key, &value).unwrap();
        self.model.insert(key, value);
    }

    fn step(&mut self, effort: CompactionGoal) -> bool {
        self.gathering.run_background(&self.store.core().compactor, effort).unwrap().is_continue()
    }

    /// Alternates defragmentation and compaction like the maintenance thread, until no work is
    /// left.
    fn defragment_all(&mut self, effort: CompactionGoal) {
        for _ in 0..10_000 {
            let has_more = self.step(effort);
            if self.store.core().compactor.run_background(effort).unwrap().segments == 0
                && !has_more
            {
                return;
            }
        }
        panic!("gathering does not end");
    }

    /// Runs defragmentation until a merge has copied about a third of the records.
    fn merge_partly(&mut self) {
        let segments = Arc::clone(&self.store.contents().segments);
        let originals = || segments.all().iter().map(|it| it.outdated_bytes()).sum::<u64>();
        while originals() * 4 < self.store.stats().log_bytes {
            assert!(self.step(CompactionGoal::Idle));
        }
    }

    fn locations(&self) -> Vec<Location> {
        let guard = pin();
        let state = self.store.contents().keyspace(self.keyspace.number(), &guard).unwrap();
        state.index.locations(TableNumber::all().next().unwrap())
    }

    /// Returns the mean number of segments spanned by a range of `keys` consecutive keys.
    fn segments_of(&self, keys: usize) -> usize {
        let locations = self.locations();
        let slots = |range: &[Location]| BTreeSet::from_iter(range.iter().map(|it| it.slot().0));
        locations.chunks(keys).map(|range| slots(range).len()).sum::<usize>() * keys
            / locations.len()
    }

    /// Returns the number of seeks that a scan of all keys would need.
    fn jumps(&self) -> usize {
        let jumps = |pair: &&[Location]| {
            !(1..=128 / 8).contains(&pair[1].bits().wrapping_sub(pair[0].bits()))
        };
        self.locations().windows(2).filter(jumps).count()
    }

    fn gathered(&self) -> u64 {
        self.store.stats().gathered_bytes
    }

    fn check(&self) {
        assert!(contents(&self.store) == self.model);
        self.store.sync().unwrap();
        assert!(contents(&reread(&self.disk).unwrap()) == self.model);
        let image = self.disk.crashed_image(CrashPlan::LoseUnsynced);
        assert!(contents(&open(&image).unwrap()) == self.model);
    }
}

#[test]
fn interleaved_collections_become_one_run_in_two_passes_with_large_reads() {
    let mut bench = Bench::filled(options(SEGMENT), 60, 300);
    let log = bench.store.stats().log_bytes;
    let mut steps = 0;
    loop {
        bench.disk.evict_pages();
        steps += 1;
        if !bench.step(CompactionGoal::Idle) {
            break;
        }
    }
    // Reading each page separately would take at least 900 reads.
    assert!(bench.disk.cold_reads() < 450, "{} in {steps} steps", bench.disk.cold_reads());
    bench.defragment_all(CompactionGoal::Idle);
    assert!(bench.jumps() <= (log / SEGMENT + 1) as usize, "{}", bench.jumps());
    assert_eq!(bench.gathered(), 2 * log);
    let stats = bench.store.stats();
    assert!(stats.live_bytes == log && stats.stale_bytes < log / 10, "{stats:?}");
    bench.check();
}

#[test]
fn background_defragmentation_never_doubles_the_log() {
    let mut bench = Bench::filled(options(64 << 10), 40, 256);
    let live = bench.store.stats().live_bytes;
    let compactor = Arc::clone(&bench.store.core().compactor);
    let has_ended = (0..1000).any(|_| {
        let step =
            bench.gathering.run_within_garbage_limit(&compactor, CompactionGoal::Idle).unwrap();
        assert!(bench.store.stats().log_bytes < live * 7 / 4);
        compactor.run_background(CompactionGoal::Idle).unwrap().segments == 0 && step.is_break()
    });
    assert!(has_ended && bench.store.stats().log_bytes < live * 11 / 10);
    assert!(bench.segments_of(256) <= 2, "{}", bench.segments_of(256));
    assert!(bench.gathered() < live * 5 / 2);
    bench.check();
}

#[test]
fn a_full_compaction_defragments_more_segments_than_fit_in_one_job() {
    let bench = Bench::filled(options(16 << 10).memory_budget(u64::MAX), 100, 128);
    let before = bench.store.stats();
    assert!(bench.segments_of(128) > 64);
    assert_eq!(bench.store.compact().unwrap().bytes_freed, 0);
    assert!(bench.segments_of(128) <= 5, "{}", bench.segments_of(128));
    assert!(bench.gathered() <= 4 * before.log_bytes, "{}", bench.gathered());
    assert_eq!(bench.store.stats().log_bytes, before.log_bytes);
    assert_eq!(bench.store.compact().unwrap().segments, 0);
    bench.check();
}

#[test]
fn a_trickle_of_writes_to_all_collections_does_not_copy_the_old_records_again() {
    let mut bench = Bench::filled(options(64 << 10), 50, 200);
    bench.defragment_all(CompactionGoal::Idle);
    let before = bench.store.stats();
    for number in 200..260 {
        bench.grow(50, number);
        bench.defragment_all(CompactionGoal::Idle);
    }
    let after = bench.store.stats();
    let added = after.live_bytes - before.live_bytes;
    let written = after.bytes_written - before.bytes_written;
    assert!(written < 7 * added, "{written} for {added}");
    assert!(bench.segments_of(260) <= 5, "{}", bench.segments_of(260));
    bench.check();
}

#[test]
fn defragmentation_skips_cached_sorted_and_large_records() {
    let mut fits = Bench::filled(options(16 << 10).memory_budget(1 << 30), 20, 50);
    let mut in_order = Bench::on(SimDisk::new(), options(16 << 10));
    (0..1000).for_each(|number| in_order.set(field(number, 0), 60));
    let mut long = Bench::on(SimDisk::new(), options(16 << 10));
    (0..100).for_each(|number| long.set(field(number * 37 % 100, 0), 3000));
    for bench in [&mut fits, &mut in_order, &mut long] {
        bench.defragment_all(CompactionGoal::Idle);
        assert_eq!(bench.gathered(), 0);
    }
}

#[test]
fn defragmentation_waits_for_snapshots_retained_changes_and_disk_space() {
    let mut bench = Bench::filled(options(16 << 10).keep_changes(Duration::from_secs(60)), 20, 50);
    assert!(!bench.step(CompactionGoal::Idle));
    bench.disk.advance_clocks(Duration::from_secs(61));
    let snapshot = bench.store.snapshot().unwrap();
    assert!(!bench.step(CompactionGoal::Idle));
    drop(snapshot);
    bench.disk.fill();
    assert!(!bench.step(CompactionGoal::Idle));
    bench.disk.set_capacity(u64::MAX);
    bench.defragment_all(CompactionGoal::Idle);
    assert!(bench.gathered() > 0);
}

#[test]
fn a_restart_during_a_merge_knows_the_stale_originals_and_continues() {
    for has_checkpoint in [false, true] {
        let mut bench = Bench::filled(options(16 << 10), 30, 64);
        let log = bench.store.stats().log_bytes;
        bench.merge_partly();
        if has_checkpoint {
            bench.store.checkpoint().unwrap();
        }
        let image = bench.disk.crashed_image(CrashPlan::LoseUnsynced);
        let mut again = Bench::on(image, options(16 << 10));
        assert_eq!(again.store.stats().live_bytes, log);
        again.defragment_all(CompactionGoal::Idle);
        assert!(again.model == bench.model && again.jumps() < 60, "{}", again.jumps());
        again.check();
    }
}

#[test]
fn originals_do_not_return_when_their_copies_are_removed_or_expire() {
    let mut bench = Bench::filled(options(16 << 10), 30, 64);
    bench.merge_partly();
    let snapshot = bench.store.snapshot().unwrap();
    let before = bench.model.clone();
    for (number, key) in before.keys().enumerate().take(600) {
        let expiring = SetOptions::new().expire_in(Duration::from_secs(1));
        match number % 2 {
            0 => assert!(bench.keyspace.remove(key).unwrap()),
            _ => assert!(bench.keyspace.set_with(key, "soon", expiring).unwrap().is_written()),
        }
        bench.model.remove(key);
    }
    bench.disk.advance_clocks(Duration::from_secs(2));
    bench.store.sweep_expired().unwrap();
    // This compaction rewrites the segments that hold the copied records and the tombstones, but
    // not the segments that hold the original records.
    while bench.store.core().compactor.run_background(CompactionGoal::Full).unwrap().segments > 0 {
        bench.check();
    }
    let kept = snapshot.range(&bench.keyspace, ..).map(Result::unwrap);
    assert!(kept.map(|entry| (entry.key, entry.value)).eq(before));
    drop(snapshot);
    bench.defragment_all(CompactionGoal::Idle);
    bench.check();
}

#[test]
fn writes_and_maintenance_between_the_steps_lose_nothing() {
    for seed in 0..quick_or_full(1, 4) {
        let mut bench = Bench::filled(options(4 << 10), 12, 24);
        let mut random = fastrand::Rng::with_seed(seed);
        let mut below = |end: usize| random.usize(..end);
        for round in 24..150 {
            bench.step(CompactionGoal::Idle);
            let collection = below(12);
            let number = below(round);
            match below(16) {
                0..5 => bench.grow(12, round),
                5..8 => bench.set(field(collection, number), [10, 900, 5000][below(3)]),
                8..11 => {
                    bench.keyspace.remove(field(collection, number)).unwrap();
                    bench.model.remove(&field(collection, number));
                }
                11 => {
                    // Setting a TTL on a large value writes a `Deadline` record that refers to it.
                    let long = bench.model.iter().filter(|(_, value)| value.len() == 5000);
                    for (key, _) in long {
                        bench.keyspace.expire_in(key, Duration::from_secs(round as u64)).unwrap();
                    }
                }
                12 => {
                    let prefix = format!("{collection:04}:1");
                    bench.keyspace.remove_prefix(&prefix).unwrap();
                    bench.model.retain(|key, _| !key.starts_with(prefix.as_bytes()));
                }
                13 => bench.store.checkpoint().unwrap(),
                14 => {
                    _ = bench.store.core().compactor.run_background(CompactionGoal::Full).unwrap()
                }
                _ => bench.check(),
            }
        }
        assert!(bench.gathered() > 0);
        bench.defragment_all(CompactionGoal::Idle);
        bench.check();
    }
}

#[test]
fn a_corrupt_record_stays_in_its_source_and_is_still_reported() {
    let mut bench = Bench::filled(options(16 << 10), 30, 64);
    bench.merge_partly();
    let key = field(29, 33);
    flip(&bench.disk, &bench.model.remove(&key).unwrap());
    bench.defragment_all(CompactionGoal::Idle);
    assert!(bench.keyspace.get(&key).unwrap_err().is_corruption());
    assert_eq!(bench.store.stats().quarantined_segments, 1);
    for (key, value) in &bench.model {
        assert_eq!(bench.keyspace.get(key).unwrap().as_ref(), Some(value));
    }
}

#[test]
fn a_failure_of_any_call_loses_nothing() {
    use crate::disk::sim::Fault;
    let filled = Bench::filled(options(4 << 10), 8, 16);
    filled.store.sync().unwrap();
    let copy = || Bench::on(filled.disk.crashed_image(CrashPlan::LoseUnsynced), options(4 << 10));
    let mut whole = copy();
    let first = whole.disk.device_call_count();
    while whole.step(CompactionGoal::Idle) {}
    assert!(whole.gathered() > whole.store.stats().live_bytes, "there was a merge");
    for call in sample(first + 1..=whole.disk.device_call_count(), 10) {
        for fault in [Fault::DeviceError, Fault::StorageFull] {
            let mut bench = copy();
            bench.disk.fail_at(call, fault);
            let compactor = Arc::clone(&bench.store.core().compactor);
            for _ in 0..2 {
                let mut step = || bench.gathering.run_background(&compactor, CompactionGoal::Idle);
                while step().is_ok_and(|step| step.is_continue()) {}
            }
            let _ = bench.store.compact();
            let image = bench.disk.crashed_image(CrashPlan::LoseUnsynced);
            assert!(contents(&open(&image).unwrap()) == filled.model, "{fault:?} at {call}");
        }
    }
}

#[test]
fn the_maintenance_thread_defragments() {
    let options = options(16 << 10).maintenance(crate::Maintenance::Background);
    let bench = Bench::filled(options, 60, 64);
    aryavarth_testkit::eventually("the records are gathered", || bench.segments_of(64) <= 4);
    assert!(contents(&bench.store) == bench.model);
}
