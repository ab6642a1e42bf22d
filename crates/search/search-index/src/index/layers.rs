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
    buffer: Buffer,
    /// The net number of bytes allocated by all changes to the buffer.
    buffer_memory: isize,
}

impl Layers {
    pub fn segments(&self) -> &[Arc<Segment>] {
        &self.segments
    }

    /// Returns the layer at `index`. The buffer comes after the last segment.
    pub fn layer_at(&self, index: usize) -> Layer<'_> {
        let base = self.ends[..index].last().map_or(0, |end| *end);
        match self.segments.get(index) {
            Some(segment) => Layer::from_segment(segment, base),
            None => Layer::from_buffer(&self.buffer, base),
        }
    }

    /// Iterates over all layers from oldest to newest, ending with the buffer.
    pub fn iter_oldest_first(&self) -> impl DoubleEndedIterator<Item = Layer<'_>> {
        (0..=self.segments.len()).map(|place| self.layer_at(place))
    }

    pub fn buffer(&self) -> Layer<'_> {
        self.layer_at(self.segments.len())
    }

    /// Returns the index of the layer that contains `document`.
    pub fn layer_index_for_document(&self, document: u32) -> usize {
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

    /// Clears the buffer and appends `segment`, which contains the buffer's remaining live
    /// documents.
    pub fn replace_buffer(&mut self, segment: Option<Segment>) {
        (self.buffer, self.buffer_memory) = Default::default();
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
