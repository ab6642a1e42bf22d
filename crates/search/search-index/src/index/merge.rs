//! Flushes the buffer to a segment, and merges segments. Both need access to the index only when
//! they are planned and when they are finished, so searches and updates can continue in between.

use std::ops::Range;
use std::sync::Arc;

use aryavarth_postings::{Buffer, Layer, Result, Segment, SegmentDestination, SegmentMerger};
use roaring::RoaringBitmap;

use super::Index;
use super::merge_policy::{self, MergeMode, SegmentSize};
use super::unchanged::MetadataOverride;
use crate::terms::stem_link_target;

/// A sealed write buffer that is about to be written to a segment.
pub struct PlannedFlush {
    buffer: Arc<Buffer>,
    /// The documents that were already obsolete when the flush was planned. They are numbered from
    /// the start of the buffer, because a concurrent merge may renumber the index.
    dropped: RoaringBitmap,
}

impl PlannedFlush {
    /// Writes the segment. Returns `None` if no live documents remain.
    pub fn write(&self, to: SegmentDestination<'_>) -> Result<Option<Segment>> {
        write(&[Layer::from_buffer(&self.buffer, 0)], &self.dropped, to, &|| false)
    }
}

/// A run of adjacent segments that has been selected for merging.
pub struct PlannedMerge {
    /// The index of the first segment to merge.
    first: usize,
    /// The segments to merge, each with the number of its first document.
    segments: Vec<(Arc<Segment>, u32)>,
    /// The documents in the merged segments that were already obsolete when the merge was planned.
    dropped: RoaringBitmap,
}

impl PlannedMerge {
    /// Writes the merged segment. Returns `None` if no live documents remain.
    pub fn write(
        &self,
        to: SegmentDestination<'_>,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<Option<Segment>> {
        let layers =
            self.segments.iter().map(|(segment, base)| Layer::from_segment(segment, *base));
        write(&Vec::from_iter(layers), &self.dropped, to, is_cancelled)
    }

    /// Returns the total size of the input segments, in bytes.
    pub fn input_bytes(&self) -> usize {
        self.segments.iter().map(|(segment, _)| segment.file_bytes()).sum()
    }
}

