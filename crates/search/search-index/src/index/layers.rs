//! The segments and the buffer of an index, with one numbering of their documents.

use std::ops::Range;
use std::sync::Arc;

use aryavarth_base::heap::measure;
use aryavarth_postings::{Buffer, Layer, Segment};
use roaring::RoaringBitmap;

use crate::error::Result;

/// Maximum number of documents that are handled together.
const BATCH: usize = 4096;

#[derive(Default)]
pub struct Layers {
    segments: Vec<Arc<Segment>>,
    /// For each segment, the number behind its last document.
    ends: Vec<u32>,
    buffer: Buffer,
    /// The sum of what the changes of the buffer have allocated, in bytes.
    buffer_memory: isize,
}

impl Layers {
    pub fn segments(&self) -> &[Arc<Segment>] {
        &self.segments
    }

    /// The segment at this place, or the buffer behind the last one.
    pub fn at(&self, place: usize) -> Layer<'_> {
        let base = self.ends[..place].last().map_or(0, |end| *end);
        match self.segments.get(place) {
            Some(segment) => Layer::of_segment(segment, base),
            None => Layer::of_buffer(&self.buffer, base),
        }
    }

    /// The oldest first.
    pub fn all(&self) -> impl DoubleEndedIterator<Item = Layer<'_>> {
        (0..=self.segments.len()).map(|place| self.at(place))
    }

    pub fn buffer(&self) -> Layer<'_> {
        self.at(self.segments.len())
    }

    /// The place of the layer that has a document.
    pub fn place_of(&self, document: u32) -> usize {
        self.ends.partition_point(|end| *end <= document)
    }

    pub fn value(&self, column: usize, document: u32) -> Result<&[u8]> {
        Ok(self.at(self.place_of(document)).column(column)?.get(document))
    }

    /// Divides documents into sorted lists, each within one layer. None is empty.
    pub fn batches(
        &self,
        documents: &RoaringBitmap,
    ) -> impl Iterator<Item = (Layer<'_>, Vec<u32>)> {
        self.all().flat_map(move |layer| {
            let mut rest = documents.range(layer.documents());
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

    /// `change` neither keeps nor frees memory outside of the buffer.
    pub fn change_buffer<R>(&mut self, change: impl FnOnce(&mut Buffer) -> R) -> R {
        let (result, growth) = measure(|| change(&mut self.buffer));
        self.buffer_memory += growth;
        result
    }

    /// Empties the buffer. `segment` has those of its documents that remain.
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
            self.ends.push(self.ends.last().unwrap_or(&0) + segment.documents());
        }
    }
}
