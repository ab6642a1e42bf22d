//! Reads of one version of the tree.

use std::ops::{Bound, Range, RangeBounds};

use super::Records;
use super::cursor::{Cursor, Cut};
use super::header::{Header, Version};
use super::inner::{Child, Inner};
use super::leaf::{Leaf, Place};
use super::memory::{Block, Memory};
use super::sync::AtomicU64;
use super::way::Way;
use crate::ids::Location;

/// Number of keys to [search for together](View::search_together). Enough to load as much in parallel as the
/// CPU can, and few enough that their nodes fit into its cache.
pub const PREFETCHED: usize = 32;

/// Where a version starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Root {
    pub version: Version,
    /// `None` if the tree is empty.
    pub top: Option<Child>,
    /// Number of levels of inner nodes.
    pub height: u8,
}

impl Root {
    pub const EMPTY: Root = Root { version: Version(0), top: None, height: 0 };
    /// Units of the block that stores it.
    pub const UNITS: u32 = 1;

    pub fn load(memory: Memory<'_>, block: Block) -> Root {
        let words = memory.words(block);
        let Header { version, prefix: height, count } = Header::load(words);
        Root { version, top: (count > 0).then(|| Child::load(&words[1..4])), height }
    }

    pub fn store(self, block: &[AtomicU64]) {
        let Root { version, top, height } = self;
        Header { version, prefix: height, count: top.is_some().into() }.store(block);
        top.iter().for_each(|top| top.store(&block[1..4]));
    }
}

/// The end of a search that has read no record.
pub struct Search<'a> {
    pub way: Way,
    leaf: Leaf<'a>,
    /// The entries of the leaf that may be of the key.
    candidates: Range<usize>,
}

impl Search<'_> {
    /// The record that probably has the key, or a block with it.
    #[cfg(feature = "server")]
    pub fn floor(&self) -> Option<Location> {
        self.candidates.end.checked_sub(1).map(|at| self.leaf.location(at))
    }

    /// As [`View::candidates`].
    #[inline]
    pub fn candidates(&self) -> impl Iterator<Item = Location> {
        self.candidates.clone().map(|at| self.leaf.location(at))
    }
}

/// One version of the tree. It never changes, except that compaction moves records.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub(super) memory: Memory<'a>,
    pub(super) root: Root,
}

impl<'a> View<'a> {
    /// The number of this version. Later versions of the same tree have greater ones.
    pub fn version(&self) -> Version {
        self.root.version
    }

    /// Number of entries.
    pub fn len(&self) -> u64 {
        self.root.top.map_or(0, |top| top.entries.into())
    }

    pub fn is_empty(&self) -> bool {
        self.root.top.is_none()
    }

