//! Finds the nearest vectors: by a scan of short codes, or in a graph.
//!
//! The exact vectors stay with the caller. An index keeps one byte for each number, and reports
//! each distance as a lower and an upper bound. The caller reads exact vectors in the order of the
//! lower bound, until `k` exact distances are below the next bound. The crate has no threads,
//! files or clocks. See `docs/decisions/search.md`.

mod code;
mod graph;
mod index;
mod metric;
mod nodes;
mod rows;
mod shortlist;
#[cfg(test)]
mod tests;

use roaring::RoaringBitmap;

pub use index::VectorIndex;
pub use metric::Metric;

// Searches on several threads share an index.
const _: () = {
    const fn is_shared<T: Send + Sync>() {}
    is_shared::<VectorIndex>();
};

/// The options of `HNSW`, as a client gives them. The index clamps them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GraphOptions {
    /// A node has up to about twice as many edges.
    pub m: usize,
    /// The effort of the search for the neighbours of a new node.
    pub ef_construction: usize,
}

/// The definition of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// The length of each vector, from 1 to 32,768.
    pub dimensions: usize,
    /// The meaning of "near".
    pub metric: Metric,
    /// Without a graph, each search is an exact scan.
    pub graph: Option<GraphOptions>,
}

/// A document, with bounds for the distance of its nearest vector.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The number that was given to [`VectorIndex::set`].
    pub document: u32,
    /// [`Metric::distance`] is not below this.
    pub at_least: f32,
    /// [`Metric::distance`] is not above this.
    pub at_most: f32,
}

/// The parameters of a search.
#[derive(Clone, Copy)]
pub struct Probe<'a> {
    /// The vector from which distances are measured.
    pub vector: &'a [f32],
    /// Restricts the search to these documents.
    pub among: Option<&'a RoaringBitmap>,
    /// `EF_RUNTIME`: the length of a graph search's list. The default aims at a recall of 0.95.
    pub effort: Option<usize>,
    /// Polled about once a millisecond.
    pub is_cancelled: &'a dyn Fn() -> bool,
}

/// The reason why a search has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VectorError {
    /// [`Probe::is_cancelled`] returned true.
    #[error("the search was cancelled")]
    Cancelled,
    /// The vector of the probe has the wrong length, or a number that is not finite.
    #[error("the query vector must have {dimensions} finite numbers")]
    InvalidVector {
        /// The length that the index expects.
        dimensions: usize,
    },
}
