//! Searches that count the elements in records, instead of the records.

use super::cursor::Cut;
use super::head::Head;
use super::inner::Inner;
use super::leaf::{Leaf, Place};
use super::view::View;
use super::{Location, Records};

/// The location and the head of an entry.
type Found = (Location, Head);

impl View<'_> {
    /// The entry with the greatest key that is at most `key`, and whether it has this key.
    #[inline]
    pub fn floor<R: Records>(
        &self,
        key: &[u8],
        records: &R,
    ) -> Result<Option<(Found, bool)>, R::Error> {
        let Some(leaf) = self.leaf_of(key) else { return Ok(None) };
        let (at, is_equal) = match leaf.locate(key, records)? {
            Place::Entry(at) => (at, true),
            Place::Before | Place::Gap { at: 0, .. } => {
                let before = self.seek(Cut::Before(key), records)?.previous_with_head();
                return Ok(before.map(|found| (found, false)));
            }
            Place::Gap { at, .. } => (at - 1, false),
            Place::After => (leaf.len() - 1, false),
        };
        Ok(Some(((leaf.location(at), leaf.head(at)), is_equal)))
    }

    /// Number of elements in the records whose keys are less than `key`.
    pub fn elements_before<R: Records>(&self, key: &[u8], records: &R) -> Result<u64, R::Error> {
        let Some(mut node) = self.root.top else { return Ok(0) };
        let mut before = 0;
        for height in (1..=self.root.height).rev() {
            let inner = Inner::load(self.memory, node, height);
            let at = inner.child_of(key);
            before += inner.children().take(at).map(|child| child.elements).sum::<u64>();
            node = inner.child(at);
        }
        let leaf = Leaf::load(self.memory, node);
        let entries = 0..leaf.count_before(Cut::Before(key), records)?;
        Ok(before + entries.map(|at| leaf.head(at).elements()).sum::<u64>())
    }

    /// The entry with the element of this rank, and the number of that element in its record.
    pub fn nth_element(&self, mut rank: u64) -> Option<(Found, usize)> {
        let mut contains =
            |elements: u64| rank.checked_sub(elements).map(|rest| rank = rest).is_none();
        let mut node = self.root.top?;
        for height in (1..=self.root.height).rev() {
            let mut children = Inner::load(self.memory, node, height).children();
            node = children.find(|child| contains(child.elements))?;
        }
        let leaf = Leaf::load(self.memory, node);
        let at = (0..leaf.len()).find(|at| contains(leaf.head(*at).elements()))?;
        Some(((leaf.location(at), leaf.head(at)), rank as usize))
    }
}
