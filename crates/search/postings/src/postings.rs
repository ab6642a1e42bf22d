//! Reads a posting list: the documents of one layer that contain a term, in ascending order.

use std::cell::Cell;

use tantivy::postings::{BlockSegmentPostings, Postings as _, TermInfo};
use tantivy::schema::IndexRecordOption::{self, Basic, WithFreqs, WithFreqsAndPositions};
use tantivy::{DocSet, TERMINATED};

use crate::batch::BatchIntersector;
use crate::buffer::BufferedPostings;
use crate::error::Result;
use crate::positions::Positions;
use crate::segment::Segment;

#[derive(Clone)]
pub struct Postings<'l> {
    source: Source<'l>,
    base: u32,
    /// The exclusive bounds of a range of documents that are known not to contain the term. For a
    /// rare term, this avoids reopening the posting list for every batch of documents.
    gap: Cell<(u32, u32)>,
    /// The block of the posting list at which to resume reading term positions for the next batch
    /// of documents. It is stored as the block's lowest possible document number and the number of
    /// positions that precede the block.
    last_block: Cell<(u32, u64)>,
}

#[derive(Clone)]
enum Source<'l> {
    Buffered(&'l BufferedPostings),
    Stored(&'l Segment, TermInfo),
}

impl<'l> Postings<'l> {
    pub(crate) fn from_buffer(list: &'l BufferedPostings, base: u32) -> Postings<'l> {
        Postings {
            source: Source::Buffered(list),
            base,
            gap: Cell::default(),
            last_block: Cell::default(),
        }
    }

    pub(crate) fn from_segment(segment: &'l Segment, info: TermInfo, base: u32) -> Postings<'l> {
        Postings {
            source: Source::Stored(segment, info),
            base,
            gap: Cell::default(),
            last_block: Cell::default(),
        }
    }

    /// Returns the number of documents that contain the term.
    pub fn document_count(&self) -> usize {
        match &self.source {
            Source::Buffered(list) => list.documents as usize,
            Source::Stored(_, info) => info.doc_freq as usize,
        }
    }

    pub fn last_document(&self) -> Result<Option<u32>> {
        if let Source::Buffered(list) = self.source {
            return Ok(list.last_document().map(|document| self.base + document));
        }
        let mut last = None;
        self.for_each_document(|document| last = Some(document)).map(|()| last)
    }

    #[inline]
    pub fn for_each_document(&self, mut visit: impl FnMut(u32)) -> Result<()> {
        let base = self.base;
        match &self.source {
            Source::Buffered(list) => list.iter().for_each(|(document, _)| visit(base + document)),
            Source::Stored(segment, info) => {
                let mut blocks = blocks(segment, info, Basic)?;
                while !blocks.docs().is_empty() {
                    blocks.docs().iter().for_each(|document| visit(base + document));
                    blocks.advance();
                }
            }
        }
        Ok(())
    }

    /// Calls `show` with each document and its positions. `positions` is used as a scratch buffer.
    pub(crate) fn for_each_with_positions(
        &self,
        positions: &mut Vec<u32>,
        mut show: impl FnMut(u32, &[u32]),
    ) -> Result<()> {
        match &self.source {
            Source::Buffered(list) => list.iter().for_each(|(it, all)| show(self.base + it, all)),
            Source::Stored(segment, info) => {
                let cursor =
                    segment.reader.read_postings_from_terminfo(info, WithFreqsAndPositions);
                let mut cursor = cursor.map_err(|error| segment.mark_corrupt(error))?;
                while cursor.doc() != TERMINATED {
                    cursor.positions(positions);
                    show(self.base + cursor.doc(), positions);
                    cursor.advance();
                }
            }
        }
        Ok(())
    }

    /// Returns whether any of `documents`, which must be sorted, may contain the term. The result
    /// is `false` only if an earlier read has already ruled them all out.
    #[inline]
    pub fn may_contain_any(&self, documents: &[u32]) -> bool {
        let (before, behind) = self.gap.get();
        documents.first() <= Some(&before) || documents.last() >= Some(&behind)
    }

    /// Records the gap between the last of `documents` and the next posting. `blocks` must not have
    /// advanced past the block that would contain that document.
    fn record_gap_after(&self, documents: &[u32], blocks: &mut BlockSegmentPostings) {
        if let Some(&last) = documents.last() {
            let next = blocks.seek(last + 1 - self.base);
            self.gap.set((last, self.base.saturating_add(blocks.doc(next))));
        }
    }

    /// For each document in `documents` that contains the term, calls `show` with its position in
    /// the slice and the term's frequency. The documents must be sorted and belong to this layer.
    #[inline]
    pub fn for_each_frequency(
        &self,
        documents: &[u32],
        mut show: impl FnMut(usize, u32),
    ) -> Result<()> {
        let (segment, info) = match &self.source {
            Source::Stored(segment, info) => (segment, info),
            Source::Buffered(list) => {
                self.shared(list, documents).for_each(|(place, all)| show(place, all.len() as u32));
                return Ok(());
            }
        };
        let mut blocks = blocks(segment, info, WithFreqs)?;
        let mut batch = BatchIntersector::new(documents, self.base, self.document_count());
        while batch.peek_document().is_some_and(|next| blocks.seek(next) < blocks.docs().len()) {
            for &(at, place) in batch.intersect_block(blocks.docs()) {
                show(place as usize, blocks.freq(at as usize));
            }
        }
        self.record_gap_after(documents, &mut blocks);
        Ok(())
    }

    /// Adds the term's positions in `documents` to `output`. The documents must meet the same
    /// requirements as for [`for_each_frequency`](Postings::for_each_frequency).
    pub fn collect_positions(&self, documents: &[u32], output: &mut Positions) -> Result<()> {
        let (segment, info) = match &self.source {
            Source::Stored(segment, info) => (segment, info),
            Source::Buffered(list) => {
                self.shared(list, documents).for_each(|(place, all)| output.add(place as u32, all));
                return Ok(());
            }
        };
        let mut blocks = blocks(segment, info, WithFreqs)?;
        let mut reader = segment.positions(info)?;
        let mut batch = BatchIntersector::new(documents, self.base, self.document_count());
        let (mut first, mut offset) = Some(self.last_block.get())
            .filter(|it| Some(it.0) <= batch.peek_document())
            .unwrap_or_default();
        blocks.seek(first);
        while let (Some(next), Some(&last)) = (batch.peek_document(), blocks.docs().last()) {
            if last < next {
                (first, offset) =
                    (last + 1, offset + u64::from(blocks.freqs().iter().sum::<u32>()));
                blocks.advance();
            } else {
                output.add_block(
                    &mut reader,
                    offset,
                    blocks.freqs(),
                    batch.intersect_block(blocks.docs()),
                );
                self.last_block.set((first, offset));
            }
        }
        self.record_gap_after(documents, &mut blocks);
        Ok(())
    }

    fn shared(
        &self,
        list: &'l BufferedPostings,
        documents: &[u32],
    ) -> impl Iterator<Item = (usize, &'l [u32])> {
        list.iter()
            .filter_map(|(it, all)| Some((documents.binary_search(&(self.base + it)).ok()?, all)))
    }
}

fn blocks(
    segment: &Segment,
    info: &TermInfo,
    parts: IndexRecordOption,
) -> Result<BlockSegmentPostings> {
    segment
        .reader
        .read_block_postings_from_terminfo(info, parts)
        .map_err(|it| segment.mark_corrupt(it))
}
