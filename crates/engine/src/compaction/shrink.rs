//! Rewrites segments only to compress their values, the oldest first.
//!
//! Only segments without a dictionary are rewritten, and only into segments with one. So a record is
//! copied once for this reason. A segment that would not shrink is sampled once after each opening.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::choose::{Output, Victim, may_rewrite};
use super::compressor::Verdict;
use super::{Compacted, Compactor, Effort, Progress, Survivors};
use crate::compression::IS_AVAILABLE;
use crate::error::{Error, Result};
use crate::log::Segment;
use crate::options::Compression;

impl Compactor {
    /// Whether compaction writes all values plain, even those that were compressed.
    pub(super) fn never_compresses(&self) -> bool {
        self.options.compression == Compression::Never
    }

    /// Whether compaction now compresses plain values.
    pub(super) fn compresses(&self) -> bool {
        let is_wanted = match self.options.compression {
            Compression::Never => false,
            Compression::Auto => self.segments.memory.is_exceeded(),
            Compression::Always => true,
        };
        is_wanted && IS_AVAILABLE
    }

    /// Judges one segment, and rewrites it if it shrinks enough.
    ///
    /// # Errors
    /// As [`run_background`](Compactor::run_background).
    pub fn shrink_one(&self) -> Result<Compacted> {
        let mut done = Compacted::default();
        if self.compresses() {
            let mut survivors = self.maintenance.lock();
            if let Some(segment) = self.segments.all().into_iter().find(|it| self.may_shrink(it)) {
                self.shrink(&mut survivors, segment, Effort::Shrink, &mut done)?;
            }
        }
        Ok(done)
    }

    /// The same for all segments, as a pass of a full compaction.
    pub(super) fn shrink_all(&self, progress: &mut dyn FnMut(Progress)) -> Result<Compacted> {
        let mut done = Compacted::default();
        let mut state = Progress::default();
        if !self.compresses() {
            return Ok(done);
        }
        let mut survivors = self.maintenance.lock();
        for id in self.segments.all().iter().map(|segment| segment.id).collect::<Vec<_>>() {
            let Some(segment) = self.segments.by_id(id).filter(|it| self.may_shrink(it)) else {
                continue;
            };
            state.total = state.done + segment.records_length();
            progress(state);
            match self.shrink(&mut survivors, segment, Effort::Full, &mut done) {
                Err(Error::DiskFull { .. }) => break,
                shrunk => shrunk?,
            }
            state.done = state.total;
            self.free_removed_files();
        }
        Ok(done)
    }

    /// A snapshot would keep the old segment, so that the disk had both.
    fn may_shrink(&self, segment: &Segment) -> bool {
        segment.dictionary.get().is_none()
            && !segment.is_incompressible.load(Ordering::Relaxed)
            && may_rewrite(self, segment, Effort::Idle, self.options.disk.monotonic())
            && !self.signals.is_stopping()
            && !self.segments.snapshots.exist()
    }

    fn shrink(
        &self,
        survivors: &mut Survivors,
        segment: Arc<Segment>,
        effort: Effort,
        done: &mut Compacted,
    ) -> Result<()> {
        if !self.has_space_to_copy(&segment) {
            return Ok(());
        }
        // A segment that cannot be read must not keep others from their turn.
        let Ok(Some(dictionary)) = survivors.compressor.suited_for(self, &segment, Verdict::Final)
        else {
            segment.is_incompressible.store(true, Ordering::Relaxed);
            return Ok(());
        };
        let victim = Victim { segment, output: Output::Compressed(dictionary) };
        survivors.compact(self, &victim, effort, done)
    }
}
