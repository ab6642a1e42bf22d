//! Applies a command's changes to a JSON tree. A command edits the JSON text of just the part of
//! the document that it needs. This module compares the old and new text, and writes only the
//! differences.

use std::collections::BTreeSet;
use std::ops::Range;

use super::build::MAX_INLINE_VALUE_LENGTH;
use super::node::{Container, ContainerKind, require_well_formed};
use super::{
    ChildValue, JsonChangeCommands, JsonNodeSink, JsonNodeSource, JsonPathSegment, MAX_DEPTH,
    MalformedNode, Tree, scan,
};

/// Threshold for rebuilding a JSON container instead of applying changes one by one. The number of
/// changes must exceed both this value and `text.len() / TEXT_BYTES_PER_CHANGE`.
const MANY_CHANGES: usize = 16;
const TEXT_BYTES_PER_CHANGE: usize = 128;
/// Maximum number of array items in one generated `JSON.ARRINSERT` command.
const ITEMS_PER_COMMAND: usize = 1024;

/// Describes which part of a container was loaded as text for a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoadedContainerPart {
    Whole,
    /// Only part of the container was loaded: selected members of an object, consecutive array
    /// items starting at this index, or the end of a string. Each loaded child is complete.
    Children(u64),
    /// Selected members of an object, where nested objects may also be loaded only partially.
    Sparse,
    /// An array loaded without any items. The update removes all items outside this range.
    Trimmed(Range<u64>),
}

/// A value's JSON text before and after a command.
type Texts<'t> = (&'t [u8], &'t [u8]);

/// One edit to an array. Indexes refer to the new version of the array.
enum ItemChange<'t> {
    Remove { at: usize, count: u64 },
    Insert(Range<usize>),
    Update(usize, Texts<'t>),
}

struct Difference<'d, 'k, 't, N> {
    tree: &'d mut Tree<N>,
    description: &'d mut JsonChangeCommands<'k>,
    path: Vec<JsonPathSegment<'t>>,
    splitter: scan::Splitter<'t>,
}

impl<N: JsonNodeSource + JsonNodeSink> Tree<N> {
    /// Applies the difference between the old and new `texts` to the container at `path`. Both
    /// texts must be of the same JSON type as the container.
    pub fn apply_diff<'t>(
        &mut self,
        (container, path): (Container, Vec<JsonPathSegment<'t>>),
        excerpt: &LoadedContainerPart,
        texts: Texts<'t>,
        description: &mut JsonChangeCommands<'_>,
    ) -> Result<(), N::Error> {
        let splitter = scan::Splitter::default();
        Difference { tree: self, description, path, splitter }.update(container, excerpt, texts)
    }
}

impl<'t, N: JsonNodeSource + JsonNodeSink> Difference<'_, '_, 't, N> {
    fn update(
        &mut self,
        container: Container,
        excerpt: &LoadedContainerPart,
        (old, new): Texts<'t>,
    ) -> Result<(), N::Error> {
        require_well_formed(
            self.path.len() < MAX_DEPTH
                && ContainerKind::from_json_text(new) == Some(container.kind),
        )?;
        self.tree.nodes.count(old.len() + new.len())?;
        match (excerpt, container.kind) {
            (LoadedContainerPart::Trimmed(kept), _) => self.trim(container, kept),
            _ if old == new => Ok(()),
            (_, ContainerKind::Array) => self.update_array(container, excerpt, (old, new)),
            (_, ContainerKind::Object) => self.update_object(container, excerpt, (old, new)),
            _ => self.update_string(container, (old, new)),
        }
    }

    fn rebuild(&mut self, container: &Container, text: &[u8]) -> Result<(), N::Error> {
        self.description.record_change("JSON.SET", &self.path, &[], &[text]);
        self.tree.rebuild(container, text)
    }

