//! Reads the terms and columns of a buffer or a segment.

use std::collections::btree_map;
use std::ops::Range;

use tantivy::termdict::TermStreamer;

use crate::buffer::{Buffer, BufferedPostings, Term};
use crate::columns::{Column, ColumnBuilder};
use crate::error::Result;
use crate::fuzzy::{FuzzyAutomaton, PrefixedFuzzyAutomaton};
use crate::postings::Postings;
use crate::segment::Segment;

/// A read-only view of a buffer or a segment, with document numbers starting at a given base.
#[derive(Clone, Copy)]
pub struct Layer<'l> {
    source: Source<'l>,
    base: u32,
}

#[derive(Clone, Copy)]
enum Source<'l> {
    Buffer(&'l Buffer),
    Segment(&'l Segment),
}

impl<'l> Layer<'l> {
    pub fn from_buffer(buffer: &'l Buffer, base: u32) -> Layer<'l> {
        Layer { source: Source::Buffer(buffer), base }
    }

    pub fn from_segment(segment: &'l Segment, base: u32) -> Layer<'l> {
        Layer { source: Source::Segment(segment), base }
    }

    pub(crate) fn segment(self) -> Option<&'l Segment> {
        if let Source::Segment(segment) = self.source { Some(segment) } else { None }
    }

    pub fn document_range(self) -> Range<u32> {
        match self.source {
            Source::Buffer(buffer) => self.base..self.base + buffer.document_count(),
            Source::Segment(segment) => self.base..self.base + segment.document_count(),
        }
    }

    pub(crate) fn column_count(self) -> usize {
        match self.source {
            Source::Buffer(buffer) => buffer.columns.len(),
            Source::Segment(segment) => segment.column_count(),
        }
    }

    pub fn column(self, number: usize) -> Result<Column<'l>> {
        let mut column = match self.source {
            Source::Buffer(it) => {
                it.columns.get(number).map(ColumnBuilder::column).unwrap_or_default()
            }
            Source::Segment(segment) => segment.column(number)?,
        };
        column.base = self.base;
        Ok(column)
    }

    pub fn find_postings(self, term: &[u8]) -> Result<Option<Postings<'l>>> {
        Ok(match self.source {
            Source::Buffer(buffer) => {
                buffer.terms.get(&term.into()).map(|it| Postings::from_buffer(it, self.base))
            }
            Source::Segment(segment) => {
                let found =
                    segment.reader.terms().get(term).map_err(|it| segment.mark_corrupt(it))?;
                found.map(|info| Postings::from_segment(segment, info, self.base))
            }
        })
    }

    /// Returns a cursor over the terms in ascending order, starting at `first`.
    pub fn terms_from(self, first: &[u8]) -> Result<Terms<'l>> {
        let stream = match self.source {
            Source::Buffer(it) => Stream::Buffer(it.terms.range(Term::from(first)..)),
            Source::Segment(segment) => {
                Stream::Segment(segment, stream_from(segment, first)?.into())
            }
        };
        Ok(Terms { stream, base: self.base })
    }

    /// Counts the terms in the range `first..end`, up to a limit of `max_count`. `end` must not be
    /// less than `first`.
    pub fn count_terms_in_range(self, first: &[u8], end: &[u8], max_count: usize) -> Result<usize> {
        let segment = match self.source {
            Source::Buffer(it) => {
                return Ok(it.terms.range(Term::from(first)..end.into()).take(max_count).count());
            }
            Source::Segment(segment) => segment,
        };
        let rank = |term| {
            stream_from(segment, term).map(|mut it| {
                if it.advance() { it.term_ord() as usize } else { segment.term_count() }
            })
        };
        Ok(max_count.min(rank(end)? - rank(first)?))
    }

    /// Calls `show` for each term that consists of `prefix` followed by a fuzzy match of `word`,
    /// until `show` returns false.
    pub fn for_each_fuzzy_match(
        self,
        prefix: &[u8],
        word: &FuzzyAutomaton,
        show: &mut dyn FnMut(&[u8], Postings<'l>) -> bool,
    ) -> Result<()> {
        let automaton = PrefixedFuzzyAutomaton { prefix, word };
        let Source::Segment(segment) = self.source else {
            let mut terms = self.terms_from(prefix)?;
            while let Some((term, postings)) = terms.next_with_prefix(prefix)
                && (!automaton.accepts(term) || show(term, postings))
            {}
            return Ok(());
        };
        let terms = segment.reader.terms().search(automaton).into_stream();
        let mut terms = terms.map_err(|error| segment.mark_corrupt(error))?;
        while let Some((term, info)) = terms.next()
            && show(term, Postings::from_segment(segment, info.clone(), self.base))
        {}
        Ok(())
    }
}

fn stream_from<'l>(segment: &'l Segment, first: &[u8]) -> Result<TermStreamer<'l>> {
    segment
        .reader
        .terms()
        .range()
        .ge(first)
        .into_stream()
        .map_err(|error| segment.mark_corrupt(error))
}

/// A cursor over the terms of a layer, in ascending order.
pub struct Terms<'l> {
    stream: Stream<'l>,
    base: u32,
}

enum Stream<'l> {
    Buffer(btree_map::Range<'l, Term, BufferedPostings>),
    Segment(&'l Segment, Box<TermStreamer<'l>>),
}

impl<'l> Terms<'l> {
    /// Advances to the next term, and returns it with its postings if it starts with `prefix`.
    pub fn next_with_prefix(&mut self, prefix: &[u8]) -> Option<(&[u8], Postings<'l>)> {
        let next = match &mut self.stream {
            Stream::Buffer(terms) => terms
                .next()
                .map(|(term, list)| (term.bytes(), Postings::from_buffer(list, self.base))),
            Stream::Segment(segment, terms) => terms
                .next()
                .map(|(term, it)| (term, Postings::from_segment(segment, it.clone(), self.base))),
        };
        next.filter(|(term, _)| term.starts_with(prefix))
    }
}
