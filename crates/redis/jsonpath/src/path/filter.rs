//! The conditions of `[?(…)]`.

use std::cmp::Ordering;
use std::collections::HashMap;

use regex::{Regex, RegexBuilder};

use super::select::Search;
use super::{Step, excerpt, long_match};
use crate::size::{Size, is_container};
use crate::{Budget, JsonError, Value, number};

#[derive(Clone, Debug)]
pub(crate) enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Not(Box<Filter>),
    Exists(Term),
    /// It holds if it does for any match on the left with any match on the right.
    Comparison(Term, Operator, Term),
}

#[derive(Clone, Debug)]
pub(crate) enum Term {
    /// A path from `@`.
    Current(Vec<Step>),
    /// A path from `$`.
    Root(Vec<Step>),
    Literal(Value),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operator {
    Orders(fn(Ordering) -> bool),
    /// The negation of `==`, so it also holds if a side is missing.
    Differs,
    Matches,
}

/// No text begins with an earlier one.
pub(super) const OPERATORS: [(&str, Operator); 7] = [
    ("==", Operator::Orders(Ordering::is_eq)),
    ("!=", Operator::Differs),
    ("<=", Operator::Orders(Ordering::is_le)),
    (">=", Operator::Orders(Ordering::is_ge)),
    ("<", Operator::Orders(Ordering::is_lt)),
    (">", Operator::Orders(Ordering::is_gt)),
    ("=~", Operator::Matches),
];

impl Filter {
    pub(super) fn uses_root(&self) -> bool {
        match self {
            Filter::Any(parts) | Filter::All(parts) => parts.iter().any(Filter::uses_root),
            Filter::Not(filter) => filter.uses_root(),
            Filter::Exists(term) => term.uses_root(),
            Filter::Comparison(left, _, right) => left.uses_root() || right.uses_root(),
        }
    }

    pub(super) fn accepts<'v>(
        &self,
        value: &'v Value,
        search: &mut Search<'v, '_, '_>,
    ) -> Result<bool, JsonError> {
        search.budget.spend(1)?;
        match self {
            Filter::Any(parts) => any(parts, |it| it.accepts(value, search)),
            Filter::All(parts) => Ok(!any(parts, |it| Ok(!it.accepts(value, search)?))?),
            Filter::Not(filter) => Ok(!filter.accepts(value, search)?),
            Filter::Exists(term) => term.any(value, search, |_, _| Ok(true)),
            Filter::Comparison(left, operator, right) => {
                let holds = left.any(value, search, |left, search| {
                    right.any(value, search, |right, search| operator.holds(left, right, search))
                })?;
                Ok(holds != matches!(operator, Operator::Differs))
            }
        }
    }
}

impl Term {
    fn uses_root(&self) -> bool {
        match self {
            Term::Current(steps) => excerpt::uses_root(steps),
            Term::Root(_) => true,
            Term::Literal(_) => false,
        }
    }

    /// Whether `test` accepts any of its values.
    fn any<'v, 'b, 'g>(
        &self,
        current: &'v Value,
        search: &mut Search<'v, 'b, 'g>,
        mut test: impl FnMut(&Value, &mut Search<'v, 'b, 'g>) -> Result<bool, JsonError>,
    ) -> Result<bool, JsonError> {
        let matches = match self {
            Term::Literal(value) => return test(value, search),
            Term::Current(steps) => search.follow(steps, current)?,
            Term::Root(steps) => search.follow(steps, search.root)?,
        };
        let is_accepted = any(&matches, |value| test(value, search));
        search.recycle(matches);
        is_accepted
    }
}

fn any<T>(
    items: &[T],
    mut test: impl FnMut(&T) -> Result<bool, JsonError>,
) -> Result<bool, JsonError> {
    items.iter().map(&mut test).find(|outcome| *outcome != Ok(false)).unwrap_or(Ok(false))
}

