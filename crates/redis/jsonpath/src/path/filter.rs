//! Evaluates JSONPath filter expressions, the conditions inside `[?(…)]`.

use std::cmp::Ordering;
use std::collections::HashMap;

use regex::{Regex, RegexBuilder};

use super::select::PathEvaluator;
use super::{PathStep, excerpt, long_match};
use crate::size::{JsonSize, is_container};
use crate::{JsonError, Value, WorkBudget, number};

#[derive(Clone, Debug)]
pub(crate) enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Not(Box<Filter>),
    Exists(FilterOperand),
    /// A comparison, which is true if it holds for any pair of values matched by the left and right
    /// terms.
    Comparison(FilterOperand, Operator, FilterOperand),
}

#[derive(Clone, Debug)]
pub(crate) enum FilterOperand {
    /// A path relative to the current value, `@`.
    Current(Vec<PathStep>),
    /// A path relative to the document root, `$`.
    Root(Vec<PathStep>),
    Literal(Value),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operator {
    Orders(fn(Ordering) -> bool),
    /// The `!=` operator. It is the negation of `==`, so it is also true if either operand is
    /// missing.
    Differs,
    Matches,
}

/// The comparison operators, in the order in which the parser tries them. An operator must come
/// before any operator that is a prefix of it.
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
    pub(super) fn references_root(&self) -> bool {
        match self {
            Filter::Any(parts) | Filter::All(parts) => parts.iter().any(Filter::references_root),
            Filter::Not(filter) => filter.references_root(),
            Filter::Exists(term) => term.uses_root(),
            Filter::Comparison(left, _, right) => left.uses_root() || right.uses_root(),
        }
    }

    pub(super) fn accepts<'v>(
        &self,
        value: &'v Value,
        search: &mut PathEvaluator<'v, '_, '_>,
    ) -> Result<bool, JsonError> {
        search.budget.charge_steps(1)?;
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

impl FilterOperand {
    fn uses_root(&self) -> bool {
        match self {
            FilterOperand::Current(steps) => excerpt::references_root(steps),
            FilterOperand::Root(_) => true,
            FilterOperand::Literal(_) => false,
        }
    }

    /// Returns whether `test` accepts any of the values that this term evaluates to.
    fn any<'v, 'b, 'g>(
        &self,
        current: &'v Value,
        search: &mut PathEvaluator<'v, 'b, 'g>,
        mut test: impl FnMut(&Value, &mut PathEvaluator<'v, 'b, 'g>) -> Result<bool, JsonError>,
    ) -> Result<bool, JsonError> {
        let matches = match self {
            FilterOperand::Literal(value) => return test(value, search),
            FilterOperand::Current(steps) => search.evaluate(steps, current)?,
            FilterOperand::Root(steps) => search.evaluate(steps, search.root)?,
        };
        let is_accepted = any(&matches, |value| test(value, search));
        search.recycle_buffer(matches);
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
    /// Applies the operator to one pair of values. For `!=`, this returns whether they are equal,
    /// and the caller negates the overall result.
    fn holds(
        self,
        left: &Value,
        right: &Value,
        search: &mut PathEvaluator<'_, '_, '_>,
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

/// Compares two JSON values. Returns `None` if their types differ, or if they are unequal arrays or
/// objects.
fn compare(
    left: &Value,
    right: &Value,
    budget: &mut WorkBudget<'_>,
) -> Result<Option<Ordering>, JsonError> {
    Ok(match (left, right) {
        (Value::Null, Value::Null) => Some(Ordering::Equal),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        (Value::Number(left), Value::Number(right)) => number::compare(left, right),
        (Value::String(left), Value::String(right)) => {
            budget.charge_read(left.len().min(right.len()))?;
            Some(left.cmp(right))
        }
        _ if is_container(left) && is_container(right) => {
            JsonSize::measure(left, budget)?;
            (left == right).then_some(Ordering::Equal)
        }
        _ => None,
    })
}

/// Size classes for compiled regular expressions, in bytes. The worst-case matching time per byte
/// of text grows with the compiled size, so an expression is charged according to the smallest
/// class that it fits in.
const PROGRAM_SIZES: [usize; 3] = [4 << 10, 64 << 10, 1 << 20];
/// Scales the cost of regular expression matching. Each byte of input costs `size /
/// PROGRAM_BYTES_PER_STEP` steps, where `size` is the size of the compiled expression in bytes.
const PROGRAM_BYTES_PER_STEP: usize = 2 << 10;
/// A regex match that costs more steps than this runs incrementally, so that the caller can
/// interrupt it.
const UNINTERRUPTED_STEPS: usize = 1 << 20;
/// Steps charged for compiling each byte of a regular expression. The cost is high because Unicode
/// character classes compile slowly.
const STEPS_PER_PATTERN_BYTE: usize = 20_000;
/// Maximum size of a regular expression's DFA state cache, in bytes.
const CACHE_SIZE: usize = 256 << 10;

/// Caches the regular expressions compiled while evaluating a path, each with its size class. A
/// malformed pattern is stored as `None` and matches nothing, as in Redis.
#[derive(Default)]
pub(super) struct RegexCache(HashMap<String, Option<(Regex, usize)>>);

impl RegexCache {
    fn is_match(
        &mut self,
        pattern: &str,
        text: &str,
        budget: &mut WorkBudget<'_>,
    ) -> Result<bool, JsonError> {
        budget.charge_read(pattern.len())?;
        if !self.0.contains_key(pattern) {
            let compiled = compile(pattern, budget)?;
            self.0.insert(pattern.to_owned(), compiled);
        }
        let Some((expression, size)) = &self.0[pattern] else { return Ok(false) };
        let steps = (1 + text.len()).saturating_mul(size / PROGRAM_BYTES_PER_STEP);
        budget.charge_steps(steps)?;
        if steps > UNINTERRUPTED_STEPS
            && let Some(is_match) = long_match::is_match(pattern, text, budget)?
        {
            return Ok(is_match);
        }
        Ok(expression.is_match(text))
    }
}

fn compile(
    pattern: &str,
    budget: &mut WorkBudget<'_>,
) -> Result<Option<(Regex, usize)>, JsonError> {
    for size in PROGRAM_SIZES {
        budget.charge_steps(pattern.len().saturating_mul(STEPS_PER_PATTERN_BYTE))?;
        // The regex is compiled for both forward and reverse matching, and each direction has its
        // own cache.
        budget.charge_allocation(2 * (size + CACHE_SIZE))?;
        let mut builder = RegexBuilder::new(pattern);
        match builder.size_limit(size).dfa_size_limit(CACHE_SIZE).build() {
            Ok(expression) => return Ok(Some((expression, size))),
            Err(regex::Error::CompiledTooBig(_)) => {}
            Err(_) => return Ok(None),
        }
    }
    Err(JsonError::LargePattern)
}
