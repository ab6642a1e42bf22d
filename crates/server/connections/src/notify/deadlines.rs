//! Tracks the keys that expire soon, so that clients can be notified promptly.
//!
//! The store only notices that a key has expired when it reads the record, which may be much later.
//! While expiration notifications are needed, this module therefore maintains a table of the keys
//! that expire within the next few minutes. Periodic scans fill the table, and committed writes
//! keep it up to date.
//!
//! ```text
//!  a scan of all keys ─┐
//!  committed writes ───┴─▶ keys sorted by deadline ─ checked every 100 ms ─▶ expiration events
//! ```
//!
//! If notifications for hash fields are needed, the table also contains every small hash with
//! expiring fields, however distant their deadlines. Finding them requires reading every small
//! hash, so an initial scan does that. Expired fields of large hashes are reported by the keyspace
//! layer's sweep instead.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth::{
    EntryRef, Keyspace, KeyspaceNumber, KvStore, Operation, ScanPosition, UnixMillis, WriteBatch,
    WriteEffect,
};
use aryavarth_keyspace::databases::Databases;
use aryavarth_topology::CHANGES;
use aryavarth_types::types::ValueType;
use parking_lot::Mutex;

use super::expiry::{ExpirationKind, ExpirySchedule, has_expired_fields};

/// How far into the future a scan collects expiration times, in milliseconds.
const HORIZON: u64 = 600_000;
/// A new scan starts when the table covers fewer than this many milliseconds into the future.
const MIN_HORIZON: u64 = 60_000;
/// Maximum number of keys whose expiration times are tracked. If there are more, those that expire
/// last are left for the next scan to find.
const MAX_KEYS: usize = 1 << 20;
/// Number of keys examined in each step of a scan.
const STEP: usize = 1 << 12;

#[derive(Default)]
pub struct ExpiryTracker {
    is_on: AtomicBool,
    /// Whether the table also tracks the expiring fields of small hashes.
    has_fields: AtomicBool,
    table: Mutex<Table>,
}

/// A key with its keyspace.
pub type QualifiedKey = (KeyspaceNumber, Box<[u8]>);
/// A key, together with whether the key itself or some of its fields expired.
pub type ExpiredKey = (QualifiedKey, ExpirationKind);

#[derive(Default)]
struct Table {
    by_key: BTreeMap<KeyspaceNumber, HashMap<Arc<[u8]>, ExpirySchedule>>,
    /// The tracked keys, ordered by their next expiration time.
    by_time: BTreeSet<(UnixMillis, KeyspaceNumber, Arc<[u8]>)>,
    /// The table contains every key that expires up to this time. Keys that expire later are
    /// omitted, except for hashes with expiring fields.
    known_until: UnixMillis,
    /// Whether a scan is needed to find the keys written before the table was last reset.
    needs_scan: bool,
    /// Whether the table may be missing some hashes with expiring fields.
    misses_fields: bool,
    is_scanning: bool,
    /// Number of times the table has been reset, used to discard the results of a scan that started
    /// before a reset.
    restarts: u64,
    /// The keys written while the current scan step is running, for which the step's results may be
    /// stale. `None` between steps.
    written: Option<HashSet<QualifiedKey>>,
}

/// The parameters of a scan for upcoming expirations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpiryScanPlan {
    /// The latest expiration time that the scan collects.
    until: UnixMillis,
    restarts: u64,
    /// Whether to read every small hash, to find those with fields that expire.
    reads_hashes: bool,
}

impl Table {
    fn insert(&mut self, keyspace: KeyspaceNumber, key: &[u8], expiry: ExpirySchedule) {
        if expiry.next_deadline() > self.known_until && expiry.is_record_deadline() {
            return;
        }
        let key: Arc<[u8]> = key.into();
        self.by_time.insert((expiry.next_deadline(), keyspace, Arc::clone(&key)));
        self.by_key.entry(keyspace).or_default().insert(key, expiry);
        if self.by_time.len() > MAX_KEYS
            && let Some((last, keyspace, key)) = self.by_time.pop_last()
        {
            let removed = self.by_key.entry(keyspace).or_default().remove(&key);
            self.misses_fields |= removed.is_some_and(|expiry| !expiry.is_record_deadline());
            self.known_until = self.known_until.min(last);
        }
    }

