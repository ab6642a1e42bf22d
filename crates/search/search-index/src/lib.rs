//! A search index over hashes or JSON documents. It has no threads or clocks: the caller adds the
//! documents, runs the merges, and reads the content of a key when a search asks for it.
//!
//! ```text
//!  Document ─▶ terms and columns ─▶ buffer ─▶ segments in files       (the crate `postings`)
//!           └▶ codes of vectors ─▶ graphs in memory                   (the crate `vectors`)
//!  Request ─▶ matches ─▶ nearest ─▶ ranked ─▶ rows
//! ```
//!
//! Fields and exact vectors stay in the store.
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

pub use self::error::{IndexError, Result};
pub use self::index::{Counts, Effort, Index, Outcome, PlannedMerge, SavedGraphs, SavedIndex};
pub use self::info::Info;

/// Raise this if the same document gives other terms, columns or codes than before. Saved indexes are
/// then rebuilt.
pub const FORMAT: u64 = 1;
