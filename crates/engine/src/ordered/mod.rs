//! The ordered index: a copy-on-write B+-tree that maps keys to the [`Location`]s of their records.
//!
//! Keeping every key in memory would be expensive, so the tree stores only enough of each key to
//! distinguish it from its neighbours. A leaf stores the prefix that its keys share, and each entry
//! stores a *tag*, which is the next three bytes of its key. For example, in a leaf with the prefix
//! `user:`, the key `user:12345` has the tag `123`. A lookup finds the entries with a matching tag,
//! and then compares the full keys in the log.
//!
//! ```text
//!              root ── replaced atomically by each batch
//!               │
//!        ┌──────┴──────┐      inner nodes: separators, and the number of entries below each child,
//!        ▼             ▼      for ranks, counts and random choice in O(log n)
//!     ┌──────┐      ┌──────┐
//!     │ leaf │      │ leaf │  up to 64 entries of 8 bytes: 24 bits of the key, and the location
//!     └──────┘      └──────┘
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | [`pages`], [`memory`] | allocates and addresses nodes without pointers |
//! | [`header`], [`bytes`] | node headers; packing keys into 64-bit words |
//! | [`leaf`], [`entries`] | leaves, and the editable copy used to rebuild one |
//! | [`head`], `elements` | longer key fragments for collections; lookup by element rank |
//! | [`inner`], [`separators`], [`branch`] | inner nodes, their separator keys, and editable copies |
//! | [`view`], [`cursor`] | lookups and iteration in one version of the tree |
//! | [`writer`], [`insert`], [`remove`] | builds the next version |
//! | [`path_hint`] | remembers a search path to speed up the write that follows |
//! | [`recent_paths`] | caches the paths to recently used records of collections |
//! | [`garbage`] | reclaims old versions and tracks snapshots |
//! | [`defragment`] | defragments node memory so that it can be released |
//! | [`atomic_commit`] | commits batches to several indexes atomically |
//! | [`load`] | exports and bulk-loads leaves for checkpoints |
//! | [`capacity`] | tracks the remaining capacity of a tree |
//!
//! # Concurrency
//! Readers take no lock: they pin the epoch, load the root, and see that version of the tree.
//! Writers are serialized by a mutex. A [`Batch`] copies the nodes that it modifies, and publishes
//! all of them with a single atomic store of the new root.
//!
//! Compaction moves records without changing their keys. [`Tree::relocate`] writes the new location
//! directly into the published leaf with one atomic store, so every version that shares the leaf
//! sees it. It holds the writer mutex, because a concurrent batch could otherwise copy the leaf and
//! lose the update.

mod atomic_commit;
mod branch;
mod bytes;
mod capacity;
mod cursor;
mod defragment;
#[cfg(feature = "server")]
mod elements;
mod entries;
mod garbage;
mod head;
mod header;
mod inner;
mod insert;
mod leaf;
mod load;
mod memory;
mod pages;
mod path_hint;
mod recent_paths;
mod remove;
mod separators;
mod sync;
mod view;
mod writer;

#[cfg(all(test, loom))]
mod loom_tests;
#[cfg(all(test, not(loom)))]
mod tests;

use std::cmp;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard};

use self::atomic_commit::PreCommitRoot;
use self::capacity::TreeCapacity;
#[cfg(test)]
pub use self::capacity::{Limits, with_limits};
pub use self::cursor::{Cursor, SeekPosition};
use self::garbage::SnapshotRegistry;
pub use self::head::{HEAD_WORDS, InlineKeyPrefix, RecordContent, Target};
pub use self::header::{Version, WITH_HEADS};
pub use self::load::StoredLeaf;
use self::memory::{BlockAddress, Directory, Memory, PoolKind};
pub use self::path_hint::PathHint;
use self::sync::{AtomicU64, Ordering};
use self::view::Root;
pub use self::view::{LOOKUP_BATCH_SIZE, LeafLookup, TreeView};
use self::writer::Writer;
pub use crate::ids::Location;
use crate::reclaim::RcuCell;
pub use crate::reclaim::{Guard, pin};

/// Gives the tree access to the full keys, which are stored only in the log.
pub trait KeySource {
    type Error;

