//! The documents of one term in one layer, in ascending order.

use std::cell::Cell;

use tantivy::postings::{BlockSegmentPostings, Postings as _, SegmentPostings, TermInfo};
use tantivy::schema::IndexRecordOption::{self, Basic, WithFreqs, WithFreqsAndPositions};
use tantivy::{DocSet, TERMINATED};

use crate::buffer::List;
use crate::error::Result;
use crate::segment::Segment;

#[derive(Clone)]
pub struct Postings<'l> {
    source: Source<'l>,
    base: u32,
    /// No document is between these two. So a rare term is not opened for each batch.
    gap: Cell<(u32, u32)>,
}

#[derive(Clone)]
enum Source<'l> {
    Buffered(&'l List),
    Stored(&'l Segment, TermInfo),
}

impl<'l> Postings<'l> {
    pub(crate) fn buffered(list: &'l List, base: u32) -> Postings<'l> {
        Postings { source: Source::Buffered(list), base, gap: Cell::default() }
    }

    pub(crate) fn stored(segment: &'l Segment, info: TermInfo, base: u32) -> Postings<'l> {
        Postings { source: Source::Stored(segment, info), base, gap: Cell::default() }
    }

    /// Number of documents.
    pub fn count(&self) -> usize {
        match &self.source {
            Source::Buffered(list) => list.documents as usize,
            Source::Stored(_, info) => info.doc_freq as usize,
        }
    }

    pub fn last(&self) -> Result<Option<u32>> {
        if let Source::Buffered(list) = self.source {
            return Ok(list.last_document().map(|document| self.base + document));
        }
        let mut last = None;
        self.each(|document| last = Some(document)).map(|()| last)
    }

    #[inline]
    pub fn each(&self, mut show: impl FnMut(u32)) -> Result<()> {
        let base = self.base;
        match &self.source {
            Source::Buffered(list) => list.iter().for_each(|(document, _)| show(base + document)),
            Source::Stored(segment, info) => {
                let mut blocks = blocks(segment, info, Basic)?;
                while !blocks.docs().is_empty() {
                    blocks.docs().iter().for_each(|document| show(base + document));
                    blocks.advance();
                }
            }
        }
        Ok(())
    }

    /// Shows each document with its positions. `positions` is a buffer for them.
    pub(crate) fn each_with_positions(
        &self,
        positions: &mut Vec<u32>,
        mut show: impl FnMut(u32, &[u32]),
    ) -> Result<()> {
        match &self.source {
            Source::Buffered(list) => list.iter().for_each(|(it, all)| show(self.base + it, all)),
            Source::Stored(segment, info) => {
                let mut cursor = cursor(segment, info)?;
                while cursor.doc() != TERMINATED {
                    cursor.positions(positions);
                    show(self.base + cursor.doc(), positions);
                    cursor.advance();
                }
            }
        }
        Ok(())
    }

    /// False if an earlier read has shown that none of these sorted documents has the term.
    #[inline]
    pub fn may_have(&self, documents: &[u32]) -> bool {
        let (before, behind) = self.gap.get();
        documents.first() <= Some(&before) || documents.last() >= Some(&behind)
    }

    /// `seek` finds the first document of the segment from one on.
    fn note_gap_behind(&self, documents: &[u32], seek: impl FnOnce(u32) -> u32) {
        if let Some(&last) = documents.last() {
            self.gap.set((last, self.base.saturating_add(seek(last + 1 - self.base))));
        }
    }

    /// For each of `documents` that has the term, shows its place among them and the number of
    /// occurrences. They are sorted, and belong to the layer.
    #[inline]
    pub fn frequencies(&self, documents: &[u32], mut show: impl FnMut(usize, u32)) -> Result<()> {
        let Source::Stored(segment, info) = &self.source else {
            return self.positions(documents, |place, all| show(place, all.len() as u32));
        };
        let (mut blocks, mut place) = (blocks(segment, info, WithFreqs)?, 0);
        while let Some(wanted) = documents.get(place) {
            let first = blocks.seek(wanted - self.base);
            if first >= blocks.docs().len() {
                break;
            }
            for (document, frequency) in blocks.docs()[first..].iter().zip(&blocks.freqs()[first..])
            {
                if seek(documents, &mut place, self.base + document) {
                    show(place, *frequency);
                    place += 1;
                }
            }
        }
        self.note_gap_behind(documents, |first| {
            let place = blocks.seek(first);
            blocks.doc(place)
        });
        Ok(())
    }

    /// As [`frequencies`](Postings::frequencies), with the positions.
    #[inline]
    pub fn positions(&self, documents: &[u32], mut show: impl FnMut(usize, &[u32])) -> Result<()> {
        let mut place = 0;
        match &self.source {
            Source::Buffered(list) => {
                for (document, positions) in list.iter() {
                    if seek(documents, &mut place, self.base + document) {
                        show(place, positions);
                    }
                }
            }
            Source::Stored(segment, info) => {
                let (mut cursor, mut positions) = (cursor(segment, info)?, Vec::new());
                while let Some(wanted) = documents.get(place)
                    && cursor.seek((wanted - self.base).max(cursor.doc())) != TERMINATED
                {
                    if seek(documents, &mut place, self.base + cursor.doc()) {
                        cursor.positions(&mut positions);
                        show(place, &positions);
                        place += 1;
                    }
                }
                self.note_gap_behind(documents, |first| cursor.seek(first.max(cursor.doc())));
            }
        }
        Ok(())
    }
}

/// Advances `place` to the first of `documents` that is not below `wanted`. Returns whether it is equal.
#[inline]
fn seek(documents: &[u32], place: &mut usize, wanted: u32) -> bool {
    if let Some(next) = documents.get(*place).filter(|next| **next < wanted) {
        // The numbers are distinct.
        let end = documents.len().min(*place + (wanted - next) as usize);
        *place += documents[*place..end].partition_point(|it| *it < wanted);
    }
    documents.get(*place) == Some(&wanted)
}

fn blocks(
    segment: &Segment,
    info: &TermInfo,
    parts: IndexRecordOption,
) -> Result<BlockSegmentPostings> {
    segment.reader.read_block_postings_from_terminfo(info, parts).map_err(|it| segment.fail(it))
}

fn cursor(segment: &Segment, info: &TermInfo) -> Result<SegmentPostings> {
    let cursor = segment.reader.read_postings_from_terminfo(info, WithFreqsAndPositions);
    cursor.map_err(|error| segment.fail(error))
}
