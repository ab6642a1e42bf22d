//! A search index over hashes or JSON documents.
//!
//! The text, tags and numbers of a document become terms and columns in a layered inverted index,
//! and its vectors become compact codes in an in-memory vector index. A request is answered in
//! stages. For example, a `KNN` query with a tag filter finds the documents that have the tag,
//! selects the nearest among them, ranks them and builds the result rows.
//!
//! ```text
//!  Document ─▶ terms and columns ─▶ buffer ─▶ segments in files       (the crate `postings`)
//!           └▶ quantized vectors ─▶ graphs in memory                  (the crate `vectors`)
//!  ParsedSearch ─▶ find matches ─▶ select nearest neighbors ─▶ rank ─▶ build rows
//! ```
//!
//! The original field values and exact vectors remain in the key-value store. This crate uses no
//! threads or clocks, so the caller adds documents, runs merges and reads the content of a key when
//! a search needs it.
//!
//! The result of a search does not depend on which documents have been flushed to files or merged.
#![allow(missing_docs, reason = "only crates of this workspace use it")]

mod columns;
mod error;
mod index;
mod info;
#[cfg(test)]
mod model;
mod query;
mod terms;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod work_tests;

pub use aryavarth_vectors::SerializationStep;

pub use self::error::{IndexError, Result};
pub use self::index::{
    DocumentCounts, Index, IndexingOutcome, MergeMode, PlannedFlush, PlannedMerge, SavedGraphs,
    SavedIndex,
};
pub use self::info::IndexInfo;

/// The index format version. Increment it whenever the same document would produce different terms,
/// columns or vector codes, so that saved indexes are rebuilt.
pub const FORMAT: u64 = 2;
