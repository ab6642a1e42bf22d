//! An inverted index in layers. It knows terms and values as bytes, and documents as numbers.
//!
//! ```text
//!  document ─▶ Buffer, in memory ─ merge ─▶ Segment ─┬─ merge ─▶ a larger Segment
//!                                           Segment ─┘
//!  a Layer reads either one:    term ─▶ documents and positions      column, document ─▶ value
//! ```
//!
//! The dictionary, the postings and the positions of a segment are tantivy's. The crate has no threads.
//!
//! # Invariants
//! - A layer never loses or changes a document. Its owner knows which ones are current.
//! - No byte of a file is used before its checksum has matched.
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
pub use self::files::{Folder, SegmentName};
pub use self::fuzzy::Fuzzy;
pub use self::layer::{Layer, Terms};
pub use self::merge::{Destination, Merge};
pub use self::positions::Positions;
pub use self::postings::Postings;
pub use self::segment::Segment;
