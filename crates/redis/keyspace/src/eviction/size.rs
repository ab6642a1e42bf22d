//! Tracks the data size to which `maxmemory` applies. This is the total [footprint] of all live
//! client keys.
//!
//! ```text
//!  the store reports each added or removed record ───┬─ key ─────▶ keyspace total
//!                                                    │                 ▲ while its root exists
//!                                                    └─ element ─▶ collection total
//! ```
//!
//! A large collection counts towards its keyspace only while it has a root record, so deleting the
//! root immediately subtracts all of its elements from the total. The totals are maintained only
//! while a limit is set, and are rebuilt after startup by one pass over the log.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth::{
    KeyspaceKind, KeyspaceNumber, MeteredRecord, RecordMeter, RecordWeight, Sequence, ValueTag,
};
use aryavarth_topology::CHANGES;
use aryavarth_topology::reserved::is_reserved;
use aryavarth_types::elements::CollectionId;
use aryavarth_types::footprint::{self, MeasuredValue};
use parking_lot::Mutex;

use crate::databases::Databases;

/// Running totals of the size of each keyspace and each large collection.
#[derive(Debug)]
pub struct DataSizeTracker(Mutex<Sums>);

#[derive(Debug, Default)]
struct Sums {
    /// The data size of each database, by keyspace number. Keyspaces that do not hold a database
    /// are not counted.
    keyspaces: BTreeMap<KeyspaceNumber, u64>,
    /// The sum of all sizes in `keyspaces`.
    total: u64,
    /// The highest `total` after any batch.
    peak: u64,
    /// The size of each large collection, by ID. A hash table would stall writers whenever it
    /// resized.
    collections: BTreeMap<u128, CollectionUsage>,
    /// The IDs of collections that have elements but that no key refers to.
    rootless: BTreeSet<u128>,
}

/// Size accounting for one large collection.
#[derive(Clone, Copy, Debug, Default)]
pub struct CollectionUsage {
    /// Total size of the collection's elements, in bytes.
    pub bytes: u64,
    /// Number of records that hold the collection's elements.
    pub records: u64,
    /// The version of the newest element that was written.
    pub version: Sequence,
    /// Number of keys that refer to this collection. There are briefly two during a rename.
    roots: u16,
    /// The keyspace of the most recently written key that refers to this collection.
    keyspace: Option<KeyspaceNumber>,
    /// The keyspace that contains the collection's elements.
    elements: Option<KeyspaceNumber>,
}

impl DataSizeTracker {
    pub fn new(databases: &Databases) -> DataSizeTracker {
        let keyspaces = databases.all().map(|it| (databases.keyspace(it).number(), 0)).collect();
        DataSizeTracker(Mutex::new(Sums { keyspaces, ..Sums::default() }))
    }

    /// Returns the size of all databases in bytes. This is an underestimate while the store is
    /// still [counting](aryavarth::KvStore::is_meter_scan_running).
    pub fn total_bytes(&self) -> u64 {
        self.0.lock().total
    }

    /// Returns the highest [`total_bytes`](DataSizeTracker::total_bytes) since the start of the
    /// server.
    pub fn peak_bytes(&self) -> u64 {
        self.0.lock().peak
    }

    pub fn collection_usage(&self, id: CollectionId) -> Option<CollectionUsage> {
        self.0.lock().collections.get(&id.to_bits()).copied()
    }

    /// Returns up to `max_count` collections that are deleted or still being built. Their elements
    /// do not count towards `maxmemory`, but still occupy the index and the disk.
    pub fn unreferenced_collections(&self, max_count: usize) -> Vec<CollectionId> {
        self.0
            .lock()
            .rootless
            .iter()
            .take(max_count)
            .map(|id| CollectionId::from_bits(*id))
            .collect()
    }
}

