//! Reads that fail instead of waiting for the disk, and the records that they have missed.
//!
//! ```text
//!  thread that serves many   read ─▶ not in memory: fails, and is noted ─▶ take ┐    ┌▶ read again
//!  another thread                                                               └ fetch ┘
//! ```
//!
//! The state belongs to the thread, so it reaches each read without a parameter. Writes must never
//! run while waiting is refused: they could not apply what they have appended.

#![cfg_attr(not(feature = "server"), allow(dead_code, reason = "only servers refuse to wait"))]

use std::cell::{Cell, RefCell};

use crate::ids::{Location, SegmentId};
use crate::log::{Segment, Segments, read_ahead};
use crate::reclaim::pin;

/// Maximum number of misses that a thread notes. The next attempt notes the others.
const MAX_NOTED: usize = 4096;
/// Bytes before and after a record that are read with it if a search needs its neighbours.
const NEIGHBOURHOOD: u64 = 8 << 10;

thread_local! {
    static WAITING: Cell<Waiting> = const { Cell::new(Waiting::Allowed) };
    static NOTED: RefCell<Vec<Miss>> = const { RefCell::new(Vec::new()) };
}

/// Whether reads may wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// A read takes as long as the disk needs.
    Allowed,
    /// A read of a record that is not in memory fails with
    /// [`Error::NotInMemory`](crate::Error::NotInMemory), and adds it to the [`Misses`] of its thread.
    Refused,
}

impl Waiting {
    /// Applies to the reads of this thread in `read`, which must not write to a store.
    #[inline(always)]
    pub fn during<T>(self, read: impl FnOnce() -> T) -> T {
        let _restored = (self == Waiting::Refused).then(|| Restored(WAITING.replace(self)));
        read()
    }

    /// Lets the reads of this thread in `read` wait, even if its caller has refused that.
    pub(crate) fn regardless<T>(read: impl FnOnce() -> T) -> T {
        let _restored = Restored(WAITING.replace(Waiting::Allowed));
        read()
    }

    #[inline]
    pub(crate) fn is_refused() -> bool {
        WAITING.get() == Waiting::Refused
    }
}

/// Restores the former state of the thread, also after a panic.
struct Restored(Waiting);

impl Drop for Restored {
    #[inline]
    fn drop(&mut self) {
        WAITING.set(self.0);
    }
}

/// What a read needs besides its record. That decides which cache gets the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Nothing: the record cache keeps it.
    Record,
    /// The other records of a range, which the page cache keeps.
    Range,
    /// The records around it, as a search in sorted records does.
    Neighbours,
}

#[derive(Clone, Copy, Debug)]
struct Miss {
    /// Another segment may have the slot of the location by the time of the fetch.
    segment: SegmentId,
    location: Location,
    need: Need,
}

/// Records that were not in memory. [`KvStore::fetch`](crate::KvStore::fetch) reads them.
#[derive(Debug)]
pub struct Misses(Vec<Miss>);

impl Misses {
    /// Whether this thread has missed a record since the last [`take`](Misses::take).
    pub fn exist() -> bool {
        NOTED.with_borrow(|noted| !noted.is_empty())
    }

    /// Removes the misses of this thread, and returns them.
    pub fn take() -> Misses {
        Misses(NOTED.take())
    }

    pub(crate) fn note(segment: &Segment, offset: u64, need: Need) {
        let miss = Miss { segment: segment.id, location: segment.location(offset), need };
        NOTED.with_borrow_mut(|noted| {
            if noted.len() < MAX_NOTED {
                noted.push(miss);
            }
        });
    }

    /// Reads the records, all at the same time. Errors are left to the reads that follow.
    pub(crate) fn fetch(mut self, segments: &Segments) {
        self.0.sort_unstable_by_key(|miss| miss.location);
        self.0.dedup_by_key(|miss| miss.location);
        if self.0.len() > 1 {
            read_ahead::announce(segments, self.0.iter().map(|miss| miss.location).collect());
        }
        for Miss { segment: id, location, need } in &self.0 {
            let (guard, offset) = (pin(), location.offset());
            let segment = segments.get(*location, &guard).filter(|segment| segment.id == *id);
            let Some(segment) = segment else { continue };
            match need {
                Need::Record if self.0.len() == 1 => segment.load_alone(&guard, offset),
                Need::Record => segment.load(&guard, offset),
                Need::Range => segment.page_in(&guard, offset),
                Need::Neighbours => {
                    let start = offset.saturating_sub(NEIGHBOURHOOD);
                    segment.file().will_need(start, 2 * NEIGHBOURHOOD as usize);
                    segment.page_in(&guard, offset);
                }
            }
        }
    }
}
