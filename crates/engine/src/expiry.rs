//! Removes expired keys from the index, so that they no longer count toward the number of keys.
//!
//! Removal writes nothing to the log, because the expired record acts as its own tombstone until
//! compaction drops it. Reads do not depend on removal either, because they check each record's
//! expiry time.
//!
//! Two mechanisms find expired keys. [`soon`] tracks keys with near deadlines, which are removed
//! about 100 ms after they expire. A background *sweep* over all keyspaces picks up keys with later
//! deadlines, and any that `soon` has missed. One pass of the sweep is spread over many maintenance
//! rounds, and is skipped if no segment contains an expiring record.

mod soon;
mod watcher;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::ids::{KeyspaceNumber, Location, UnixMillis};
use crate::index::TableNumber;
use crate::keyspaces::key_index::KeyIndex;
use crate::keyspaces::{KeyspaceState, blind};
use crate::log::Segments;
use crate::log::commit::RecordIndexUpdate;
use crate::reclaim::{Guard, pin};
use crate::store::changes::meter::MeterReporter;
use crate::store::contents::StoreContents;

#[cfg(feature = "server")]
pub use soon::ExpiredKeyRemovalMode;
pub use soon::{ExpiringKey, ExpirySchedule};
#[cfg(feature = "server")]
pub use watcher::DeadlineWatcher;
use watcher::{DeadlineNotifier, SweepPeriod};

/// Number of index parts swept per round, where a part is one hash table or a run of ordered keys.
/// Sweeping the default keyspace takes 64 rounds, and sweeping any other hashed keyspace takes one.
const PARTS_PER_ROUND: usize = 64;
/// Number of keys of an ordered keyspace that are swept as one part.
const KEYS_IN_PART: usize = 1024;
/// Minimum number of keys visited per round in the first pass, so that a small store is swept
/// completely right after startup.
const FIRST_PASS_KEYS_PER_ROUND: usize = 1 << 13;
/// Maximum number of expired keys removed in one step, which bounds how long writers may have to
/// wait.
const MAX_REMOVALS_PER_STEP: usize = 1 << 12;

/// Removes expired keys from the indexes.
pub struct Expirer {
    contents: Arc<StoreContents>,
    /// The keys whose deadlines are near.
    pub soon: ExpirySchedule,
    pub watching: DeadlineNotifier,
    /// Number of expired keys removed since the store was opened.
    pub removed: AtomicU64,
}

/// The position of the incremental scan for expired keys.
#[derive(Debug)]
pub struct ExpirySweep {
    keyspace: KeyspaceNumber,
    /// The next table to sweep in a hashed keyspace, or the rank of the next key in an ordered one.
    next: u64,
    pass: Pass,
    /// The sweep period in which the current pass over the keys began. A period is the interval
    /// between two `DeadlineWatcher::swept` notifications.
    began_in: SweepPeriod,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pass {
    First,
    Later,
}

impl Default for ExpirySweep {
    fn default() -> ExpirySweep {
        ExpirySweep {
            keyspace: KeyspaceNumber::DEFAULT,
            next: 0,
            pass: Pass::First,
            began_in: SweepPeriod::default(),
        }
    }
}

impl ExpirySweep {
    /// Runs one round of the sweep, stopping early if the pass is complete.
    pub fn step(&mut self, expirer: &Expirer) {
        if expirer.soon.is_paused() || !has_expiring_records(&expirer.contents.segments) {
            return;
        }
        let keyspaces = expirer.contents.keyspaces.all();
        let mut parts = 0;
        let mut keys = 0;
        while parts < PARTS_PER_ROUND
            || (self.pass == Pass::First && keys < FIRST_PASS_KEYS_PER_ROUND)
        {
            parts += 1;
            // The keyspace may have been dropped since the last round.
            let next = keyspaces.partition_point(|keyspace| keyspace.number < self.keyspace);
            let Some(keyspace) = keyspaces.get(next) else {
                expirer.watching.notify_sweep_finished(self.began_in);
                let began_in = expirer.watching.period();
                *self = ExpirySweep { pass: Pass::Later, began_in, ..ExpirySweep::default() };
                return;
            };
            if keyspace.number != self.keyspace {
                (self.keyspace, self.next) = (keyspace.number, 0);
            }
            let swept = expirer.sweep_part(keyspace, self.next);
            keys += swept.visited;
            match swept.next {
                Some(next) => self.next = next,
                None => (self.keyspace, self.next) = (KeyspaceNumber(self.keyspace.0 + 1), 0),
            }
        }
    }
}

impl Expirer {
    pub fn new(contents: Arc<StoreContents>, buffer_size: u64) -> Expirer {
        Expirer {
            contents,
            soon: ExpirySchedule::with_memory_limit(buffer_size),
            watching: DeadlineNotifier::default(),
            removed: AtomicU64::new(0),
        }
    }