    /// Calls `read` with the key of the record at `location`.
    ///
    /// # Errors
    /// Fails if the record cannot be read.
    fn with_key<T>(&self, location: Location, read: impl Fn(&[u8]) -> T) -> Result<T, Self::Error>;

    /// Hints that the keys of these records are about to be read, so that they can be prefetched.
    fn announce(&self, _locations: impl Iterator<Item = Location>) {}

    /// Compares the key of the record at `location` with `key`.
    ///
    /// # Errors
    /// Fails if the record cannot be read.
    fn compare(&self, location: Location, key: &[u8]) -> Result<cmp::Ordering, Self::Error> {
        self.with_key(location, |found| found.cmp(key))
    }
}

/// An ordered index of up to 2³² - 1 keys. Once it reaches 31/32 of that capacity, writes that add
/// keys are rejected; see [`capacity`].
pub struct Tree {
    /// The block address of the published root plus one, or 0 if no root has been published yet.
    root: AtomicU64,
    /// The previous root, which readers keep seeing until an atomic commit across several trees
    /// completes.
    held: RcuCell<PreCommitRoot>,
    directory: Arc<Directory>,
    snapshots: Arc<SnapshotRegistry>,
    room: TreeCapacity,
    writer: Mutex<Writer>,
}

impl std::fmt::Debug for Tree {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tree").field("len", &self.view(&pin()).len()).finish_non_exhaustive()
    }
}

impl Default for Tree {
    fn default() -> Tree {
        Tree::new()
    }
}

impl Tree {
    pub fn new() -> Tree {
        let writer = Writer::new();
        let directory = writer.arena.directory();
        let snapshots = writer.garbage.snapshots();
        let root = AtomicU64::new(0);
        let held = RcuCell::empty();
        let room = TreeCapacity::new();
        let writer = Mutex::new(writer);
        Tree { root, held, directory, snapshots, room, writer }
    }

    /// Returns a view of the current version. The view is valid for the lifetime of `guard`, which
    /// should be held only briefly.
    #[inline]
    pub fn view<'g>(&'g self, guard: &'g Guard) -> TreeView<'g> {
        // Load the root first. The chunk directory and `held` are published before the root, so the
        // loads below see values that are at least as recent.
        let root = self.root.load(Ordering::Acquire);
        let held = self.held.load(guard).and_then(PreCommitRoot::root);
        let memory = Memory::load(&self.directory, guard);
        let root = match (held, root.checked_sub(1)) {
            (Some(before), _) => before,
            (None, Some(block)) => Root::load(memory, BlockAddress::from_bits(block as u32)),
            (None, None) => Root::EMPTY,
        };
        TreeView { memory, root }
    }

