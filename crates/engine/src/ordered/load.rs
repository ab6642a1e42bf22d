//! Exports the leaves of a tree for a checkpoint, and bulk-loads a tree from such leaves or from
//! sorted keys.
//!
//! An exported leaf includes its prefix and tags, so a checkpoint can be written and loaded without
//! reading any records.

use super::branch::{Branch, Keys};
use super::bytes::common_prefix_len;
use super::entries::LeafEntries;
use super::head::InlineKeyPrefix;
use super::inner::{Child, FANOUT};
use super::leaf::{CAPACITY, MAX_PREFIX_LEN, entry_location, entry_tag, key_tag_at};
use super::view::TreeView;
use super::{Batch, Cursor, Location, Tree};

/// An owned copy of a leaf, in the form that checkpoints store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredLeaf {
    /// A key that is greater than every key in the previous leaf, and less than or equal to every
    /// key in this one.
    pub separator: Vec<u8>,
    /// The prefix shared by all keys in the leaf.
    pub prefix: Vec<u8>,
    /// The packed entries. Each holds the 24 key bits that follow the prefix, and a 40-bit record
    /// location.
    pub entries: Vec<u64>,
    /// The leading key bytes and element count of each entry, or empty if the leaf does not store
    /// them.
    pub heads: Vec<InlineKeyPrefix>,
}

impl StoredLeaf {
    /// Returns whether the leaf has a valid number of entries and its tags are sorted.
    pub fn is_valid(&self) -> bool {
        let is_in_order = self.entries.is_sorted_by_key(|entry| entry_tag(*entry));
        (1..=CAPACITY).contains(&self.entries.len()) && is_in_order
    }

    pub fn locations(&self) -> impl Iterator<Item = Location> {
        self.entries.iter().map(|entry| entry_location(*entry))
    }
}

/// An iterator over the leaves of one version of the tree, in key order.
pub struct Leaves<'a>(Option<Cursor<'a>>);

impl<'a> TreeView<'a> {
    pub fn leaves(&self) -> Leaves<'a> {
        self.leaves_from(0)
    }

    /// Iterates over the leaves, starting at the entry with the given `rank`. That entry must be
    /// the first in its leaf.
    pub fn leaves_from(&self, rank: u64) -> Leaves<'a> {
        Leaves((rank < self.len()).then(|| self.cursor_at_rank(rank)))
    }
}

impl Iterator for Leaves<'_> {
    type Item = StoredLeaf;

    fn next(&mut self) -> Option<StoredLeaf> {
        let cursor = self.0.as_mut()?;
        let separator = cursor.separator();
        let leaf = cursor.leaf()?;
        let LeafEntries { prefix, words: entries, heads } = LeafEntries::from_leaf(leaf);
        if !cursor.move_to_adjacent_leaf(1) {
            self.0 = None;
        }
        Some(StoredLeaf { separator, prefix, entries, heads })
    }
}

/// The rightmost node at one level of the tree, which the loader is still filling.
#[derive(Default)]
struct Level {
    separator: Vec<u8>,
    branch: Branch,
}

/// Bulk-loads an empty tree in key order. The keys become visible to readers when `finish` is
/// called.
pub struct BulkLoader<'t> {
    /// The batch being built, or `None` once loading has finished.
    batch: Option<Batch<'t>>,
    levels: Vec<Level>,
    /// The keys buffered for the next leaf, in the same order as `locations`.
    keys: Keys,
    locations: Vec<Location>,
    /// The greatest key of the most recently completed leaf.
    last: Vec<u8>,
}

impl Tree {
    /// Starts bulk-loading the tree.
    ///
    /// # Panics
    /// Panics if the tree is not empty.
    pub fn begin_bulk_load(&self) -> BulkLoader<'_> {
        let batch = self.begin_batch();
        assert!(batch.view().is_empty(), "only an empty tree is loaded");
        let (levels, keys, locations, last) = Default::default();
        BulkLoader { batch: Some(batch), levels, keys, locations, last }
    }
}

impl BulkLoader<'_> {
    /// Appends a key, which must be greater than all keys added so far.
    pub fn push(&mut self, key: &[u8], location: Location) {
        if self.locations.len() == CAPACITY {
            self.end_leaf();
        }
        self.keys.push(key);
        self.locations.push(location);
    }

    /// Appends a leaf exported from another tree. It must sort after all leaves added so far.
    pub fn push_leaf(&mut self, leaf: StoredLeaf) {
        let StoredLeaf { separator, prefix, entries: words, heads } = leaf;
        let Some(batch) = &mut self.batch else { return };
        let child = batch.writer.store_leaf(&LeafEntries { prefix, words, heads });
        self.push_child(0, &separator, child);
    }

    /// Completes the tree and makes all loaded keys visible to readers.
    pub fn finish(mut self) {
        self.end_leaf();
        let mut height = 0;
        while height < self.levels.len() {
            let Level { separator, branch } = std::mem::take(&mut self.levels[height]);
            let Some(batch) = &mut self.batch else { return };
            if height + 1 == self.levels.len() && branch.len() == 1 {
                batch.writer.root.top = Some(branch.children[0]);
                batch.writer.root.height = height as u8;
                break;
            }
            let node = batch.writer.store_branch(&branch, height as u8 + 1);
            height += 1;
            self.push_child(height, &separator, node);
        }
        self.levels.clear();
        self.batch.take().into_iter().for_each(Batch::commit);
    }

    /// Builds a leaf from the buffered keys.
    fn end_leaf(&mut self) {
        let Some(last) = self.locations.len().checked_sub(1) else { return };
        let keys = std::mem::take(&mut self.keys);
        let locations = std::mem::take(&mut self.locations);
        let first = keys.get(0);
        let separator = first[..first.len().min(common_prefix_len(&self.last, first) + 1)].to_vec();
        let shared = common_prefix_len(first, keys.get(last)).min(MAX_PREFIX_LEN);
        let entries = keys.iter().zip(locations);
        let entries =
            entries.map(|(key, location)| key_tag_at(key, shared) | location.bits()).collect();
        self.last = keys.get(last).to_vec();
        self.push_leaf(StoredLeaf {
            separator,
            prefix: first[..shared].to_vec(),
            entries,
            heads: Vec::new(),
        });
    }

    /// Appends `child`, a node of the given `height`, to the rightmost node of the level above.
    fn push_child(&mut self, height: usize, separator: &[u8], child: Child) {
        if self.levels.len() == height {
            self.levels.push(Level::default());
        }
        let level = &mut self.levels[height];
        if level.branch.len() == FANOUT {
            let full = std::mem::take(level);
            if let Some(batch) = &mut self.batch {
                let node = batch.writer.store_branch(&full.branch, height as u8 + 1);
                self.push_child(height + 1, &full.separator, node);
            }
        }
        let level = &mut self.levels[height];
        if level.branch.len() == 0 {
            level.separator = separator.to_vec();
        }
        level.branch.push(separator, child);
    }
}

impl Drop for BulkLoader<'_> {
    fn drop(&mut self) {
        let Some(batch) = &mut self.batch else { return };
        for (height, level) in self.levels.iter().enumerate() {
            for child in &level.branch.children {
                batch.writer.free_unpublished_nodes(*child, height as u8);
            }
        }
    }
}
