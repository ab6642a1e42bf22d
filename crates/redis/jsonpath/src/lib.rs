//! Paths in JSON documents, and their changes, as the commands of Redis define them.
//!
//! ```text
//!  text ─ parse ─▶ Value ─ Path::select, edit ─▶ Value ─ print ─▶ text
//! ```
//!
//! A client chooses documents and paths, so the work is counted by a [`Budget`]. It has fixed limits,
//! and asks its owner for time and memory.

#![allow(missing_docs, reason = "only crates of this workspace use it")]

pub mod array;
mod budget;
pub mod edit;
mod error;
mod number;
mod path;
mod size;
#[cfg(test)]
mod tests;
mod text;

pub use serde_json::{Number, Value};

pub use self::budget::{Budget, Need};
pub use self::error::JsonError;
pub use self::number::Arithmetic;
pub use self::path::{Cover, Path};
pub use self::size::{MAX_NESTING, Size, parsed_size};
pub use self::text::{Layout, Selection, parse, parse_within, print, quoted, to_text};
