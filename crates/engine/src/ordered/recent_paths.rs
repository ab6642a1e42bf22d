//! Remembers where in the tree the current thread recently found the records of collections.
//!
//! A write nearly always replaces a record that its command has just read, or that a recent command
//! wrote, such as the block at one end of a queue. The lookup before the write can then follow the
//! remembered path instead of searching each node.
//!
//! Nothing ever invalidates a path, and all trees share one table. This is safe because a path is
//! accepted only if it leads to an entry whose [head](super::head) holds the whole key, and a key
//! occurs at most once in a tree. The record's location is always read from that entry, so
//! compaction may move the record at any time. Longer keys, and entries without a head, are not
//! remembered.
//!
//! Each thread has its own table, so that readers never write to shared cache lines.

use std::cell::{Cell, OnceCell};

use super::head::InlineKeyPrefix;
use super::path_hint::PathHint;

/// Number of slots in a thread's direct-mapped table, which takes 20 KiB.
const SLOTS: usize = 2048;

/// A fingerprint of a key, and the path to its entry. The fingerprint avoids the cache misses of
/// following another key's path.
type Slot = Cell<(u16, PathHint)>;

thread_local! {
    static TABLE: OnceCell<Box<[Slot]>> = const { OnceCell::new() };
}

/// Returns the slot index and the fingerprint of a key. The hash needs no secret seed, because a
/// collision only costs an ordinary search.
#[inline]
fn slot_and_fingerprint(head: InlineKeyPrefix) -> (usize, u16) {
    let mix = |hash: u64, word: u64| {
        let product = u128::from(hash ^ word) * 0x9e37_79b9_7f4a_7c15;
        product as u64 ^ (product >> 64) as u64
    };
    let hash = head.key_words().into_iter().fold(0, mix);
    (hash as usize % SLOTS, (hash >> 48) as u16)
}

/// Stores the path to the entry with the given head, provided that the head holds the whole key.
#[inline]
pub fn remember(head: InlineKeyPrefix, path: PathHint) {
    if head.has_whole_key() {
        let (slot, fingerprint) = slot_and_fingerprint(head);
        let allocate = || vec![Cell::new((0, PathHint::UNKNOWN)); SLOTS].into_boxed_slice();
        // The table is unavailable while the thread is exiting.
        _ = TABLE.try_with(|table| table.get_or_init(allocate)[slot].set((fingerprint, path)));
    }
}

/// Returns the path that was stored for a key. The caller must verify the entry that it leads to.
#[inline]
pub fn get(head: InlineKeyPrefix) -> Option<PathHint> {
    let (slot, fingerprint) = slot_and_fingerprint(head);
    let (stored, path) = TABLE.try_with(|table| Some(table.get()?[slot].get())).ok()??;
    (stored == fingerprint).then_some(path)
}
