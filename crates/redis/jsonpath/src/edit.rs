//! Modifies the values that a JSON path matches.
//!
//! ```text
//!  select ─▶ the addresses of the matches ─▶ one walk through the document, children first
//! ```
//!
//! Editing a value can only move or free its descendants, which the walk has already visited, so
//! the addresses of the remaining matches stay valid. The addresses are only compared and never
//! dereferenced.
//!
//! After an error, the document may be partially modified and must be discarded.

use serde_json::Map;

use crate::path::{self, Step};
use crate::size::{Size, children};
use crate::{Budget, JsonError, Path, Value};

/// The matches of a path as pairs of memory address and match index, sorted by address.
struct Matches(Vec<(usize, usize)>);

fn address(value: &Value) -> usize {
    std::ptr::from_ref(value).addr()
}

impl Matches {
    fn find(steps: &[Step], root: &Value, budget: &mut Budget<'_>) -> Result<Matches, JsonError> {
        let values = path::select(steps, root, budget)?;
        budget.allocate(values.len() * size_of::<(usize, usize)>())?;
        let mut matches: Vec<_> = values.into_iter().map(address).zip(0..).collect();
        matches.sort_unstable();
        Ok(Matches(matches))
    }

    /// Returns the indexes of the matches at `address`. There can be several, because a path can
    /// match the same value more than once.
    fn at(&self, address: usize) -> impl Iterator<Item = usize> {
        let from = &self.0[self.0.partition_point(|(other, _)| *other < address)..];
        from.iter().take_while(move |(other, _)| *other == address).map(|(_, number)| *number)
    }

    fn contain(&self, value: &Value) -> bool {
        self.at(address(value)).next().is_some()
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
        self.at(address(value)).try_for_each(|number| edit(value, around, number))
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
pub fn each<T>(
    root: &mut Value,
    path: &Path,
    budget: &mut Budget<'_>,
    edit: impl FnMut(&mut Value, usize, &mut Budget<'_>) -> Result<Option<T>, JsonError>,
) -> Result<Vec<Option<T>>, JsonError> {
    each_of((root, path.around), path.steps(), budget, edit)
}

fn each_of<T>(
    (root, around): (&mut Value, usize),
    steps: &[Step],
    budget: &mut Budget<'_>,
    mut edit: impl FnMut(&mut Value, usize, &mut Budget<'_>) -> Result<Option<T>, JsonError>,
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

fn spend_walk(root: &Value, budget: &mut Budget<'_>) -> Result<(), JsonError> {
    Size::of(root, budget).map(drop)
}

/// Removes every value that `path` matches, except the root, and returns how many were removed.
/// Matches nested inside other matches are not counted.
pub fn remove(root: &mut Value, path: &Path, budget: &mut Budget<'_>) -> Result<usize, JsonError> {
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

/// Selects what [`write()`] does when the path matches existing values and when it matches none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write {
    /// Replaces the matched values, or adds an object member if nothing matches.
    Set,
    OnlyAdd,
    OnlyReplace,
    /// Applies an RFC 7396 merge patch to the matched values, or adds an object member if nothing
    /// matches.
    Merge,
}

/// Writes `new` at `path` in the given mode, and returns whether anything was written.
pub fn write(
    root: &mut Value,
    path: &Path,
    (how, new): (Write, &Value),
    budget: &mut Budget<'_>,
) -> Result<bool, JsonError> {
    let size = Size::of(new, budget)?;
    if how != Write::OnlyAdd {
        let written = each(root, path, budget, |value, around, budget| {
            size.place(around, budget)?;
            match how {
                Write::Merge => merge(value, new, budget)?,
                _ => *value = new.clone(),
            }
            Ok(Some(()))
        })?;
        if !written.is_empty() || how == Write::OnlyReplace {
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
    (new, size): (&Value, Size),
    budget: &mut Budget<'_>,
) -> Result<bool, JsonError> {
    if !path.steps().iter().all(|step| matches!(step, Step::Name(_) | Step::Index(_))) {
        return Err(JsonError::NotStatic);
    }
    let Some((Step::Name(name), parent)) = path.steps().split_last() else {
        let exists = !path.select_within(root, budget)?.is_empty();
        return if exists { Ok(false) } else { Err(JsonError::MissingElement) };
    };
    let added = each_of((root, path.around), parent, budget, |value, around, budget| {
        let Some(members) = value.as_object_mut().filter(|it| !it.contains_key(name)) else {
            return Ok(None);
        };
        size.place(around + 1, budget)?;
        members.insert(name.clone(), new.clone());
        Ok(Some(()))
    })?;
    Ok(added.contains(&Some(())))
}

fn merge(target: &mut Value, patch: &Value, budget: &mut Budget<'_>) -> Result<(), JsonError> {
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
        members.keys().try_for_each(|name| budget.read(name.len()))?;
        members.retain(|name, _| !patch.get(name).is_some_and(Value::is_null));
    }
    for (name, patch) in patch.iter().filter(|(_, patch)| !patch.is_null()) {
        merge(members.entry(name).or_insert(Value::Null), patch, budget)?;
    }
    *target = Value::Object(members);
    Ok(())
}
