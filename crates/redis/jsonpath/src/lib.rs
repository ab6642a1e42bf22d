//! Evaluates paths in JSON documents and edits the matching values, following the semantics of
//! Redis's JSON commands.
//!
//! A command parses text into a `Value`, selects or edits the values that a `Path` matches, and
//! prints the result. For example, `JSON.SET key $.a 1` sets the member `a` of the root object.
//!
//! ```text
//!  text ─ parse ─▶ Value ─ Path::select, edit ─▶ Value ─ print ─▶ text
//! ```
//!
//! Clients control both the documents and the paths, so a short request could demand an enormous
//! amount of work. The work is therefore charged to a [`WorkBudget`], which enforces fixed limits
//! and requests time and memory from its owner.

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

pub use self::budget::{BudgetRequest, WorkBudget};
pub use self::error::JsonError;
pub use self::number::ArithmeticOperation;
pub use self::path::{CandidateChildren, Path};
pub use self::size::{JsonSize, MAX_NESTING, estimate_parsed_size};
pub use self::text::{
    JsonFormatting, SelectedValues, parse, parse_with_budget, print, to_quoted_json_string, to_text,
};
