//! A fast path for reading many records under one epoch pin, as in a range scan.
//!
//! The records are scattered across the log, so each one costs a CPU cache miss. The CPU only
//! overlaps misses that fall within a few hundred instructions, so reading a record must take as
//! few instructions as possible. [`MappedRecords`] achieves this by caching the address of each
//! file's mapping. For a single record, [`Segment::with_record`] is faster.

use super::Segment;
use crate::cpu_cache::{PREFETCHED_BYTES, prefetch};
use crate::disk::DiskFile;
use crate::ids::{Location, SegmentSlot};
use crate::log::Segments;
use crate::reclaim::Guard;
use crate::record::{Header, PlainSetRecord};

/// Number of records that are loaded into the CPU cache together.
pub const PREFETCH_GROUP: usize = 32;
/// Number of segment mappings that a reader caches.
const CACHED_MAPPINGS: usize = 8;

/// Reads records from the mappings of their files.
pub struct MappedRecords<'g> {
    segments: &'g Segments,
    guard: &'g Guard,
    /// A direct-mapped cache of recently used segments, indexed by slot.
    remembered: [Option<(SegmentSlot, Mapped<'g>)>; CACHED_MAPPINGS],
}

/// A segment whose file is mapped.
#[derive(Clone, Copy)]
struct Mapped<'g> {
    segment: &'g Segment,
    file: &'g dyn DiskFile,
    /// The mapped contents of the file, up to the end of its last record.
    bytes: &'g [u8],
}

impl<'g> MappedRecords<'g> {
    pub fn new(segments: &'g Segments, guard: &'g Guard) -> MappedRecords<'g> {
        MappedRecords { segments, guard, remembered: [None; CACHED_MAPPINGS] }
    }

    /// Starts to load a record into the CPU cache, if its file is mapped.
    #[inline]
    pub fn prefetch(&mut self, location: Location) {
        if let Some(mapped) = self.mapped(location)
            && let Some(start) = mapped.bytes.get(location.offset() as usize..)
        {
            prefetch(start);
        }
    }

    /// Prefetches like [`prefetch`](MappedRecords::prefetch), but enough bytes for a larger record.
    #[cfg(feature = "server")]
    #[inline]
    pub fn prefetch_block(&mut self, location: Location) {
        let start = self.mapped(location).and_then(|it| it.bytes.get(location.offset() as usize..));
        crate::cpu_cache::prefetch_block(start.unwrap_or_default());
    }

    /// Works like [`prefetch`](MappedRecords::prefetch), but for a group of at most
    /// [`PREFETCH_GROUP`] records. All addresses are computed before the first prefetch, so that
    /// the CPU can perform many address translations in parallel.
    pub fn prefetch_group(&mut self, locations: &[Location]) {
        let mut starts = [&[0; PREFETCHED_BYTES]; PREFETCH_GROUP];
        for (start, place) in starts.iter_mut().zip(locations) {
            let rest = self.mapped(*place).and_then(|it| it.bytes.get(place.offset() as usize..));
            *start = rest.and_then(<[u8]>::first_chunk).unwrap_or(start);
        }
        starts[..locations.len()].iter().for_each(|start| prefetch(*start));
    }

    /// Verifies a record and passes it to `take`. Returns `None` if the record is not a
    /// [`PlainSetRecord`] or not mapped, or if the device failed. The caller must then fall back to
    /// [`Segment::with_record`], even though `take` may already have been called.
    #[inline]
    pub fn read<R>(
        &mut self,
        place: Location,
        take: impl FnOnce(PlainSetRecord<'_>) -> R,
    ) -> Option<R> {
        let Mapped { segment, file, bytes } = self.mapped(place)?;
        let start = bytes.get(place.offset() as usize..)?;
        let taken = take(PlainSetRecord::decode_and_verify(start, segment.salt, place.offset())?);
        (!file.has_faulted()).then_some(taken)
    }

    /// Returns the length of the record at `location` if it belongs to `key`. Like
    /// [`Segment::match_key`], this needs no checksum for a match. `None` does not prove a
    /// mismatch, so the caller must then fall back to that method.
    #[inline]
    pub fn length_if_key_matches(&mut self, location: Location, key: &[u8]) -> Option<u64> {
        let Mapped { segment, file, bytes } = self.mapped(location)?;
        if segment.needs_cache_lookup() {
            return None;
        }
        let bytes = bytes.get(location.offset() as usize..)?;
        let header = Header::decode(bytes).ok()?;
        let length = header.record_length();
        let is_match = bytes.get(header.key_range())? == key && length <= bytes.len() as u64;
        (is_match && !file.has_faulted()).then_some(length)
    }

    #[inline]
    fn mapped(&mut self, place: Location) -> Option<Mapped<'g>> {
        let slot = place.slot();
        match self.remembered[usize::from(slot.0) % CACHED_MAPPINGS] {
            Some((known, mapped)) if known == slot => Some(mapped),
            _ => self.map(place),
        }
    }

    #[cold]
    fn map(&mut self, place: Location) -> Option<Mapped<'g>> {
        let slot = place.slot();
        let segment = self.segments.get(place, self.guard)?;
        let file = &**segment.file.load(self.guard)?;
        let bytes = file.mapped(segment.end_offset() as usize)?;
        let mapped = Mapped { segment, file, bytes };
        self.remembered[usize::from(slot.0) % CACHED_MAPPINGS] = Some((slot, mapped));
        Some(mapped)
    }
}
