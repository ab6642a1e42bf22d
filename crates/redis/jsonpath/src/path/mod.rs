//! Paths as Redis has them: those with `$`, which resemble RFC 9535, and the old ones, such as `.a.b`.

mod excerpt;
mod filter;
mod long_match;
mod parser;
mod select;

use std::fmt;

pub use self::excerpt::Cover;
use self::filter::Filter;
pub(crate) use self::select::MAX_MATCHES;
use self::select::Search;
use crate::{Budget, JsonError, Value};

pub(crate) const MAX_PATH_LENGTH: usize = 64 << 10;
/// Upper estimate for the memory of a parsed path, for each byte of its text.
const MEMORY_OF_BYTE: usize = 128;

#[derive(Clone, Debug)]
pub struct Path {
    text: String,
    steps: Vec<Step>,
    /// Number of containers around the value at which the steps begin.
    pub(crate) around: usize,
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// `.a`, `["a"]`
    Name(String),
    /// `[0]`, `[-1]`
    Index(i64),
    /// `[0,2]`, `["a","b"]`
    Union(Vec<Step>),
    /// `[1:5:2]`
    Slice { start: Option<i64>, end: Option<i64>, stride: usize },
    /// `.*`, `[*]`
    Children,
    /// `..`: the value itself, and all below it.
    Descendants,
    /// `[?(@.a > 1)]`
    Filter(Box<Filter>),
}

impl Path {
    pub fn parse(text: &str) -> Result<Path, JsonError> {
        if text.len() > MAX_PATH_LENGTH {
            return Err(JsonError::LongPath);
        }
        Ok(Path { text: text.to_owned(), steps: parser::parse(text)?, around: 0 })
    }

    pub fn parse_within(text: &[u8], budget: &mut Budget<'_>) -> Result<Path, JsonError> {
        if text.len() > MAX_PATH_LENGTH {
            return Err(JsonError::LongPath);
        }
        budget.allocate(text.len() * MEMORY_OF_BYTE)?;
        let malformed = |error: std::str::Utf8Error| JsonError::Path {
            position: error.valid_up_to(),
            expected: "UTF-8",
        };
        Path::parse(std::str::from_utf8(text).map_err(malformed)?)
    }

    /// Whether the path in `text` may have a filter, without the cost of parsing it. It is also true for
    /// a quoted name with `[?`.
    pub fn may_have_filter(text: &[u8]) -> bool {
        let mut parts = text.split_inclusive(|byte| *byte == b'?');
        let opens_filter = |part: &[u8]| {
            part.strip_suffix(b"?").is_some_and(|before| before.trim_ascii_end().ends_with(b"["))
        };
        // A longer text is no path.
        text.len() <= MAX_PATH_LENGTH && parts.any(opens_filter)
    }

    /// The text that was parsed.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// For an old path, a command replies one result or an error instead of an array.
    pub fn is_old(&self) -> bool {
        is_old(&self.text)
    }

    /// Whether it is `$` or `.`.
    pub fn is_whole(&self) -> bool {
        self.steps.is_empty()
    }

    /// All matches. The work is bounded, but can take seconds.
    pub fn select<'v>(&self, root: &'v Value) -> Result<Vec<&'v Value>, JsonError> {
        self.select_within(root, &mut Budget::default())
    }

    pub fn select_within<'v>(
        &self,
        root: &'v Value,
        budget: &mut Budget<'_>,
    ) -> Result<Vec<&'v Value>, JsonError> {
        select(&self.steps, root, budget)
    }

    pub(crate) fn steps(&self) -> &[Step] {
        &self.steps
    }
}

/// The path with `$`, also if it is an old one.
impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.text.as_str() {
            "." => f.write_str("$"),
            text if !self.is_old() => f.write_str(text),
            text if text.starts_with('.') => write!(f, "${text}"),
            text => write!(f, "$.{text}"),
        }
    }
}

/// `$a` is an old path: the member with that name.
fn is_old(text: &str) -> bool {
    !matches!(text.as_bytes(), [b'$'] | [b'$', b'.' | b'[', ..])
}

pub(crate) fn select<'v>(
    steps: &[Step],
    root: &'v Value,
    budget: &mut Budget<'_>,
) -> Result<Vec<&'v Value>, JsonError> {
    Search::new(root, budget).follow(steps, root)
}
