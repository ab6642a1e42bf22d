//! Chooses how to remove many elements from a large collection when disk space is low.
//!
//! There are two strategies. A command can write a tombstone for each removed record, which takes
//! about a tenth of the removed bytes. Alternatively, it can write the remaining elements as a new
//! collection and let the background [sweep](crate::sweep) delete the old one in small steps.
//!
//! Either write must fit on the disk before any space is freed, so both strategies are needed. If a
//! stream has filled the disk, `XTRIM key MAXLEN 0` works only by rewriting. If a list has just
//! over a million items, `LTRIM key 0 999999` works only with tombstones. For trims between these
//! extremes, the server [reserves](crate::trim_reserve) enough space for the cheaper strategy.

use aryavarth_types::blocks;

use crate::Data;

/// Minimum number of removed elements for which rewriting the rest of the collection is considered
/// as an alternative to tombstones. Fewer elements suffice if their names are long.
pub(in crate::handles) const MIN_REMOVALS_FOR_REWRITE: usize = 1000;
/// Approximate size of an element's tombstone in bytes, which is also the overhead of any element
/// record.
pub(in crate::handles) const TOMBSTONE_BYTES: usize = 56;
/// Approximate overhead of an element within a block, in bytes.
const IN_BLOCK: usize = 8;

/// The size of a typical element of a collection, in bytes.
#[derive(Clone, Copy, Debug)]
pub(in crate::handles) struct ElementSize {
    pub total: usize,
    /// The length of the element's name in bytes, which is included in the total size. It matters
    /// for elements stored in separate records, because their tombstones contain the name.
    pub name: usize,
}

impl ElementSize {
    pub fn unnamed(total: usize) -> ElementSize {
        ElementSize { total, name: 0 }
    }
}

/// Returns whether the free disk space might be too small for a copy of a collection.
pub(in crate::handles) fn is_disk_space_low(data: &Data) -> bool {
    data.store.disk_space_stats().is_ok_and(|space| space.free / 2 < data.store.live_bytes())
}

/// Returns whether `removed` elements are so many, or have such long names, that their tombstones
/// might not fit on a full disk. `size` computes the size of a typical element.
#[inline]
pub(in crate::handles) fn is_bulk_removal(removed: usize, size: impl Fn() -> ElementSize) -> bool {
    removed >= MIN_REMOVALS_FOR_REWRITE
        || (removed > 1 && removed * size().name >= MIN_REMOVALS_FOR_REWRITE * TOMBSTONE_BYTES)
}

/// Returns whether to rewrite the remaining elements as a new collection instead of writing
/// tombstones. `kept` and `removed` are element counts, and `size` computes the size of a typical
/// element.
#[inline]
pub(in crate::handles) fn should_rewrite(
    data: &Data,
    kept: usize,
    removed: usize,
    size: impl Fn() -> ElementSize,
) -> bool {
    is_bulk_removal(removed, &size)
        && is_disk_space_low(data)
        && is_rewrite_cheaper_than_delete(kept, removed, size())
}

/// Returns whether rewriting the remaining elements takes less space than writing tombstones.
/// `kept` and `removed` are element counts, and `size` describes a typical element.
pub(in crate::handles) fn is_rewrite_cheaper_than_delete(
    kept: usize,
    removed: usize,
    size: ElementSize,
) -> bool {
    let (in_record, name_in_key) = match size.total {
        ..=blocks::MAX_BLOCK_ITEM_LENGTH => (blocks::MAX_BLOCK_LENGTH / (size.total + IN_BLOCK), 0),
        _ => (1, size.name),
    };
    let tombstones = |elements: usize| elements.div_ceil(in_record) * TOMBSTONE_BYTES;
    kept * (size.total + IN_BLOCK) + tombstones(kept) < tombstones(removed) + removed * name_in_key
}
