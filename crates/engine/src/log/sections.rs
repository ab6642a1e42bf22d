//! Section indexes, which let a scan read only the parts of a segment that contain a given subset
//! of the keys.
//!
//! The application assigns each key to a numbered *section*. A cluster uses the key's hash slot.
//! Each segment's index lists the byte ranges of every section, and moves through these states:
//!
//! ```text
//!  Unknown ─▶ Growing: in memory, follows the segment's end ─ sealed ─▶ Stored: in a file
//!                ▲  └─ the file cannot be written ─▶ Paused                │
//!                └──────────────────── the file is missing or corrupt ─────┘
//! ```
//!
//! # Invariants
//! - An index is only a cache of its segment. Without one, the whole segment is read.
//! - An index lists every record that provides a value, whether live or not, and every range that
//!   could not be read.

mod file;

use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::error::Result;
use crate::ids::ALIGNMENT;
use crate::log::reserve::DiskFullness;
use crate::log::scan::{Scanner, ScannerStep};
use crate::log::segment::HEADER_LENGTH;
use crate::log::{Segment, Segments};
use crate::reclaim::pin;

/// A function that maps a key to its section number.
pub type SectionOf = fn(&[u8]) -> u16;

/// The reserved section number for unreadable ranges, which every scan visits.
const UNREADABLE: u16 = u16::MAX;
/// Ranges separated by at most this many bytes are merged into one read.
const MAX_GAP: u64 = 96;
/// Delay before an index is built again after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// Number of log bytes indexed per background step.
const STEP: u64 = 1 << 20;
/// Maximum number of indexing steps before other background work gets a turn.
const STEPS: usize = 128;

/// A run of adjacent records in one section, packed as a 16-bit section, a 24-bit offset and a
/// 24-bit length. Offset and length are in units of [`ALIGNMENT`]. A length that does not fit is
/// capped, which is harmless because the maximum still covers every offset at which a record can
/// start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Run(u64);

impl Run {
    const MAX: u64 = (1 << 24) - 1;

    fn new(section: u16, part: Range<u64>) -> Run {
        let units = |bytes: u64| (bytes / ALIGNMENT).min(Run::MAX);
        Run(u64::from(section) << 48 | units(part.start) << 24 | units(part.end - part.start))
    }

    fn section(self) -> u16 {
        (self.0 >> 48) as u16
    }

    fn part(self) -> Range<u64> {
        let start = (self.0 >> 24 & Run::MAX) * ALIGNMENT;
        start..start + (self.0 & Run::MAX) * ALIGNMENT
    }
}

/// Returns whether a scan of the `wanted` sections needs any section in `first..=last`.
fn is_wanted(wanted: &[Range<u16>], first: u16, last: u16) -> bool {
    last == UNREADABLE || wanted.iter().any(|range| range.start <= last && first < range.end)
}

/// The section index of one segment.
#[derive(Debug, Default)]
pub struct SectionIndex(Mutex<State>);

#[derive(Debug, Default)]
enum State {
    #[default]
    Unknown,
    Growing(Listing),
    Stored,
    /// Indexing is suspended until the given time on the monotonic clock.
    Paused(Duration),
}

/// The runs of a segment up to offset `end`, in log order. A run is a sequence of adjacent records
/// in the same section.
#[derive(Debug)]
struct Listing {
    runs: Vec<Run>,
    end: u64,
}

impl Listing {
    fn new() -> Listing {
        Listing { runs: Vec::new(), end: HEADER_LENGTH }
    }

    /// Indexes about `bytes` more of the segment, stopping at offset `end`.
    fn extend(&mut self, segment: &Segment, of: SectionOf, bytes: u64, end: u64) -> Result<()> {
        let file = segment.file();
        let until = self.end.saturating_add(bytes);
        let mut scanner = Scanner::new(segment, &*file, self.end, end);
        scanner.skip_unreadable_pages();
        scanner.skip_decompression();
        while self.end < until {
            let section = match scanner.step()? {
                ScannerStep::End => break,
                ScannerStep::Record { record, .. } => {
                    record.kind.has_value().then(|| of(record.key))
                }
                ScannerStep::Bad(_) => {
                    let next = scanner.next_valid_offset()?;
                    scanner.seek(next);
                    Some(UNREADABLE)
                }
            };
            let start = std::mem::replace(&mut self.end, scanner.offset());
            let Some(section) = section else { continue };
            let before = self.runs.pop_if(|it| it.section() == section && it.part().end == start);
            self.runs.push(Run::new(section, before.map_or(start, |it| it.part().start)..self.end));
        }
        Ok(())
    }
}

