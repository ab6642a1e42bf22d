//! Walks through the entries in both directions.

use std::ops::Bound;

use super::Records;
use super::inner::{Child, Inner};
use super::leaf::Leaf;
use super::memory::Memory;
use super::view::View;
use crate::ids::Location;

/// A place between two entries, given by a key that the tree need not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut<'k> {
    /// Before all entries.
    Start,
    Before(&'k [u8]),
    Behind(&'k [u8]),
    /// Behind all entries.
    End,
}

impl<'k> Cut<'k> {
    /// Where a range of keys starts, and where it ends.
    pub fn ends_of((from, to): (Bound<&'k [u8]>, Bound<&'k [u8]>)) -> [Cut<'k>; 2] {
        let start = match from {
            Bound::Unbounded => Cut::Start,
            Bound::Included(key) => Cut::Before(key),
            Bound::Excluded(key) => Cut::Behind(key),
        };
        let end = match to {
            Bound::Unbounded => Cut::End,
            Bound::Included(key) => Cut::Behind(key),
            Bound::Excluded(key) => Cut::Before(key),
        };
        [start, end]
    }
}

/// A position between two entries of a [`View`], or at an end.
pub struct Cursor<'a> {
    memory: Memory<'a>,
    /// The inner nodes from the root to the leaf, and the child taken in each.
    path: Vec<(Inner<'a>, usize)>,
    /// `None` if the tree is empty.
    leaf: Option<Leaf<'a>>,
    /// The entry of the leaf behind the cursor.
    at: usize,
}

impl<'a> Cursor<'a> {
    /// The cursor before entry `rank`.
    pub(super) fn new(view: &View<'a>, mut rank: u32) -> Cursor<'a> {
        let mut path = Vec::with_capacity(view.root.height.into());
        let mut node = view.root.top;
        for height in (1..=view.root.height).rev() {
            let Some(parent) = node else { break };
            let inner = Inner::load(view.memory, parent, height);
            let mut at = 0;
            for count in inner.counts().take(inner.len() - 1) {
                let Some(rest) = rank.checked_sub(count) else { break };
                (rank, at) = (rest, at + 1);
            }
            path.push((inner, at));
            node = Some(inner.child(at));
        }
        let leaf = node.map(|leaf| Leaf::load(view.memory, leaf));
        Cursor { memory: view.memory, path, leaf, at: rank as usize }
    }

    /// The cursor at `cut`.
    pub(super) fn at_cut<R: Records>(
        view: &View<'a>,
        cut: Cut<'_>,
        records: &R,
    ) -> Result<Cursor<'a>, R::Error> {
        let mut path = Vec::with_capacity(view.root.height.into());
        let mut node = view.root.top;
        for height in (1..=view.root.height).rev() {
            let Some(parent) = node else { break };
            let inner = Inner::load(view.memory, parent, height);
            let at = match cut {
                Cut::Start => 0,
                Cut::Before(key) | Cut::Behind(key) => inner.child_of(key),
                Cut::End => inner.len() - 1,
            };
            node = Some(inner.child(at));
            path.push((inner, at));
        }
        let leaf = node.map(|leaf| Leaf::load(view.memory, leaf));
        let at = leaf.map_or(Ok(0), |leaf| leaf.count_before(cut, records))?;
        Ok(Cursor { memory: view.memory, path, leaf, at })
    }

    /// Number of entries before the cursor.
    pub fn rank(&self) -> u64 {
        let before = |(inner, at): &(Inner<'_>, usize)| inner.counts().take(*at).sum::<u32>();
        u64::from(self.path.iter().map(before).sum::<u32>()) + self.at as u64
    }

    pub(super) fn leaf(&self) -> Option<Leaf<'a>> {
        self.leaf
    }

    /// The separator before the leaf. Empty if it is the first one.
    pub(super) fn separator(&self) -> Vec<u8> {
        let parent = self.path.iter().rfind(|(_, at)| *at > 0);
        parent.map_or(vec![], |(inner, at)| inner.separators().get(*at - 1))
    }

    /// Moves to the next or previous leaf. False if there is none.
    pub(super) fn turn(&mut self, step: isize) -> bool {
        let mut up = self.path.len();
        let mut child: Child = loop {
            let Some(parent) = up.checked_sub(1) else { return false };
            up = parent;
            let (inner, at) = &mut self.path[parent];
            if let Some(next) = at.checked_add_signed(step).filter(|next| *next < inner.len()) {
                *at = next;
                break inner.child(next);
            }
        };
        let height = self.path.len() - up - 1;
        for ((inner, at), height) in self.path[up + 1..].iter_mut().zip((1..=height as u8).rev()) {
            *inner = Inner::load(self.memory, child, height);
            *at = if step > 0 { 0 } else { inner.len() - 1 };
            child = inner.child(*at);
        }
        self.leaf = Some(Leaf::load(self.memory, child));
        true
    }

    /// Steps over the rest of the leaf if `other` is at the same place of the same leaf, and moves it,
    /// too. Returns the number of these entries.
    pub(super) fn skip_shared(&mut self, other: &mut Cursor<'_>) -> usize {
        let (Some(leaf), Some(others)) = (&self.leaf, &other.leaf) else { return 0 };
        if self.at != other.at || !leaf.is_same(others) {
            return 0;
        }
        let skipped = leaf.len() - self.at;
        (self.at, other.at) = (leaf.len(), leaf.len());
        skipped
    }

    /// Steps over the previous entry and returns its location.
    pub fn previous(&mut self) -> Option<Location> {
        let mut leaf = self.leaf?;
        if self.at == 0 {
            if !self.turn(-1) {
                return None;
            }
            leaf = self.leaf?;
            self.at = leaf.len();
        }
        self.at -= 1;
        Some(leaf.location(self.at))
    }

    #[cfg(feature = "server")]
    #[inline]
    pub fn next_with_head(&mut self) -> Option<(Location, super::Head)> {
        Some((self.next()?, self.leaf?.head(self.at - 1)))
    }

    #[cfg(feature = "server")]
    #[inline]
    pub fn previous_with_head(&mut self) -> Option<(Location, super::Head)> {
        Some((self.previous()?, self.leaf?.head(self.at)))
    }

    /// Number of entries of the current leaf from the cursor to `cut`. Negative if `cut` comes first.
    #[cfg(feature = "server")]
    pub fn distance_to<R: Records>(&self, cut: Cut<'_>, records: &R) -> Result<isize, R::Error> {
        let before = self.leaf.map_or(Ok(0), |leaf| leaf.count_before(cut, records))?;
        Ok(before as isize - self.at as isize)
    }
}

/// Steps over the next entry and returns its location.
impl Iterator for Cursor<'_> {
    type Item = Location;

    #[inline]
    fn next(&mut self) -> Option<Location> {
        let mut leaf = self.leaf?;
        if self.at == leaf.len() {
            if !self.turn(1) {
                return None;
            }
            leaf = self.leaf?;
            self.at = 0;
        }
        self.at += 1;
        Some(leaf.location(self.at - 1))
    }
}
