//! Errors from parsing JSON documents and paths, and from editing documents.

use crate::budget::MAX_STEPS;
use crate::path::{MAX_MATCHES, MAX_PATH_LENGTH};
use crate::text::MAX_TEXT_LENGTH;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JsonError {
    /// The document is not valid JSON. The message includes the line and column.
    #[error("{0}")]
    Document(String),
    #[error("invalid path at position {position}: expected {expected}")]
    Path { position: usize, expected: &'static str },
    #[error("the path is too long: it has at most {MAX_PATH_LENGTH} bytes")]
    LongPath,
    #[error("the regular expression is too large")]
    LargePattern,
    #[error("the path has more than {MAX_MATCHES} matches")]
    ManyMatches,
    #[error("the path or the document needs more than {MAX_STEPS} steps")]
    ManySteps,
    #[error("the result is too long: it has at most {} MiB", MAX_TEXT_LENGTH >> 20)]
    LongText,
    /// The owner of the [`WorkBudget`](crate::WorkBudget) denied a request for time or memory. Only
    /// the owner knows the reason.
    #[error("the work was refused")]
    Refused,
    #[error("recursion limit exceeded")]
    TooDeep,
    #[error("wrong static path")]
    NotStatic,
    #[error("array index out of range")]
    MissingElement,
    #[error("index out of bounds")]
    OutOfBounds,
    #[error("result is not a number")]
    NotANumber,
    #[error("numeric overflow")]
    Overflow,
}
