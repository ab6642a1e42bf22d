//! The keys that expire soon, so that clients are notified of each in time.
//!
//! ```text
//!  a scan of all keys ─┐
//!  committed writes ───┴─▶ keys by deadline, for the next minutes ─ every 100 ms ─▶ expired
//! ```
//!
//! The store itself only finds out that a key has expired when it reads its record, which may be
//! much later. This table exists only while somebody wants to know.
//!
//! If clients want to know of expired fields, the table also contains the small hashes with such
//! fields, whatever their deadlines: only a scan that reads every small hash finds them, so there is
//! one at the beginning. The sweep of `data` notifies clients of the fields of large hashes.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth::{
    Effect, EntryRef, Keyspace, KeyspaceNumber, KvStore, Operation, ScanPosition, UnixMillis,
    WriteBatch,
};
use aryavarth_keyspace::databases::Databases;
use aryavarth_topology::CHANGES;
use aryavarth_types::types::ValueType;
use parking_lot::Mutex;

use super::expiry::{Expired, Expiry, has_expired_fields};

/// How far ahead deadlines are known after a scan, in milliseconds.
const HORIZON: u64 = 600_000;
/// How far ahead they must be known. Otherwise the next scan begins.
const LEAST_KNOWN: u64 = 60_000;
/// Maximum number of keys in the table. Those that expire last are left to the next scan.
const MAX_KEYS: usize = 1 << 20;
/// Keys of one step of a scan.
const STEP: usize = 1 << 12;

#[derive(Default)]
pub struct Deadlines {
    is_on: AtomicBool,
    /// Whether the table contains fields of small hashes.
    has_fields: AtomicBool,
    table: Mutex<Table>,
}

/// A key with its keyspace.
pub type KeyOfKeyspace = (KeyspaceNumber, Box<[u8]>);
/// A key that has expired, or whose fields have.
pub type ExpiredKey = (KeyOfKeyspace, Expired);

#[derive(Default)]
struct Table {
    by_key: BTreeMap<KeyspaceNumber, HashMap<Arc<[u8]>, Expiry>>,
    /// The next moment of each key.
    by_time: BTreeSet<(UnixMillis, KeyspaceNumber, Arc<[u8]>)>,
    /// Keys with a later deadline are not in the table, except for hashes with fields that expire.
    known_until: UnixMillis,
    /// Whether the keys that were written before the table began are unknown.
    needs_scan: bool,
    /// Whether hashes with fields that expire may be missing.
    misses_fields: bool,
    is_scanning: bool,
    /// Number of restarts. What an older scan finds is outdated.
    restarts: u64,
    /// While a step of the scan runs: keys that were written meanwhile. What the step finds of them
    /// may be outdated.
    written: Option<HashSet<KeyOfKeyspace>>,
}

/// What a scan has to find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanOrder {
    /// The latest deadline.
    until: UnixMillis,
    restarts: u64,
    /// Whether to read every small hash, to find those with fields that expire.
    reads_hashes: bool,
}

impl Table {
    fn insert(&mut self, keyspace: KeyspaceNumber, key: &[u8], expiry: Expiry) {
        if expiry.next() > self.known_until && expiry.is_of_record() {
            return;
        }
        let key: Arc<[u8]> = key.into();
        self.by_time.insert((expiry.next(), keyspace, Arc::clone(&key)));
        self.by_key.entry(keyspace).or_default().insert(key, expiry);
        if self.by_time.len() > MAX_KEYS
            && let Some((last, keyspace, key)) = self.by_time.pop_last()
        {
            let removed = self.by_key.entry(keyspace).or_default().remove(&key);
            self.misses_fields |= removed.is_some_and(|expiry| !expiry.is_of_record());
            self.known_until = self.known_until.min(last);
        }
    }

    fn has(&self, keyspace: KeyspaceNumber, key: &[u8]) -> bool {
        self.by_key.get(&keyspace).is_some_and(|by_key| by_key.contains_key(key))
    }

