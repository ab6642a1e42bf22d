//! Reads many records into memory, in the order of their places and with few requests.
//!
//! ```text
//!  segment   [ ··▪▪▪·▪▪·········▪▪▪▪·· ]      two requests
//! ```
//!
//! It does not use the mapping, which would wait for the disk once for each page.

use std::sync::Arc;

use memmap2::MmapMut;

use super::request_cost;
use crate::compaction::Compactor;
use crate::compaction::rewrite::UNREADABLE;
use crate::error::{Error, Result};
use crate::ids::Location;
use crate::log::Segment;
use crate::options::Options;
use crate::record::{Header, Record};
use crate::throttle::Throttle;

/// Maximum of the bytes of all records.
const CAPACITY: u64 = 16 << 20;
/// The records of one request start within so many bytes.
const SPAN: u64 = 512 << 10;
/// Bytes that a request reads for its last record, whose length is not known yet.
const LAST_RECORD: u64 = 4 << 10;
/// Records are read together if they start within this part of the cost of a request.
const PART_OF_REQUEST: u64 = 4;

/// Checked records, as they are encoded in their segments.
pub(super) struct Batch {
    /// A mapping of its own, as the allocator would keep a block of this size.
    memory: MmapMut,
    length: usize,
    /// The start of each record in the memory, in the order in which they were asked for.
    starts: Vec<Option<u32>>,
}

impl Batch {
    /// Bytes of records that a batch holds. Any single record that is gathered fits.
    pub(super) fn capacity(options: &Options) -> usize {
        options.segment_size.min(CAPACITY).min(options.buffer_size) as usize
    }

    /// Reads the records at `locations`, which are in `sources`. `None` if they do not fit. Omits
    /// those that are corrupt or unreadable, and those that are so long that they gain nothing from
    /// neighbours.
    ///
    /// # Errors
    /// [`Error::Io`] if there is no memory, or a file cannot be opened.
    pub(super) fn read(
        compactor: &Compactor,
        sources: &[Arc<Segment>],
        locations: &[Location],
        throttle: &mut Throttle<'_>,
    ) -> Result<Option<Batch>> {
        let memory = MmapMut::map_anon(Batch::capacity(&compactor.options))
            .map_err(|error| Error::io("gather", compactor.segments.names.folder(), error))?;
        let mut batch = Batch { memory, length: 0, starts: vec![None; locations.len()] };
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
                    source.pause_compaction(Some(now + UNREADABLE));
                }
                Err(error) => return Err(error),
            }
            if throttle.is_due() {
                throttle.pause();
            }
        }
        Ok(Some(batch))
    }

    /// Adds records that are close to each other. Returns whether they fit.
    fn add(
        &mut self,
        source: &Segment,
        places: &[(Location, u32)],
        request: u64,
        throttle: &mut Throttle<'_>,
    ) -> Result<bool> {
        let file = source.file();
        let mut read = |start: u64, end: u64| {
            let length = end.min(source.end()).saturating_sub(start);
            // So the budget also limits the requests, and leaves most of them to clients.
            let is_cold = !file.is_resident(start, length as usize);
            throttle.spend(if is_cold { length.max(request) } else { length });
            file.read_copy(start, length as usize).map_err(|error| source.read_error(start, error))
        };
        let start = places[0].0.offset();
        let last = places[places.len() - 1].0.offset();
        let mut window = read(start, last + LAST_RECORD)?;
        for (location, number) in places {
            let offset = location.offset();
            let at = (location.offset() - start) as usize;
            let Some(Ok(header)) = window.get(at..).map(Header::decode) else { continue };
            let end = offset + header.record_length();
            if header.record_length() > request || end > source.end() {
                continue;
            }
            if end > start + window.len() as u64 {
                window.extend(read(start + window.len() as u64, end)?);
            }
            let bytes = &window[at..(end - start) as usize];
            // The values of ordered keyspaces are never compressed.
            let is_plain = header.kind().gives_value() && !header.is_compressed();
            if !is_plain || header.check(bytes, source.salt, offset).is_err() {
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

    /// Bytes of all records.
    pub(super) fn length(&self) -> usize {
        self.length
    }

    /// The record of the location with this position. `None` if it was omitted.
    pub(super) fn record(&self, number: usize) -> Option<Record<'_>> {
        let bytes = &self.memory[self.starts[number]? as usize..];
        Some(Header::decode(bytes).expect("it was checked").view(bytes).without_decompression())
    }
}