    fn has(&self, keyspace: KeyspaceNumber, key: &[u8]) -> bool {
        self.by_key.get(&keyspace).is_some_and(|by_key| by_key.contains_key(key))
    }

    fn remove(&mut self, keyspace: KeyspaceNumber, key: &[u8]) -> Option<ExpirySchedule> {
        let (key, expiry) = self.by_key.get_mut(&keyspace)?.remove_entry(key)?;
        self.by_time.remove(&(expiry.next_deadline(), keyspace, key));
        Some(expiry)
    }
}

impl ExpiryTracker {
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Turns expiration tracking on or off. `track_hash_fields` selects whether the fields of small
    /// hashes are tracked as well.
    pub fn set_enabled(&self, enabled: bool, track_hash_fields: bool, now: UnixMillis) {
        let has_other_fields =
            self.has_fields.swap(track_hash_fields, Ordering::Relaxed) != track_hash_fields;
        if self.is_on.swap(enabled, Ordering::Relaxed) != enabled || has_other_fields {
            self.restart(now);
        }
    }

    /// Returns the time after which hash field expirations are tracked. This is `now` if field
    /// tracking is enabled, and `None` otherwise.
    fn fields_after(&self, now: UnixMillis) -> Option<UnixMillis> {
        self.has_fields.load(Ordering::Relaxed).then_some(now)
    }

    /// Clears the table and schedules a new scan.
    pub fn restart(&self, now: UnixMillis) {
        let mut table = self.table.lock();
        *table = Table {
            known_until: UnixMillis(now.0 + HORIZON),
            needs_scan: true,
            misses_fields: true,
            is_scanning: table.is_scanning,
            restarts: table.restarts + 1,
            ..Table::default()
        };
    }

    /// Updates the table of expiration times from a committed batch. Returns the keys in the batch
    /// that had already expired when they were written, but whose expiration had not been reported
    /// yet.
    pub fn record_batch(&self, batch: &WriteBatch, now: UnixMillis) -> Vec<ExpiredKey> {
        let fields_after = self.fields_after(now);
        let mut table = self.table.lock();
        let mut expired = Vec::new();
        let operations = batch.operations().filter(|it| it.keyspace != CHANGES.number);
        for Operation { keyspace, key, effect } in operations {
            if let Some(expiry) = table.remove(keyspace, key).filter(|it| it.next_deadline() <= now)
            {
                expired.push(((keyspace, key.into()), expiry.advance(now).0));
            }
            if let WriteEffect::Set { value, tag, expires_at } = effect
                && let Some(expiry) =
                    ExpirySchedule::for_record(tag, value, expires_at, fields_after)
            {
                table.insert(keyspace, key, expiry);
            }
            if let Some(written) = &mut table.written {
                written.insert((keyspace, key.into()));
            }
        }
        expired
    }

    /// Takes up to `max_keys` keys that have expired by `now`. A hash stays in the table if it has
    /// other fields that expire later.
    pub fn take_expired(&self, now: UnixMillis, max_keys: usize) -> Vec<ExpiredKey> {
        let mut table = self.table.lock();
        let mut expired = Vec::new();
        while expired.len() < max_keys
            && table.by_time.first().is_some_and(|(deadline, ..)| *deadline <= now)
            && let Some((_, keyspace, key)) = table.by_time.pop_first()
        {
            let expiry = table.by_key.entry(keyspace).or_default().remove(&key);
            let Some((what, later)) = expiry.map(|expiry| expiry.advance(now)) else { continue };
            if let Some(later) = later {
                table.insert(keyspace, &key, later);
            }
            expired.push(((keyspace, (&*key).into()), what));
        }
        expired
    }

    /// Returns whether the table may be incomplete because a scan is pending or running.
    pub fn is_scan_pending(&self) -> bool {
        let table = self.table.lock();
        self.is_enabled() && (table.needs_scan || table.is_scanning)
    }

    /// Begins a scan if one is due.
    pub fn begin_scan(&self, now: UnixMillis) -> Option<ExpiryScanPlan> {
        let mut table = self.table.lock();
        let is_due = table.needs_scan || table.known_until.0 < now.0 + MIN_HORIZON;
        if table.is_scanning || !is_due {
            return None;
        }
        (table.is_scanning, table.needs_scan) = (true, false);
        table.known_until = UnixMillis(now.0 + HORIZON);
        let misses_fields = std::mem::take(&mut table.misses_fields);
        let reads_hashes = misses_fields && self.has_fields.load(Ordering::Relaxed);
        Some(ExpiryScanPlan { until: table.known_until, restarts: table.restarts, reads_hashes })
    }