    /// The leaf where `key` belongs.
    #[inline]
    pub(super) fn leaf_of(&self, key: &[u8]) -> Option<Leaf<'a>> {
        let mut node = self.root.top?;
        for height in (1..=self.root.height).rev() {
            let inner = Inner::load(self.memory, node, height);
            node = inner.child(inner.child_of(key));
        }
        Some(Leaf::load(self.memory, node))
    }

    /// Searches for up to [`PREFETCHED`] keys. The searches advance level by level, so they wait for
    /// memory at the same time. An empty tree gives an empty result.
    pub fn search_together<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Vec<Search<'a>> {
        let Some(top) = self.root.top else { return Vec::new() };
        let mut searches = Vec::with_capacity(PREFETCHED);
        searches.extend(keys.map(|key| (key, top, Way::UNKNOWN)));
        for height in (1..=self.root.height).rev() {
            for (key, node, way) in &mut searches {
                let inner = Inner::load(self.memory, *node, height);
                let at = inner.separators().child_of(key);
                way.take(height, at);
                *node = inner.child(at);
                match height - 1 {
                    0 => Leaf::prefetch(self.memory, *node),
                    below => Inner::load(self.memory, *node, below).prefetch(),
                }
            }
        }
        let end = |(key, node, way): &(&[u8], Child, Way)| {
            let leaf = Leaf::load(self.memory, *node);
            Search { way: *way, leaf, candidates: leaf.candidates(key) }
        };
        searches.iter().map(end).collect()
    }

    /// Starts to load the leaf at the end of `way` into the CPU cache, if there is one.
    #[inline]
    pub(super) fn prefetch(&self, way: Way) {
        let Some(mut node) = self.root.top else { return };
        for height in (1..=self.root.height).rev() {
            if way.child(height) >= node.size as usize {
                return;
            }
            node = Inner::load(self.memory, node, height).child(way.child(height));
        }
        Leaf::prefetch(self.memory, node);
    }

    /// The location of the record of `key`.
    ///
    /// # Errors
    /// If a record that may be of this key cannot be read. The same holds for all searches by key.
    #[inline]
    pub fn find<R: Records>(&self, key: &[u8], records: &R) -> Result<Option<Location>, R::Error> {
        let Some(leaf) = self.leaf_of(key) else { return Ok(None) };
        Ok(match leaf.locate(key, records)? {
            Place::Entry(at) => Some(leaf.location(at)),
            _ => None,
        })
    }

    /// The locations of all records that may be of `key`, nearly always at most one. Reads no
    /// record.
    #[inline]
    pub fn candidates(&self, key: &[u8]) -> impl Iterator<Item = Location> + use<'a> {
        let leaf = self.leaf_of(key);
        let places = leaf.map_or(0..0, |leaf| leaf.candidates(key));
        places.filter_map(move |at| Some(leaf?.location(at)))
    }

    /// Whether the entry of `key` has this location. Reads no record.
    pub fn contains(&self, key: &[u8], location: Location) -> bool {
        self.leaf_of(key).is_some_and(|leaf| leaf.find(key, location).is_some())
    }

    /// Number of keys that are less than `key`.
    pub fn rank<R: Records>(&self, key: &[u8], records: &R) -> Result<u64, R::Error> {
        self.rank_at(Cut::Before(key), records)
    }

    /// Number of keys before `cut`.
    pub fn rank_at<R: Records>(&self, cut: Cut<'_>, records: &R) -> Result<u64, R::Error> {
        let key = match cut {
            Cut::Start => return Ok(0),
            Cut::Before(key) | Cut::Behind(key) => key,
            Cut::End => return Ok(self.len()),
        };
        let Some(mut node) = self.root.top else { return Ok(0) };
        let mut rank = 0;
        for height in (1..=self.root.height).rev() {
            let inner = Inner::load(self.memory, node, height);
            let at = inner.child_of(key);
            rank += u64::from(inner.counts().take(at).sum::<u32>());
            node = inner.child(at);
        }
        let leaf = Leaf::load(self.memory, node);
        Ok(rank + leaf.count_before(cut, records)? as u64)
    }

    /// The ranks of the keys in a range: from the first to the one after the last.
    pub fn ranks<'k, R: Records>(
        &self,
        range: impl RangeBounds<&'k [u8]>,
        records: &R,
    ) -> Result<Range<u64>, R::Error> {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        let [from, to] = Cut::ends_of(bounds);
        let from = self.rank_at(from, records)?;
        let to = self.rank_at(to, records)?;
        Ok(from..to.max(from))
    }

    /// Whether another version of the tree has the same entries in a range. Skips shared leaves.
    pub fn equals_in<'k, R: Records>(
        &self,
        other: &View<'_>,
        range: (Bound<&'k [u8]>, Bound<&'k [u8]>),
        records: &R,
    ) -> Result<bool, R::Error> {
        if self.root.top == other.root.top {
            return Ok(true);
        }
        let mine = self.ranks(range, records)?;
        let others = other.ranks(range, records)?;
        let mut left = mine.end - mine.start;
        if left != others.end - others.start {
            return Ok(false);
        }
        let mut cursor = self.cursor(mine.start);
        let mut other = other.cursor(others.start);
        loop {
            left = left.saturating_sub(cursor.skip_shared(&mut other) as u64);
            if left == 0 {
                return Ok(true);
            }
            if cursor.next() != other.next() {
                return Ok(false);
            }
            left -= 1;
        }
    }

    /// The location of the entry with this rank, from 0.
    pub fn nth(&self, rank: u64) -> Option<Location> {
        let mut node = self.root.top.filter(|top| rank < u64::from(top.entries))?;
        let mut rank = rank as u32;
        for height in (1..=self.root.height).rev() {
            let mut children = Inner::load(self.memory, node, height).children();
            node = children.find(|child| {
                let is_below = rank < child.entries;
                rank -= if is_below { 0 } else { child.entries };
                is_below
            })?;
        }
        Some(Leaf::load(self.memory, node).location(rank as usize))
    }

    /// A cursor before the entry with this rank, or at the end.
    pub fn cursor(&self, rank: u64) -> Cursor<'a> {
        Cursor::new(self, rank.min(self.len()) as u32)
    }

    /// A cursor at `cut`.
    pub fn seek<R: Records>(&self, cut: Cut<'_>, records: &R) -> Result<Cursor<'a>, R::Error> {
        Cursor::at_cut(self, cut, records)
    }
}
