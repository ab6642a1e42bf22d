//! Search indexes over hashes and JSON documents. It has no threads, files or clocks: the caller adds
//! the documents, and reads their content when a search asks for it.
//!
//! ```text
//!  FT.CREATE ─▶ Schema ─▶ Index ◀─ Document ◀─ Content of a key
//!                           │
//!  FT.SEARCH ─▶ Request ─▶ Query ─▶ matches ─▶ nearest ─▶ ranked ─▶ rows ─▶ reply
//!  FT.AGGREGATE ─▶ the same, and then a pipeline of steps
//! ```
//!
//! An index has terms, numbers and short codes of vectors. Fields and exact vectors stay in the store.

#![allow(missing_docs, reason = "only crates of this workspace use it")]

mod aggregate;
mod budget;
mod definition;
mod document;
mod error;
mod index;
mod info;
#[cfg(test)]
mod model;
mod query;
mod reply;
mod request;
mod row;
mod schema;
mod term_list;
#[cfg(test)]
mod tests;
mod text;
mod words;
#[cfg(test)]
mod work_tests;

pub use self::budget::{CHECK_INTERVAL, Host, Memory, Wanted};
pub use self::definition::Definition;
pub use self::document::{Content, Stored};
pub use self::error::{Result, SearchError};
pub use self::index::{Counts, Index, SavedGraphs};
pub use self::info::{write_info, write_info_of_empty};
pub use self::reply::{write_field_list, write_rows, write_search};
pub use self::request::{Cursor, Defaults, Kind, Listing, Part, Request};
pub use self::row::{Found, Rank, Row, Value};
pub use self::schema::{Schema, Source, separator_before};

/// Maximum number of open cursors that one user has in an index.
pub const MAX_CURSORS: usize = 128;