    fn begin_step(&self) {
        self.table.lock().written = Some(HashSet::new());
    }

    /// Adds the expiration times found by one step of the scan to the tracker's table, skipping
    /// keys that were written during that step.
    fn end_step(&self, order: ExpiryScanPlan, found: Vec<(QualifiedKey, ExpirySchedule)>) {
        let mut table = self.table.lock();
        let written = table.written.take().unwrap_or_default();
        if table.restarts != order.restarts {
            return;
        }
        for (key, expiry) in found {
            if !written.contains(&key) && !table.has(key.0, &key.1) {
                table.insert(key.0, &key.1, expiry);
            }
        }
    }

    fn end_scan(&self) {
        self.table.lock().is_scanning = false;
    }

    /// Scans for keys that expire soon, considering only those accepted by `is_covered`. Calls
    /// `late` for each small hash with fields that have already expired.
    pub fn scan(
        &self,
        (store, databases): (&KvStore, &Databases),
        order: ExpiryScanPlan,
        is_covered: impl Fn(&[u8]) -> bool,
        late: impl Fn(KeyspaceNumber, &[u8]),
    ) {
        for keyspace in databases.all().map(|database| databases.keyspace(database)) {
            let may_find = order.reads_hashes || store.may_have_expiring_keys();
            let mut position = may_find.then_some(ScanPosition::START);
            while let Some(at) = position.filter(|_| self.is_enabled()) {
                self.begin_step();
                // Read the clock again for each step, so that fields that have expired since the
                // scan began are skipped. Their events may already have been published.
                let fields_after = self.fields_after(store.now());
                let (found, next) = find(keyspace, (at, order), fields_after, &is_covered, &late);
                self.end_step(order, found);
                position = next;
            }
        }
        self.end_scan();
    }
}

/// Runs one step of a scan. Returns the expiring keys found and the position of the next step,
/// which is `None` at the end.
fn find(
    keyspace: &Keyspace,
    (at, order): (ScanPosition, ExpiryScanPlan),
    fields_after: Option<UnixMillis>,
    is_covered: impl Fn(&[u8]) -> bool,
    late: impl Fn(KeyspaceNumber, &[u8]),
) -> (Vec<(QualifiedKey, ExpirySchedule)>, Option<ScanPosition>) {
    let mut found = Vec::new();
    let mut add = |entry: EntryRef<'_>| {
        let EntryRef { key, value, tag, expires_at, .. } = entry;
        if fields_after.is_some_and(|now| has_expired_fields(tag, value, now)) {
            late(keyspace.number(), key);
        }
        if let Some(expiry) = ExpirySchedule::for_record(tag, value, expires_at, fields_after) {
            found.push(((keyspace.number(), key.into()), expiry));
        }
    };
    // Errors from the scans below are ignored, because a scan fails only when the store is closed.
    if order.reads_hashes {
        let is_small_hash = |tag| tag == ValueType::Hash.tag();
        let next = keyspace.scan_expiring_or_tagged(at, STEP, is_small_hash, |entry| {
            if is_covered(entry.key) {
                add(entry);
            }
        });
        return (found, next.ok().flatten());
    }
    let mut keys = Vec::new();
    let next = keyspace.scan_deadlines(at, STEP, |key, deadline| {
        if deadline <= order.until && is_covered(key) {
            keys.push(key.to_vec());
        }
    });
    for key in &keys {
        // Ignore corrupt records here, because clients that read the key will get the error.
        let _ = keyspace.reader().read(key, &mut add);
    }
    (found, next.ok().flatten())
}

#[cfg(test)]
mod tests {
    use aryavarth::ValueTag;
    use aryavarth_types::hash::Hash;
    use aryavarth_types::types::Collection;

    use super::*;

    const NOW: UnixMillis = UnixMillis(1_000_000);

    fn at(millis: u64) -> UnixMillis {
        UnixMillis(NOW.0 + millis)
    }

    fn write(
        deadlines: &ExpiryTracker,
        key: &str,
        effect: WriteEffect<'_>,
        now: UnixMillis,
    ) -> usize {
        let mut batch = WriteBatch::new();
        batch.push(key.as_bytes(), effect);
        deadlines.record_batch(&batch, now).len()
    }