    fn remove(&mut self, keyspace: KeyspaceNumber, key: &[u8]) -> Option<Expiry> {
        let (key, expiry) = self.by_key.get_mut(&keyspace)?.remove_entry(key)?;
        self.by_time.remove(&(expiry.next(), keyspace, key));
        Some(expiry)
    }
}

impl Deadlines {
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// `fields` is whether the fields of small hashes matter, too.
    pub fn switch(&self, on: bool, fields: bool, now: UnixMillis) {
        let has_other_fields = self.has_fields.swap(fields, Ordering::Relaxed) != fields;
        if self.is_on.swap(on, Ordering::Relaxed) != on || has_other_fields {
            self.restart(now);
        }
    }

    /// `now`, after which fields matter. `None` if they do not matter at all.
    fn fields_after(&self, now: UnixMillis) -> Option<UnixMillis> {
        self.has_fields.load(Ordering::Relaxed).then_some(now)
    }

    /// Forgets all keys. The next scan begins soon.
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

    /// Records the deadlines of committed writes. Returns the keys that had expired before.
    pub fn note(&self, batch: &WriteBatch, now: UnixMillis) -> Vec<ExpiredKey> {
        let fields_after = self.fields_after(now);
        let mut table = self.table.lock();
        let mut expired = Vec::new();
        let operations = batch.operations().filter(|it| it.keyspace != CHANGES.number);
        for Operation { keyspace, key, effect } in operations {
            if let Some(expiry) = table.remove(keyspace, key).filter(|it| it.next() <= now) {
                expired.push(((keyspace, key.into()), expiry.advance(now).0));
            }
            if let Effect::Set { value, tag, expires_at } = effect
                && let Some(expiry) = Expiry::of(tag, value, expires_at, fields_after)
            {
                table.insert(keyspace, key, expiry);
            }
            if let Some(written) = &mut table.written {
                written.insert((keyspace, key.into()));
            }
        }
        expired
    }

