//! Collects the positions at which one or more terms occur in a batch of documents.

use tantivy::positions::PositionReader;

/// Number of positions per document that the branch-free fast path handles. Few documents have
/// more.
const WINDOW: usize = 4;
/// A block's term positions are all decoded at once if the block has at most this many positions
/// per requested document.
const DECODED_TOGETHER: usize = 64;

#[derive(Default)]
pub struct Positions {
    /// The term positions in all documents, stored one document after another. Each document's
    /// positions are sorted.
    all: Vec<u32>,
    documents: Vec<Span>,
    /// Scratch buffer with the offset of each document's positions in the current block. `sums`
    /// holds the prefix sums of the position deltas.
    starts: Vec<u32>,
    sums: Vec<u32>,
}

#[derive(Clone, Copy)]
struct Span {
    /// The index of the document within its batch.
    place: u32,
    start: u32,
    count: u32,
}

impl Positions {
    /// Returns the total number of positions across all documents.
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// Merges the position lists that different terms have added for the same document.
    pub fn merge_by_document(&mut self) {
        if self.documents.is_sorted_by(|one, next| one.place < next.place) {
            return;
        }
        let Positions { all, mut documents, .. } = std::mem::take(self);
        // Use the stable sort, which efficiently merges the sorted runs that the terms have added.
        documents.sort_by_key(|span| span.place);
        let mut united = Vec::new();
        for spans in documents.chunk_by(|one, next| one.place == next.place) {
            united.clear();
            spans
                .iter()
                .for_each(|it| united.extend(&all[it.start as usize..][..it.count as usize]));
            united.sort();
            self.add(spans[0].place, &united);
        }
    }

    /// Returns the positions in the nth matching document, or an empty slice if there is none.
    #[inline]
    pub fn document_positions(&self, match_index: usize) -> &[u32] {
        self.documents
            .get(match_index)
            .map_or(&[], |it| &self.all[it.start as usize..][..it.count as usize])
    }

    /// Returns a 64-bit signature for each document, in which bit `position % 64` is set for each
    /// of its positions.
    #[inline]
    pub fn position_bitmasks(&self) -> impl Iterator<Item = u64> {
        self.documents.iter().map(|span| {
            let positions = &self.all[span.start as usize..];
            let count = span.count as usize;
            let bit = |(at, position): (usize, &u32)| u64::from(at < count) << (position % 64);
            match positions.first_chunk::<WINDOW>().filter(|_| count <= WINDOW) {
                Some(window) => window.iter().enumerate().map(bit).fold(0, |all, bit| all | bit),
                None => {
                    positions[..count].iter().enumerate().map(bit).fold(0, |all, bit| all | bit)
                }
            }
        })
    }

    pub(crate) fn add(&mut self, document_index: u32, positions: &[u32]) {
        self.documents.push(Span {
            place: document_index,
            start: self.all.len() as u32,
            count: positions.len() as u32,
        });
        self.all.extend(positions);
    }

    /// Adds the positions of the `wanted` documents in a block. Each document is given as
    /// `(index in block, index in batch)`. `counts` holds the term frequencies of all documents in
    /// the block, and `offset` is the number of positions in earlier blocks.
    pub(crate) fn add_block(
        &mut self,
        reader: &mut PositionReader,
        offset: u64,
        counts: &[u32],
        wanted: &[(u32, u32)],
    ) {
        self.starts.clear();
        self.starts.push(0);
        self.starts.extend(counts);
        accumulate(&mut self.starts);
        let total = self.starts[counts.len()] as usize;
        let mut decode = |sums: &mut Vec<u32>, start: u32, count: usize| {
            sums.resize(1 + count + WINDOW, 0);
            reader.read(offset + u64::from(start), &mut sums[1..=count]);
            accumulate(&mut sums[..=count]);
        };
        let is_together = total <= DECODED_TOGETHER * wanted.len();
        if is_together {
            decode(&mut self.sums, 0, total);
        }
        for &(at, place) in wanted {
            let mut first = self.starts[at as usize];
            let count = counts[at as usize] as usize;
            if !is_together {
                decode(&mut self.sums, std::mem::take(&mut first), count);
            }
            let before = self.sums[first as usize];
            let sums = &self.sums[first as usize + 1..];
            let start = self.all.len();
            match sums.first_chunk::<WINDOW>().filter(|_| count <= WINDOW) {
                Some(window) => {
                    self.all.extend_from_slice(&window.map(|sum| sum.wrapping_sub(before)))
                }
                None => self.all.extend(sums[..count].iter().map(|sum| sum.wrapping_sub(before))),
            }
            self.all.truncate(start + count);
            self.documents.push(Span { place, start: start as u32, count: count as u32 });
        }
    }
}

/// Replaces each number with its inclusive prefix sum.
fn accumulate(numbers: &mut [u32]) {
    let mut sum = 0_u32;
    for number in numbers {
        sum = sum.wrapping_add(*number);
        *number = sum;
    }
}