    fn trim(&mut self, mut array: Container, kept: &Range<u64>) -> Result<(), N::Error> {
        if kept.is_empty() {
            return self.rebuild(&array, b"[]");
        }
        self.description.record_change(
            "JSON.ARRTRIM",
            &self.path,
            &[kept.start, kept.end - 1],
            &[],
        );
        let behind = kept.end..array.length;
        self.tree.remove_items(&mut array, behind)?;
        self.tree.remove_items(&mut array, 0..kept.start)
    }

    fn update_string(
        &mut self,
        mut string: Container,
        (old, new): Texts<'t>,
    ) -> Result<(), N::Error> {
        let Some(suffix) = scan::strip_quotes(new)?.strip_prefix(scan::strip_quotes(old)?) else {
            return self.rebuild(&string, new);
        };
        self.description.record_change(
            "JSON.STRAPPEND",
            &self.path,
            &[],
            &[&[b"\"", suffix, b"\""].concat()],
        );
        self.tree.append_to_string(&mut string, suffix)
    }

    fn update_array(
        &mut self,
        mut array: Container,
        excerpt: &LoadedContainerPart,
        texts: Texts<'t>,
    ) -> Result<(), N::Error> {
        let old = self.splitter.split(texts.0)?;
        let new = self.splitter.split(texts.1)?;
        let (changes, count) = compare_items(&old, &new);
        // Replace an emptied array as a whole, because a `JSON.DEL` of the root's last child would
        // delete the key on a replica.
        if old.len() as u64 == array.length && (new.is_empty() || are_many(count, texts.1)) {
            return self.rebuild(&array, texts.1);
        }
        let start = if let LoadedContainerPart::Children(start) = excerpt { *start } else { 0 };
        for change in changes {
            match change {
                ItemChange::Remove { at, count } => {
                    let index = start + at as u64;
                    (0..count)
                        .for_each(|_| self.describe("JSON.DEL", JsonPathSegment::Item(index), &[]));
                    self.tree.remove_items(&mut array, index..index + count)?;
                }
                ItemChange::Insert(range) => {
                    let indexes = (start + range.start as u64..).step_by(ITEMS_PER_COMMAND);
                    for (index, items) in indexes.zip(new[range].chunks(ITEMS_PER_COMMAND)) {
                        self.description.record_change(
                            "JSON.ARRINSERT",
                            &self.path,
                            &[index],
                            items,
                        );
                        self.tree.insert_items(&mut array, index, items)?;
                    }
                }
                ItemChange::Update(at, texts) => {
                    let index = start + at as u64;
                    let child = self.tree.read_array_item(&array, index)?;
                    if !self.update_child(
                        JsonPathSegment::Item(index),
                        &child,
                        &LoadedContainerPart::Whole,
                        texts,
                    )? {
                        self.tree.replace(&mut array, (index, b""), texts.1)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn update_object(
        &mut self,
        mut object: Container,
        excerpt: &LoadedContainerPart,
        texts: Texts<'t>,
    ) -> Result<(), N::Error> {
        let old = members(&mut self.splitter, texts.0)?;
        let new = members(&mut self.splitter, texts.1)?;
        // One pass suffices, because existing members keep their order and new ones are appended.
        let mut added = &new[..];
        let mut changed = Vec::new();
        let mut removed = BTreeSet::new();
        for &(name, before) in &old {
            match added.split_first() {
                Some((&(other, after), rest)) if other == name => {
                    changed.extend((before != after).then_some((name, (before, after))));
                    added = rest;
                }
                _ => _ = removed.insert(name),
            }
        }
        let has_all = old.len() as u64 == object.length;
        let is_whole = has_all && *excerpt != LoadedContainerPart::Sparse;
        let is_reordered = added.iter().any(|(name, _)| removed.contains(name));
        require_well_formed(is_whole || !is_reordered)?;
        let count = added.len() + changed.len() + removed.len();
        if is_reordered || (has_all && new.is_empty()) || (is_whole && are_many(count, texts.1)) {
            return self.rebuild(&object, texts.1);
        }
        let inner = if *excerpt == LoadedContainerPart::Sparse {
            excerpt
        } else {
            &LoadedContainerPart::Whole
        };
        for (name, texts) in changed {
            let (key, entry) = self.tree.find(&object, name)?.ok_or(MalformedNode)?;
            let child = self.tree.read_child_value(entry, name.len() + 1)?;
            if !self.update_child(JsonPathSegment::Member(name.into()), &child, inner, texts)? {
                self.tree.replace(&mut object, (key, name), texts.1)?;
            }
        }
        for &(name, value) in added {
            self.describe("JSON.SET", JsonPathSegment::Member(name.into()), &[value]);
            self.tree.add_member(&mut object, name, value)?;
        }
        // Remove members last, because a replica would delete the key if the document's root object
        // became empty, even temporarily.
        for name in removed {
            self.describe("JSON.DEL", JsonPathSegment::Member(name.into()), &[]);
            self.tree.remove_member(&mut object, name)?;
        }
        Ok(())
    }

    /// Updates a child container in place if possible. Otherwise, only records the replication
    /// command and returns `false`, leaving the caller to replace the child.
    fn update_child(
        &mut self,
        place: JsonPathSegment<'t>,
        child: &ChildValue,
        excerpt: &LoadedContainerPart,
        (old, new): Texts<'t>,
    ) -> Result<bool, N::Error> {
        let kind = ContainerKind::from_json_text(new);
        let is_sparse =
            *excerpt == LoadedContainerPart::Sparse && kind == Some(ContainerKind::Object);
        match child {
            ChildValue::Long(it)
                if kind == Some(it.kind) && (is_sparse || new.len() > MAX_INLINE_VALUE_LENGTH) =>
            {
                self.path.push(place);
                self.update(*it, excerpt, (old, new))?;
                self.path.pop();
                Ok(true)
            }
            _ => {
                self.describe("JSON.SET", place, &[new]);
                Ok(false)
            }
        }
    }

    fn describe(&mut self, command: &str, child: JsonPathSegment<'t>, values: &[&[u8]]) {
        self.path.push(child);
        self.description.record_change(command, &self.path, &[], values);
        self.path.pop();
    }
}

fn are_many(changes: usize, text: &[u8]) -> bool {
    changes > MANY_CHANGES.max(text.len() / TEXT_BYTES_PER_CHANGE)
}

/// The name and the value of a member.
type Member<'t> = (&'t [u8], &'t [u8]);

fn members<'t>(
    splitter: &mut scan::Splitter<'t>,
    text: &'t [u8],
) -> Result<Vec<Member<'t>>, MalformedNode> {
    splitter.split(text)?.into_iter().map(scan::split_member_name).collect()
}

/// Diffs two arrays, returning the edits and the number of items affected. The diff is minimal if
/// the command only inserted, only removed or only modified items.
fn compare_items<'t>(mut old: &[&'t [u8]], new: &[&'t [u8]]) -> (Vec<ItemChange<'t>>, usize) {
    let mut changes = Vec::new();
    let mut total = 0;
    let mut next = 0;
    while !old.is_empty() || next < new.len() {
        let left = new.len() - next;
        let differs = old.first() != new.get(next);
        total += usize::from(differs);
        if differs && old.len() > left {
            match changes.last_mut() {
                Some(ItemChange::Remove { at, count }) if *at == next => *count += 1,
                _ => changes.push(ItemChange::Remove { at: next, count: 1 }),
            }
            old = &old[1..];
        } else if differs && old.len() < left {
            match changes.last_mut() {
                Some(ItemChange::Insert(range)) if range.end == next => range.end += 1,
                _ => changes.push(ItemChange::Insert(next..next + 1)),
            }
            next += 1;
        } else {
            changes.extend(differs.then_some(ItemChange::Update(next, (old[0], new[next]))));
            (old, next) = (&old[1..], next + 1);
        }
    }
    (changes, total)
}
