//! Rewrites segments, oldest first, for the sole purpose of compressing their values.
//!
//! Only segments without a dictionary are rewritten, and only into segments that have one, so each
//! record is copied at most once for this purpose. An incompressible segment is sampled once each
//! time the store is opened.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::choose::{OutputConstraint, VictimSegment, may_rewrite};
use super::compressor::SkipCompressionScope;
use super::{Compacted, CompactionGoal, CompactionWriter, Compactor, Progress};
use crate::compression::IS_AVAILABLE;
use crate::error::{Error, Result};
use crate::log::Segment;
use crate::options::Compression;

impl Compactor {
    /// Returns whether compaction writes all values uncompressed, including those that are
    /// currently compressed.
    pub(super) fn is_compression_disabled(&self) -> bool {
        self.options.compression == Compression::Never
    }

    /// Returns whether compaction should currently compress uncompressed values.
    pub(super) fn should_compress(&self) -> bool {
        let is_wanted = match self.options.compression {
            Compression::Never => false,
            Compression::Auto => self.segments.memory.is_exceeded(),
            Compression::Always => true,
        };
        is_wanted && IS_AVAILABLE
    }

    /// Samples one segment, and rewrites it if it compresses well enough.
    ///
    /// # Errors
    /// Fails in the same cases as [`run_background`](Compactor::run_background).
    pub fn compress_next_segment(&self) -> Result<Compacted> {
        let mut done = Compacted::default();
        if self.should_compress() {
            let mut survivors = self.maintenance.lock();
            if let Some(segment) = self.segments.all().into_iter().find(|it| self.may_shrink(it)) {
                self.shrink(&mut survivors, segment, CompactionGoal::Shrink, &mut done)?;
            }
        }
        Ok(done)
    }

    /// Rewrites every segment that compresses well enough, as one pass of a full compaction.
    pub(super) fn compress_all_segments(
        &self,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Compacted> {
        let mut done = Compacted::default();
        let mut state = Progress::default();
        if !self.should_compress() {
            return Ok(done);
        }
        let mut survivors = self.maintenance.lock();
        for id in self.segments.all().iter().map(|segment| segment.id).collect::<Vec<_>>() {
            let Some(segment) = self.segments.get_by_id(id).filter(|it| self.may_shrink(it)) else {
                continue;
            };
            state.total = state.done + segment.total_record_bytes();
            progress(state);
            match self.shrink(&mut survivors, segment, CompactionGoal::Full, &mut done) {
                Err(Error::DiskFull { .. }) => break,
                shrunk => shrunk?,
            }
            state.done = state.total;
            self.reclaim_deleted_files();
        }
        Ok(done)
    }

    /// Returns whether `segment` is a candidate for compression. Always returns false while a
    /// snapshot exists, because the snapshot would keep the old file on disk next to the new one.
    fn may_shrink(&self, segment: &Segment) -> bool {
        segment.dictionary.get().is_none()
            && !segment.is_incompressible.load(Ordering::Relaxed)
            && may_rewrite(self, segment, CompactionGoal::Idle, self.options.disk.monotonic())
            && !self.signals.is_stopping()
            && !self.segments.snapshots.has_active_snapshots()
    }

    fn shrink(
        &self,
        survivors: &mut CompactionWriter,
        segment: Arc<Segment>,
        effort: CompactionGoal,
        done: &mut Compacted,
    ) -> Result<()> {
        if !self.has_space_to_copy(&segment) {
            return Ok(());
        }
        // Treat an unreadable segment as incompressible, so that it does not block the others.
        let Ok(Some(dictionary)) = survivors.compressor.find_suitable_dictionary(
            self,
            &segment,
            SkipCompressionScope::Final,
        ) else {
            segment.is_incompressible.store(true, Ordering::Relaxed);
            return Ok(());
        };
        let victim = VictimSegment { segment, output: OutputConstraint::Compressed(dictionary) };
        survivors.compact(self, &victim, effort, done)
    }
}