    fn set(deadline: Option<UnixMillis>) -> WriteEffect<'static> {
        WriteEffect::Set { value: b"", tag: ValueTag::PLAIN, expires_at: deadline }
    }

    fn found(key: &str, deadline: UnixMillis) -> (QualifiedKey, ExpirySchedule) {
        let expiry = ExpirySchedule::for_record(ValueTag::PLAIN, b"", Some(deadline), None);
        ((KeyspaceNumber::DEFAULT, key.as_bytes().into()), expiry.unwrap())
    }

    fn expired(deadlines: &ExpiryTracker, now: UnixMillis) -> Vec<String> {
        let keys = deadlines.take_expired(now, usize::MAX);
        keys.iter().map(|((_, key), _)| String::from_utf8_lossy(key).into_owned()).collect()
    }

    #[test]
    fn each_expired_key_is_reported_once() {
        let deadlines = ExpiryTracker::default();
        deadlines.set_enabled(true, false, NOW);
        assert_eq!(deadlines.begin_scan(NOW).unwrap().until, at(HORIZON));
        assert_eq!(deadlines.begin_scan(NOW), None, "one is running");
        deadlines.end_scan();
        assert_eq!(deadlines.begin_scan(NOW), None, "enough is known");
        for (key, deadline) in [("a", at(10)), ("b", at(20)), ("c", at(20)), ("d", at(HORIZON + 1))]
        {
            write(&deadlines, key, set(Some(deadline)), NOW);
        }
        write(&deadlines, "c", set(None), NOW);
        assert!(expired(&deadlines, at(9)).is_empty());
        assert_eq!(expired(&deadlines, at(10)), ["a"]);
        // Key `b` expired before this overwrite, so the write reports its expiration.
        assert_eq!(write(&deadlines, "b", set(None), at(30)), 1);
        assert!(expired(&deadlines, at(HORIZON * 2)).is_empty());
    }

    #[test]
    fn a_scan_does_not_override_concurrent_writes() {
        let deadlines = ExpiryTracker::default();
        deadlines.set_enabled(true, false, NOW);
        let order = deadlines.begin_scan(NOW).unwrap();
        deadlines.begin_step();
        write(&deadlines, "removed", WriteEffect::Remove, NOW);
        let both = ["removed", "kept"].map(|key| found(key, at(5)));
        deadlines.end_step(order, both.into());
        deadlines.end_scan();
        assert_eq!(expired(&deadlines, at(5)), ["kept"]);
        // Simulate a leadership change during the scan, which makes its results stale.
        deadlines.restart(NOW);
        deadlines.end_step(order, vec![found("outdated", at(9))]);
        assert!(expired(&deadlines, at(9)).is_empty());
    }

    #[test]
    fn a_hash_is_known_until_its_last_field_has_expired() {
        let mut hash = Hash::default();
        let mut value = Vec::new();
        for (name, deadline) in [("lasts", None), ("soon", Some(at(5))), ("late", Some(at(9)))] {
            hash.set(name.as_bytes(), b"x", deadline);
        }
        hash.set(b"latest", b"x", Some(at(HORIZON * 2)));
        hash.encode(&mut value);
        let set = WriteEffect::Set { value: &value, tag: ValueType::Hash.tag(), expires_at: None };
        let deadlines = ExpiryTracker::default();
        deadlines.set_enabled(true, false, NOW);
        assert!(!deadlines.begin_scan(NOW).unwrap().reads_hashes);
        write(&deadlines, "h", set, NOW);
        assert!(expired(&deadlines, at(HORIZON * 2)).is_empty(), "fields do not matter");
        deadlines.set_enabled(true, true, NOW);
        deadlines.end_scan();
        assert!(deadlines.begin_scan(NOW).unwrap().reads_hashes);
        write(&deadlines, "h", set, NOW);
        assert!(expired(&deadlines, at(4)).is_empty());
        assert_eq!(expired(&deadlines, at(9)), ["h"], "two fields have expired");
        assert!(expired(&deadlines, at(HORIZON)).is_empty());
        assert_eq!(expired(&deadlines, at(HORIZON * 2)), ["h"]);
        assert!(deadlines.table.lock().by_time.is_empty());
    }
}