fn write(
    layers: &[Layer<'_>],
    dropped: &RoaringBitmap,
    to: SegmentDestination<'_>,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<Option<Segment>> {
    let is_current = &|document| !dropped.contains(document);
    SegmentMerger { layers, is_current, target_of: stem_link_target, is_cancelled }.write(to)
}

impl Index {
    /// Returns the number of documents in the buffer, including obsolete ones.
    pub fn buffered_document_count(&self) -> usize {
        self.layers.buffer().document_range().len()
    }

    /// Writes all buffered documents, whether sealed or not, to a new segment in a single step. If
    /// this fails, the index is left unchanged.
    pub fn flush(&mut self, destination: SegmentDestination<'_>) -> Result<()> {
        let dropped = self.outdated(self.layers.unflushed_documents());
        let buffers = Vec::from_iter(self.layers.iter_oldest_first().skip(self.segments().len()));
        let segment = write(&buffers, &dropped, destination, &|| false)?;
        self.layers.clear_buffer();
        self.layers.replace_sealed_buffer(segment);
        self.renumber(&dropped);
        Ok(())
    }

    /// Sets the write buffer aside for [`plan_flush`](Index::plan_flush), unless an earlier buffer
    /// is still sealed. Its documents remain searchable.
    pub fn seal_buffer(&mut self) {
        self.layers.seal_buffer();
    }

    pub fn has_sealed_buffer(&self) -> bool {
        self.layers.sealed_buffer().is_some()
    }

    /// Plans the flush of the sealed buffer, if there is one.
    pub fn plan_flush(&self) -> Option<PlannedFlush> {
        let buffer = Arc::clone(self.layers.sealed_buffer()?);
        let base = self.layers.unflushed_documents().start;
        let dropped =
            (0..buffer.document_count()).filter(|it| !self.current.contains(base + it)).collect();
        Some(PlannedFlush { buffer, dropped })
    }

    /// Replaces the sealed buffer with its segment. Does nothing if the buffer has been flushed
    /// since the plan was made.
    pub fn finish_flush(&mut self, plan: &PlannedFlush, segment: Option<Segment>) {
        if self.layers.sealed_buffer().is_some_and(|it| Arc::ptr_eq(it, &plan.buffer)) {
            let base = self.layers.unflushed_documents().start;
            let dropped: RoaringBitmap = plan.dropped.iter().map(|it| base + it).collect();
            self.layers.replace_sealed_buffer(segment);
            self.renumber(&dropped);
        }
    }

    /// Plans the next merge, if one is due, limiting its output to about `most_bytes`. A merge may
    /// move in-memory segments to disk, but never moves segments from disk into memory.
    pub fn plan_merge(
        &self,
        effort: MergeMode,
        to: SegmentDestination<'_>,
        most_bytes: usize,
    ) -> Option<PlannedMerge> {
        let segments = self.segments();
        let in_memory = |it: &Arc<Segment>| it.name().is_none();
        let sizes = segments.iter().zip(self.layers.iter_oldest_first()).map(|(segment, layer)| {
            let is_movable = in_memory(segment) || matches!(to, SegmentDestination::Folder(_));
            let current = self.current.range_cardinality(layer.document_range());
            (is_movable || current == 0)
                .then(|| SegmentSize::from_segment(segment, current, most_bytes))
        });
        let places = match (segments.iter().position(in_memory), to) {
            _ if !self.unloaded.is_empty() => return None,
            (Some(place), SegmentDestination::Folder(_)) => place..place + 1,
            _ => merge_policy::select_segments_to_merge(&Vec::from_iter(sizes), effort)?,
        };
        let base = |place| self.layers.layer_at(place).document_range().start;
        Some(PlannedMerge {
            first: places.start,
            dropped: self.outdated(base(places.start)..base(places.end)),
            segments: places.map(|place| (Arc::clone(&segments[place]), base(place))).collect(),
        })
    }

    /// Replaces the input segments of `plan` with the merged segment. Does nothing if they have
    /// changed since the plan was made.
    pub fn finish_merge(&mut self, plan: &PlannedMerge, merged: Option<Segment>) {
        let places = plan.first..plan.first + plan.segments.len();
        let is_unchanged = places.clone().zip(&plan.segments).all(|(place, (segment, base))| {
            self.segments().get(place).is_some_and(|it| Arc::ptr_eq(it, segment))
                && self.layers.layer_at(place).document_range().start == *base
        });
        if is_unchanged {
            self.layers.replace_segments(places, merged);
            self.renumber(&plan.dropped);
        }
    }

    fn outdated(&self, documents: Range<u32>) -> RoaringBitmap {
        let mut outdated = RoaringBitmap::new();
        outdated.insert_range(documents);
        outdated.remove_run_compression();
        outdated - &self.current
    }

    /// Renumbers the remaining documents to close the gaps left by the `dropped` ones.
    fn renumber(&mut self, dropped: &RoaringBitmap) {
        let Some(first) = dropped.min() else { return };
        for vectors in self.vectors.values_mut() {
            moves(self.indexed.range(first..), dropped)
                .for_each(|(old, new)| vectors.renumber_document(old, new));
        }
        let overrides = self.overrides.in_range(first..);
        let numbers = moves(overrides.iter().map(|it| it.document), dropped);
        for (entry, (old, new)) in overrides.iter().zip(numbers) {
            self.overrides.remove(old);
            self.overrides.insert(MetadataOverride { document: new, ..*entry });
        }
        for set in [&mut self.current, &mut self.indexed, &mut self.failed] {
            let moved: RoaringBitmap =
                moves(set.range(first..), dropped).map(|(_, new)| new).collect();
            set.remove_range(first..);
            *set |= moved;
        }
    }
}

/// Renumbers `documents`, which must be sorted, to close the gaps left by the `dropped` documents.
/// Yields the old and new number of each document.
fn moves(
    documents: impl Iterator<Item = u32>,
    dropped: &RoaringBitmap,
) -> impl Iterator<Item = (u32, u32)> {
    let mut gaps = dropped.iter().peekable();
    let mut passed = 0;
    documents.map(move |old| {
        while gaps.next_if(|gap| *gap < old).is_some() {
            passed += 1;
        }
        (old, old - passed)
    })
}
