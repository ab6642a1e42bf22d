//! Read operations on a single version of the tree.

use std::ops::{Bound, Range, RangeBounds};

use super::KeySource;
use super::cursor::{Cursor, SeekPosition};
use super::head::{InlineKeyPrefix, RecordContent};
use super::header::{NodeHeader, Version};
use super::inner::{Child, InnerNode};
use super::leaf::{Leaf, LeafPosition};
use super::memory::{BlockAddress, Memory};
use super::path_hint::PathHint;
use super::recent_paths;
use super::sync::AtomicU64;
use crate::ids::Location;

/// Number of keys in a [batched lookup](TreeView::search_batch). It is large enough to saturate the
/// CPU's parallel memory loads, and small enough for the visited nodes to fit in its cache.
pub const LOOKUP_BATCH_SIZE: usize = 32;

/// The root descriptor of one version of the tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Root {
    pub version: Version,
    /// The root node, or `None` if the tree is empty.
    pub top: Option<Child>,
    /// Number of levels of inner nodes.
    pub height: u8,
}

impl Root {
    pub const EMPTY: Root = Root { version: Version(0), top: None, height: 0 };
    /// Size of a stored root descriptor in allocation units.
    pub const UNITS: u32 = 1;

    /// Iterates over the heights of the inner nodes on a path from the root to a leaf.
    #[inline]
    pub fn inner_heights(self) -> impl Iterator<Item = u8> {
        // An inclusive range would need additional checks in each iteration.
        (0..self.height).rev().map(|below| below + 1)
    }

    #[inline]
    pub fn load(memory: Memory<'_>, block: BlockAddress) -> Root {
        let words = memory.words(block);
        let NodeHeader { version, prefix: height, count } = NodeHeader::load(words);
        Root { version, top: (count > 0).then(|| Child::load(&words[1..4])), height }
    }

    pub fn store(self, block: &[AtomicU64]) {
        let Root { version, top, height } = self;
        NodeHeader { version, prefix: height, count: top.is_some().into() }.store(block);
        top.iter().for_each(|top| top.store(&block[1..4]));
    }
}

/// The result of an in-memory lookup, before any candidates have been verified against the log.
pub struct LeafLookup<'a> {
    pub way: PathHint,
    leaf: Leaf<'a>,
    /// The range of entries in the leaf that may match the key.
    candidates: Range<usize>,
}

impl<'a> LeafLookup<'a> {
    /// Completes a search for `key` that reached `leaf` along `path`, and remembers the path.
    #[inline(always)]
    fn search_leaf(leaf: Leaf<'a>, path: PathHint, key: &[u8]) -> LeafLookup<'a> {
        let candidates = leaf.candidate_range(key);
        let way = path.with_entry_index(candidates.start);
        if !candidates.is_empty() {
            recent_paths::remember(leaf.inline_key_prefix(candidates.start), way);
        }
        LeafLookup { way, leaf, candidates }
    }

    /// Returns the location of the record that is most likely to contain the key. This is either
    /// the key's own record or a block that packs several elements.
    #[cfg(feature = "server")]
    pub fn floor_location(&self) -> Option<Location> {
        self.candidates.end.checked_sub(1).map(|at| self.leaf.location(at))
    }

    /// Returns the locations of the records that may match the key, like
    /// [`TreeView::candidate_locations`].
    #[inline]
    pub fn candidate_locations(&self) -> impl Iterator<Item = Location> {
        self.candidates.clone().map(|at| self.leaf.location(at))
    }
}

/// A read-only view of one version of the tree. Its keys never change, although compaction may
/// update their locations.
#[derive(Clone, Copy)]
pub struct TreeView<'a> {
    pub(super) memory: Memory<'a>,
    pub(super) root: Root,
}

impl<'a> TreeView<'a> {
    /// Returns the version number, which increases with each commit to the tree.
    pub fn version(&self) -> Version {
        self.root.version
    }

    /// Returns the number of entries in the tree.
    pub fn len(&self) -> u64 {
        self.root.top.map_or(0, |top| top.entries.into())
    }

    pub fn is_empty(&self) -> bool {
        self.root.top.is_none()
    }