impl Sums {
    /// Adds a record to the totals if `sign` is 1, or subtracts it if `sign` is -1.
    fn count(&mut self, weight: &RecordWeight, sign: i16) {
        let bytes = weight.bytes as i64 * i64::from(sign);
        if weight.kind == KeyspaceKind::Hashed {
            self.add(weight.keyspace, bytes);
        }
        let Some(id) = weight.group else { return };
        self.change_collection(id, |collection| match weight.kind {
            KeyspaceKind::Hashed => {
                collection.roots = collection.roots.saturating_add_signed(sign);
                if sign > 0 {
                    collection.keyspace = Some(weight.keyspace);
                }
            }
            _ => {
                collection.bytes = collection.bytes.saturating_add_signed(bytes);
                collection.records = collection.records.saturating_add_signed(sign.into());
                collection.version = collection.version.max(weight.version);
                collection.elements = Some(weight.keyspace);
            }
        });
    }

    fn add(&mut self, keyspace: KeyspaceNumber, bytes: i64) {
        let Some(sum) = self.keyspaces.get_mut(&keyspace) else { return };
        self.total -= *sum;
        *sum = sum.saturating_add_signed(bytes);
        self.total += *sum;
    }

    /// Applies `change` to a collection's size accounting, and updates the total for the keyspace
    /// that contains its key.
    fn change_collection(&mut self, id: u128, change: impl FnOnce(&mut CollectionUsage)) {
        let collection = self.collections.entry(id).or_default();
        let before = *collection;
        change(collection);
        let after = *collection;
        for (collection, sign) in [(before, -1), (after, 1)] {
            if let Some(keyspace) = collection.keyspace.filter(|_| collection.roots > 0) {
                self.add(keyspace, collection.bytes as i64 * sign);
            }
        }
        match [before, after].map(|it| it.roots == 0 && it.records > 0) {
            [false, true] => _ = self.rootless.insert(id),
            [true, false] => _ = self.rootless.remove(&id),
            _ => {}
        }
        if (after.roots, after.bytes, after.records) == (0, 0, 0) {
            self.collections.remove(&id);
        }
    }
}

impl RecordMeter for DataSizeTracker {
    fn covers(&self, keyspace: KeyspaceNumber) -> bool {
        keyspace != CHANGES.number
    }

    fn longest_needed(&self, tag: ValueTag) -> usize {
        footprint::max_inspected_length(tag)
    }

    fn weigh(&self, record: &MeteredRecord<'_>) -> RecordWeight {
        let MeteredRecord { keyspace, kind, key, tag, version, expires, length, value } = *record;
        let measured = MeasuredValue { length, bytes: value };
        let (bytes, collection) = match kind {
            _ if is_reserved(key) => (0, None),
            KeyspaceKind::Hashed => (
                footprint::key_footprint(key, tag, measured)
                    + footprint::deadline_footprint(expires.then_some(())),
                CollectionId::from_record(tag, value),
            ),
            _ => (
                footprint::record_footprint(key, tag, measured),
                CollectionId::from_element_key(key),
            ),
        };
        RecordWeight {
            keyspace,
            kind,
            version,
            bytes,
            group: collection.map(CollectionId::to_bits),
        }
    }

    fn count(&self, removed: &[RecordWeight], added: &[RecordWeight]) {
        let mut sums = self.0.lock();
        removed.iter().for_each(|weight| sums.count(weight, -1));
        added.iter().for_each(|weight| sums.count(weight, 1));
        sums.peak = sums.peak.max(sums.total);
    }

    fn clear(&self, keyspace: KeyspaceNumber) {
        let mut sums = self.0.lock();
        let is_cleared =
            |it: &CollectionUsage| [it.keyspace, it.elements].contains(&Some(keyspace));
        let cleared = sums.collections.iter().filter(|(_, it)| is_cleared(it)).map(|(id, _)| *id);
        for id in cleared.collect::<Vec<u128>>() {
            sums.change_collection(id, |collection| match collection.elements == Some(keyspace) {
                true => (collection.bytes, collection.records) = (0, 0),
                false => collection.roots = 0,
            });
        }
        let cleared_bytes = sums.keyspaces.get_mut(&keyspace).map_or(0, std::mem::take);
        sums.total -= cleared_bytes;
    }

    fn reset(&self) {
        let mut sums = self.0.lock();
        let keyspaces = sums.keyspaces.keys().map(|keyspace| (*keyspace, 0)).collect();
        *sums = Sums { keyspaces, peak: sums.peak, ..Sums::default() };
    }
}
