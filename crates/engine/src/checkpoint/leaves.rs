//! Serializes the B+-tree leaves of ordered keyspaces for a checkpoint.
//!
//! ```text
//!  a block:  length u32 | leaves, together that long | crc u32       the last block is empty
//!  a leaf:   length of the separator u32 | length of the prefix u8 | count u8 |
//!            separator | prefix | entries, u64 each | heads, three u64 each, if count has bit 7
//! ```
//!
//! The separator and prefix are key fragments (see [`StoredLeaf`]), which allow the tree to be
//! loaded without reading any records. The checksum also covers the keyspace number and the block
//! number.

use std::ops::Range;
use std::path::Path;

use super::load::{SlotRemapping, remap_entry};
use super::reader::CheckpointReader;
use super::writer::CheckpointWriter;
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Location};
use crate::keyspaces::KeyspaceState;
use crate::keyspaces::key_index::KeyIndex;
use crate::ordered::{HEAD_WORDS, InlineKeyPrefix, Snapshot, StoredLeaf, Tree, WITH_HEADS};
use crate::reclaim::pin;
use crate::record::{u32_at, u64_at};
use crate::throttle::Throttle;

/// Target size of a block of leaves, in bytes.
const BLOCK: usize = 64 << 10;
/// Length in bytes of the fixed-size header of an encoded leaf.
const LEAF_HEADER: usize = 6;

/// A point-in-time snapshot of the index of an ordered keyspace.
pub struct OrderedIndexSnapshot<'a> {
    keyspace: KeyspaceNumber,
    snapshot: Snapshot<'a>,
}

impl OrderedIndexSnapshot<'_> {
    /// Takes a snapshot of the keyspace's index, or returns `None` if the keyspace is hashed.
    pub fn for_keyspace(keyspace: &KeyspaceState) -> Option<OrderedIndexSnapshot<'_>> {
        let KeyIndex::Ordered(tree) = &keyspace.index else { return None };
        Some(OrderedIndexSnapshot { keyspace: keyspace.number, snapshot: tree.snapshot() })
    }

    /// Encodes one block of leaves starting at `rank`, and advances `rank` past them.
    fn block(&self, rank: &mut u64) -> Vec<u8> {
        // Pin the epoch separately for each block, so that a long checkpoint does not hold up
        // memory reclamation.
        let guard = pin();
        let mut block = Vec::new();
        for leaf in self.snapshot.view(&guard).leaves_from(*rank) {
            *rank += leaf.entries.len() as u64;
            encode(&leaf, &mut block);
            if block.len() >= BLOCK {
                break;
            }
        }
        block
    }

    /// Returns the number of bytes that [`write`](OrderedIndexSnapshot::write) will produce.
    pub fn length(&self) -> u64 {
        let mut rank = 0;
        let mut length = 0;
        loop {
            let block = self.block(&mut rank).len() as u64;
            length += block + 8;
            if block == 0 {
                return length;
            }
        }
    }

    pub fn write(&self, out: &mut CheckpointWriter, throttle: &mut Throttle<'_>) -> Result<()> {
        let mut rank = 0;
        for number in 0.. {
            let leaves = self.block(&mut rank);
            let mut block = (leaves.len() as u32).to_le_bytes().to_vec();
            block.extend_from_slice(&leaves);
            let checksum = checksum(self.keyspace, number, &block);
            block.extend_from_slice(&checksum.to_le_bytes());
            out.put(&block)?;
            if leaves.is_empty() {
                break;
            }
            throttle.record_work(block.len() as u64);
            if throttle.should_pause() {
                throttle.pause();
            }
        }
        Ok(())
    }
}

fn checksum(keyspace: KeyspaceNumber, number: u32, block: &[u8]) -> u32 {
    crc32c::crc32c_append(u32::from(keyspace.0) << 16 | number & 0xffff, block)
}

fn encode(leaf: &StoredLeaf, out: &mut Vec<u8>) {
    let StoredLeaf { separator, prefix, entries, heads } = leaf;
    let flag = if heads.is_empty() { 0 } else { WITH_HEADS };
    out.extend_from_slice(&(separator.len() as u32).to_le_bytes());
    out.extend_from_slice(&[prefix.len() as u8, entries.len() as u8 | flag]);
    out.extend_from_slice(separator);
    out.extend_from_slice(prefix);
    let words = entries.iter().chain(heads.iter().flat_map(|head| &head.0));
    words.for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
}

