//! Finds some sorted documents in the blocks of a term.

/// A table pays if at least one in so many numbers is a document.
const DENSE: usize = 32;
/// The length of tantivy's blocks.
const BLOCK: usize = 128;
const ABSENT: u16 = u16::MAX;

pub(crate) struct Batch<'d> {
    documents: &'d [u32],
    /// What the numbers in blocks lack.
    base: u32,
    /// The place of the first document behind the blocks so far.
    next: usize,
    /// The place of each number from the first document on, and a last one for all others. A comparison of
    /// two dense lists would mispredict most of its branches.
    table: Vec<u16>,
    shared: [(u32, u32); BLOCK],
}

impl Batch<'_> {
    /// For a term with so many `postings`.
    pub fn new(documents: &[u32], base: u32, postings: usize) -> Batch<'_> {
        let mut table = Vec::new();
        if let [first, .., last] = documents
            && let span = (last - first) as usize + 1
            && span < DENSE * documents.len().min(postings)
            && documents.len() < ABSENT.into()
        {
            table = vec![ABSENT; span + 1];
            (0..).zip(documents).for_each(|(place, it)| table[(it - first) as usize] = place);
        }
        Batch { documents, base, next: 0, table, shared: [(0, 0); BLOCK] }
    }

    /// The next document, as blocks number it.
    pub fn next(&self) -> Option<u32> {
        self.documents.get(self.next).map(|document| document - self.base)
    }

    /// The places in the block and in the batch of the documents that both have. Blocks come in order.
    #[inline]
    pub fn shared_with(&mut self, block: &[u32]) -> &[(u32, u32)] {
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
