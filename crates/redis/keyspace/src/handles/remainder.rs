//! Chooses how to remove a large part of a large collection when disk space is short.
//!
//! A command can write a tombstone for each record that it removes. Or it can write the remainder
//! as a new collection, and leave the old one to the [sweep](crate::sweep), which works in small
//! steps. Either way, the write must fit on the disk before any space is freed. Tombstones take
//! about a tenth of the removed bytes, so `XTRIM key MAXLEN 0` of a stream that has filled its
//! volume is only possible in the second way, and `LTRIM key 0 999999` of a slightly longer list
//! only in the first.

use aryavarth_types::blocks;

use crate::Data;

/// Number of removed elements from which the remainder may be written instead of tombstones.
pub(super) const MANY_REMOVALS: usize = 1000;
/// Approximate size of an element's tombstone in bytes, which is also the overhead of any element
/// record.
pub(super) const TOMBSTONE: usize = 56;
/// Approximate overhead of an element within a block, in bytes.
const IN_BLOCK: usize = 8;

/// Returns whether the free disk space might be too small for a copy of a collection.
pub(super) fn is_disk_space_low(data: &Data) -> bool {
    data.store.space().is_ok_and(|space| space.free / 2 < data.store.live_bytes())
}

/// Returns whether rewriting `kept` elements takes less space than tombstones for `removed`
/// elements, given a typical element `size` in bytes.
pub(super) fn is_rewrite_smaller(kept: usize, removed: usize, size: usize) -> bool {
    let in_record = match size {
        ..=blocks::MAX_BLOCK_ITEM_LENGTH => blocks::MAX_BLOCK_LENGTH / (size + IN_BLOCK),
        _ => 1,
    };
    let tombstones = |elements: usize| elements.div_ceil(in_record) * TOMBSTONE;
    kept * (size + IN_BLOCK) + tombstones(kept) < tombstones(removed)
}
