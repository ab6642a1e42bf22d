//! The file format for the section index of a sealed segment.
//!
//! ```text
//!  header   │ magic │ runs u32 │ crc u32 │
//!  table    │ first section u16 │ last section u16 │ … for each block │ crc u32 │
//!  blocks   │ up to 128 runs, u64 each, in ascending order │ crc u32 │ …
//! ```
//!
//! All numbers are little-endian. Each checksum also covers the store ID, the segment's identity
//! and length, and its own offset in the file. The file is never synced, because a torn file fails
//! its checksums and is simply rebuilt.

use std::io;
use std::ops::Range;

use super::{Run, is_wanted};
use crate::disk::Access;
use crate::log::{Segment, Segments};
use crate::names::SECTION_INDEX_MAGIC;
use crate::record::{u32_at, u64_at};

/// Maximum number of runs per checksummed block.
const BLOCK: usize = 128;
/// Sizes in bytes of the file's header, table rows, runs and checksums.
const HEADER: usize = 12;
const ROW: usize = 4;
const RUN: usize = 8;
const CHECKSUM: usize = 4;

fn checksum(segments: &Segments, segment: &Segment, offset: usize, bytes: &[u8]) -> u32 {
    let place = [segments.store, segment.id.0, segment.born.0, segment.end_offset(), offset as u64];
    crc32c::crc32c_append(crc32c::crc32c(place.map(u64::to_le_bytes).as_flattened()), bytes)
}

pub(super) fn exists(segments: &Segments, segment: &Segment) -> bool {
    segment.is_sealed()
        && segments.disk.links(&segments.names.section_index_path(segment.id)).is_ok()
}

pub(super) fn write(segments: &Segments, segment: &Segment, runs: &mut [Run]) -> io::Result<()> {
    runs.sort_unstable();
    let mut bytes = Vec::new();
    let mut add = |part: Vec<u8>| {
        let checksum = checksum(segments, segment, bytes.len(), &part);
        bytes.extend(part);
        bytes.extend(checksum.to_le_bytes());
    };
    add([&SECTION_INDEX_MAGIC[..], &(runs.len() as u32).to_le_bytes()].concat());
    let rows = runs.chunks(BLOCK).flat_map(|block| [block[0], block[block.len() - 1]]);
    add(rows.flat_map(|run| run.section().to_le_bytes()).collect());
    for block in runs.chunks(BLOCK) {
        add(block.iter().flat_map(|run| run.0.to_le_bytes()).collect());
    }
    let path = segments.names.section_index_path(segment.id);
    let capacity = bytes.len() as u64;
    // If an old file cannot be removed, creating the new one reports the failure.
    let _ = segments.disk.remove(&path);
    let file = segments.disk.open(&path, Access::CreateNew { capacity })?;
    file.allocate(capacity)?;
    file.write_at(0, &bytes)
}

/// Reads the runs of records listed in the segment's section index file, loading only the blocks
/// that may contain the `wanted` sections. Returns `None` if the file is missing or corrupt.
pub(super) fn read(
    segments: &Segments,
    segment: &Segment,
    wanted: &[Range<u16>],
) -> Option<Vec<Run>> {
    let path = segment.is_sealed().then(|| segments.names.section_index_path(segment.id))?;
    let file = segments.disk.open(&path, Access::ReadOnly).ok()?;
    let checked = |offset: usize, length: usize| {
        let mut bytes = file.read_copy(offset as u64, length + CHECKSUM).ok()?;
        let stored = u32_at(&bytes, length);
        bytes.truncate(length);
        (stored == checksum(segments, segment, offset, &bytes)).then_some(bytes)
    };
    let count = u32_at(checked(0, HEADER)?.strip_prefix(&SECTION_INDEX_MAGIC)?, 0) as usize;
    let table = checked(HEADER + CHECKSUM, count.div_ceil(BLOCK) * ROW)?;
    let first_block = HEADER + table.len() + 2 * CHECKSUM;
    let mut runs = Vec::new();
    for (number, row) in table.chunks(ROW).map(|row| u32_at(row, 0)).enumerate() {
        if is_wanted(wanted, row as u16, (row >> 16) as u16) {
            let offset = first_block + number * (BLOCK * RUN + CHECKSUM);
            let block = checked(offset, (count - number * BLOCK).min(BLOCK) * RUN)?;
            runs.extend(block.chunks(RUN).map(|run| Run(u64_at(run, 0))));
        }
    }
    Some(runs)
}
