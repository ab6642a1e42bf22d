//! Errors, with the texts by which clients of Redis recognize them.

pub type Result<T> = std::result::Result<T, SearchError>;

/// Maximum length of a client's word in a message, in bytes.
const QUOTED: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SearchError {
    /// A query or an expression is malformed.
    #[error("Syntax error at offset {offset} near {near}")]
    Syntax { offset: usize, near: String },
    /// An argument is wrong. The text says which.
    #[error("{0}")]
    Invalid(String),
    #[error("Duplicate field in schema - {0}")]
    DuplicateField(String),
    /// Redis has this option.
    #[error("ERR {0} is not supported")]
    Unsupported(String),
    /// The request exceeds a fixed limit.
    #[error("ERR the limit of {most} {what} is exceeded")]
    Limit { what: &'static str, most: usize },
    #[error("{}", aryavarth_resp::SEARCH_TIMEOUT)]
    Timeout,
    /// The parser has panicked on a definition.
    #[error("{}", aryavarth_base::containment::Panicked)]
    Panicked,
    /// The [`Host`](crate::Host) has ended the search. The text begins with a code.
    #[error("{0}")]
    Host(String),
}

impl SearchError {
    pub(crate) fn syntax(text: &[u8], offset: usize) -> SearchError {
        let rest = text.get(offset..).filter(|rest| !rest.is_empty());
        let word = rest.and_then(|rest| rest.split(u8::is_ascii_whitespace).next());
        SearchError::Syntax { offset, near: word.map_or_else(|| "the end".to_owned(), quoted) }
    }

    pub(crate) fn unsupported(name: &[u8]) -> SearchError {
        SearchError::Unsupported(quoted(name).to_uppercase())
    }
}

pub fn invalid(text: impl Into<String>) -> SearchError {
    SearchError::Invalid(text.into())
}

/// Fails if `count` exceeds `most`.
pub(crate) fn limit(count: usize, most: usize, what: &'static str) -> Result<()> {
    if count > most { Err(SearchError::Limit { what, most }) } else { Ok(()) }
}

/// The start of a client's word, for a message.
pub(crate) fn quoted(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(QUOTED)]).replace(['\r', '\n'], " ")
}
