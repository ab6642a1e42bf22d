//! An index that keeps keys in order: a B+-tree from keys to the [`Location`]s of their records. It
//! contains no keys, only what distinguishes them.
//!
//! ```text
//!              root ── published as a whole with each batch
//!               │
//!        ┌──────┴──────┐      inner nodes: separators, and the number of entries below each child,
//!        ▼             ▼      for ranks, counts and random choice in O(log n)
//!     ┌──────┐      ┌──────┐
//!     │ leaf │      │ leaf │  up to 64 entries of 8 bytes: 24 bits of the key, and the location
//!     └──────┘      └──────┘
//! ```
//!
//! | file | idea |
//! |---|---|
//! | [`pages`], [`memory`] | memory for nodes, without pointers |
//! | [`header`], [`bytes`] | the first word of a node; keys as words |
//! | [`leaf`], [`entries`] | entries, their prefix and tags; a leaf being rebuilt |
//! | [`head`], `elements` | more of the keys of collections; ranks of the elements in blocks |
//! | [`inner`], [`separators`], [`branch`] | children and what divides them; a node being rebuilt |
//! | [`view`], [`cursor`] | reads of one version |
//! | [`writer`], [`insert`], [`remove`] | building the next version |
//! | [`way`] | what a search remembers for the change that follows |
//! | [`garbage`] | freeing old versions; snapshots |
//! | [`gather`] | moving nodes together, so that memory can be returned |
//! | [`together`] | publishing batches of several indexes at one moment |
//! | [`load`] | leaves as a checkpoint has them |
//! | [`room`] | how many keys a tree can still take |
//!
//! # Concurrency
//! Readers pin, load the root, and see that version without a lock. Writers take turns with a
//! mutex. A [`Batch`] copies the nodes that it changes, and publishes all of them with one store of
//! the new root.
//!
//! Compaction changes locations, not keys. [`Tree::relocate`] stores them in the published leaves,
//! one word each, so that all versions that share a leaf see them. It holds the mutex of the
//! writers, so no batch can copy a leaf meanwhile and lose the change.

mod branch;
mod bytes;
mod cursor;
#[cfg(feature = "server")]
mod elements;
mod entries;
mod garbage;
mod gather;
mod head;
mod header;
mod inner;
mod insert;
mod leaf;
mod load;
mod memory;
mod pages;
mod remove;
mod room;
mod separators;
mod sync;
mod together;
mod view;
mod way;
mod writer;

#[cfg(all(test, loom))]
mod loom_tests;
#[cfg(all(test, not(loom)))]
mod tests;

use std::cmp;
use std::ops::RangeBounds;
use std::sync::{Arc, Mutex, MutexGuard};

pub use self::cursor::{Cursor, Cut};
use self::garbage::Snapshots;
pub use self::head::{Content, HEAD_WORDS, Head, Target};
pub use self::header::{Version, WITH_HEADS};
pub use self::load::StoredLeaf;
use self::memory::{Block, Directory, Memory, Use};
use self::room::Room;
#[cfg(test)]
pub use self::room::{Limits, with_limits};
use self::sync::{AtomicU64, Ordering};
use self::together::Held;
use self::view::Root;
pub use self::view::{PREFETCHED, Search, View};
pub use self::way::Way;
use self::writer::Writer;
pub use crate::ids::Location;
use crate::reclaim::Published;
pub use crate::reclaim::{Guard, pin};

/// Access to the keys in the log.
pub trait Records {
    type Error;

    /// Passes the key of the record at `location` to `read`.
    ///
    /// # Errors
    /// If the record cannot be read.
    fn with_key<T>(&self, location: Location, read: impl Fn(&[u8]) -> T) -> Result<T, Self::Error>;

    /// Announces that the keys of these records are read next.
    fn announce(&self, _locations: impl Iterator<Item = Location>) {}

    /// Compares the key of the record at `location` with `key`.
    ///
    /// # Errors
    /// If the record cannot be read.
    fn compare(&self, location: Location, key: &[u8]) -> Result<cmp::Ordering, Self::Error> {
        self.with_key(location, |found| found.cmp(key))
    }
}

