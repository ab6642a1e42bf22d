//! Search errors. Their messages match those of Redis, because clients recognize errors by their
//! text.

pub type Result<T> = std::result::Result<T, SearchError>;

/// Maximum number of bytes of a client's argument to quote in an error message.
const QUOTED: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SearchError {
    /// A query or an expression is malformed.
    #[error("Syntax error at offset {offset} near {near}")]
    Syntax { offset: usize, near: String },
    /// An argument is invalid, as described by the message.
    #[error("{0}")]
    Invalid(String),
    #[error("Duplicate field in schema - {0}")]
    DuplicateField(String),
    /// The request uses an option that Redis supports but this server does not.
    #[error("ERR {0} is not supported")]
    Unsupported(String),
    /// The request exceeds a fixed limit.
    #[error("ERR the limit of {most} {what} is exceeded")]
    Limit { what: &'static str, most: usize },
    #[error("{}", aryavarth_resp::SEARCH_TIMEOUT)]
    Timeout,
    /// The parser panicked while parsing an index definition.
    #[error("{}", aryavarth_base::containment::Panicked)]
    Panicked,
    /// The [host](crate::SearchHost) aborted the search. The message starts with an error code.
    #[error("{0}")]
    Host(String),
}

impl SearchError {
    pub(crate) fn syntax(text: &[u8], offset: usize) -> SearchError {
        let rest = text.get(offset..).filter(|rest| !rest.is_empty());
        let word = rest.and_then(|rest| rest.split(u8::is_ascii_whitespace).next());
        SearchError::Syntax {
            offset,
            near: word.map_or_else(|| "the end".to_owned(), sanitize_for_error),
        }
    }

    pub(crate) fn unsupported(name: &[u8]) -> SearchError {
        SearchError::Unsupported(sanitize_for_error(name).to_uppercase())
    }
}

pub fn invalid_request(text: impl Into<String>) -> SearchError {
    SearchError::Invalid(text.into())
}

/// Fails if `count` exceeds `limit`.
pub(crate) fn check_limit(count: usize, limit: usize, what: &'static str) -> Result<()> {
    if count > limit { Err(SearchError::Limit { what, most: limit }) } else { Ok(()) }
}

/// Prepares a client's argument for an error message by truncating it and replacing line breaks.
pub(crate) fn sanitize_for_error(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(QUOTED)]).replace(['\r', '\n'], " ")
}
