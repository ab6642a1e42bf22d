//! Modifies the values that a JSON path matches.
//!
//! ```text
//!  evaluate the path ─▶ record each match's address ─▶ edit the matches in one post-order walk
//! ```
//!
//! Editing a value can only move or free its descendants, which the walk has already visited, so
//! the addresses of the remaining matches stay valid. The addresses are only compared and never
//! dereferenced.
//!
//! After an error, the document may be partially modified and must be discarded.

use serde_json::Map;

use crate::path::{self, PathStep};
use crate::size::{JsonSize, children};
use crate::{JsonError, Path, Value, WorkBudget};

/// The matches of a path as pairs of memory address and match index, sorted by address.
struct Matches(Vec<(usize, usize)>);

fn address(value: &Value) -> usize {
    std::ptr::from_ref(value).addr()
}

impl Matches {
    fn find(
        steps: &[PathStep],
        root: &Value,
        budget: &mut WorkBudget<'_>,
    ) -> Result<Matches, JsonError> {
        let values = path::select(steps, root, budget)?;
        budget.charge_allocation(values.len() * size_of::<(usize, usize)>())?;
        let mut matches: Vec<_> = values.into_iter().map(address).zip(0..).collect();
        matches.sort_unstable();
        Ok(Matches(matches))
    }

    /// Returns the indexes of the matches at `address`. There can be several, because a path can
    /// match the same value more than once.
    fn indexes_at(&self, address: usize) -> impl Iterator<Item = usize> {
        let from = &self.0[self.0.partition_point(|(other, _)| *other < address)..];
        from.iter().take_while(move |(other, _)| *other == address).map(|(_, number)| *number)
    }

    fn contain(&self, value: &Value) -> bool {
        self.indexes_at(address(value)).next().is_some()
    }

    /// Walks `value`, children first, and calls `edit` with each matched value, its nesting depth
    /// and its match index.
    fn walk(
        &self,
        value: &mut Value,
        around: usize,
        edit: &mut dyn FnMut(&mut Value, usize, usize) -> Result<(), JsonError>,
    ) -> Result<(), JsonError> {
        let mut descend = |child| self.walk(child, around + 1, edit);
        match value {
            Value::Array(elements) => elements.iter_mut().try_for_each(&mut descend)?,
            Value::Object(members) => members.values_mut().try_for_each(&mut descend)?,
            _ => {}
        }
        self.indexes_at(address(value)).try_for_each(|number| edit(value, around, number))
    }

    /// Removes the matched descendants of `value` and returns how many were removed. Matches nested
    /// inside other matches are not counted.
    fn remove(&self, value: &mut Value) -> usize {
        let is_kept: Vec<bool> = children(value).map(|child| !self.contain(child)).collect();
        let mut is_kept = is_kept.into_iter();
        let mut count = 0;
        let mut keep = |child: &mut Value| {
            let is_kept = is_kept.next() == Some(true);
            count += if is_kept { self.remove(child) } else { 1 };
            is_kept
        };
        match value {
            Value::Array(elements) => elements.retain_mut(keep),
            Value::Object(members) => members.retain(|_, child| keep(child)),
            _ => {}
        }
        count
    }
}