/// An ordered index. It holds up to 2³² - 1 keys. When 31/32 of these are used, writes that add
/// keys are refused, see [`room`].
pub struct Tree {
    /// The block of the published root, plus one. 0 if nothing was published.
    root: AtomicU64,
    /// What readers see instead of the published root until the gate of a batch is open.
    held: Published<Held>,
    directory: Arc<Directory>,
    snapshots: Arc<Snapshots>,
    room: Room,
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
        let held = Published::empty();
        let room = Room::new();
        let writer = Mutex::new(writer);
        Tree { root, held, directory, snapshots, room, writer }
    }

    /// The current version. It lasts as long as `guard`, which should be short.
    #[inline]
    pub fn view<'g>(&'g self, guard: &'g Guard) -> View<'g> {
        // The root first: the chunks that it needs were published before it, and so was what holds
        // it back.
        let root = self.root.load(Ordering::Acquire);
        let held = self.held.load(guard).and_then(Held::root);
        let memory = Memory::load(&self.directory, guard);
        let root = match (held, root.checked_sub(1)) {
            (Some(before), _) => before,
            (None, Some(block)) => Root::load(memory, Block::from_bits(block as u32)),
            (None, None) => Root::EMPTY,
        };
        View { memory, root }
    }

    /// Keeps the current version. Delays the freeing of the nodes that it contains, and no others.
    pub fn snapshot(&self) -> Snapshot<'_> {
        Snapshot { tree: self, kept: self.keep() }
    }

    /// As [`snapshot`](Tree::snapshot), until the result is passed to [`release`](Tree::release).
    pub fn keep(&self) -> KeptVersion {
        let guard = pin();
        let root = self.view(&guard).root;
        KeptVersion { root, number: self.snapshots.hold(root) }
    }

    /// Frees a version that no reader uses any more.
    pub fn release(&self, kept: &KeptVersion) {
        self.snapshots.release(kept.number);
    }

    /// A version that is kept.
    pub fn view_of<'g>(&'g self, kept: &KeptVersion, guard: &'g Guard) -> View<'g> {
        View { memory: Memory::load(&self.directory, guard), root: kept.root }
    }

    /// Starts a batch. Waits for the current writer.
    pub fn batch(&self) -> Batch<'_> {
        let mut writer = self.writer();
        writer.root.version = Version(writer.root.version.0 + 1);
        Batch { tree: self, writer }
    }

    /// Replaces location `old` of `key` by `new` in the current version and in all snapshots. False
    /// if the current version does not have it. Reads no record.
    pub fn relocate(&self, key: &[u8], old: Location, new: Location) -> bool {
        self.batch().relocate(key, old, new)
    }

    /// Number of keys that new writes may add.
    #[inline]
    pub fn room(&self) -> u64 {
        self.room.for_writes()
    }

    /// Whether the tree can take no key, because even the reserve that writes leave is used up.
    /// This may end without removes, when the memory of old nodes is freed.
    pub fn is_full(&self) -> bool {
        self.room.is_used_up()
    }

    /// Whether the tree has the maximum number of keys.
    pub fn has_all_keys(&self) -> bool {
        self.room.is_maximum(self.view(&pin()).len())
    }

    /// Heap size in bytes, including nodes that wait to be freed. Does not wait for a writer.
    pub fn bytes(&self) -> usize {
        Memory::load(&self.directory, &pin()).bytes()
    }

    /// Frees up to `budget` old nodes. For an idle store, as batches free them otherwise. Returns
    /// whether the budget was used up, so that more nodes may be left.
    pub fn collect(&self, budget: usize) -> bool {
        let writer = &mut *self.writer();
        let version = writer.root.version;
        let may_have_more = writer.garbage.collect(&mut writer.arena, version, budget);
        writer.arena.release_recent();
        self.room.update(writer.view().len(), writer.arena.chunks_in_use());
        may_have_more
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().expect("no writer broke an invariant of the tree")
    }
}

/// Changes that readers see at the same moment, when the batch is committed. If it is dropped
/// instead, nothing has changed.
pub struct Batch<'t> {
    tree: &'t Tree,
    writer: MutexGuard<'t, Writer>,
}