    /// Takes a snapshot of the current version. The snapshot delays reclamation only for the nodes
    /// that it contains.
    pub fn snapshot(&self) -> Snapshot<'_> {
        Snapshot { tree: self, kept: self.retain_current_version() }
    }

    /// Retains the current version like [`snapshot`](Tree::snapshot), but without borrowing the
    /// tree. The caller must pass the result to [`release`](Tree::release).
    pub fn retain_current_version(&self) -> RetainedVersion {
        let guard = pin();
        let root = self.view(&guard).root;
        RetainedVersion { root, number: self.snapshots.register(root) }
    }

    /// Releases a retained version so that its nodes can be freed. No reader may still be using it.
    pub fn release(&self, version: &RetainedVersion) {
        self.snapshots.release(version.number);
    }

    /// Returns a view of a previously retained version.
    pub fn view_retained_version<'g>(
        &'g self,
        kept: &RetainedVersion,
        guard: &'g Guard,
    ) -> TreeView<'g> {
        TreeView { memory: Memory::load(&self.directory, guard), root: kept.root }
    }

    /// Starts a write batch, blocking until any other batch has finished.
    pub fn begin_batch(&self) -> Batch<'_> {
        let mut writer = self.writer();
        writer.root.version = Version(writer.root.version.0 + 1);
        Batch { tree: self, writer }
    }

    /// Changes the location of `key` from `old` to `new` in the current version and in all
    /// snapshots, without reading the log. Returns `false` if the current version has no such
    /// entry.
    pub fn relocate(&self, key: &[u8], old: Location, new: Location) -> bool {
        self.begin_batch().relocate(key, old, new)
    }

    /// Returns the number of keys that new writes may still add.
    #[inline]
    pub fn remaining_capacity(&self) -> u64 {
        self.room.remaining_key_capacity()
    }

    /// Returns whether the tree has exhausted its capacity, including the reserve that ordinary
    /// writes may not use. A full tree can regain capacity when obsolete nodes are freed, even if
    /// no keys are removed.
    pub fn is_full(&self) -> bool {
        self.room.is_exhausted()
    }

    /// Returns whether the tree holds the maximum number of keys.
    pub fn is_at_key_limit(&self) -> bool {
        self.room.is_at_key_limit(self.view(&pin()).len())
    }

    /// Returns the heap usage in bytes, including nodes awaiting reclamation. Does not take the
    /// writer lock.
    pub fn memory_usage(&self) -> usize {
        Memory::load(&self.directory, &pin()).heap_bytes()
    }

    /// Frees up to `budget` obsolete nodes. Commits normally do this, so it is needed only while
    /// the store is idle. Returns `true` if the budget was exhausted, in which case more nodes may
    /// remain.
    pub fn free_obsolete_nodes(&self, budget: usize) -> bool {
        let writer = &mut *self.writer();
        let version = writer.root.version;
        let may_have_more = writer.garbage.collect(&mut writer.arena, version, budget);
        writer.arena.flush_free_caches();
        self.room.update(writer.view().len(), writer.arena.chunks_in_use());
        may_have_more
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().expect("no writer broke an invariant of the tree")
    }
}

/// A set of changes that become visible atomically on commit. Dropping the batch without committing
/// rolls them back.
pub struct Batch<'t> {
    tree: &'t Tree,
    writer: MutexGuard<'t, Writer>,
}

