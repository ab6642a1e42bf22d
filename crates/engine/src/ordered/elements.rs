//! Lookups by element rank. One record can hold several elements of a collection, so element ranks
//! differ from entry ranks.

use super::cursor::SeekPosition;
use super::head::InlineKeyPrefix;
use super::inner::InnerNode;
use super::leaf::{Leaf, LeafPosition};
use super::view::TreeView;
use super::{KeySource, Location, recent_paths};

/// The result of a lookup: the record's location and the entry's `InlineKeyPrefix`.
type FoundEntry = (Location, InlineKeyPrefix);

impl TreeView<'_> {
    /// Returns the entry with the greatest key less than or equal to `key`, and whether it is an
    /// exact match.
    #[inline]
    pub fn floor_entry<R: KeySource>(
        &self,
        key: &[u8],
        records: &R,
    ) -> Result<Option<(FoundEntry, bool)>, R::Error> {
        let Some((leaf, path)) = self.leaf_and_path_for_key(key) else { return Ok(None) };
        let (at, is_equal) = match leaf.locate(key, records)? {
            LeafPosition::Entry(at) => (at, true),
            LeafPosition::Before | LeafPosition::Gap { at: 0, .. } => {
                let before =
                    self.seek(SeekPosition::Before(key), records)?.previous_with_key_prefix();
                return Ok(before.map(|found| (found, false)));
            }
            LeafPosition::Gap { at, .. } => (at - 1, false),
            LeafPosition::After => (leaf.len() - 1, false),
        };
        let head = leaf.inline_key_prefix(at);
        recent_paths::remember(head, path.with_entry_index(at));
        Ok(Some(((leaf.location(at), head), is_equal)))
    }

    /// Returns the total number of elements in the records whose keys are less than `key`.
    pub fn count_elements_before<R: KeySource>(
        &self,
        key: &[u8],
        records: &R,
    ) -> Result<u64, R::Error> {
        let Some(mut node) = self.root.top else { return Ok(0) };
        let mut before = 0;
        for height in self.root.inner_heights() {
            let inner = InnerNode::load(self.memory, node, height);
            let at = inner.child_index_for(key);
            before += inner.children().take(at).map(|child| child.elements).sum::<u64>();
            node = inner.child(at);
        }
        let leaf = Leaf::load(self.memory, node);
        let entries = 0..leaf.count_before(SeekPosition::Before(key), records)?;
        Ok(before + entries.map(|at| leaf.inline_key_prefix(at).element_count()).sum::<u64>())
    }

    /// Returns the entry that contains the element with the given `rank`, and the element's index
    /// within that record.
    pub fn nth_element(&self, mut rank: u64) -> Option<(FoundEntry, usize)> {
        let mut contains =
            |elements: u64| rank.checked_sub(elements).map(|rest| rank = rest).is_none();
        let mut node = self.root.top?;
        for height in self.root.inner_heights() {
            let mut children = InnerNode::load(self.memory, node, height).children();
            node = children.find(|child| contains(child.elements))?;
        }
        let leaf = Leaf::load(self.memory, node);
        let at =
            (0..leaf.len()).find(|at| contains(leaf.inline_key_prefix(*at).element_count()))?;
        Some(((leaf.location(at), leaf.inline_key_prefix(at)), rank as usize))
    }
}
