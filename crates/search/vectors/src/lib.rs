//! Nearest-neighbor search over quantized vectors, by exhaustive scan or in a proximity graph.
//!
//! The original, full-precision vectors take a lot of memory, so the caller stores them. An index
//! stores only a quantized copy with one byte per dimension, and reports each distance as a lower
//! and an upper bound that enclose the exact value.
//!
//! The caller reads the candidates' full-precision vectors in order of their lower bounds, and
//! stops once `k` exact distances are below the next lower bound. For example, suppose that `k`
//! is 1. If the first candidate's exact distance is 0.30 and the second candidate's lower bound is
//! 0.35, one read is enough.
//!
//! This crate uses no threads, files or clocks. See `docs/decisions/search.md`.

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

pub use graph::{GraphSerializer, SerializationStep};
pub use index::VectorIndex;
pub use metric::Metric;

// Assert at compile time that concurrent searches can share an index across threads.
const _: () = {
    const fn is_shared<T: Send + Sync>() {}
    is_shared::<VectorIndex>();
};

/// The `HNSW` parameters as specified by the client. The index clamps them to supported ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GraphOptions {
    /// The `M` parameter. Each node has up to about `2 * m` edges.
    pub m: usize,
    /// The size of the candidate list when searching for a new node's neighbors.
    pub ef_construction: usize,
}

/// The configuration of a vector index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VectorIndexConfig {
    /// The number of dimensions of each vector, from 1 to 32,768.
    pub dimensions: usize,
    /// The distance metric by which vectors are compared.
    pub metric: Metric,
    /// The graph parameters, or `None` for a flat index, in which every search is an exhaustive
    /// scan.
    pub graph: Option<GraphOptions>,
}

/// A search candidate: a document, with bounds on the distance from the query to its nearest
/// vector.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The document number that was passed to [`VectorIndex::set_vectors`].
    pub document: u32,
    /// A lower bound on the exact [`Metric::distance`].
    pub at_least: f32,
    /// An upper bound on the exact [`Metric::distance`].
    pub at_most: f32,
}

/// The parameters of a search.
#[derive(Clone, Copy)]
pub struct VectorQuery<'a> {
    /// The vector from which distances are measured.
    pub vector: &'a [f32],
    /// Restricts the search to these documents.
    pub among: Option<&'a RoaringBitmap>,
    /// The size of the candidate list in a graph search (`EF_RUNTIME`). The default aims for a
    /// recall of 0.95.
    pub effort: Option<usize>,
    /// Returns true to cancel the search. It is polled about once per millisecond.
    pub is_cancelled: &'a dyn Fn() -> bool,
}

/// The reason why a vector search failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VectorError {
    /// [`VectorQuery::is_cancelled`] returned true.
    #[error("the search was cancelled")]
    Cancelled,
    /// The query vector has the wrong number of dimensions or contains a non-finite value.
    #[error("the query vector must have {dimensions} finite numbers")]
    InvalidVector {
        /// The number of dimensions that the index expects.
        dimensions: usize,
    },
}
