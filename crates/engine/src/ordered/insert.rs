//! Inserts keys into the tree, splitting leaves that are full.

use super::KeySource;
use super::branch::Branch;
use super::bytes::common_prefix_len;
use super::entries::{LeafEntries, TAG_COLLISION_SPLIT_THRESHOLD};
use super::head::Target;
use super::inner::Child;
use super::leaf::{Leaf, LeafPosition};
use super::writer::Writer;
use crate::ids::Location;

impl Writer {
    /// Inserts or updates the entry for `key`, and returns its previous location.
    ///
    /// # Errors
    /// Fails if a record cannot be read, in which case the tree is unchanged.
    pub fn insert<R: KeySource>(
        &mut self,
        key: &[u8],
        target: Target,
        records: &R,
    ) -> Result<Option<Location>, R::Error> {
        let Some(old) = self.descend(key) else {
            self.root.top = Some(self.store_leaf(&LeafEntries::single(key, target)));
            return Ok(None);
        };
        let leaf = Leaf::load(self.arena.memory(), old);
        match leaf.locate(key, records)? {
            LeafPosition::Entry(at) => {
                let before = leaf.location(at);
                let changed = self.replace_entry(old, at, key, target);
                self.replace_path_child(changed);
                Ok(Some(before))
            }
            LeafPosition::Gap { at, ties } if !leaf.is_full() && !is_crowded(ties) => {
                let changed = self.splice(old, at, 0, Some((key, target)));
                self.replace_path_child(changed);
                Ok(None)
            }
            place => {
                let new = self.rebuild(old, place, (key, target), records)?;
                self.propagate_split(new);
                Ok(None)
            }
        }
    }

    /// Changes the location of `key` from `old` to `new` without reading the log. Returns `false`
    /// if the key's record is not at `old`.
    pub fn replace_record(&mut self, key: &[u8], old: Location, new: Target) -> bool {
        let Some((child, at)) = self.descend_to_record(key, old) else { return false };
        let changed = self.replace_entry(child, at, key, new);
        self.replace_path_child(changed);
        true
    }

    /// Inserts a key that requires splitting its leaf or changing the leaf's prefix. Returns the
    /// leaves that replace `old`.
    #[cold]
    fn rebuild<R: KeySource>(
        &mut self,
        old: Child,
        place: LeafPosition,
        (key, target): (&[u8], Target),
        records: &R,
    ) -> Result<Branch, R::Error> {
        let mut all = LeafEntries::from_leaf(Leaf::load(self.arena.memory(), old));
        let (at, ties) = match place {
            LeafPosition::Gap { at, ties } => (at, ties),
            LeafPosition::Entry(_) => unreachable!("an existing key needs no room"),
            LeafPosition::Before | LeafPosition::After => {
                return Ok(self.insert_outside_prefix(old, all, place, (key, target)));
            }
        };
        all.insert(at, key, target);
        if !is_crowded(ties)
            && (at == 0 || at == all.len() - 1)
            && let Ok(separator) = all.separator(at.max(1), records)
        {
            // Start a new leaf instead of splitting in the middle, so that sequential inserts
            // produce full leaves.
            let new = self.store_leaf(&LeafEntries::single(key, target));
            return Ok(pair(place_children(at == 0, new, old), &separator));
        }
        let mut cuts: Vec<usize> = Vec::new();
        if is_crowded(ties) {
            let group = all.ambiguous_entry_range(at);
            cuts.extend([group.start, group.end].iter().filter(|cut| (1..all.len()).contains(cut)));
        }
        if cuts.is_empty() && all.len() > all.capacity() {
            cuts.push(all.find_readable_split_point(records)?);
        }
        self.split_leaf_at(old, all, &cuts, records)
    }

    /// Splits a leaf at the indexes in `cuts` and returns the resulting leaves.
    fn split_leaf_at<R: KeySource>(
        &mut self,
        old: Child,
        mut all: LeafEntries,
        cuts: &[usize],
        records: &R,
    ) -> Result<Branch, R::Error> {
        let mut parts = Vec::new();
        for cut in cuts.iter().rev() {
            let separator = all.separator(*cut, records)?;
            let mut part = all.split_off(*cut);
            part.extend_prefix(records);
            parts.push((separator, part));
        }
        all.extend_prefix(records);
        self.discard_leaf(old);
        let mut new = Branch::with_single_child(self.store_leaf(&all));
        for (separator, part) in parts.iter().rev() {
            let child = self.store_leaf(part);
            new.push(separator, child);
        }
        Ok(new)
    }

    /// Inserts a key that does not start with its leaf's prefix, without reading the log. The key
    /// gets a new leaf if the old one is full, or if shortening the prefix would make many tags
    /// collide.
    fn insert_outside_prefix(
        &mut self,
        old: Child,
        all: LeafEntries,
        place: LeafPosition,
        (key, target): (&[u8], Target),
    ) -> Branch {
        let is_first = place == LeafPosition::Before;
        let shared = common_prefix_len(&all.prefix, key);
        let mut separator = all.prefix[..=shared].to_vec();
        let mut shorter = all;
        shorter.shorten_prefix(shared);
        if shorter.len() < shorter.capacity() && !shorter.has_many_tag_collisions() {
            let at = if is_first { 0 } else { shorter.len() };
            shorter.insert(at, key, target);
            self.discard_leaf(old);
            return Branch::with_single_child(self.store_leaf(&shorter));
        }
        if !is_first {
            // All keys in the old leaf share this byte and the new key's byte is greater, so
            // incrementing it yields a valid separator.
            separator[shared] += 1;
        }
        let new = self.store_leaf(&LeafEntries::single(key, target));
        pair(place_children(is_first, new, old), &separator)
    }
}

/// Returns whether `ties` entries that share a tag should be moved to their own leaf. The move may
/// not resolve the collisions, so it is attempted again only when the number of such entries has
/// doubled.
fn is_crowded(ties: usize) -> bool {
    ties >= TAG_COLLISION_SPLIT_THRESHOLD && ties.is_power_of_two()
}

fn place_children(is_first: bool, new: Child, old: Child) -> [Child; 2] {
    if is_first { [new, old] } else { [old, new] }
}

fn pair([left, right]: [Child; 2], separator: &[u8]) -> Branch {
    let mut branch = Branch::with_single_child(left);
    branch.push(separator, right);
    branch
}
