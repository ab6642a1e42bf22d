//! A layered inverted index, which treats terms and values as bytes and documents as numbers.
//!
//! New documents must be searchable immediately, but compact index files are immutable. Documents
//! are therefore added to an in-memory `Buffer`, which is later merged into a `Segment`, and
//! segments are merged into larger ones. A `Layer` reads either kind. To find the documents that
//! contain a word, the caller looks it up in every layer and skips the documents that are no longer
//! current.
//!
//! ```text
//!  document ─▶ Buffer, in memory ─ merge ─▶ Segment ─┬─ merge ─▶ a larger Segment
//!                                           Segment ─┘
//!  lookups through a Layer:     term ─▶ documents and positions      column, document ─▶ value
//! ```
//!
//! Segments use tantivy's formats for the term dictionary, postings and positions. This crate
//! starts no threads.
//!
//! # Invariants
//! - A layer never removes or modifies a document. Its owner tracks which documents are current.
//! - No byte of a file is used before its checksum has been verified.
#![allow(missing_docs, reason = "only crates of this workspace use it")]

mod batch;
mod buffer;
mod columns;
mod error;
mod files;
mod fuzzy;
mod layer;
mod library;
mod merge;
mod positions;
mod postings;
mod segment;
#[cfg(test)]
mod tests;

pub use self::buffer::Buffer;
pub use self::columns::Column;
pub use self::error::{PostingsError, Result};
pub use self::files::{SegmentDirectory, SegmentName};
pub use self::fuzzy::FuzzyAutomaton;
pub use self::layer::{Layer, Terms};
pub use self::merge::{SegmentDestination, SegmentMerger};
pub use self::positions::Positions;
pub use self::postings::Postings;
pub use self::segment::Segment;
