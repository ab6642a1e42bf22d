//! Writes the parts of a checkpoint to its file.

use std::path::Path;
use std::sync::Arc;

use super::{
    CheckpointedSegment, DISPLACED, HAS_DEADLINES, IS_REFERENCED, KEYSPACE_LENGTH, SEGMENT_LENGTH,
    TRAILER_LENGTH, table_checksum,
};
use crate::disk::{Access, Disk, DiskFile};
use crate::error::{Error, Result};
use crate::ids::KeyspaceNumber;
use crate::index::{HashIndexEntry, TableNumber};

/// Number of bytes to buffer before writing to the file.
const CHUNK: usize = 1 << 20;

/// A buffered, sequential writer for a checkpoint file.
pub(super) struct CheckpointWriter {
    file: Arc<dyn DiskFile>,
    path: std::path::PathBuf,
    buffer: Vec<u8>,
    offset: u64,
}

impl CheckpointWriter {
    pub(super) fn create(disk: &dyn Disk, path: &Path, capacity: u64) -> Result<CheckpointWriter> {
        let file = disk
            .open(path, Access::CreateNew { capacity })
            .map_err(|e| Error::io("create", path, e))?;
        let buffer = Vec::with_capacity(CHUNK);
        Ok(CheckpointWriter { file, path: path.to_owned(), buffer, offset: 0 })
    }

    pub(super) fn put(&mut self, bytes: &[u8]) -> Result<()> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK { self.flush() } else { Ok(()) }
    }

    pub(super) fn put_keyspace_header(
        &mut self,
        number: u32,
        table_count: usize,
        removed: u64,
    ) -> Result<()> {
        let mut block = Vec::with_capacity(KEYSPACE_LENGTH);
        block.extend_from_slice(&number.to_le_bytes());
        block.extend_from_slice(&(table_count as u32).to_le_bytes());
        block.extend_from_slice(&removed.to_le_bytes());
        let checksum = crc32c::crc32c(&block);
        block.extend_from_slice(&checksum.to_le_bytes());
        self.put(&block)
    }

    pub(super) fn put_table(
        &mut self,
        keyspace: KeyspaceNumber,
        table: TableNumber,
        entries: &[HashIndexEntry],
    ) -> Result<()> {
        let start = self.buffer.len();
        self.buffer.extend_from_slice(&(entries.len() as u32).to_le_bytes());
        for entry in entries {
            self.buffer.extend_from_slice(&entry.to_bits().to_le_bytes());
        }
        let checksum = table_checksum(keyspace, table, &self.buffer[start..]);
        self.put(&checksum.to_le_bytes())
    }

    pub(super) fn put_displaced_entries(&mut self, entries: &[u8]) -> Result<()> {
        self.put_keyspace_header(DISPLACED, 0, entries.len() as u64)?;
        entries.chunks(CHUNK).try_for_each(|chunk| self.put(chunk))?;
        self.put(&crc32c::crc32c(entries).to_le_bytes())
    }

    pub(super) fn put_segments(
        &mut self,
        header: &[u8],
        segments: &[CheckpointedSegment],
    ) -> Result<()> {
        let start = self.offset + self.buffer.len() as u64;
        let mut block = Vec::with_capacity(segments.len() * SEGMENT_LENGTH + TRAILER_LENGTH);
        for segment in segments {
            let flag = |is_set: bool, flag: u64| if is_set { flag } else { 0 };
            let flags = segment.replay as u64
                | flag(segment.usage.has_deadlines, HAS_DEADLINES)
                | flag(segment.usage.is_referenced, IS_REFERENCED);
            let slot = u64::from(segment.slot.0) | flags << 16;
            for field in [
                segment.id.0,
                slot,
                segment.covered,
                segment.synced,
                segment.usage.stale,
                segment.usage.tombstones,
                segment.usage.newest_tombstone.0,
                segment.usage.expiring,
            ] {
                block.extend_from_slice(&field.to_le_bytes());
            }
        }
        block.extend_from_slice(&start.to_le_bytes());
        block.extend_from_slice(&(segments.len() as u32).to_le_bytes());
        let checksum = crc32c::crc32c_append(crc32c::crc32c(header), &block);
        block.extend_from_slice(&checksum.to_le_bytes());
        self.put(&block)
    }

    fn flush(&mut self) -> Result<()> {
        let end = self.offset + self.buffer.len() as u64;
        self.file.allocate(end).map_err(|e| Error::io("extend", &self.path, e))?;
        let written = self.file.write_at(self.offset, &self.buffer);
        written.map_err(|e| Error::io("write", &self.path, e))?;
        self.offset = end;
        self.buffer.clear();
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<u64> {
        self.flush()?;
        self.file.sync().map_err(|e| Error::io("sync", &self.path, e))?;
        Ok(self.offset)
    }
}
