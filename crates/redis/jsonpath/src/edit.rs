//! Changes the matches of a path.
//!
//! ```text
//!  select ─▶ the addresses of the matches ─▶ one walk through the document, children first
//! ```
//!
//! A change moves or frees only values below it, which the walk has already passed. So the addresses of
//! all other matches stay valid. They are only compared, never followed.
//!
//! After an error, the document may be changed in part, and must be dropped.

use serde_json::Map;

use crate::path::{self, Step};
use crate::size::{Size, children};
use crate::{Budget, JsonError, Path, Value};

/// The address of each match and its number, in the order of the addresses.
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

    /// The numbers of the matches at an address. A path can match a value several times.
    fn at(&self, address: usize) -> impl Iterator<Item = usize> {
        let from = &self.0[self.0.partition_point(|(other, _)| *other < address)..];
        from.iter().take_while(move |(other, _)| *other == address).map(|(_, number)| *number)
    }

    fn contain(&self, value: &Value) -> bool {
        self.at(address(value)).next().is_some()
    }

    /// Calls `edit` with each match, the number of containers around it, and its own number.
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

    /// Removes the matches below `value`. Returns their number, without those within others.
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

/// Calls `edit` with each match, and the number of containers around it. Returns the results in the
/// order of the matches. `edit` returns `None` for a value of another type than it needs.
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

/// Removes the matches besides the root. Returns their number, without those within others.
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

/// How [`write()`] treats a path with matches, and one without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Write {
    /// Replaces the matches, or adds a member.
    Set,
    OnlyAdd,
    OnlyReplace,
    /// Patches the matches as RFC 7396 says, or adds a member.
    Merge,
}

/// Returns whether it has written.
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

/// Adds the member that the last step names, if the steps before it lead to an object that lacks it.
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
    // In one pass, as each single removal would move all later members.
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
