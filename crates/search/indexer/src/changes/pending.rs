//! Tracks the keys that have changed since an index last read them. Writers add keys while holding
//! the store's lock.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use aryavarth::KeyspaceNumber;
use aryavarth_query::{DocumentType, Schema};
use parking_lot::{Mutex, MutexGuard};

use super::changed::OVERHEAD;
use super::{KEYS_PER_STEP, Key, ScanProgress};
use crate::pacing::WritePacer;

/// Maximum memory for one index's pending keys, in bytes. If it is exceeded, the index is rebuilt
/// from a full scan.
const MAX_BYTES: usize = 64 << 20;
/// Maximum memory for the pending keys of all indexes combined, in bytes. Each index stores its own
/// copy of a key.
const MAX_TOTAL_BYTES: usize = 128 << 20;
/// Each index may always use this many bytes for its pending keys. Without this guarantee, a flood
/// of writes to other indexes could force a small index to be rebuilt.
const GUARANTEED: usize = 64 << 10;

/// A shared counter of the memory used by the pending keys of all indexes, in bytes.
pub(crate) type PendingMemory = Arc<AtomicUsize>;

/// A shared handle to the set of changed keys that one search index still has to process. Handles
/// are compared by identity.
#[derive(Clone)]
pub(crate) struct IndexInbox(Arc<Unread>);

struct Unread {
    schema: Arc<Schema>,
    pending: Mutex<PendingKeys>,
    scan: Mutex<ScanProgress>,
    pacer: Arc<WritePacer>,
}

impl IndexInbox {
    pub fn new(schema: Arc<Schema>, pending: PendingKeys, pacer: Arc<WritePacer>) -> IndexInbox {
        IndexInbox(Arc::new(Unread {
            schema,
            pending: Mutex::new(pending),
            scan: Mutex::default(),
            pacer,
        }))
    }

    pub fn document_type(&self) -> DocumentType {
        self.0.schema.source
    }

    /// Returns the index's prefixes, without those that a shorter one makes redundant. A key
    /// therefore matches at most one of them.
    pub fn prefixes(&self) -> impl Iterator<Item = &[u8]> {
        let mut prefixes: Vec<&[u8]> = self.0.schema.prefixes.iter().map(Vec::as_slice).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, kept| later.starts_with(kept));
        prefixes.into_iter()
    }

    pub fn pacer(&self) -> &WritePacer {
        &self.0.pacer
    }

    /// Locks the pending keys. Hold the lock only briefly, because it blocks writers.
    pub fn lock(&self) -> MutexGuard<'_, PendingKeys> {
        self.0.pending.lock()
    }

    pub fn lock_scan_progress(&self) -> MutexGuard<'_, ScanProgress> {
        self.0.scan.lock()
    }

    /// Returns a copy of the pending keys. Keys that are added concurrently may or may not be
    /// included.
    pub fn pending_keys(&self) -> Vec<Key> {
        let mut keys = Vec::new();
        loop {
            let rest = (keys.last().map_or(Unbounded, Excluded), Unbounded);
            let next =
                Vec::from_iter(self.lock().keys.range::<Key, _>(rest).take(KEYS_PER_STEP).cloned());
            let is_last = next.len() < KEYS_PER_STEP;
            keys.extend(next);
            if is_last {
                return keys;
            }
        }
    }
}

impl Ord for IndexInbox {
    fn cmp(&self, other: &IndexInbox) -> Ordering {
        Arc::as_ptr(&self.0).cmp(&Arc::as_ptr(&other.0))
    }
}

impl PartialOrd for IndexInbox {
    fn partial_cmp(&self, other: &IndexInbox) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for IndexInbox {
    fn eq(&self, other: &IndexInbox) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for IndexInbox {}

pub(crate) struct PendingKeys {
    /// The keyspace whose changes are tracked.
    pub keyspace: KeyspaceNumber,
    /// The changed keys. A B-tree is used because resizing a hash table would stall writers.
    keys: BTreeSet<Key>,
    bytes: usize,
    total: PendingMemory,
    /// Whether some changes were not recorded, in which case the index must be rebuilt.
    pub has_gap: bool,
    /// The lowest per-key memory limit that caused a key to be skipped. If the limit is raised, the
    /// index must be rebuilt.
    pub exceeded_key_limit: Option<usize>,
}

impl PendingKeys {
    pub fn new(keyspace: KeyspaceNumber, total_memory: PendingMemory) -> PendingKeys {
        PendingKeys {
            keyspace,
            keys: BTreeSet::new(),
            bytes: 0,
            total: total_memory,
            has_gap: false,
            exceeded_key_limit: None,
        }
    }

    pub fn add(&mut self, key: Key) {
        let bytes = key.len() + OVERHEAD;
        let own = self.bytes + bytes;
        let all = self.total.load(Relaxed) + bytes;
        self.has_gap |= own > MAX_BYTES || own > GUARANTEED && all > MAX_TOTAL_BYTES;
        if !self.has_gap && self.keys.insert(key) {
            self.bytes += bytes;
            self.total.fetch_add(bytes, Relaxed);
        }
    }

    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Removes and returns up to `max_keys` keys. Taking all of them is a constant-time operation.
    pub fn take_batch(&mut self, max_keys: usize) -> BTreeSet<Key> {
        if max_keys >= self.keys.len() {
            self.release(self.bytes);
            return std::mem::take(&mut self.keys);
        }
        let taken: BTreeSet<_> = (0..max_keys).filter_map(|_| self.keys.pop_first()).collect();
        self.release(taken.iter().map(|key| key.len() + OVERHEAD).sum());
        taken
    }

    fn release(&mut self, bytes: usize) {
        self.bytes -= bytes;
        self.total.fetch_sub(bytes, Relaxed);
    }
}

impl Drop for PendingKeys {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}