/// Decodes the first leaf in `bytes` and returns it with the remaining bytes, or `None` if it is
/// malformed.
fn decode(bytes: &[u8]) -> Option<(StoredLeaf, &[u8])> {
    let (header, rest) = bytes.split_at_checked(LEAF_HEADER)?;
    let (separator, rest) = rest.split_at_checked(u32_at(header, 0) as usize)?;
    let (prefix, rest) = rest.split_at_checked(header[4].into())?;
    let (entries, rest) = rest.split_at_checked(usize::from(header[5] & !WITH_HEADS) * 8)?;
    let length = if header[5] & WITH_HEADS == 0 { 0 } else { entries.len() * HEAD_WORDS };
    let (heads, rest) = rest.split_at_checked(length)?;
    let head = |bytes| InlineKeyPrefix(std::array::from_fn(|word| u64_at(bytes, 8 * word)));
    let heads = heads.chunks_exact(8 * HEAD_WORDS).map(head).collect();
    let entries: Vec<u64> = entries.chunks_exact(8).map(|entry| u64_at(entry, 0)).collect();
    let leaf =
        StoredLeaf { separator: separator.to_vec(), prefix: prefix.to_vec(), entries, heads };
    leaf.is_valid().then_some((leaf, rest))
}

impl CheckpointReader<'_> {
    /// Verifies all blocks of a keyspace and advances `at` past the last one. Returns the byte
    /// range of the leaves in each block.
    pub fn verify_keyspace_blocks(
        &self,
        all: &[u8],
        at: &mut u64,
        keyspace: KeyspaceNumber,
    ) -> Result<Vec<Range<u64>>> {
        let mut blocks = Vec::new();
        for number in 0.. {
            let start = *at + 4;
            let end = start + u64::from(u32_at(self.checked_slice(all, *at, start)?, 0));
            let checksum = checksum(keyspace, number, self.checked_slice(all, *at, end)?);
            if checksum != u32_at(self.checked_slice(all, end, end + 4)?, 0) {
                return Err(self.corruption_error(*at, "the checksum of a block does not match"));
            }
            *at = end + 4;
            if start == end {
                break;
            }
            blocks.push(start..end);
        }
        Ok(blocks)
    }
}

/// Passes each leaf in a block to the `take` callback. An entry is removed from its leaf beforehand
/// if its record is outside the segments listed in `places`.
fn for_each_leaf(
    file: &[u8],
    block: &Range<u64>,
    places: &SlotRemapping,
    path: &Path,
    mut take: impl FnMut(StoredLeaf),
) -> Result<()> {
    let invalid = || Error::corrupt(path, block.start, "a leaf is not valid");
    let mut rest = &file[block.start as usize..block.end as usize];
    while !rest.is_empty() {
        let (mut leaf, after) = decode(rest).ok_or_else(invalid)?;
        rest = after;
        let mut entries = Vec::with_capacity(leaf.entries.len());
        for bits in leaf.entries {
            let entry = remap_entry(bits, places).ok_or_else(invalid)?;
            if entry.is_none() && !leaf.heads.is_empty() {
                leaf.heads.remove(entries.len());
            }
            entries.extend(entry.map(|entry| entry.to_bits()));
        }
        leaf.entries = entries;
        take(leaf);
    }
    Ok(())
}

/// Populates an empty tree from the leaf blocks of a checkpoint.
pub fn restore(
    tree: &Tree,
    file: &[u8],
    blocks: &[Range<u64>],
    places: &SlotRemapping,
    path: &Path,
) -> Result<()> {
    let mut loader = tree.begin_bulk_load();
    let mut last = None;
    for block in blocks {
        let mut is_in_order = true;
        for_each_leaf(file, block, places, path, |leaf| {
            is_in_order &= last.as_ref().is_none_or(|last| *last < leaf.separator);
            last = Some(leaf.separator.clone());
            if !leaf.entries.is_empty() && is_in_order {
                loader.push_leaf(leaf);
            }
        })?;
        if !is_in_order {
            return Err(Error::corrupt(path, block.start, "the leaves are not in order"));
        }
    }
    loader.finish();
    Ok(())
}

/// Appends the record locations stored in a block of leaves to the `found` list. Skips records that
/// are outside the segments listed in `places`.
pub fn collect_record_locations(
    file: &[u8],
    block: &Range<u64>,
    places: &SlotRemapping,
    path: &Path,
    found: &mut Vec<Location>,
) -> Result<()> {
    for_each_leaf(file, block, places, path, |leaf| found.extend(leaf.locations()))
}