fn lock(segment: &Segment) -> MutexGuard<'_, State> {
    segment.sections.0.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Indexes about `bytes` more of a segment. Returns whether more can be indexed now.
pub fn extend_section_index(segments: &Segments, segment: &Segment, bytes: u64) -> bool {
    let Some(&section_of) = segments.section_of.get() else { return false };
    let mut state = lock(segment);
    match *state {
        State::Unknown if file::exists(segments, segment) => *state = State::Stored,
        State::Paused(until) if segments.disk.monotonic() < until => {}
        State::Unknown | State::Paused(_) => *state = State::Growing(Listing::new()),
        State::Growing(_) | State::Stored => {}
    }
    let State::Growing(listing) = &mut *state else { return false };
    // Pinning prevents compaction from truncating the file during the scan.
    let guard = pin();
    // Read the sealed flag first, so that `end` is final if the segment is sealed.
    let is_sealed = segment.is_sealed();
    let end = segment.end_offset();
    let is_read = listing.extend(segment, section_of, bytes, end).is_ok();
    drop(guard);
    if is_read && (listing.end < end || !is_sealed) {
        return listing.end < end;
    }
    let is_stored = is_read
        && segments.fence.check().is_ok()
        && matches!(segments.reserve.fullness(), DiskFullness::Ample | DiskFullness::Nearly)
        && file::write(segments, segment, &mut listing.runs).is_ok();
    *state = match is_stored {
        true => State::Stored,
        false => State::Paused(segments.disk.monotonic() + RETRY_DELAY),
    };
    false
}

/// Indexes a limited amount of the log, starting with the newest segments because they are still in
/// memory.
pub fn extend_all_indexes(segments: &Segments) {
    if segments.section_of.get().is_none() {
        return;
    }
    let mut steps = 0;
    for segment in segments.all().iter().rev() {
        while steps < STEPS && extend_section_index(segments, segment, STEP) {
            steps += 1;
        }
    }
}

/// Returns the sorted byte ranges of a segment in which records of the `wanted` sections may start.
/// They include everything not yet indexed, and may extend past the end of the segment.
pub fn ranges_to_scan(
    segments: &Segments,
    segment: &Segment,
    wanted: &[Range<u16>],
) -> Vec<Range<u64>> {
    let select = |runs: &[Run]| {
        let runs = runs.iter().filter(|run| is_wanted(wanted, run.section(), run.section()));
        runs.map(|run| run.part()).collect::<Vec<_>>()
    };
    let mut state = lock(segment);
    let indexed = match &*state {
        State::Growing(listing) => Some((select(&listing.runs), listing.end)),
        State::Paused(_) => None,
        State::Unknown | State::Stored => {
            let runs = file::read(segments, segment, wanted);
            if runs.is_none() {
                *state = State::Growing(Listing::new());
            }
            runs.map(|runs| (select(&runs), segment.end_offset()))
        }
    };
    drop(state);
    let (mut parts, end) = indexed.unwrap_or((Vec::new(), HEADER_LENGTH));
    parts.push(end..u64::MAX);
    parts.sort_unstable_by_key(|part| part.start);
    parts.dedup_by(|next, part| {
        let is_near = next.start <= part.end.saturating_add(MAX_GAP);
        if is_near {
            part.end = part.end.max(next.end);
        }
        is_near
    });
    parts
}

/// Deletes the section index of a segment that is being deleted. If this fails, the file is removed
/// at the next startup.
pub fn delete(segments: &Segments, segment: &Segment) {
    if segments.section_of.get().is_some() {
        *lock(segment) = State::Paused(Duration::MAX);
        let _ = segments.disk.remove(&segments.names.section_index_path(segment.id));
    }
}
