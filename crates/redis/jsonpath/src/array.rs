//! Operations on one array. A negative index counts from the end.

use std::ops::Range;

use crate::size::Size;
use crate::{Budget, JsonError, Value};

/// The nearest position from 0 to `length`.
pub fn position(index: i64, length: usize) -> usize {
    let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
    if index < 0 { length.saturating_sub(distance) } else { distance.min(length) }
}

/// The position of the nearest element. `None` if there are no elements.
pub fn nearest(index: i64, length: usize) -> Option<usize> {
    Some(position(index, length).min(length.checked_sub(1)?))
}

/// Inserts copies before `index`, or at the end. The array is within `around` containers.
pub fn insert(
    (elements, around): (&mut Vec<Value>, usize),
    index: Option<i64>,
    new: &[Value],
    budget: &mut Budget<'_>,
) -> Result<(), JsonError> {
    if index.is_some_and(|index| index.unsigned_abs() > elements.len() as u64) {
        return Err(JsonError::OutOfBounds);
    }
    for value in new {
        Size::of(value, budget)?.place(around + 1, budget)?;
    }
    let at = index.map_or(elements.len(), |index| position(index, elements.len()));
    budget.spend(elements.len() - at)?;
    elements.splice(at..at, new.iter().cloned());
    Ok(())
}

/// Removes the element that is nearest to `index`.
pub fn pop(
    elements: &mut Vec<Value>,
    index: i64,
    budget: &mut Budget<'_>,
) -> Result<Option<Value>, JsonError> {
    let Some(at) = nearest(index, elements.len()) else { return Ok(None) };
    budget.spend(elements.len() - at)?;
    Ok(Some(elements.remove(at)))
}

/// Keeps the elements from `first` to `last`, both included.
pub fn trim(
    elements: &mut Vec<Value>,
    first: i64,
    last: i64,
    budget: &mut Budget<'_>,
) -> Result<(), JsonError> {
    budget.spend(elements.len())?;
    let kept = kept(first, last, elements.len());
    elements.truncate(kept.end);
    elements.drain(..kept.start);
    Ok(())
}

/// The positions that [`trim`] keeps.
pub fn kept(first: i64, last: i64, length: usize) -> Range<usize> {
    let end = nearest(last, length).map_or(0, |last| last + 1);
    position(first, length).min(end)..end
}

/// The first position of `wanted` from `start` on, and before `end` unless that is 0. An integer
/// differs from each float.
pub fn find(
    elements: &[Value],
    wanted: &Value,
    (start, end): (i64, i64),
    budget: &mut Budget<'_>,
) -> Result<Option<usize>, JsonError> {
    let Some(start) = nearest(start, elements.len()) else { return Ok(None) };
    let end = if end == 0 { elements.len() } else { position(end, elements.len()) };
    for (at, element) in elements.iter().enumerate().take(end).skip(start) {
        Size::of(element, budget)?;
        if element == wanted {
            return Ok(Some(at));
        }
    }
    Ok(None)
}
