//! The in-memory buffer for the newest documents, in which each is searchable as soon as it is
//! added.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use crate::columns::ColumnBuilder;

#[derive(Default)]
pub struct Buffer {
    pub(crate) terms: BTreeMap<Term, BufferedPostings>,
    pub(crate) columns: Vec<ColumnBuilder>,
    documents: u32,
}

/// A term whose first bytes are stored inline, so that the common short terms can be compared as
/// one integer.
#[derive(PartialEq, Eq)]
pub(crate) struct Term {
    /// The first `INLINE` bytes of the term, padded with zeros.
    start: [u8; INLINE],
    /// The number of bytes of `start` that belong to the term.
    length: u8,
    /// The complete term, if it does not fit in `start`.
    long: Option<Box<[u8]>>,
}

const INLINE: usize = 16;

impl From<&[u8]> for Term {
    fn from(bytes: &[u8]) -> Term {
        let mut start = [0; INLINE];
        let length = bytes.len().min(INLINE);
        start[..length].copy_from_slice(&bytes[..length]);
        Term { start, length: length as u8, long: (bytes.len() > INLINE).then(|| bytes.into()) }
    }
}

impl Term {
    pub fn bytes(&self) -> &[u8] {
        self.long.as_deref().unwrap_or(&self.start[..self.length.into()])
    }
}

impl Ord for Term {
    #[inline]
    fn cmp(&self, other: &Term) -> Ordering {
        let by_start = u128::from_be_bytes(self.start).cmp(&u128::from_be_bytes(other.start));
        by_start.then_with(|| (self.length, &self.long).cmp(&(other.length, &other.long)))
    }
}

impl PartialOrd for Term {
    fn partial_cmp(&self, other: &Term) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The postings of a term.
#[derive(Default)]
pub(crate) struct BufferedPostings {
    /// The flattened postings: each document's number, followed by its position count and its
    /// positions.
    numbers: Vec<u32>,
    /// The index in `numbers` at which the last document's entry starts.
    last: u32,
    pub documents: u32,
}

impl Buffer {
    pub fn document_count(&self) -> u32 {
        self.documents
    }

    /// Starts a new document, to which all subsequently added terms and values belong.
    pub fn begin_document(&mut self) {
        self.documents += 1;
    }

    /// Adds an occurrence of `term` to the current document. Positions must not decrease. Returns
    /// whether the term is new to the buffer.
    pub fn add_term(&mut self, term: &[u8], position: u32) -> bool {
        let list = self.terms.entry(term.into()).or_default();
        let is_new = list.documents == 0;
        list.add(self.documents - 1, position);
        is_new
    }

    /// Adds an alias, which is a term that refers to another term and has no postings of its own.
    /// Segment merges keep the alias for as long as its
    /// [target](crate::SegmentMerger::target_of) exists.
    pub fn add_term_alias(&mut self, term: &[u8]) {
        self.terms.entry(term.into()).or_default();
    }

    /// Appends `bytes` to the current document's value in `column`, which is initially empty.
    pub fn add_value(&mut self, column: usize, bytes: &[u8]) {
        if column >= self.columns.len() {
            self.columns.resize_with(column + 1, ColumnBuilder::default);
        }
        self.columns[column].append(self.documents - 1, bytes);
    }
}

impl BufferedPostings {
    fn add(&mut self, document: u32, position: u32) {
        if self.numbers.get(self.last as usize) != Some(&document) {
            self.last = self.numbers.len() as u32;
            self.numbers.extend([document, 0]);
            self.documents += 1;
        }
        self.numbers[self.last as usize + 1] += 1;
        self.numbers.push(position);
    }

    pub fn last_document(&self) -> Option<u32> {
        self.numbers.get(self.last as usize).copied()
    }

    /// Iterates over the documents that contain the term, each with the term's positions.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &[u32])> {
        let mut rest = &self.numbers[..];
        std::iter::from_fn(move || {
            let (&[document, count], behind) = rest.split_first_chunk()?;
            rest = &behind[count as usize..];
            Some((document, &behind[..count as usize]))
        })
    }
}
