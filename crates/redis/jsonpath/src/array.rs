//! Operations on a single JSON array. Negative indexes count from the end.

use std::ops::Range;

use crate::size::JsonSize;
use crate::{JsonError, Value, WorkBudget};

/// Resolves a possibly negative index, clamping it to `0..=length`.
pub fn clamp_index(index: i64, length: usize) -> usize {
    let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    if index < 0 { length.saturating_sub(distance) } else { distance.min(length) }
}

/// Resolves an index, clamping it to the nearest existing element. Returns `None` for an empty
/// array.
pub fn clamp_to_existing_index(index: i64, length: usize) -> Option<usize> {
    Some(clamp_index(index, length).min(length.checked_sub(1)?))
}

/// Inserts copies of `new` before `index`, or appends them if it is `None`. `around` is the array's
/// nesting depth in the document.
pub fn insert(
    (elements, around): (&mut Vec<Value>, usize),
    index: Option<i64>,
    new: &[Value],
    budget: &mut WorkBudget<'_>,
) -> Result<(), JsonError> {
    if index.is_some_and(|index| index.unsigned_abs() > elements.len() as u64) {
        return Err(JsonError::OutOfBounds);
    }
    for value in new {
        JsonSize::measure(value, budget)?.charge_insertion(around + 1, budget)?;
    }
    let at = index.map_or(elements.len(), |index| clamp_index(index, elements.len()));
    budget.charge_steps(elements.len() - at)?;
    elements.splice(at..at, new.iter().cloned());
    Ok(())
}

/// Removes and returns the element at `index`, which is clamped to the array's bounds.
pub fn pop(
    elements: &mut Vec<Value>,
    index: i64,
    budget: &mut WorkBudget<'_>,
) -> Result<Option<Value>, JsonError> {
    let Some(at) = clamp_to_existing_index(index, elements.len()) else { return Ok(None) };
    budget.charge_steps(elements.len() - at)?;
    Ok(Some(elements.remove(at)))
}

/// Trims the array to the inclusive index range from `first` to `last`.
pub fn trim(
    elements: &mut Vec<Value>,
    first: i64,
    last: i64,
    budget: &mut WorkBudget<'_>,
) -> Result<(), JsonError> {
    budget.charge_steps(elements.len())?;
    let kept = range_after_trim(first, last, elements.len());
    elements.truncate(kept.end);
    elements.drain(..kept.start);
    Ok(())
}

/// Returns the range of positions that [`trim`] keeps.
pub fn range_after_trim(first: i64, last: i64, length: usize) -> Range<usize> {
    let end = clamp_to_existing_index(last, length).map_or(0, |last| last + 1);
    clamp_index(first, length).min(end)..end
}

/// Returns the first position of `wanted` in `start..end`, where an `end` of 0 means the end of the
/// array. An integer never equals a float.
pub fn find(
    elements: &[Value],
    wanted: &Value,
    (start, end): (i64, i64),
    budget: &mut WorkBudget<'_>,
) -> Result<Option<usize>, JsonError> {
    let Some(start) = clamp_to_existing_index(start, elements.len()) else { return Ok(None) };
    let end = if end == 0 { elements.len() } else { clamp_index(end, elements.len()) };
    for (at, element) in elements.iter().enumerate().take(end).skip(start) {
        JsonSize::measure(element, budget)?;
        if element == wanted {
            return Ok(Some(at));
        }
    }
    Ok(None)
}
