//! The keys that have changed since an index read them. Writers add to them while the store is locked.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use aryavarth::KeyspaceNumber;
use aryavarth_search::{Schema, Source};
use aryavarth_topology::ELEMENTS;
use aryavarth_topology::reserved::is_reserved;
use aryavarth_values::elements::{CollectionId, ElementRef, Part};

/// Maximum memory of the pending keys of an index, in bytes. Above it, all keys are read again.
const MAX_BYTES: usize = 64 << 20;
/// The same for all indexes together, as each has its own copy of a key.
const MAX_OF_ALL: usize = 128 << 20;
/// Bytes that an index may always use, so that a small one outlasts a flood of keys for others.
const GUARANTEED: usize = 64 << 10;
/// Memory of a key besides its bytes.
const OVERHEAD: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Changed {
    Key(Box<[u8]>),
    /// An element of a large collection has changed. This element names the key of the collection.
    Owner(Box<[u8]>),
}

impl Changed {
    /// What a write changes for an index on `database`. `None` if it cannot concern the index.
    pub fn of(
        schema: &Schema,
        database: KeyspaceNumber,
        (keyspace, key): (KeyspaceNumber, &[u8]),
    ) -> Option<Changed> {
        if keyspace == ELEMENTS.number && may_belong_to(schema.source, key) {
            return Some(Changed::Owner(
                CollectionId::of_element(key)?.key(Part::Owner, &[]).into(),
            ));
        }
        (keyspace == database && covers(schema, key)).then(|| Changed::Key(key.into()))
    }

    fn memory(&self) -> usize {
        let (Changed::Key(bytes) | Changed::Owner(bytes)) = self;
        bytes.len() + OVERHEAD
    }
}

/// Whether an element may be a part of such a document. Each command writes the root of a JSON document,
/// but a snapshot or a repair may write its nodes later.
fn may_belong_to(source: Source, key: &[u8]) -> bool {
    let parts: &[Part] = match source {
        Source::Hash => &[Part::Owner, Part::Names, Part::Expiring],
        Source::Json => &[Part::Owner, Part::Nodes],
    };
    parts.iter().any(|part| ElementRef { key, value: &[] }.is_in(*part))
}

/// Whether a write may concern any index.
pub(crate) fn may_change_document((keyspace, key): (KeyspaceNumber, &[u8])) -> bool {
    keyspace != ELEMENTS.number
        || may_belong_to(Source::Hash, key)
        || may_belong_to(Source::Json, key)
}

pub(crate) fn covers(schema: &Schema, key: &[u8]) -> bool {
    schema.covers(key) && !is_reserved(key)
}

#[derive(Debug)]
pub(crate) struct Pending {
    /// The keyspace whose keys are noted.
    pub keyspace: KeyspaceNumber,
    /// Not a hash table, whose growth would stop the writers.
    changes: BTreeSet<Changed>,
    bytes: usize,
    /// The sum of `bytes` of all indexes.
    total: Arc<AtomicUsize>,
    /// Whether changes are missing, so that the index must begin again.
    pub has_gap: bool,
    /// The lowest memory limit that a key has exceeded. With a higher one, the index must begin again.
    pub exceeded_key_limit: Option<usize>,
}

impl Pending {
    pub fn new(keyspace: KeyspaceNumber, total: Arc<AtomicUsize>) -> Pending {
        Pending {
            keyspace,
            changes: BTreeSet::new(),
            bytes: 0,
            total,
            has_gap: false,
            exceeded_key_limit: None,
        }
    }

    pub fn add(&mut self, changed: Changed) {
        let bytes = changed.memory();
        let (own, all) = (self.bytes + bytes, self.total.load(Relaxed) + bytes);
        self.has_gap |= own > MAX_BYTES || own > GUARANTEED && all > MAX_OF_ALL;
        if !self.has_gap && self.changes.insert(changed) {
            self.bytes += bytes;
            self.total.fetch_add(bytes, Relaxed);
        }
    }

    pub fn len(&self) -> usize {
        self.changes.len()
    }

    /// Removes up to `most` changes. Removing all takes no time.
    pub fn take(&mut self, most: usize) -> BTreeSet<Changed> {
        if most >= self.changes.len() {
            self.release(self.bytes);
            return std::mem::take(&mut self.changes);
        }
        let taken: BTreeSet<_> = (0..most).filter_map(|_| self.changes.pop_first()).collect();
        self.release(taken.iter().map(Changed::memory).sum());
        taken
    }

    pub fn copy(&self) -> BTreeSet<Changed> {
        self.changes.clone()
    }

    fn release(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.total.fetch_sub(bytes, Relaxed);
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}