impl Batch<'_> {
    /// Tries `way` first for the next change. A wrong way only costs time.
    #[inline]
    pub fn suggest(&mut self, way: Way) {
        self.writer.suggested = way;
    }

    /// Starts to load the leaf at the end of `way` into the CPU cache, for a later change.
    #[inline]
    pub fn prefetch(&self, way: Way) {
        self.writer.view().prefetch(way);
    }

    /// Sets the location of the record of `key`. Returns the previous one.
    ///
    /// # Errors
    /// If a record that is compared cannot be read. The batch is unchanged then and remains usable.
    /// The same holds for the other changes.
    pub fn insert<R: Records>(
        &mut self,
        key: &[u8],
        target: impl Into<Target>,
        records: &R,
    ) -> Result<Option<Location>, R::Error> {
        self.writer.insert(key, target.into(), records)
    }

    /// Removes `key`. Returns the location of its record.
    pub fn remove<R: Records>(
        &mut self,
        key: &[u8],
        records: &R,
    ) -> Result<Option<Location>, R::Error> {
        self.writer.remove(key, records)
    }

    /// Changes the location of `key` from `old` to `new`. Returns false if its record is not at
    /// `old`. Reads no record.
    pub fn replace_record(&mut self, key: &[u8], old: Location, new: impl Into<Target>) -> bool {
        self.writer.replace_record(key, old, new.into())
    }

    /// As [`replace_record`](Batch::replace_record), for a tree without readers. Copies no nodes if only
    /// the location changes.
    pub fn overwrite(&mut self, key: &[u8], old: Location, new: Target) -> bool {
        let Some(leaf) = self.view().leaf_of(key) else { return false };
        let Some(at) = leaf.find(key, old) else { return false };
        let needs_head = leaf.has_heads() || new.content != Content::Plain;
        if needs_head && leaf.head(at) != Head::new(key, new.content) {
            return self.replace_record(key, old, new);
        }
        leaf.move_to(at, new.location);
        true
    }

    /// Removes `key` if its record is at `location`. Returns whether it was. Reads no record.
    pub fn remove_record(&mut self, key: &[u8], location: Location) -> bool {
        self.writer.remove_record(key, location)
    }

    /// Removes all keys in a range, in O(log n). Returns their number.
    pub fn remove_range<'k, R: Records>(
        &mut self,
        range: impl RangeBounds<&'k [u8]>,
        records: &R,
    ) -> Result<u64, R::Error> {
        let ranks = self.writer.view().ranks(range, records)?;
        let removed = ranks.end - ranks.start;
        self.writer.remove_ranks(ranks);
        Ok(removed)
    }

    /// Removes all keys, in O(1).
    pub fn clear(&mut self) {
        let all = 0..self.writer.view().len();
        self.writer.remove_ranks(all);
    }

    /// As [`Tree::relocate`]. Takes effect at once, whatever becomes of the batch.
    pub fn relocate(&self, key: &[u8], old: Location, new: Location) -> bool {
        let writer = &*self.writer;
        let memory = writer.arena.memory();
        let changed = Some(writer.root).filter(|root| root.top != writer.published.0.top);
        let relocate = |root: Root| {
            let leaf = View { memory, root }.leaf_of(key);
            let entry = leaf.and_then(|leaf| leaf.find(key, old).map(|at| (leaf, at)));
            entry.map(|(leaf, at)| leaf.move_to(at, new)).is_some()
        };
        // Snapshots come last, because they may share the leaf.
        let is_found = relocate(writer.published.0) | changed.is_some_and(relocate);
        self.tree.snapshots.roots().into_iter().for_each(|root| _ = relocate(root));
        is_found
    }

    /// Whether the tree with the changes of this batch can take no further key.
    #[inline]
    pub fn is_full(&self) -> bool {
        let chunks = self.writer.arena.chunks_in_use();
        self.tree.room.is_exceeded_by(self.view().len(), chunks)
    }

    /// The tree with the changes of this batch.
    pub fn view(&self) -> View<'_> {
        self.writer.view()
    }

    /// Publishes the changes.
    pub fn commit(mut self) {
        if self.publish() {
            self.free_replaced();
        }
    }

    /// Publishes the changes, if there are any.
    fn publish(&mut self) -> bool {
        let writer = &mut *self.writer;
        let root = writer.root;
        let (published, old) = writer.published;
        if root.top == published.top {
            return false;
        }
        let block = writer.arena.take(Use::Inner, Root::UNITS);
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
        writer.garbage.after_publish(&mut writer.arena, writer.root.version);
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
        for (node, height) in writer.garbage.revoke(root.version) {
            writer.free_own(node, height);
        }
        if let Some(top) = root.top {
            writer.free_own(top, root.height);
        }
        writer.root = published;
    }
}

/// A version that is kept until this is dropped, however long that takes.
pub struct Snapshot<'t> {
    tree: &'t Tree,
    kept: KeptVersion,
}

/// A version that is kept until it is released.
#[derive(Debug)]
pub struct KeptVersion {
    root: Root,
    number: u64,
}

impl Snapshot<'_> {
    pub fn view<'g>(&'g self, guard: &'g Guard) -> View<'g> {
        self.tree.view_of(&self.kept, guard)
    }
}

impl Drop for Snapshot<'_> {
    fn drop(&mut self) {
        self.tree.release(&self.kept);
    }
}