    /// Reports a newly written deadline to the watcher, and schedules the key's removal if the
    /// deadline is near.
    #[inline]
    pub fn record_deadline(&self, key: &[u8], change: &RecordIndexUpdate, deadline: UnixMillis) {
        self.watching.report_deadline(key, deadline);
        if !self.soon.is_within_horizon(deadline) {
            return;
        }
        let keyspace = change.keyspace;
        let guard = pin();
        let key =
            match self.contents.keyspaces.get(keyspace, &guard).map(|keyspace| &keyspace.index) {
                Some(KeyIndex::Hashed(_)) => ExpiringKey::Hashed {
                    keyspace,
                    table: change.hash.table(),
                    tag: change.hash.tag(),
                },
                Some(KeyIndex::Ordered(_)) => {
                    ExpiringKey::Ordered { keyspace, location: change.location }
                }
                None => return,
            };
        self.soon.schedule_removal(deadline, key);
    }

    /// Removes the scheduled keys whose deadlines have passed.
    pub fn remove_due_keys(&self) {
        if self.soon.is_paused() {
            return;
        }
        let due =
            self.soon.take_due_keys(self.contents.segments.clock.now(), MAX_REMOVALS_PER_STEP);
        let guard = pin();
        for key in due {
            let (ExpiringKey::Hashed { keyspace, .. } | ExpiringKey::Ordered { keyspace, .. }) =
                key;
            let Some(keyspace) = self.contents.keyspaces.get(keyspace, &guard) else { continue };
            match (key, &keyspace.index) {
                (ExpiringKey::Hashed { table, tag, .. }, KeyIndex::Hashed(index)) => {
                    for location in index.locations(&guard, table, tag) {
                        self.visit(keyspace, location, &guard);
                    }
                }
                (ExpiringKey::Ordered { location, .. }, KeyIndex::Ordered(_)) => {
                    self.visit(keyspace, location, &guard);
                }
                // The keyspace was dropped, and its number has been reused for a keyspace with a
                // different kind of index.
                _ => {}
            }
        }
    }

    /// Removes all expired keys from the index, and returns how many there were.
    pub fn sweep_all(&self) -> u64 {
        // Ignore corruption here, because it is reported when the affected key is read.
        let _ = blind::verify_all_blind_writes(&self.contents.segments, &self.contents.keyspaces);
        if !has_expiring_records(&self.contents.segments) {
            return 0;
        }
        let began_in = self.watching.period();
        let keyspaces = self.contents.keyspaces.all();
        let sweep = |keyspace: &Arc<KeyspaceState>| -> u64 {
            let mut removed = 0;
            let mut next = Some(0);
            while let Some(part) = next {
                let swept = self.sweep_part(keyspace, part);
                (removed, next) = (removed + swept.removed, swept.next);
            }
            removed
        };
        let removed = keyspaces.iter().map(sweep).sum();
        self.watching.notify_sweep_finished(began_in);
        removed
    }

    /// Removes the expired keys in one part of an index, and schedules those that expire soon.
    fn sweep_part(&self, keyspace: &KeyspaceState, part: u64) -> Swept {
        let guard = pin();
        let number = keyspace.number;
        let mut swept = Swept::default();
        match &keyspace.index {
            KeyIndex::Hashed(index) => {
                let Some(table) = TableNumber::new(part as usize) else { return swept };
                for entry in index.entries(table) {
                    let key = ExpiringKey::Hashed { keyspace: number, table, tag: entry.tag() };
                    swept.visit(self, keyspace, (key, entry.location()), &guard);
                }
                let next = index.table_after(table).filter(|_| index.len() > 0);
                swept.next = next.map(|table| table.get() as u64);
            }
            KeyIndex::Ordered(tree) => {
                let view = tree.view(&guard);
                for location in view.cursor_at_rank(part).take(KEYS_IN_PART) {
                    let key = ExpiringKey::Ordered { keyspace: number, location };
                    swept.visit(self, keyspace, (key, location), &guard);
                }
                let end = part + KEYS_IN_PART as u64;
                // Removing keys has lowered the ranks of all later keys.
                swept.next = (end < view.len()).then_some(end - swept.removed);
            }
        }
        swept
    }