impl Batch<'_> {
    /// Supplies a search path to try first for the next change. An incorrect hint costs time but
    /// does not affect correctness.
    #[inline]
    pub fn set_path_hint(&mut self, hint: PathHint) {
        self.writer.suggested = hint;
    }

    /// Prefetches the leaf at the end of the given search path into the CPU cache, in preparation
    /// for a later change.
    #[inline]
    pub fn prefetch(&self, hint: PathHint) {
        self.writer.view().prefetch(hint);
    }

    /// Inserts or updates the entry for `key`, and returns its previous location.
    ///
    /// # Errors
    /// Fails if a record needed for a key comparison cannot be read. As with the other mutating
    /// methods, a failure leaves the batch unchanged and usable.
    pub fn insert<R: KeySource>(
        &mut self,
        key: &[u8],
        target: impl Into<Target>,
        records: &R,
    ) -> Result<Option<Location>, R::Error> {
        self.writer.insert(key, target.into(), records)
    }

    /// Removes `key`. Returns the location of its record.
    pub fn remove<R: KeySource>(
        &mut self,
        key: &[u8],
        records: &R,
    ) -> Result<Option<Location>, R::Error> {
        self.writer.remove(key, records)
    }

    /// Changes the location of `key` from `old` to `new` without reading the log. Returns `false`
    /// if the key's record is not at `old`.
    pub fn replace_record(&mut self, key: &[u8], old: Location, new: impl Into<Target>) -> bool {
        self.writer.replace_record(key, old, new.into())
    }

    /// Works like [`replace_record`](Batch::replace_record), but updates the leaf in place if only
    /// the location changes. The tree must have no readers.
    pub fn overwrite(&mut self, key: &[u8], old: Location, new: Target) -> bool {
        let Some(leaf) = self.view().leaf_for_key(key) else { return false };
        let Some(at) = leaf.find(key, old) else { return false };
        let needs_head = leaf.has_inline_key_prefixes() || new.content != RecordContent::Plain;
        if needs_head && leaf.inline_key_prefix(at) != InlineKeyPrefix::new(key, new.content) {
            return self.replace_record(key, old, new);
        }
        leaf.set_location(at, new.location);
        true
    }

    /// Removes `key` if its record is at `location`, without reading the log. Returns whether the
    /// key was removed.
    pub fn remove_record(&mut self, key: &[u8], location: Location) -> bool {
        self.writer.remove_record(key, location)
    }

    /// Removes all keys in `range` in O(log n) time, and returns how many were removed.
    pub fn remove_range<'k, R: KeySource>(
        &mut self,
        range: impl RangeBounds<&'k [u8]>,
        records: &R,
    ) -> Result<u64, R::Error> {
        let ranks = self.writer.view().rank_range(range, records)?;
        let removed = ranks.end - ranks.start;
        self.writer.remove_rank_range(ranks);
        Ok(removed)
    }

    /// Removes all keys, in O(1).
    pub fn clear(&mut self) {
        let all = 0..self.writer.view().len();
        self.writer.remove_rank_range(all);
    }

    /// Updates the location of a moved record, like [`Tree::relocate`]. The update takes effect
    /// immediately, even if the batch is later rolled back.
    pub fn relocate(&self, key: &[u8], old: Location, new: Location) -> bool {
        let writer = &*self.writer;
        let memory = writer.arena.memory();
        let changed = Some(writer.root).filter(|root| root.top != writer.published.0.top);
        let relocate = |root: Root| {
            let leaf = TreeView { memory, root }.leaf_for_key(key);
            let entry = leaf.and_then(|leaf| leaf.find(key, old).map(|at| (leaf, at)));
            entry.map(|(leaf, at)| leaf.set_location(at, new)).is_some()
        };
        // Update the current version of the tree before the snapshots. It may share a leaf with a
        // snapshot, and if that snapshot were updated first, the lookup in the current version
        // would no longer find `old`.
        let is_found = relocate(writer.published.0) | changed.is_some_and(relocate);
        self.tree.snapshots.roots().into_iter().for_each(|root| _ = relocate(root));
        is_found
    }

    /// Returns whether the tree is full, counting this batch's uncommitted changes.
    #[inline]
    pub fn is_full(&self) -> bool {
        let chunks = self.writer.arena.chunks_in_use();
        self.tree.room.is_exceeded_by(self.view().len(), chunks)
    }

    /// Returns a view of the tree that includes this batch's uncommitted changes.
    pub fn view(&self) -> TreeView<'_> {
        self.writer.view()
    }

    /// Atomically makes the batch's changes visible to readers.
    pub fn commit(mut self) {
        if self.publish() {
            self.free_replaced();
        }
    }

    /// Publishes the new root. Returns `false` if the batch made no changes.
    fn publish(&mut self) -> bool {
        let writer = &mut *self.writer;
        let root = writer.root;
        let (published, old) = writer.published;
        if root.top == published.top {
            return false;
        }
        let block = writer.arena.allocate_block(PoolKind::Inner, Root::UNITS);
        root.store(writer.arena.memory().words(block));
        self.tree.root.store(u64::from(block.bits()) + 1, Ordering::Release);
        writer.published = (root, Some(block));
        if let Some(old) = old {
            writer.garbage.retire(old, Root::UNITS, root.version);
        }
        true
    }

    fn free_replaced(&mut self) {
        let writer = &mut *self.writer;
        writer.garbage.collect_after_publish(&mut writer.arena, writer.root.version);
        self.tree.room.update(writer.view().len(), writer.arena.chunks_in_use());
    }
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        let writer = &mut *self.writer;
        let root = writer.root;
        let published = writer.published.0;
        if root == published {
            return;
        }
        for (node, height) in writer.garbage.cancel_retirements(root.version) {
            writer.free_unpublished_nodes(node, height);
        }
        if let Some(top) = root.top {
            writer.free_unpublished_nodes(top, root.height);
        }
        writer.root = published;
    }
}

/// A point-in-time version of the tree, which remains readable until it is dropped.
pub struct Snapshot<'t> {
    tree: &'t Tree,
    kept: RetainedVersion,
}

/// A handle that keeps a version of the tree readable until it is explicitly released.
#[derive(Debug)]
pub struct RetainedVersion {
    root: Root,
    number: u64,
}

impl Snapshot<'_> {
    pub fn view<'g>(&'g self, guard: &'g Guard) -> TreeView<'g> {
        self.tree.view_retained_version(&self.kept, guard)
    }
}

impl Drop for Snapshot<'_> {
    fn drop(&mut self) {
        self.tree.release(&self.kept);
    }
}
