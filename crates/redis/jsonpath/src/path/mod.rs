//! JSON paths in the two syntaxes that Redis supports: JSONPath, which starts with `$` and
//! resembles RFC 9535, and legacy paths such as `.a.b`.

mod excerpt;
mod filter;
mod long_match;
mod parser;
mod select;

use std::fmt;

pub use self::excerpt::CandidateChildren;
use self::filter::Filter;
pub(crate) use self::select::MAX_MATCHES;
use self::select::PathEvaluator;
use crate::{JsonError, Value, WorkBudget};

pub(crate) const MAX_PATH_LENGTH: usize = 64 << 10;
/// Upper estimate of the memory that a parsed path uses, in bytes per byte of path text.
const MEMORY_PER_PATH_BYTE: usize = 128;

#[derive(Clone, Debug)]
pub struct Path {
    text: String,
    steps: Vec<PathStep>,
    /// The nesting depth in the document at which evaluation of this path starts.
    pub(crate) around: usize,
}

#[derive(Clone, Debug)]
pub(crate) enum PathStep {
    /// Selects an object member by name: `.a` or `["a"]`.
    Name(String),
    /// Selects an array element by index: `[0]` or `[-1]`.
    Index(i64),
    /// Selects several elements or members: `[0,2]` or `["a","b"]`.
    Union(Vec<PathStep>),
    /// Selects a slice of an array: `[1:5:2]`.
    Slice { start: Option<i64>, end: Option<i64>, stride: usize },
    /// Selects all children: `.*` or `[*]`.
    Children,
    /// Selects the value itself and all its descendants: `..`.
    Descendants,
    /// Selects the children that satisfy a condition: `[?(@.a > 1)]`.
    Filter(Box<Filter>),
}

impl Path {
    pub fn parse(text: &str) -> Result<Path, JsonError> {
        if text.len() > MAX_PATH_LENGTH {
            return Err(JsonError::LongPath);
        }
        Ok(Path { text: text.to_owned(), steps: parser::parse(text)?, around: 0 })
    }

    pub fn parse_with_budget(text: &[u8], budget: &mut WorkBudget<'_>) -> Result<Path, JsonError> {
        if text.len() > MAX_PATH_LENGTH {
            return Err(JsonError::LongPath);
        }
        budget.charge_allocation(text.len() * MEMORY_PER_PATH_BYTE)?;
        let malformed = |error: std::str::Utf8Error| JsonError::Path {
            position: error.valid_up_to(),
            expected: "UTF-8",
        };
        Path::parse(std::str::from_utf8(text).map_err(malformed)?)
    }

    /// Returns whether the path in `text` may contain a filter, without parsing it. A quoted name
    /// that contains `[?` gives a false positive.
    pub fn may_have_filter(text: &[u8]) -> bool {
        let mut parts = text.split_inclusive(|byte| *byte == b'?');
        let opens_filter = |part: &[u8]| {
            part.strip_suffix(b"?").is_some_and(|before| before.trim_ascii_end().ends_with(b"["))
        };
        // Text that exceeds the length limit cannot be a valid path.
        text.len() <= MAX_PATH_LENGTH && parts.any(opens_filter)
    }

    /// Returns the text that this path was parsed from.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns whether the path uses the legacy syntax, for which commands reply with a single
    /// result or an error instead of an array.
    pub fn is_legacy(&self) -> bool {
        is_legacy_syntax(&self.text)
    }

    /// Returns whether this is the root path, `$` or `.`.
    pub fn selects_root(&self) -> bool {
        self.steps.is_empty()
    }

    /// Returns all values in `root` that the path matches. The work is bounded, but can take
    /// seconds.
    pub fn select<'v>(&self, root: &'v Value) -> Result<Vec<&'v Value>, JsonError> {
        self.select_with_budget(root, &mut WorkBudget::default())
    }

    pub fn select_with_budget<'v>(
        &self,
        root: &'v Value,
        budget: &mut WorkBudget<'_>,
    ) -> Result<Vec<&'v Value>, JsonError> {
        select(&self.steps, root, budget)
    }

    pub(crate) fn steps(&self) -> &[PathStep] {
        &self.steps
    }
}

/// Formats the path with a leading `$`, even if it was written in the legacy syntax.
impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.text.as_str() {
            "." => f.write_str("$"),
            text if !self.is_legacy() => f.write_str(text),
            text if text.starts_with('.') => write!(f, "${text}"),
            text => write!(f, "$.{text}"),
        }
    }
}

/// Returns whether `text` uses the legacy path syntax. Note that `$a` is a legacy path, which
/// selects the member named `$a`.
fn is_legacy_syntax(text: &str) -> bool {
    !matches!(text.as_bytes(), [b'$'] | [b'$', b'.' | b'[', ..])
}

pub(crate) fn select<'v>(
    steps: &[PathStep],
    root: &'v Value,
    budget: &mut WorkBudget<'_>,
) -> Result<Vec<&'v Value>, JsonError> {
    PathEvaluator::new(root, budget).evaluate(steps, root)
}