    /// Removes a key from the index if the record at `location` is its newest one and has expired.
    fn visit(&self, keyspace: &KeyspaceState, location: Location, guard: &Guard) -> Visited {
        let Some(segment) = self.contents.segments.get(location, guard) else {
            return Visited::Lasting;
        };
        if segment.usage().expiring == 0 {
            return Visited::Lasting;
        }
        // Ignore corruption here, because it is reported when the affected key is read.
        let read = segment.with_record(guard, location.offset(), |header, record| {
            if let Some(deadline) = record.expires_at {
                self.watching.report_deadline(record.key, deadline);
            }
            let expired = self.contents.is_expired(record.expires_at).then(|| record.key.to_vec());
            (header.record_length(), record.expires_at, expired)
        });
        let Ok((length, Some(expires_at), expired)) = read else { return Visited::Lasting };
        let Some(key) = expired else { return Visited::Expires(expires_at) };
        if !MeterReporter(&self.contents).remove_expired_key(
            keyspace,
            (self.contents.hash(&key), &key),
            location,
            guard,
        ) {
            return Visited::Lasting;
        }
        segment.add_stale_bytes(length);
        self.contents.mark_value_stale(guard, location);
        self.removed.fetch_add(1, Ordering::Relaxed);
        Visited::Removed
    }
}

/// The result of sweeping one part of an index.
#[derive(Default)]
struct Swept {
    /// Number of keys examined.
    visited: usize,
    /// Number of expired keys removed.
    removed: u64,
    /// The next part to sweep, or `None` at the end of the keyspace.
    next: Option<u64>,
}

impl Swept {
    /// Removes a key if it has expired, or schedules its removal if it expires soon.
    fn visit(
        &mut self,
        expirer: &Expirer,
        keyspace: &KeyspaceState,
        (key, location): (ExpiringKey, Location),
        guard: &Guard,
    ) {
        self.visited += 1;
        match expirer.visit(keyspace, location, guard) {
            Visited::Removed => self.removed += 1,
            Visited::Expires(deadline) => expirer.soon.schedule_removal(deadline, key),
            Visited::Lasting => {}
        }
    }
}

/// The result of checking whether a key has expired.
enum Visited {
    /// The key had expired, and was removed.
    Removed,
    Expires(UnixMillis),
    /// The key does not expire, or its record cannot be read.
    Lasting,
}

/// Saves the expiry clock in the manifest, so that expired keys stay expired even if the process is
/// killed and the wall clock is set back.
pub fn persist_clock(segments: &Segments) {
    if has_expiring_records(segments) && segments.clock.advance_manifest_time() {
        // The error can be ignored. If the disk is full, the save is retried in the next round. Any
        // other failure makes the store stop accepting writes, so the next write reports it.
        let _ = segments.save_manifest();
    }
}

/// Returns whether any live record may have an expiry time.
pub fn has_expiring_records(segments: &Segments) -> bool {
    segments.all().iter().any(|segment| segment.usage().expiring > 0)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use aryavarth_testkit::eventually;

    use crate::disk::sim::SimDisk;
    use crate::{Keyspace, KvStore, Maintenance, Options, UnixMillis, WriteBatch};

    fn open(disk: &SimDisk, maintenance: Maintenance) -> KvStore {
        let options = Options::default().maintenance(maintenance).disk(Arc::new(disk.clone()));
        KvStore::open_with("/store", options).unwrap()
    }

    /// Writes one persistent key and 1000 keys that expire at `deadline`.
    fn fill(keyspace: &Keyspace, deadline: UnixMillis) {
        let mut batch = WriteBatch::new();
        batch.set("lasting", "");
        for number in 0..1000 {
            batch.set_expiring(format!("key{number}"), "", deadline);
        }
        keyspace.write(&batch).unwrap();
    }

    #[test]
    fn keys_leave_the_count_soon_after_they_expire() {
        let disk = SimDisk::new();
        let store = open(&disk, Maintenance::Background);
        fill(&store, UnixMillis(store.now().0 + 300));
        disk.advance_clocks(Duration::from_millis(400));
        eventually("the keys are removed", || store.len() == 1);
    }

    #[test]
    fn keys_that_expire_soon_are_removed_without_a_sweep() {
        let disk = SimDisk::new();
        let store = open(&disk, Maintenance::Manual);
        let ordered = store.keyspace("ordered", Keyspace::ordered()).unwrap();
        // Call this once beforehand, because keys that expire soon are only tracked after the first
        // call.
        store.core().expirer.remove_due_keys();
        for keyspace in [&*store, &ordered] {
            fill(keyspace, UnixMillis(store.now().0 + 300));
            assert_eq!(keyspace.len(), 1001);
            disk.advance_clocks(Duration::from_millis(400));
            store.core().expirer.remove_due_keys();
            assert_eq!(keyspace.len(), 1);
        }
    }
}
