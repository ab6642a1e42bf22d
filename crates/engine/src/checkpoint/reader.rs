//! Reads and validates the sections of a checkpoint file.

use std::borrow::Cow;
use std::ops::Range;
use std::path::Path;

use super::load::{StoredIndex, StoredIndexes};
use super::{
    CheckpointedSegment, DISPLACED, HAS_DEADLINES, HEADER_LENGTH, IS_REFERENCED, KEYSPACE_LENGTH,
    REMOVALS, ReplayExtent, SEGMENT_LENGTH, TRAILER_LENGTH, table_checksum,
};
use crate::disk::DiskFile;
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, SegmentId, SegmentSlot, Sequence};
use crate::index::TableNumber;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::log::segment::SegmentUsage;
use crate::record::{u32_at, u64_at};

pub(super) struct CheckpointReader<'a> {
    pub(super) file: &'a dyn DiskFile,
    pub(super) path: &'a Path,
    pub(super) length: u64,
}

impl CheckpointReader<'_> {
    pub(super) fn corruption_error(&self, offset: u64, detail: &str) -> Error {
        Error::corrupt(self.path, offset, detail)
    }

    pub(super) fn read_bytes(&self, offset: u64, length: usize) -> Result<Cow<'_, [u8]>> {
        if offset.checked_add(length as u64).is_none_or(|end| end > self.length) {
            return Err(self.corruption_error(offset, "the file ends too early"));
        }
        self.file.read(offset, length).map_err(|e| Error::io("read", self.path, e))
    }

    pub(super) fn read_segment_list(
        &self,
        header: &[u8],
    ) -> Result<(u64, Vec<CheckpointedSegment>)> {
        let trailer_start = self.length.saturating_sub(TRAILER_LENGTH as u64);
        let trailer = self.read_bytes(trailer_start, TRAILER_LENGTH)?;
        let start = u64_at(&trailer, 0);
        let count = u32_at(&trailer, 8) as usize;
        let length = count.checked_mul(SEGMENT_LENGTH);
        if length.and_then(|length| start.checked_add(length as u64)) != Some(trailer_start) {
            return Err(self.corruption_error(trailer_start, "the trailer does not fit the file"));
        }
        let block = self.read_bytes(start, count * SEGMENT_LENGTH)?;
        let checksum = crc32c::crc32c_append(crc32c::crc32c(header), &block);
        let checksum = crc32c::crc32c_append(checksum, &trailer[..12]);
        if checksum != u32_at(&trailer, 12) {
            return Err(
                self.corruption_error(trailer_start, "the checksum of the trailer does not match")
            );
        }
        let has = |bytes: &[u8], flag: u64| u64_at(bytes, 8) >> 16 & flag != 0;
        let segment = |bytes: &[u8]| CheckpointedSegment {
            id: SegmentId(u64_at(bytes, 0)),
            slot: SegmentSlot(u64_at(bytes, 8) as u16),
            covered: u64_at(bytes, 16),
            replay: if has(bytes, ReplayExtent::Whole as u64) {
                ReplayExtent::Whole
            } else {
                ReplayExtent::Rest
            },
            synced: u64_at(bytes, 24),
            usage: SegmentUsage {
                stale: u64_at(bytes, 32),
                tombstones: u64_at(bytes, 40),
                newest_tombstone: Sequence(u64_at(bytes, 48)),
                expiring: u64_at(bytes, 56),
                has_deadlines: has(bytes, HAS_DEADLINES),
                is_referenced: has(bytes, IS_REFERENCED),
            },
        };
        Ok((start, block.chunks_exact(SEGMENT_LENGTH).map(segment).collect()))
    }

    /// Verifies the checksums of all stored indexes, and returns the byte ranges of their entries.
    pub(super) fn verify_indexes(&self, end: u64) -> Result<StoredIndexes> {
        // Fetch all tables with a single read, because each read may be a system call.
        let all = self.read_bytes(0, end as usize)?;
        let mut at = HEADER_LENGTH as u64;
        let default = KeyspaceNumber::DEFAULT;
        let count = TableNumber::COUNT;
        let kind = KeyspaceKind::Hashed;
        let removed = Sequence(0);
        let parts = self.verify_tables(&all, &mut at, default, count)?;
        let mut indexes = vec![StoredIndex { keyspace: default, kind, removed, parts }];
        let mut removals = 0;
        let mut displaced = 0..0;
        while at < end {
            let after = at + KEYSPACE_LENGTH as u64;
            let block = self.checked_slice(&all, at, after)?;
            if crc32c::crc32c(&block[..16]) != u32_at(block, 16) {
                return Err(self.corruption_error(at, "the checksum of a keyspace does not match"));
            }
            let keyspace = KeyspaceNumber(u32_at(block, 0) as u16);
            let removed = u64_at(block, 8);
            let removed = Sequence(removed);
            let count = u32_at(block, 4) as usize;
            at = after;
            if u32_at(block, 0) == REMOVALS {
                removals = removed.0;
                continue;
            }
            if u32_at(block, 0) == DISPLACED {
                displaced = at..at.saturating_add(removed.0);
                let checksum = crc32c::crc32c(self.checked_slice(&all, at, displaced.end)?);
                at = displaced.end + 4;
                if checksum != u32_at(self.checked_slice(&all, displaced.end, at)?, 0) {
                    return Err(self.corruption_error(
                        after,
                        "the checksum of displaced entries does not match",
                    ));
                }
                continue;
            }
            if keyspace == default {
                indexes[0].removed = removed;
                continue;
            }
            let (kind, parts) = match count {
                0 => (KeyspaceKind::Ordered, self.verify_keyspace_blocks(&all, &mut at, keyspace)?),
                _ => (KeyspaceKind::Hashed, self.verify_tables(&all, &mut at, keyspace, count)?),
            };
            indexes.push(StoredIndex { keyspace, kind, removed, parts });
        }
        if at != end {
            return Err(self.corruption_error(at, "the tables do not end where the segments begin"));
        }
        Ok(StoredIndexes { indexes, displaced, removals })
    }

    /// Verifies the tables of one keyspace, and advances `at` past them.
    pub(super) fn verify_tables(
        &self,
        all: &[u8],
        at: &mut u64,
        keyspace: KeyspaceNumber,
        tables: usize,
    ) -> Result<Vec<Range<u64>>> {
        let mut ranges = Vec::new();
        let numbers = TableNumber::all().step_by((TableNumber::COUNT / tables.max(1)).max(1));
        for table in numbers.take(tables) {
            let count = u64::from(u32_at(self.checked_slice(all, *at, *at + 4)?, 0));
            let after = *at + 4 + count * 8;
            let checksum = table_checksum(keyspace, table, self.checked_slice(all, *at, after)?);
            if checksum != u32_at(self.checked_slice(all, after, after + 4)?, 0) {
                return Err(self.corruption_error(*at, "the checksum of a table does not match"));
            }
            ranges.push(*at + 4..after);
            *at = after + 4;
        }
        Ok(ranges)
    }

    pub(super) fn checked_slice<'b>(
        &self,
        buffer: &'b [u8],
        from: u64,
        to: u64,
    ) -> Result<&'b [u8]> {
        let bytes = buffer.get(from as usize..to as usize);
        bytes.ok_or_else(|| self.corruption_error(from, "the tables end too early"))
    }
}
