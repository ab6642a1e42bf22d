//! Executes search requests. Each node of the query tree yields a bitmap of documents, and only
//! documents that match the whole query are scored, in batches.

mod collector;
mod expand;
mod groups;
mod nearest;
mod proximity;
mod ranges;
mod recheck;
mod rows;
mod score;
mod select;

use aryavarth_query::{SearchHost, SlotCoverage};

use crate::index::Index;

/// The context of one search: the index, and the host that reads keys and enforces limits.
#[derive(Clone, Copy)]
struct Reader<'r> {
    index: &'r Index,
    host: &'r dyn SearchHost,
    /// The slots that this search covers. Documents in other slots may match, but their keys must
    /// not be read.
    part: SlotCoverage<'r>,
    /// Maximum number of terms that a pattern expands to in each field.
    max_terms: usize,
}

/// Number of postings or column values that count as one unit of work.
const ITEMS_PER_WORK_UNIT: usize = 32;
