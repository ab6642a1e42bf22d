//! The search language: schemas, documents, queries and aggregations for the `FT.*` commands.
//!
//! `FT.CREATE` defines a schema, which determines how the content of a hash or JSON key is turned
//! into an indexable document. `FT.SEARCH` is parsed against that schema. In `@price:[10 20]`, for
//! example, the parser resolves `price` to a field number and checks that the field is numeric. An
//! index evaluates the query, and this crate writes the resulting rows as a reply. `FT.AGGREGATE`
//! first passes the rows through a pipeline of steps.
//!
//! ```text
//!  FT.CREATE ─▶ Schema ─▶ Document ◀─ KeyContent
//!  FT.SEARCH ─▶ ParsedSearch ─▶ Query ─▶ (an index) ─▶ rows ─▶ reply
//!  FT.AGGREGATE ─▶ ParsedSearch ─▶ Query ─▶ (an index) ─▶ rows ─▶ pipeline ─▶ reply
//! ```
//!
//! This crate uses no threads, files or clocks. Its caller supplies the content of keys and
//! enforces memory and time limits. The index itself lives in a separate crate, so that the
//! command-line tool can validate definitions without building it.
#![allow(missing_docs, reason = "only crates of this workspace use it")]

pub mod aggregate;
pub mod budget;
mod definition;
pub mod document;
pub mod error;
pub mod highlight;
mod pending_rows;
pub mod query;
mod reply;
pub mod request;
pub mod row;
pub mod schema;
mod selection;
pub mod spelling;
pub mod term_list;
pub mod text;
mod word_lists;
mod words;

pub use self::budget::{CHECK_INTERVAL, SearchBudget, SearchHost};
pub use self::definition::IndexDefinition;
pub use self::document::{KeyContent, StoredDocument};
pub use self::error::{Result, SearchError};
pub use self::pending_rows::{PendingRows, SelectedDocument};
pub use self::reply::{write_field_list, write_rows, write_search_results, write_timeout_reply};
pub use self::request::{
    CursorOptions, ParsedSearch, ResultOptions, SearchDefaults, SearchKind, SlotCoverage,
    TermExpansionLimits,
};
pub use self::row::{RankingKey, Row, SearchResults, Value};
pub use self::schema::{DocumentType, Schema, field_separator_arguments};
pub use self::selection::FieldSelection;
pub use self::word_lists::{Dictionary, Synonyms, check_word_list_size};

/// Maximum number of open cursors per user and index.
pub const MAX_CURSORS: usize = 128;
