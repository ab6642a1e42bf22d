//! Tests that a batch becomes visible atomically: once a reader has seen part of it, all later
//! reads see all of it.
//!
//! One thread writes the states 1, 2, 3, … with one batch each. In an even state every key holds
//! the state's number, and in an odd state no key exists. Each read therefore gives a lower bound
//! on the store's current state, and no later read may show an earlier one.

use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth::{
    Durability, EntryId, EntryIndex, KvStore, Maintenance, NewEntry, Options, Payload, ShardId,
    Term, WriteBatch,
};
use aryavarth_testkit::quick_or_full;

const READERS: usize = 3;
const KEYS: usize = 24;

fn key(number: usize) -> String {
    format!("key {number}")
}

fn batch(state: u64) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for number in 0..KEYS {
        match state.is_multiple_of(2) {
            // When a batch writes a key twice, the first operation must never be visible.
            true if number % 5 == 0 => batch.remove(key(number)).set(key(number), text(state)),
            true => batch.set(key(number), text(state)),
            false => batch.remove(key(number)),
        };
    }
    batch
}

fn text(state: u64) -> String {
    state.to_string()
}

/// A lower bound on the store's current state, based on the states that one reader has already
/// seen.
#[derive(Default)]
struct Known {
    earliest: u64,
}

impl Known {
    fn see(&mut self, what: &str, found: Option<u64>) {
        let earliest = self.earliest;
        match found {
            Some(state) => {
                assert!(state >= earliest, "{what}: state {state} after state {earliest} was seen");
                self.earliest = state;
            }
            // Keys are missing only in odd-numbered states, so the store must have reached such a
            // state.
            None => self.earliest |= 1,
        }
    }
}

/// Repeatedly reads all keys in both directions and checks the key count, asserting that the state
/// never goes backwards.
fn read(store: &KvStore, over: &AtomicBool) {
    let mut known = Known::default();
    while !over.load(Ordering::Relaxed) {
        for number in (0..KEYS).chain((0..KEYS).rev()) {
            let value = store.get(key(number)).unwrap();
            let state = value.map(|value| String::from_utf8(value).unwrap().parse().unwrap());
            known.see(&key(number), state);
            if number % 8 == 0 {
                match store.len() {
                    0 => known.see("number of keys", None),
                    all => {
                        assert_eq!(all, KEYS as u64, "a part of a batch is counted");
                        known.earliest += known.earliest % 2;
                    }
                }
            }
        }
    }
}

/// Calls `write` for each successive state while other threads read and compact the store.
fn check(store: &KvStore, states: u64, mut write: impl FnMut(u64, &WriteBatch)) {
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let readers: Vec<_> = (0..READERS).map(|_| scope.spawn(|| read(store, &over))).collect();
        let upkeep = scope.spawn(|| {
            while !over.load(Ordering::Relaxed) {
                store.checkpoint().unwrap();
                store.compact().unwrap();
            }
        });
        for state in 1..=states {
            if readers.iter().any(|reader| reader.is_finished()) {
                break;
            }
            write(state, &batch(state));
        }
        over.store(true, Ordering::Relaxed);
        readers.into_iter().for_each(|reader| reader.join().unwrap());
        upkeep.join().unwrap();
    });
}

fn open(directory: &tempfile::TempDir, durability: Durability) -> KvStore {
    let options = Options::default()
        .durability(durability)
        .maintenance(Maintenance::Background)
        .segment_size(64 << 10)
        .compaction_budget(u64::MAX);
    KvStore::open_with(directory.path(), options).unwrap()
}

#[test]
fn reads_in_a_row_see_whole_batches() {
    let interval = Durability::Interval(std::time::Duration::from_millis(1));
    for (durability, states) in [
        (Durability::Os, quick_or_full(640, 4_000)),
        (interval, quick_or_full(640, 4_000)),
        (Durability::Always, quick_or_full(40, 200)),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let store = open(&directory, durability);
        check(&store, states, |_, batch| _ = store.write(batch).unwrap());
    }
}

#[test]
fn reads_in_a_row_see_whole_batches_that_share_a_sync() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&directory, Durability::Always);
    check(&store, quick_or_full(320, 2_000), |state, batch| {
        store.submit(batch, |written| _ = written.unwrap());
        if state % 32 == 0 {
            store.write(WriteBatch::new().set("other", "x").remove("other")).unwrap();
        }
    });
}

#[test]
fn reads_in_a_row_see_whole_batches_applied_in_a_second_step() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&directory, Durability::Os);
    let mut waiting = Vec::new();
    check(&store, quick_or_full(640, 4_000), |state, batch| {
        waiting.push((batch.clone(), store.append(batch).unwrap()));
        if state % 4 == 0 {
            for (batch, appended) in waiting.drain(..) {
                store.apply(&batch, appended).unwrap();
            }
        }
    });
}

#[test]
fn reads_in_a_row_see_whole_entries_of_a_replicated_log() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(&directory, Durability::Os);
    let log = store.create_replica(ShardId(1)).unwrap();
    check(&store, quick_or_full(640, 4_000), |state, batch| {
        let id = EntryId { term: Term(1), index: EntryIndex(state - 1) };
        log.append(&[NewEntry { id, payload: Payload::Effects(batch) }]).unwrap();
        // Apply several entries in a single call.
        if state % 4 == 0 {
            log.apply(id.index).unwrap();
        }
        if state % 512 == 0 {
            log.purge(id).unwrap();
        }
    });
}
