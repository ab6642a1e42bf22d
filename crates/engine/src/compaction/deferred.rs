//! A sort buffer for the live records of ordered keyspaces. When compaction rewrites a segment, it
//! copies these records last, in key order. In a store with sections, the records of all keyspaces
//! are sorted by section first.
//!
//! ```text
//!  victim      [ m x c H x t a ]     x: stale; H: record of a hashed keyspace
//!  survivors   [ … H a c m t ]
//! ```
//!
//! The buffer has a fixed size and normally holds only keys and offsets. When it fills up, its
//! records are read again and copied, and the following records form another sorted run.
//!
//! If the log exceeds the memory budget, that second read might have to wait for the disk, so an
//! item of an ordered keyspace then includes the whole record. Such items have no section, because
//! defragmentation merges runs by key. A run that contains other items is flushed after each chunk
//! of the victim, while that chunk is still in the page cache.
//!
//! ```text
//!  memory   │ item │ item │ … ─▶      ◀─ … │ start │ start │     only the starts are sorted
//!  item     │ offset u32 │ origin u8 │ key length u16 │ section u16 │ keyspace u16 │ key │ record │
//! ```

use memmap2::MmapMut;

use super::Compactor;
use super::disposition::RecordOrigin;
use crate::ids::SegmentId;
use crate::keyspaces::catalog::KeyspaceKind;
use crate::reclaim::pin;
use crate::record::{ChecksumSalt, Header, Record, RecordKind, encode, u32_at};
use crate::store::contents::StoreContents;

/// Compaction only sorts records whose key and value total at most this many bytes. Larger records
/// are copied immediately. They share few pages with their neighbors, so sorting them would gain
/// little.
const MAX_SORTED_RECORD: usize = 4 << 10;
/// Limits the sort buffer to a quarter of the segment size.
const PART_OF_SEGMENT: u64 = 4;

/// Byte offsets of the fields within an item of the sort buffer.
const ORIGIN: usize = 4;
const KEY_LENGTH: usize = 5;
const SECTION: usize = 7;
const KEYSPACE: usize = 9;
const KEY: usize = 11;
/// Size in bytes of an item's start offset.
const START: usize = 4;
/// Upper bound on the size in bytes of an item plus its start offset.
const LONGEST_ITEM: usize = 3 * MAX_SORTED_RECORD;
/// A sentinel value used in place of a section number when a buffer item contains the whole record.
const WITH_RECORD: u16 = u16::MAX;
/// Flag bits stored in an item's origin field.
const IS_OF_ENTRY: u8 = 1;
const HAS_RECORD: u8 = 2;

/// A buffer of records from one segment that are waiting to be sorted and copied.
pub(super) struct DeferredRecords {
    /// An anonymous mapping, created when the first record is added. The heap is avoided because
    /// the allocator would retain a block of this size after the rewrite.
    memory: Option<MmapMut>,
    /// Combined size in bytes of the items and their start offsets at which the buffer is full.
    limit: usize,
    items_end: usize,
    count: usize,
    keeps_records: bool,
    needs_second_read: bool,
    /// Scratch space for encoding the record being added, if whole records are buffered.
    encoded: Vec<u8>,
}

impl DeferredRecords {
    pub(super) fn new(compactor: &Compactor) -> DeferredRecords {
        let options = &compactor.options;
        let limit = (options.segment_size / PART_OF_SEGMENT).min(options.buffer_size) as usize;
        let keeps_records = compactor.segments.memory.is_exceeded();
        DeferredRecords {
            memory: None,
            limit,
            items_end: 0,
            count: 0,
            keeps_records,
            needs_second_read: false,
            encoded: Vec::new(),
        }
    }