/// Calls `edit` with each value that `path` matches and its nesting depth, and returns the results
/// in match order. `edit` should return `None` if the value has the wrong type.
pub fn for_each_match<T>(
    root: &mut Value,
    path: &Path,
    budget: &mut WorkBudget<'_>,
    edit: impl FnMut(&mut Value, usize, &mut WorkBudget<'_>) -> Result<Option<T>, JsonError>,
) -> Result<Vec<Option<T>>, JsonError> {
    for_each_match_of_steps((root, path.around), path.steps(), budget, edit)
}

fn for_each_match_of_steps<T>(
    (root, around): (&mut Value, usize),
    steps: &[PathStep],
    budget: &mut WorkBudget<'_>,
    mut edit: impl FnMut(&mut Value, usize, &mut WorkBudget<'_>) -> Result<Option<T>, JsonError>,
) -> Result<Vec<Option<T>>, JsonError> {
    let matches = Matches::find(steps, root, budget)?;
    let mut results = Vec::new();
    budget.reserve(&mut results, matches.0.len())?;
    results.resize_with(matches.0.len(), || None);
    spend_walk(root, budget)?;
    matches.walk(root, around, &mut |value, around, number| {
        results[number] = edit(value, around, budget)?;
        Ok(())
    })?;
    Ok(results)
}

fn spend_walk(root: &Value, budget: &mut WorkBudget<'_>) -> Result<(), JsonError> {
    JsonSize::measure(root, budget).map(drop)
}

/// Removes every value that `path` matches, except the root, and returns how many were removed.
/// Matches nested inside other matches are not counted.
pub fn remove(
    root: &mut Value,
    path: &Path,
    budget: &mut WorkBudget<'_>,
) -> Result<usize, JsonError> {
    let matches = Matches::find(path.steps(), root, budget)?;
    spend_walk(root, budget)?;
    Ok(matches.remove(root))
}

/// Empties an array or an object, or sets a number to 0. Returns whether the value has changed.
pub fn clear(value: &mut Value) -> bool {
    match value {
        Value::Array(elements) if !elements.is_empty() => elements.clear(),
        Value::Object(members) if !members.is_empty() => members.clear(),
        Value::Number(number) if number.as_f64() != Some(0.0) => *number = 0.into(),
        _ => return false,
    }
    true
}

/// Selects what [`write_at_path()`] does when the path matches existing values and when it matches none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    /// Replaces the matched values, or adds an object member if nothing matches.
    Set,
    OnlyAdd,
    OnlyReplace,
    /// Applies an RFC 7396 merge patch to the matched values, or adds an object member if nothing
    /// matches.
    Merge,
}

/// Writes `new` at `path` in the given mode, and returns whether anything was written.
pub fn write_at_path(
    root: &mut Value,
    path: &Path,
    (how, new): (WriteMode, &Value),
    budget: &mut WorkBudget<'_>,
) -> Result<bool, JsonError> {
    let size = JsonSize::measure(new, budget)?;
    if how != WriteMode::OnlyAdd {
        let written = for_each_match(root, path, budget, |value, around, budget| {
            size.charge_insertion(around, budget)?;
            match how {
                WriteMode::Merge => merge(value, new, budget)?,
                _ => *value = new.clone(),
            }
            Ok(Some(()))
        })?;
        if !written.is_empty() || how == WriteMode::OnlyReplace {
            return Ok(!written.is_empty());
        }
    }
    add(root, path, (new, size), budget)
}

/// Adds the member named by the last step of `path`, provided that its parent is an object that
/// does not contain it yet.
fn add(
    root: &mut Value,
    path: &Path,
    (new, size): (&Value, JsonSize),
    budget: &mut WorkBudget<'_>,
) -> Result<bool, JsonError> {
    if !path.steps().iter().all(|step| matches!(step, PathStep::Name(_) | PathStep::Index(_))) {
        return Err(JsonError::NotStatic);
    }
    let Some((PathStep::Name(name), parent)) = path.steps().split_last() else {
        let exists = !path.select_with_budget(root, budget)?.is_empty();
        return if exists { Ok(false) } else { Err(JsonError::MissingElement) };
    };
    let added =
        for_each_match_of_steps((root, path.around), parent, budget, |value, around, budget| {
            let Some(members) = value.as_object_mut().filter(|it| !it.contains_key(name)) else {
                return Ok(None);
            };
            size.charge_insertion(around + 1, budget)?;
            members.insert(name.clone(), new.clone());
            Ok(Some(()))
        })?;
    Ok(added.contains(&Some(())))
}

fn merge(target: &mut Value, patch: &Value, budget: &mut WorkBudget<'_>) -> Result<(), JsonError> {
    let Value::Object(patch) = patch else {
        *target = patch.clone();
        return Ok(());
    };
    let mut members = match target.take() {
        Value::Object(members) => members,
        _ => Map::new(),
    };
    // Remove the deleted members in one pass, because each individual removal would shift all later
    // members.
    if patch.values().any(Value::is_null) {
        members.keys().try_for_each(|name| budget.charge_read(name.len()))?;
        members.retain(|name, _| !patch.get(name).is_some_and(Value::is_null));
    }
    for (name, patch) in patch.iter().filter(|(_, patch)| !patch.is_null()) {
        merge(members.entry(name).or_insert(Value::Null), patch, budget)?;
    }
    *target = Value::Object(members);
    Ok(())
}
