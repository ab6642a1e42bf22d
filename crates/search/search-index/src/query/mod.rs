//! Answers a request. Each part of a query yields a bitmap of documents; only those that match all of it
//! are scored, in batches.

mod collector;
mod expand;
mod groups;
mod nearest;
mod proximity;
mod ranges;
mod rows;
mod score;
mod select;

use aryavarth_query::{Host, Part};

use crate::index::Index;

/// An index, and the host of one search in it.
#[derive(Clone, Copy)]
struct Reader<'r> {
    index: &'r Index,
    host: &'r dyn Host,
    /// Other documents may match, but must not be read.
    part: Part<'r>,
    /// Maximum number of terms that a pattern stands for, in each field.
    max_terms: usize,
}

/// Number of postings, or of values of a column, that are one unit of work.
const ITEMS_OF_UNIT: usize = 32;