    /// Adds a live record to the buffer, which must not be full. Returns `false` if the record
    /// would not benefit from sorting, or if the buffer cannot be allocated.
    pub(super) fn add(
        &mut self,
        contents: &StoreContents,
        record: &Record<'_>,
        offset: u64,
        origin: RecordOrigin,
    ) -> bool {
        if record.kind != RecordKind::Set
            || record.key.len() + record.value.len() > MAX_SORTED_RECORD
        {
            return false;
        }
        self.encoded.clear();
        let mut section = contents.segments.section_of.get().map(|of| of(record.key));
        let key = match contents.keyspaces.get(record.keyspace, &pin()).map(|it| it.kind) {
            Some(KeyspaceKind::Ordered) if self.keeps_records => {
                encode(&mut self.encoded, record, ChecksumSalt::new(0, SegmentId(0)), 0, 0);
                section = Some(WITH_RECORD);
                record.key
            }
            Some(KeyspaceKind::Ordered) => record.key,
            Some(KeyspaceKind::Hashed) if section.is_some() => &[],
            _ => return false,
        };
        if self.memory.is_none() {
            self.memory = MmapMut::map_anon(self.limit + LONGEST_ITEM).ok();
        }
        let Some(memory) = &mut self.memory else { return false };
        self.count += 1;
        self.needs_second_read |= self.encoded.is_empty();
        let starts = memory.len() - self.count * START;
        let (items, starts) = memory.split_at_mut(starts);
        starts[..START].copy_from_slice(&(self.items_end as u32).to_le_bytes());
        let item = &mut items[self.items_end..][..KEY + key.len() + self.encoded.len()];
        item[..ORIGIN].copy_from_slice(&(offset as u32).to_le_bytes());
        item[ORIGIN] = if origin == RecordOrigin::Entry { IS_OF_ENTRY } else { 0 };
        item[ORIGIN] |= if self.encoded.is_empty() { 0 } else { HAS_RECORD };
        item[KEY_LENGTH..SECTION].copy_from_slice(&(key.len() as u16).to_le_bytes());
        item[SECTION..KEYSPACE].copy_from_slice(&section.unwrap_or(0).to_be_bytes());
        item[KEYSPACE..KEY].copy_from_slice(&record.keyspace.0.to_be_bytes());
        item[KEY..][..key.len()].copy_from_slice(key);
        item[KEY + key.len()..].copy_from_slice(&self.encoded);
        self.items_end += item.len();
        true
    }

    /// Returns whether any buffered item requires its record to be read from the segment again.
    pub(super) fn needs_second_read(&self) -> bool {
        self.needs_second_read
    }

    pub(super) fn is_full(&self) -> bool {
        self.items_end + self.count * START >= self.limit
    }

    /// Drains the buffer in order of section, keyspace and key. Yields each record's offset and
    /// origin, and the record itself if it was buffered whole.
    pub(super) fn take_sorted(
        &mut self,
    ) -> impl Iterator<Item = (u64, RecordOrigin, Option<Record<'_>>)> {
        let count = std::mem::take(&mut self.count);
        self.items_end = 0;
        self.needs_second_read = false;
        let memory = self.memory.as_deref_mut().unwrap_or_default();
        let (items, starts) = memory.split_at_mut(memory.len() - count * START);
        let items = &*items;
        let starts = starts.as_chunks_mut::<START>().0;
        let item = move |start: &[u8; START]| &items[u32::from_le_bytes(*start) as usize..];
        starts.sort_unstable_by_key(|start| sort_key(item(start)));
        starts.iter().map(item).map(|item| {
            let origin = if item[ORIGIN] & IS_OF_ENTRY == 0 {
                RecordOrigin::Write
            } else {
                RecordOrigin::Entry
            };
            let record = (item[ORIGIN] & HAS_RECORD != 0).then(|| {
                let bytes = &item[SECTION + sort_key(item).len()..];
                Header::decode(bytes)
                    .expect("it was just encoded")
                    .view_record(bytes)
                    .into_raw_record()
            });
            (u64::from(u32_at(item, 0)), origin, record)
        })
    }
}

fn sort_key(item: &[u8]) -> &[u8] {
    let key_length = u16::from_le_bytes([item[KEY_LENGTH], item[KEY_LENGTH + 1]]);
    &item[SECTION..KEY + usize::from(key_length)]
}
