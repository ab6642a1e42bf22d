//! The segments and write buffer of an index, whose documents share one contiguous numbering.

use std::ops::Range;
use std::sync::Arc;

use aryavarth_base::heap::measure_heap_growth;
use aryavarth_postings::{Buffer, Layer, Segment};
use roaring::RoaringBitmap;

use crate::error::Result;

/// Maximum number of documents that are processed in one batch.
const BATCH: usize = 4096;

#[derive(Default)]
pub struct Layers {
    segments: Vec<Arc<Segment>>,
    /// The exclusive end of each segment's range of document numbers.
    ends: Vec<u32>,
    /// A former write buffer that is being flushed, with its memory usage in bytes. It is
    /// immutable, so that it can be written without access to the index.
    sealed: Option<(Arc<Buffer>, usize)>,
    buffer: Buffer,
    /// The net number of bytes allocated by all changes to the buffer.
    buffer_memory: isize,
}

impl Layers {
    pub fn segments(&self) -> &[Arc<Segment>] {
        &self.segments
    }

    /// Returns the layer at `index`. The segments come first, followed by the sealed buffer, if
    /// there is one, and the write buffer.
    pub fn layer_at(&self, index: usize) -> Layer<'_> {
        let base = self.ends[..index.min(self.ends.len())].last().map_or(0, |end| *end);
        match (self.segments.get(index), self.sealed_buffer()) {
            (Some(segment), _) => Layer::from_segment(segment, base),
            (None, Some(sealed)) if index == self.segments.len() => {
                Layer::from_buffer(sealed, base)
            }
            (None, Some(sealed)) => {
                Layer::from_buffer(&self.buffer, base + sealed.document_count())
            }
            (None, None) => Layer::from_buffer(&self.buffer, base),
        }
    }

    fn buffer_index(&self) -> usize {
        self.segments.len() + usize::from(self.sealed.is_some())
    }

    /// Iterates over all layers from oldest to newest, ending with the buffer.
    pub fn iter_oldest_first(&self) -> impl DoubleEndedIterator<Item = Layer<'_>> {
        (0..=self.buffer_index()).map(|place| self.layer_at(place))
    }

    pub fn buffer(&self) -> Layer<'_> {
        self.layer_at(self.buffer_index())
    }

    pub fn sealed_buffer(&self) -> Option<&Arc<Buffer>> {
        self.sealed.as_ref().map(|(buffer, _)| buffer)
    }

    pub fn sealed_memory(&self) -> usize {
        self.sealed.as_ref().map_or(0, |(_, bytes)| *bytes)
    }

    /// Returns the documents that are not in any segment yet.
    pub fn unflushed_documents(&self) -> Range<u32> {
        self.ends.last().map_or(0, |end| *end)..self.buffer().document_range().end
    }

    /// Returns the index of the layer that contains `document`.
    pub fn layer_index_for_document(&self, document: u32) -> usize {
        if self.sealed.is_some() && document >= self.buffer().document_range().start {
            return self.buffer_index();
        }
        self.ends.partition_point(|end| *end <= document)
    }

    pub fn column_value(&self, column: usize, document: u32) -> Result<&[u8]> {
        Ok(self.layer_at(self.layer_index_for_document(document)).column(column)?.get(document))
    }

    /// Splits `documents` into sorted, non-empty batches that each belong to a single layer.
    pub fn batch_by_layer(
        &self,
        documents: &RoaringBitmap,
    ) -> impl Iterator<Item = (Layer<'_>, Vec<u32>)> {
        self.iter_oldest_first().flat_map(move |layer| {
            let mut rest = documents.range(layer.document_range());
            std::iter::from_fn(move || {
                let mut batch = Vec::with_capacity(rest.size_hint().0.min(BATCH));
                batch.extend(rest.by_ref().take(BATCH));
                (!batch.is_empty()).then_some((layer, batch))
            })
        })
    }

    pub fn buffer_memory(&self) -> usize {
        self.buffer_memory.max(0) as usize
    }

    /// Applies `change` to the buffer, and attributes any resulting heap growth to the buffer.
    /// `change` must therefore not retain or free memory that does not belong to the buffer.
    pub fn modify_buffer<R>(&mut self, change: impl FnOnce(&mut Buffer) -> R) -> R {
        let (result, growth) = measure_heap_growth(|| change(&mut self.buffer));
        self.buffer_memory += growth;
        result
    }

    pub fn clear_buffer(&mut self) {
        (self.buffer, self.buffer_memory) = Default::default();
    }

    /// Seals the write buffer and starts a new one, unless there already is a sealed buffer.
    pub fn seal_buffer(&mut self) {
        if self.sealed.is_none() {
            self.sealed = Some((Arc::new(std::mem::take(&mut self.buffer)), self.buffer_memory()));
            self.buffer_memory = 0;
        }
    }

    /// Discards the sealed buffer, if any, and appends `segment` in its place.
    pub fn replace_sealed_buffer(&mut self, segment: Option<Segment>) {
        self.sealed = None;
        self.replace_segments(self.segments.len()..self.segments.len(), segment);
    }

    pub fn replace_segments(
        &mut self,
        places: Range<usize>,
        new: impl IntoIterator<Item = Segment>,
    ) {
        self.segments.splice(places, new.into_iter().map(Arc::new));
        self.ends.clear();
        for segment in &self.segments {
            self.ends.push(self.ends.last().unwrap_or(&0) + segment.document_count());
        }
    }
}