    /// Returns the leaf whose key range covers `key`, or `None` if the tree is empty.
    #[inline]
    pub(super) fn leaf_for_key(&self, key: &[u8]) -> Option<Leaf<'a>> {
        self.leaf_and_path_for_key(key).map(|(leaf, _)| leaf)
    }

    /// Works like [`leaf_for_key`](TreeView::leaf_for_key), but also returns the path to the leaf.
    #[inline(always)]
    pub(super) fn leaf_and_path_for_key(&self, key: &[u8]) -> Option<(Leaf<'a>, PathHint)> {
        let mut node = self.root.top?;
        let mut path = PathHint::UNKNOWN;
        for height in self.root.inner_heights() {
            let inner = InnerNode::load(self.memory, node, height);
            let at = inner.child_index_for(key);
            path.set_child(height, at);
            node = inner.child(at);
        }
        Some((Leaf::load(self.memory, node), path))
    }

    /// Finds the entry for `key` through [`recent_paths`]. Returns `None` if a search is needed.
    #[inline(always)]
    pub(super) fn find_recent(&self, key: &[u8]) -> Option<LeafLookup<'a>> {
        let wanted = InlineKeyPrefix::new(key, RecordContent::Plain);
        let mut way = recent_paths::get(wanted)?;
        let leaf = Leaf::load_prefetched(self.memory, self.follow(way)?);
        let has_key =
            |at: &usize| leaf.inline_key_prefix(*at).compare(wanted).is_some_and(|it| it.is_eq());
        if !has_key(&way.entry_index()) {
            // Inserting or removing a neighbour shifts the entry within its leaf.
            way = way.with_entry_index(leaf.candidate_range(key).find(has_key)?);
            recent_paths::remember(wanted, way);
        }
        let at = way.entry_index();
        debug_assert!(self.search_reaches(key, &leaf) && leaf.candidate_range(key).contains(&at));
        Some(LeafLookup { way, leaf, candidates: at..at + 1 })
    }

    /// Returns whether a full search for `key` ends in `leaf`. Debug builds check hints with it.
    pub(super) fn search_reaches(&self, key: &[u8], leaf: &Leaf<'_>) -> bool {
        self.leaf_for_key(key).is_some_and(|found| found.ptr_eq(leaf))
    }

    /// Looks up one key without reading the log. Returns `None` if the tree is empty.
    pub fn search(&self, key: &[u8]) -> Option<LeafLookup<'a>> {
        self.find_recent(key).or_else(|| {
            let (leaf, path) = self.leaf_and_path_for_key(key)?;
            Some(LeafLookup::search_leaf(leaf, path, key))
        })
    }

    /// Looks up as many as [`LOOKUP_BATCH_SIZE`] keys, advancing all lookups one level at a time so
    /// that their cache misses overlap. Returns an empty vector if the tree is empty.
    pub fn search_batch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Vec<LeafLookup<'a>> {
        let Some(top) = self.root.top else { return Vec::new() };
        let mut searches = Vec::with_capacity(LOOKUP_BATCH_SIZE);
        let mut found = Vec::with_capacity(LOOKUP_BATCH_SIZE);
        for key in keys {
            found.push(self.find_recent(key).unwrap_or_else(|| {
                searches.push((found.len(), key, top, PathHint::UNKNOWN));
                // The result of the search replaces this placeholder.
                LeafLookup { way: PathHint::UNKNOWN, leaf: Leaf::default(), candidates: 0..0 }
            }));
        }
        for height in self.root.inner_heights() {
            for (_, key, node, way) in &mut searches {
                let inner = InnerNode::load(self.memory, *node, height);
                let at = inner.separators().child_index_for(key);
                way.set_child(height, at);
                *node = inner.child(at);
                match height - 1 {
                    0 => Leaf::prefetch(self.memory, *node),
                    below => InnerNode::load(self.memory, *node, below).prefetch(),
                }
            }
        }
        for (number, key, node, way) in searches {
            let leaf = Leaf::load_prefetched(self.memory, node);
            found[number] = LeafLookup::search_leaf(leaf, way, key);
        }
        found
    }

    /// Prefetches the leaf at the end of the given search path into the CPU cache. Does nothing if
    /// the path is invalid.
    #[inline]
    pub(super) fn prefetch(&self, path_hint: PathHint) {
        if let Some(leaf) = self.follow(path_hint) {
            Leaf::prefetch(self.memory, leaf);
        }
    }

    /// Returns the leaf at the end of `path`, or `None` if the tree has no such path.
    #[inline(always)]
    fn follow(&self, path: PathHint) -> Option<Child> {
        let mut node = self.root.top?;
        for height in self.root.inner_heights() {
            let at = Some(path.child_index_at(height)).filter(|at| *at < node.size as usize)?;
            node = InnerNode::load(self.memory, node, height).child(at);
        }
        Some(node)
    }

    /// Returns the location of the record for `key`, or `None` if the key is absent.
    ///
    /// # Errors
    /// Like all lookups by key, this fails if a candidate record cannot be read.
    #[inline]
    pub fn find<R: KeySource>(
        &self,
        key: &[u8],
        records: &R,
    ) -> Result<Option<Location>, R::Error> {
        let Some(leaf) = self.leaf_for_key(key) else { return Ok(None) };
        Ok(match leaf.locate(key, records)? {
            LeafPosition::Entry(at) => Some(leaf.location(at)),
            _ => None,
        })
    }

    /// Returns the locations of all records that may match `key`, without reading the log. There is
    /// almost never more than one.
    #[inline]
    pub fn candidate_locations(&self, key: &[u8]) -> impl Iterator<Item = Location> + use<'a> {
        let leaf = self.leaf_for_key(key);
        let places = leaf.map_or(0..0, |leaf| leaf.candidate_range(key));
        places.filter_map(move |at| Some(leaf?.location(at)))
    }

    /// Returns whether the entry for `key` points to `location`, without reading the log.
    pub fn contains(&self, key: &[u8], location: Location) -> bool {
        self.leaf_for_key(key).is_some_and(|leaf| leaf.find(key, location).is_some())
    }

    /// Returns the number of keys that are less than `key`.
    pub fn rank<R: KeySource>(&self, key: &[u8], records: &R) -> Result<u64, R::Error> {
        self.rank_at(SeekPosition::Before(key), records)
    }

    /// Returns the number of keys before the position `cut`.
    pub fn rank_at<R: KeySource>(
        &self,
        cut: SeekPosition<'_>,
        records: &R,
    ) -> Result<u64, R::Error> {
        let key = match cut {
            SeekPosition::Start => return Ok(0),
            SeekPosition::Before(key) | SeekPosition::Behind(key) => key,
            SeekPosition::End => return Ok(self.len()),
        };
        let Some(mut node) = self.root.top else { return Ok(0) };
        let mut rank = 0;
        for height in self.root.inner_heights() {
            let inner = InnerNode::load(self.memory, node, height);
            let at = inner.child_index_for(key);
            rank += u64::from(inner.child_entry_counts().take(at).sum::<u32>());
            node = inner.child(at);
        }
        let leaf = Leaf::load(self.memory, node);
        Ok(rank + leaf.count_before(cut, records)? as u64)
    }

    /// Converts a key range to the corresponding half-open range of ranks.
    pub fn rank_range<'k, R: KeySource>(
        &self,
        range: impl RangeBounds<&'k [u8]>,
        records: &R,
    ) -> Result<Range<u64>, R::Error> {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        let [from, to] = SeekPosition::from_bounds(bounds);
        let from = self.rank_at(from, records)?;
        let to = self.rank_at(to, records)?;
        Ok(from..to.max(from))
    }

    /// Returns whether another version of the tree has the same entries in `range`. Leaves that
    /// both versions share are skipped.
    pub fn equals_in_range<'k, R: KeySource>(
        &self,
        other: &TreeView<'_>,
        range: (Bound<&'k [u8]>, Bound<&'k [u8]>),
        records: &R,
    ) -> Result<bool, R::Error> {
        if self.root.top == other.root.top {
            return Ok(true);
        }
        let mine = self.rank_range(range, records)?;
        let others = other.rank_range(range, records)?;
        let mut left = mine.end - mine.start;
        if left != others.end - others.start {
            return Ok(false);
        }
        let mut cursor = self.cursor_at_rank(mine.start);
        let mut other = other.cursor_at_rank(others.start);
        loop {
            left = left.saturating_sub(cursor.skip_shared_leaf(&mut other) as u64);
            if left == 0 {
                return Ok(true);
            }
            if cursor.next() != other.next() {
                return Ok(false);
            }
            left -= 1;
        }
    }

    /// Returns the location of the entry with the given zero-based rank.
    pub fn nth(&self, rank: u64) -> Option<Location> {
        let mut node = self.root.top.filter(|top| rank < u64::from(top.entries))?;
        let mut rank = rank as u32;
        for height in self.root.inner_heights() {
            let mut children = InnerNode::load(self.memory, node, height).children();
            node = children.find(|child| {
                let is_below = rank < child.entries;
                rank -= if is_below { 0 } else { child.entries };
                is_below
            })?;
        }
        Some(Leaf::load(self.memory, node).location(rank as usize))
    }

    /// Returns a cursor positioned before the entry with the given rank, or at the end if there is
    /// no such entry.
    pub fn cursor_at_rank(&self, rank: u64) -> Cursor<'a> {
        Cursor::new(self, rank.min(self.len()) as u32)
    }

    /// Returns a cursor positioned at `cut`.
    pub fn seek<R: KeySource>(
        &self,
        cut: SeekPosition<'_>,
        records: &R,
    ) -> Result<Cursor<'a>, R::Error> {
        Cursor::at_position(self, cut, records)
    }
}
