//! Reads many records while a thread is pinned, such as those of a range.
//!
//! The records are in random places of the log, so each costs a cache miss. The CPU handles
//! only the misses of the next few hundred instructions in parallel. So each record should take few
//! instructions, and [`MappedRecords`] remembers where the files are mapped. For a single record,
//! [`Segment::record`] is faster.

use super::Segment;
use crate::cpu_cache::{PREFETCHED_BYTES, prefetch};
use crate::disk::DiskFile;
use crate::ids::{Location, SegmentSlot};
use crate::log::Segments;
use crate::reclaim::Guard;
use crate::record::PlainSet;

/// Number of records that are loaded into the CPU cache together.
pub const GROUP: usize = 32;
/// Maximum number of segments that are remembered.
const REMEMBERED: usize = 8;

/// Reads records from the mappings of their files.
pub struct MappedRecords<'g> {
    segments: &'g Segments,
    guard: &'g Guard,
    /// The last segments that were used. Each has a fixed place, by its slot.
    remembered: [Option<(SegmentSlot, Mapped<'g>)>; REMEMBERED],
}

/// A segment whose file is mapped.
#[derive(Clone, Copy)]
struct Mapped<'g> {
    segment: &'g Segment,
    file: &'g dyn DiskFile,
    /// The file up to the end of its last record.
    bytes: &'g [u8],
}

impl<'g> MappedRecords<'g> {
    pub fn new(segments: &'g Segments, guard: &'g Guard) -> MappedRecords<'g> {
        MappedRecords { segments, guard, remembered: [None; REMEMBERED] }
    }

    /// Starts to load a record into the CPU cache, if its file is mapped.
    #[inline]
    pub fn prefetch(&mut self, place: Location) {
        if let Some(mapped) = self.mapped(place)
            && let Some(start) = mapped.bytes.get(place.offset() as usize..)
        {
            prefetch(start);
        }
    }

    /// As [`prefetch`](MappedRecords::prefetch), for a longer record.
    #[cfg(feature = "server")]
    #[inline]
    pub fn prefetch_block(&mut self, place: Location) {
        let start = self.mapped(place).and_then(|it| it.bytes.get(place.offset() as usize..));
        crate::cpu_cache::prefetch_block(start.unwrap_or_default());
    }

    /// As [`prefetch`](MappedRecords::prefetch), for up to [`GROUP`] records. All addresses are
    /// computed first, so that the CPU translates many of them in parallel.
    pub fn prefetch_group(&mut self, places: &[Location]) {
        let mut starts = [&[0; PREFETCHED_BYTES]; GROUP];
        for (start, place) in starts.iter_mut().zip(places) {
            let rest = self.mapped(*place).and_then(|it| it.bytes.get(place.offset() as usize..));
            *start = rest.and_then(<[u8]>::first_chunk).unwrap_or(start);
        }
        starts[..places.len()].iter().for_each(|start| prefetch(*start));
    }

    /// Checks a record and passes it to `take`. Returns `None` if the record is not a [`PlainSet`]
    /// or not mapped, or if the device failed. Then [`Segment::record`] must read it, and `take` may
    /// have been called.
    #[inline]
    pub fn read<R>(&mut self, place: Location, take: impl FnOnce(PlainSet<'_>) -> R) -> Option<R> {
        let Mapped { segment, file, bytes } = self.mapped(place)?;
        let start = bytes.get(place.offset() as usize..)?;
        let taken = take(PlainSet::check(start, segment.salt, place.offset())?);
        (!file.has_faulted()).then_some(taken)
    }

    #[inline]
    fn mapped(&mut self, place: Location) -> Option<Mapped<'g>> {
        let slot = place.slot();
        match self.remembered[usize::from(slot.0) % REMEMBERED] {
            Some((known, mapped)) if known == slot => Some(mapped),
            _ => self.map(place),
        }
    }

    #[cold]
    fn map(&mut self, place: Location) -> Option<Mapped<'g>> {
        let slot = place.slot();
        let segment = self.segments.get(place, self.guard)?;
        let file = &**segment.file.load(self.guard)?;
        let bytes = file.mapped(segment.end() as usize)?;
        let mapped = Mapped { segment, file, bytes };
        self.remembered[usize::from(slot.0) % REMEMBERED] = Some((slot, mapped));
        Some(mapped)
    }
}
