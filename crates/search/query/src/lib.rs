//! The language of searches: schemas, documents, queries and aggregations. It has no threads, files or
//! clocks, and no index: that is the crate `search-index`, which the command line need not build.
//!
//! ```text
//!  FT.CREATE ─▶ Schema ─▶ Document ◀─ Content of a key
//!  FT.SEARCH ─▶ Request ─▶ Query ─▶ (an index) ─▶ rows ─▶ reply
//!  FT.AGGREGATE ─▶ the same, and then a pipeline of steps
//! ```
#![allow(missing_docs, reason = "only crates of this workspace use it")]

pub mod aggregate;
pub mod budget;
mod definition;
pub mod document;
pub mod error;
pub mod query;
mod reply;
pub mod request;
pub mod row;
pub mod schema;
pub mod term_list;
pub mod text;
mod words;

pub use self::budget::{CHECK_INTERVAL, Host, Memory, Wanted};
pub use self::definition::Definition;
pub use self::document::{Content, Stored};
pub use self::error::{Result, SearchError};
pub use self::reply::{write_field_list, write_rows, write_search, write_timed_out};
pub use self::request::{Cursor, Defaults, Expansion, Kind, Listing, Part, Request};
pub use self::row::{Found, Rank, Row, Value};
pub use self::schema::{Schema, Source, separator_before};

/// Maximum number of open cursors that one user has in an index.
pub const MAX_CURSORS: usize = 128;
