//! Intersects a sorted batch of document numbers with the blocks of a term's posting list.

/// A lookup table is worthwhile if the documents cover at least `1 / DENSE` of the range of
/// document numbers that they span.
const DENSE: usize = 32;
/// Number of documents in one of tantivy's posting blocks.
const BLOCK: usize = 128;
const ABSENT: u16 = u16::MAX;

pub(crate) struct BatchIntersector<'d> {
    documents: &'d [u32],
    /// The offset that converts document numbers in posting blocks to those in `documents`.
    base: u32,
    /// The index in `documents` of the first document after the blocks processed so far.
    next: usize,
    /// A lookup table from document number (relative to the first document) to index in
    /// `documents`. Its last entry handles numbers that are out of range. For dense lists, using
    /// this table avoids the branch mispredictions that merging the two lists would cause.
    table: Vec<u16>,
    shared: [(u32, u32); BLOCK],
}

impl BatchIntersector<'_> {
    /// Prepares to intersect `documents` with a posting list that has `posting_count` entries.
    pub fn new(documents: &[u32], base: u32, posting_count: usize) -> BatchIntersector<'_> {
        let mut table = Vec::new();
        if let [first, .., last] = documents
            && let span = (last - first) as usize + 1
            && span < DENSE * documents.len().min(posting_count)
            && documents.len() < ABSENT.into()
        {
            table = vec![ABSENT; span + 1];
            (0..).zip(documents).for_each(|(place, it)| table[(it - first) as usize] = place);
        }
        BatchIntersector { documents, base, next: 0, table, shared: [(0, 0); BLOCK] }
    }

    /// Returns the number of the next unprocessed document, as an offset from `base`.
    pub fn peek_document(&self) -> Option<u32> {
        self.documents.get(self.next).map(|document| document - self.base)
    }

    /// Returns the `(index in block, index in batch)` of each document that is in both. Blocks must
    /// be passed in ascending order.
    #[inline]
    pub fn intersect_block(&mut self, block: &[u32]) -> &[(u32, u32)] {
        let Some(&last) = block.last() else { return &[] };
        let start = self.next;
        let base = self.base;
        let mut count = 0;
        let rest = &self.documents[start..];
        let rest = &rest[..rest.partition_point(|it| it - base <= last)];
        self.next += rest.len();
        let mut note = |at: usize, place: usize, is_shared: bool| {
            self.shared[count % BLOCK] = (at as u32, place as u32);
            count += usize::from(is_shared);
        };
        if let Some(others) = self.table.len().checked_sub(1) {
            let origin = self.documents[0] - base;
            for (at, document) in block.iter().enumerate() {
                let place = self.table[others.min(document.wrapping_sub(origin) as usize)];
                note(at, place.into(), place != ABSENT);
            }
        } else if rest.len() < block.len() {
            for (place, document) in (start..).zip(rest) {
                block
                    .binary_search(&(document - base))
                    .into_iter()
                    .for_each(|at| note(at, place, true));
            }
        } else {
            for (at, document) in block.iter().enumerate() {
                rest.binary_search(&(document + base))
                    .into_iter()
                    .for_each(|it| note(at, start + it, true));
            }
        }
        &self.shared[..count]
    }
}
