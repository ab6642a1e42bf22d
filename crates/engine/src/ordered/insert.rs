//! Adds a key, and splits full leaves.

use super::Records;
use super::branch::Branch;
use super::bytes::common;
use super::entries::{Entries, MANY_TIES};
use super::head::Target;
use super::inner::Child;
use super::leaf::{Leaf, Place};
use super::writer::Writer;
use crate::ids::Location;

impl Writer {
    /// Sets the location of `key`. Returns the location before.
    ///
    /// # Errors
    /// If a record cannot be read. Nothing is changed then.
    pub fn insert<R: Records>(
        &mut self,
        key: &[u8],
        target: Target,
        records: &R,
    ) -> Result<Option<Location>, R::Error> {
        let Some(old) = self.descend(key) else {
            self.root.top = Some(self.store_leaf(&Entries::single(key, target)));
            return Ok(None);
        };
        let leaf = Leaf::load(self.arena.memory(), old);
        match leaf.locate(key, records)? {
            Place::Entry(at) => {
                let before = leaf.location(at);
                let changed = self.splice(old, at, 1, Some((key, target)));
                self.lift(changed);
                Ok(Some(before))
            }
            Place::Gap { at, ties } if !leaf.is_full() && !is_crowded(ties) => {
                let changed = self.splice(old, at, 0, Some((key, target)));
                self.lift(changed);
                Ok(None)
            }
            place => {
                let new = self.rebuild(old, place, (key, target), records)?;
                self.spread(new);
                Ok(None)
            }
        }
    }

    /// Changes the location of `key` from `old` to `new`. Returns false if its record is not at
    /// `old`. Reads no record.
    pub fn replace_record(&mut self, key: &[u8], old: Location, new: Target) -> bool {
        let Some((child, at)) = self.descend_to_record(key, old) else { return false };
        let changed = self.splice(child, at, 1, Some((key, new)));
        self.lift(changed);
        true
    }

    /// The leaves that replace a leaf when a key is added.
    #[cold]
    fn rebuild<R: Records>(
        &mut self,
        old: Child,
        place: Place,
        (key, target): (&[u8], Target),
        records: &R,
    ) -> Result<Branch, R::Error> {
        let mut all = Entries::of(Leaf::load(self.arena.memory(), old));
        let (at, ties) = match place {
            Place::Gap { at, ties } => (at, ties),
            Place::Entry(_) => unreachable!("an existing key needs no room"),
            Place::Before | Place::After => {
                return Ok(self.add_outside(old, all, place, (key, target)));
            }
        };
        all.insert(at, key, target);
        if !is_crowded(ties)
            && (at == 0 || at == all.len() - 1)
            && let Ok(separator) = all.separator(at.max(1), records)
        {
            // Keys that come in order fill the leaves.
            let new = self.store_leaf(&Entries::single(key, target));
            return Ok(pair(place_children(at == 0, new, old), &separator));
        }
        let mut cuts: Vec<usize> = Vec::new();
        if is_crowded(ties) {
            let group = all.group(at);
            cuts.extend([group.start, group.end].iter().filter(|cut| (1..all.len()).contains(cut)));
        }
        if cuts.is_empty() && all.len() > all.capacity() {
            cuts.push(all.readable_middle(records)?);
        }
        self.divide(old, all, &cuts, records)
    }

    /// Replaces a leaf by several, divided at `cuts`.
    fn divide<R: Records>(
        &mut self,
        old: Child,
        mut all: Entries,
        cuts: &[usize],
        records: &R,
    ) -> Result<Branch, R::Error> {
        let mut parts = Vec::new();
        for cut in cuts.iter().rev() {
            let separator = all.separator(*cut, records)?;
            let mut part = all.split_off(*cut);
            part.refine(records);
            parts.push((separator, part));
        }
        all.refine(records);
        self.discard_leaf(old);
        let mut new = Branch::of(self.store_leaf(&all));
        for (separator, part) in parts.iter().rev() {
            let child = self.store_leaf(part);
            new.push(separator, child);
        }
        Ok(new)
    }

    /// Adds a key that lacks the prefix of its leaf. It gets a leaf of its own if a shorter prefix
    /// would make many entries tie. Reads no record.
    fn add_outside(
        &mut self,
        old: Child,
        all: Entries,
        place: Place,
        (key, target): (&[u8], Target),
    ) -> Branch {
        let is_first = place == Place::Before;
        let shared = common(&all.prefix, key);
        let mut separator = all.prefix[..=shared].to_vec();
        let mut shorter = all;
        shorter.shorten(shared);
        if shorter.len() < shorter.capacity() && !shorter.has_many_ties() {
            let at = if is_first { 0 } else { shorter.len() };
            shorter.insert(at, key, target);
            self.discard_leaf(old);
            return Branch::of(self.store_leaf(&shorter));
        }
        if !is_first {
            // All keys of the old leaf have this byte, and the new key has a greater one.
            separator[shared] += 1;
        }
        let new = self.store_leaf(&Entries::single(key, target));
        pair(place_children(is_first, new, old), &separator)
    }
}

/// Whether it is time to give entries with the same tag a leaf of their own. Not with each new one,
/// as it may not help.
fn is_crowded(ties: usize) -> bool {
    ties >= MANY_TIES && ties.is_power_of_two()
}

fn place_children(is_first: bool, new: Child, old: Child) -> [Child; 2] {
    if is_first { [new, old] } else { [old, new] }
}

fn pair([left, right]: [Child; 2], separator: &[u8]) -> Branch {
    let mut branch = Branch::of(left);
    branch.push(separator, right);
    branch
}