impl Operator {
    /// For `!=`, whether the values are equal.
    fn holds(
        self,
        left: &Value,
        right: &Value,
        search: &mut Search<'_, '_, '_>,
    ) -> Result<bool, JsonError> {
        let accepts = match (self, left, right) {
            (Operator::Matches, Value::String(text), Value::String(pattern)) => {
                return search.patterns.is_match(pattern, text, search.budget);
            }
            (Operator::Matches, ..) => return Ok(false),
            (Operator::Differs, ..) => Ordering::is_eq,
            (Operator::Orders(accepts), ..) => accepts,
        };
        Ok(compare(left, right, search.budget)?.is_some_and(accepts))
    }
}

/// `None` for values of different types, and for arrays or objects that differ.
fn compare(
    left: &Value,
    right: &Value,
    budget: &mut Budget<'_>,
) -> Result<Option<Ordering>, JsonError> {
    Ok(match (left, right) {
        (Value::Null, Value::Null) => Some(Ordering::Equal),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        (Value::Number(left), Value::Number(right)) => number::compare(left, right),
        (Value::String(left), Value::String(right)) => {
            budget.read(left.len().min(right.len()))?;
            Some(left.cmp(right))
        }
        _ if is_container(left) && is_container(right) => {
            Size::of(left, budget)?;
            (left == right).then_some(Ordering::Equal)
        }
        _ => None,
    })
}

/// Limits for the size of a compiled expression, in bytes. In the worst case, the time for a byte of
/// text grows with that size, so an expression is counted by the first limit that it fits.
const PROGRAM_SIZES: [usize; 3] = [4 << 10, 64 << 10, 1 << 20];
/// Bytes of a compiled expression that count as one step for each byte of text.
const PROGRAM_BYTES_OF_STEP: usize = 2 << 10;
/// Steps of a match above which it runs in parts, so that its caller can stop it.
const UNINTERRUPTED_STEPS: usize = 1 << 20;
/// Steps to compile one byte of an expression. A class of Unicode characters is slow.
const STEPS_OF_PATTERN_BYTE: usize = 20_000;
/// Maximum memory of the states that a search remembers, in bytes.
const CACHE_SIZE: usize = 256 << 10;

/// The regular expressions of a search, each with its limit. A malformed one is `None`, and matches
/// nothing, as in Redis.
#[derive(Default)]
pub(super) struct Patterns(HashMap<String, Option<(Regex, usize)>>);

impl Patterns {
    fn is_match(
        &mut self,
        pattern: &str,
        text: &str,
        budget: &mut Budget<'_>,
    ) -> Result<bool, JsonError> {
        budget.read(pattern.len())?;
        if !self.0.contains_key(pattern) {
            let compiled = compile(pattern, budget)?;
            self.0.insert(pattern.to_owned(), compiled);
        }
        let Some((expression, size)) = &self.0[pattern] else { return Ok(false) };
        let steps = (1 + text.len()).saturating_mul(size / PROGRAM_BYTES_OF_STEP);
        budget.spend(steps)?;
        if steps > UNINTERRUPTED_STEPS
            && let Some(is_match) = long_match::is_match(pattern, text, budget)?
        {
            return Ok(is_match);
        }
        Ok(expression.is_match(text))
    }
}

fn compile(pattern: &str, budget: &mut Budget<'_>) -> Result<Option<(Regex, usize)>, JsonError> {
    for size in PROGRAM_SIZES {
        budget.spend(pattern.len().saturating_mul(STEPS_OF_PATTERN_BYTE))?;
        // It is compiled for both directions, and each has its cache.
        budget.allocate(2 * (size + CACHE_SIZE))?;
        let mut builder = RegexBuilder::new(pattern);
        match builder.size_limit(size).dfa_size_limit(CACHE_SIZE).build() {
            Ok(expression) => return Ok(Some((expression, size))),
            Err(regex::Error::CompiledTooBig(_)) => {}
            Err(_) => return Ok(None),
        }
    }
    Err(JsonError::LargePattern)
}
