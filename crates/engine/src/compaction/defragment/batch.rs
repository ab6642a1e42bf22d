//! Reads many records into memory in offset order, coalescing nearby records into a single disk
//! request.
//!
//! ```text
//!  segment   [ ··▪▪▪·▪▪·········▪▪▪▪·· ]      two requests
//! ```
//!
//! The memory mapping is not used, because it would wait for the disk separately for each page.

use std::sync::Arc;

use memmap2::MmapMut;

use super::request_cost;
use crate::compaction::Compactor;
use crate::compaction::rewrite::UNREADABLE_RETRY_DELAY;
use crate::error::{Error, Result};
use crate::ids::Location;
use crate::log::Segment;
use crate::options::Options;
use crate::record::{Header, Record};
use crate::throttle::Throttle;

/// Maximum total size in bytes of the records in a batch.
const CAPACITY: u64 = 16 << 20;
/// All records fetched by one disk request start within a span of this many bytes.
const SPAN: u64 = 512 << 10;
/// Number of bytes that a disk request reads for its last record. This is a guess, because the
/// record's length is not known until it has been read.
const LAST_RECORD: u64 = 4 << 10;
/// Two records are fetched with a single read if the gap between them is small. To get the largest
/// allowed gap in bytes, the fixed cost of a disk request (also in bytes) is divided by this value.
const PART_OF_REQUEST: u64 = 4;

/// A batch of records in their on-disk encoding, with verified checksums.
pub(super) struct MergeBatch {
    /// An anonymous mapping that holds the records. The heap is avoided because the allocator would
    /// retain a block of this size.
    memory: MmapMut,
    length: usize,
    /// The offset of each record in `memory`, in the order in which the records were requested.
    starts: Vec<Option<u32>>,
}

impl MergeBatch {
    /// Returns the capacity of a batch in bytes, which is enough for any single record that
    /// defragmentation copies.
    pub(super) fn capacity(options: &Options) -> usize {
        options.segment_size.min(CAPACITY).min(options.buffer_size) as usize
    }

    /// Reads the records at `locations` from `sources`, or returns `None` if they do not fit in one
    /// batch. Skips records that are corrupt, unreadable, or too large to benefit from locality.
    ///
    /// # Errors
    /// Returns [`Error::Io`] if memory cannot be allocated or a file cannot be opened.
    pub(super) fn read(
        compactor: &Compactor,
        sources: &[Arc<Segment>],
        locations: &[Location],
        throttle: &mut Throttle<'_>,
    ) -> Result<Option<MergeBatch>> {
        let memory = MmapMut::map_anon(MergeBatch::capacity(&compactor.options))
            .map_err(|error| Error::io("gather", compactor.segments.names.folder(), error))?;
        let mut batch = MergeBatch { memory, length: 0, starts: vec![None; locations.len()] };
        let request = request_cost(&compactor.options);
        let mut places: Vec<_> = locations.iter().copied().zip(0..).collect();
        places.sort_unstable();
        let is_near = |(one, _): &(Location, u32), (next, _): &(Location, u32)| {
            one.slot() == next.slot()
                && next.offset() - one.offset() <= request / PART_OF_REQUEST
                && next.offset() / SPAN == one.offset() / SPAN
        };
        for places in places.chunk_by(is_near) {
            let source = sources.iter().find(|segment| segment.slot == places[0].0.slot());
            let source = source.expect("the locations are in the sources");
            let now = compactor.options.disk.monotonic();
            if source.is_compaction_paused(now) || compactor.signals.is_stopping() {
                continue;
            }
            match batch.add(source, places, request, throttle) {
                Ok(true) => {}
                Ok(false) => return Ok(None),
                Err(error) if error.is_unreadable() || error.is_corruption() => {
                    source.pause_compaction(Some(now + UNREADABLE_RETRY_DELAY));
                }
                Err(error) => return Err(error),
            }
            if throttle.should_pause() {
                throttle.pause();
            }
        }
        Ok(Some(batch))
    }

    /// Reads a group of nearby records into the batch. Returns whether they all fit.
    fn add(
        &mut self,
        source: &Segment,
        places: &[(Location, u32)],
        request: u64,
        throttle: &mut Throttle<'_>,
    ) -> Result<bool> {
        let file = source.file();
        let mut read = |start: u64, end: u64| {
            let length = end.min(source.end_offset()).saturating_sub(start);
            // Charge each uncached read a minimum cost, however short it is. The I/O budget then
            // also limits the number of disk operations, which leaves most of the disk's IOPS to
            // clients.
            let is_cold = !file.is_resident(start, length as usize);
            throttle.record_work(if is_cold { length.max(request) } else { length });
            file.read_copy(start, length as usize)
                .map_err(|error| source.map_read_error(start, error))
        };
        let start = places[0].0.offset();
        let last = places[places.len() - 1].0.offset();
        let mut window = read(start, last + LAST_RECORD)?;
        for (location, number) in places {
            let offset = location.offset();
            let at = (location.offset() - start) as usize;
            let Some(Ok(header)) = window.get(at..).map(Header::decode) else { continue };
            let end = offset + header.record_length();
            if header.record_length() > request || end > source.end_offset() {
                continue;
            }
            if end > start + window.len() as u64 {
                window.extend(read(start + window.len() as u64, end)?);
            }
            let bytes = &window[at..(end - start) as usize];
            // The values of ordered keyspaces are never compressed.
            let is_plain = header.kind().has_value() && !header.is_compressed();
            if !is_plain || header.verify_record(bytes, source.salt, offset).is_err() {
                continue;
            }
            let Some(free) = self.memory.get_mut(self.length..self.length + bytes.len()) else {
                return Ok(false);
            };
            free.copy_from_slice(bytes);
            self.starts[*number as usize] = Some(self.length as u32);
            self.length += bytes.len();
        }
        Ok(true)
    }

    /// Returns the total size in bytes of the records in the batch.
    pub(super) fn size_bytes(&self) -> usize {
        self.length
    }

    /// Returns the record for the requested location at `index`, or `None` if it was
    /// skipped.
    pub(super) fn record(&self, index: usize) -> Option<Record<'_>> {
        let bytes = &self.memory[self.starts[index]? as usize..];
        Some(Header::decode(bytes).expect("it was checked").view_record(bytes).into_raw_record())
    }
}
