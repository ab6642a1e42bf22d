//! The last pass of a full compaction: rewrites segments that have no stale data, but whose records
//! of ordered keyspaces were written in random order.
//!
//! Only segments of the log are rewritten, and no survivors. So a record is copied at most once for
//! this reason.

use super::choose::{Output, Victim, may_rewrite};
use super::{Compacted, Compactor, Effort, Progress};
use crate::error::{Error, Result};
use crate::ids::{Location, SegmentId};
use crate::keyspaces::key_index::KeyIndex;
use crate::log::Segment;
use crate::manifest::Role;
use crate::reclaim::pin;
use crate::store::contents::Contents;

/// Two records are neighbours if they start within this many bytes.
const PAGE: u64 = 4 << 10;
/// A segment is scattered if a read in the order of the keys has more jumps for each of its pages.
const JUMPS_PER_PAGE: u64 = 2;
/// Number of index entries that are read while the thread is pinned.
const ENTRIES_AT_ONCE: usize = 1 << 16;

/// How a read of all ordered keyspaces moves through one segment.
#[derive(Clone, Copy, Default)]
struct Visits {
    last_offset: u64,
    /// Number of records that are no neighbour of the previous one in this segment.
    jumps: u64,
}

impl Compactor {
    /// Rewrites the scattered segments. This frees nothing, so it ends if disk space is short,
    /// or if a snapshot would keep the old segments.
    pub(super) fn sort_scattered(&self, progress: &mut dyn FnMut(Progress)) -> Result<Compacted> {
        let mut survivors = self.maintenance.lock();
        let (mut done, mut state) = (Compacted::default(), Progress::default());
        for id in scattered(&self.contents) {
            let Some(segment) = self.segments.by_id(id) else { continue };
            if self.signals.is_stopping()
                || self.segments.snapshots.exist()
                || !self.has_space_to_copy(&segment)
            {
                break;
            }
            if !may_rewrite(self, &segment, Effort::Full, self.options.disk.monotonic()) {
                continue;
            }
            state.total = state.done + segment.records_length();
            progress(state);
            let victim = Victim { segment, output: Output::Any };
            match survivors.compact(self, &victim, Effort::Full, &mut done) {
                Err(Error::DiskFull { .. }) => break,
                compacted => compacted?,
            }
            state.done = state.total;
            drop(victim);
            self.free_removed_files();
        }
        Ok(done)
    }

    fn has_space_to_copy(&self, segment: &Segment) -> bool {
        let free = self.segments.disk.free_space(self.segments.names.folder());
        !self.lacks_space() && free.is_ok_and(|free| free / 2 >= segment.end())
    }
}

/// The scattered segments of the log, according to the indexes. Reads no record.
fn scattered(contents: &Contents) -> Vec<SegmentId> {
    let mut segments = contents.segments.all();
    segments.retain(|segment| segment.role == Role::Log);
    let slots = segments.iter().map(|segment| usize::from(segment.slot.0) + 1).max();
    let mut by_slot = vec![Visits::default(); slots.unwrap_or(0)];
    each_in_order(contents, |location| {
        if let Some(visits) = by_slot.get_mut(usize::from(location.slot().0)) {
            visits.jumps += u64::from(visits.last_offset.abs_diff(location.offset()) > PAGE);
            visits.last_offset = location.offset();
        }
    });
    segments.retain(|segment| {
        by_slot[usize::from(segment.slot.0)].jumps > segment.end().div_ceil(PAGE) * JUMPS_PER_PAGE
    });
    segments.iter().map(|segment| segment.id).collect()
}

/// Visits the locations of all ordered keyspaces. Concurrent writes may shift the ranks, so that a
/// few are skipped or repeated.
fn each_in_order(contents: &Contents, mut visit: impl FnMut(Location)) {
    for keyspace in contents.keyspaces.all() {
        let KeyIndex::Ordered(tree) = &keyspace.index else { continue };
        for rank in (0..keyspace.index.len()).step_by(ENTRIES_AT_ONCE) {
            tree.view(&pin()).cursor(rank).take(ENTRIES_AT_ONCE).for_each(&mut visit);
        }
    }
}