    /// Takes up to `most` keys that have expired by now. Hashes whose fields have expired remain for
    /// later fields.
    pub fn take_expired(&self, now: UnixMillis, most: usize) -> Vec<ExpiredKey> {
        let mut table = self.table.lock();
        let mut expired = Vec::new();
        while expired.len() < most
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

    /// Whether keys may be missing until a scan has ended.
    pub fn awaits_scan(&self) -> bool {
        let table = self.table.lock();
        self.is_on() && (table.needs_scan || table.is_scanning)
    }

    /// Begins a scan if one is due.
    pub fn begin_scan(&self, now: UnixMillis) -> Option<ScanOrder> {
        let mut table = self.table.lock();
        let is_due = table.needs_scan || table.known_until.0 < now.0 + LEAST_KNOWN;
        if table.is_scanning || !is_due {
            return None;
        }
        (table.is_scanning, table.needs_scan) = (true, false);
        table.known_until = UnixMillis(now.0 + HORIZON);
        let misses_fields = std::mem::take(&mut table.misses_fields);
        let reads_hashes = misses_fields && self.has_fields.load(Ordering::Relaxed);
        Some(ScanOrder { until: table.known_until, restarts: table.restarts, reads_hashes })
    }

    fn begin_step(&self) {
        self.table.lock().written = Some(HashSet::new());
    }

    /// Adds what a step has found.
    fn end_step(&self, order: ScanOrder, found: Vec<(KeyOfKeyspace, Expiry)>) {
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

    /// Looks for keys that expire soon, among those that `is_covered` chooses. `late` gets the small
    /// hashes with fields that have expired already.
    pub fn scan(
        &self,
        (store, databases): (&KvStore, &Databases),
        order: ScanOrder,
        is_covered: impl Fn(&[u8]) -> bool,
        late: impl Fn(KeyspaceNumber, &[u8]),
    ) {
        for keyspace in databases.all().map(|database| databases.keyspace(database)) {
            let may_find = order.reads_hashes || store.may_expire();
            let mut position = may_find.then_some(ScanPosition::START);
            while let Some(at) = position.filter(|_| self.is_on()) {
                self.begin_step();
                // The table may already have published the events of earlier fields.
                let fields_after = self.fields_after(store.now());
                let (found, next) = find(keyspace, (at, order), fields_after, &is_covered, &late);
                self.end_step(order, found);
                position = next;
            }
        }
        self.end_scan();
    }
}

/// Performs a step of a scan. Also returns where the next one begins, or `None` at the end.
fn find(
    keyspace: &Keyspace,
    (at, order): (ScanPosition, ScanOrder),
    fields_after: Option<UnixMillis>,
    is_covered: impl Fn(&[u8]) -> bool,
    late: impl Fn(KeyspaceNumber, &[u8]),
) -> (Vec<(KeyOfKeyspace, Expiry)>, Option<ScanPosition>) {
    let mut found = Vec::new();
    let mut add = |entry: EntryRef<'_>| {
        let EntryRef { key, value, tag, expires_at, .. } = entry;
        if fields_after.is_some_and(|now| has_expired_fields(tag, value, now)) {
            late(keyspace.number(), key);
        }
        if let Some(expiry) = Expiry::of(tag, value, expires_at, fields_after) {
            found.push(((keyspace.number(), key.into()), expiry));
        }
    };
    // A scan fails only when the store is closed.
    if order.reads_hashes {
        let is_small_hash = |tag| tag == ValueType::Hash.tag();
        let next = keyspace.scan_expiring_or(at, STEP, is_small_hash, |entry| {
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
        // A corrupt record is an error for the readers of its key.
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

    fn write(deadlines: &Deadlines, key: &str, effect: Effect<'_>, now: UnixMillis) -> usize {
        let mut batch = WriteBatch::new();
        batch.push(key.as_bytes(), effect);
        deadlines.note(&batch, now).len()
    }

    fn set(deadline: Option<UnixMillis>) -> Effect<'static> {
        Effect::Set { value: b"", tag: ValueTag::PLAIN, expires_at: deadline }
    }

    fn found(key: &str, deadline: UnixMillis) -> (KeyOfKeyspace, Expiry) {
        let expiry = Expiry::of(ValueTag::PLAIN, b"", Some(deadline), None);
        ((KeyspaceNumber::DEFAULT, key.as_bytes().into()), expiry.unwrap())
    }

    fn expired(deadlines: &Deadlines, now: UnixMillis) -> Vec<String> {
        let keys = deadlines.take_expired(now, usize::MAX);
        keys.iter().map(|((_, key), _)| String::from_utf8_lossy(key).into_owned()).collect()
    }

    #[test]
    fn each_expired_key_is_reported_once() {
        let deadlines = Deadlines::default();
        deadlines.switch(true, false, NOW);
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
        // It had expired before it was written again.
        assert_eq!(write(&deadlines, "b", set(None), at(30)), 1);
        assert!(expired(&deadlines, at(HORIZON * 2)).is_empty());
    }

    #[test]
    fn a_scan_does_not_bring_back_what_was_written_meanwhile() {
        let deadlines = Deadlines::default();
        deadlines.switch(true, false, NOW);
        let order = deadlines.begin_scan(NOW).unwrap();
        deadlines.begin_step();
        write(&deadlines, "removed", Effect::Remove, NOW);
        let both = ["removed", "kept"].map(|key| found(key, at(5)));
        deadlines.end_step(order, both.into());
        deadlines.end_scan();
        assert_eq!(expired(&deadlines, at(5)), ["kept"]);
        // Meanwhile, another node has led the shard.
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
        let set = Effect::Set { value: &value, tag: ValueType::Hash.tag(), expires_at: None };
        let deadlines = Deadlines::default();
        deadlines.switch(true, false, NOW);
        assert!(!deadlines.begin_scan(NOW).unwrap().reads_hashes);
        write(&deadlines, "h", set, NOW);
        assert!(expired(&deadlines, at(HORIZON * 2)).is_empty(), "fields do not matter");
        deadlines.switch(true, true, NOW);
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
