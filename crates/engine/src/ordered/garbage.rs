//! Reclaims the nodes of old tree versions.
//!
//! A node that a batch replaces cannot be freed immediately, because lock-free readers may still be
//! using it. The node is *retired* to a queue instead, and freed once all readers of earlier
//! versions have finished.
//!
//! ```text
//!  batch 7 replaces a node ─▶ queue: (node, 7) ─▶ readers of versions before 7 finish ─▶ free
//!                                                   │ a snapshot of version 5 needs it
//!                                                   └─▶ kept until the snapshot is dropped
//! ```
//!
//! Each node records the version that created it. A snapshot therefore retains only the nodes that
//! it contains, and does not delay the reclamation of other nodes however long it lives.
//!
//! Removing a key range retires whole subtrees. They are freed incrementally, a few nodes per
//! batch.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::header::{NodeHeader, Version};
use super::inner::{Child, InnerNode, inner_node_size_in_units};
use super::leaf::leaf_size_in_units;
use super::memory::{Arena, BlockAddress};
use super::view::Root;
use crate::reclaim::{collect, defer, pin};

/// The number of retired blocks that triggers an epoch advance, so that their memory is reused
/// while it is still in the CPU cache.
const MANY_WAITING: usize = 64;

/// Each batch may free as many blocks as it retires, plus this many. The surplus ensures that the
/// backlog of retired blocks shrinks.
const FREED_AT_LEAST: usize = 4;
/// Interval, in write batches, at which recently freed blocks are returned to the pages that they
/// were allocated from.
const RELEASE_INTERVAL: u64 = 4096;

/// The extent of a retired allocation: a single block or a whole subtree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetiredExtent {
    /// A single block, with its size in allocation units.
    Block(u32),
    /// A whole subtree, given by its root and height. A leaf has height 0.
    Tree(Child, u8),
}

#[derive(Clone, Copy, Debug)]
pub struct RetiredBlock {
    block: BlockAddress,
    part: RetiredExtent,
    /// The first version of the tree that no longer contains the block.
    version: Version,
}

/// A live snapshot and the retired nodes that are retained on its behalf.
struct LiveSnapshot {
    number: u64,
    root: Root,
    kept: Vec<RetiredBlock>,
}

/// Tracks the live snapshots of a tree and the nodes that they retain.
#[derive(Default)]
pub struct SnapshotRegistry {
    all: Mutex<SnapshotList>,
    /// Whether `all` may contain any snapshots or released nodes. If this is `false`, a write batch
    /// does not need to lock `all`.
    is_used: AtomicBool,
}

#[derive(Default)]
struct SnapshotList {
    held: Vec<LiveSnapshot>,
    last: u64,
    /// Tree nodes that were released when their snapshots were dropped, and that the writer has not
    /// reclaimed yet.
    released: Vec<RetiredBlock>,
}

impl SnapshotRegistry {
    fn lock(&self) -> MutexGuard<'_, SnapshotList> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a snapshot of `root` and returns its ID.
    ///
    /// The caller must still hold the epoch guard under which it loaded `root`. The writer cannot
    /// free any of the nodes until that guard is dropped, and by then it sees the snapshot.
    pub fn register(&self, root: Root) -> u64 {
        let mut all = self.lock();
        all.last += 1;
        let number = all.last;
        all.held.push(LiveSnapshot { number, root, kept: Vec::new() });
        self.is_used.store(true, Ordering::Release);
        number
    }

    pub fn release(&self, snapshot_number: u64) {
        let mut all = self.lock();
        if let Some(at) = all.held.iter().position(|held| held.number == snapshot_number) {
            let mut kept = all.held.swap_remove(at).kept;
            all.released.append(&mut kept);
        }
    }

    pub fn roots(&self) -> Vec<Root> {
        self.lock().held.iter().map(|held| held.root).collect()
    }

    /// Returns whether any snapshot is live.
    pub fn has_live_snapshots(&self) -> bool {
        !self.lock().held.is_empty()
    }

    /// Removes and returns the nodes that dropped snapshots were retaining.
    fn take_released(&self) -> Vec<RetiredBlock> {
        if !self.is_used.load(Ordering::Acquire) {
            return Vec::new();
        }
        let mut all = self.lock();
        self.is_used.store(!all.held.is_empty(), Ordering::Release);
        std::mem::take(&mut all.released)
    }

    /// Transfers a retired block to a snapshot that still uses it, so that it is not freed yet.
    /// `born` is the tree version that created the block. Returns `false` if no snapshot uses it.
    fn keep(&self, retired: RetiredBlock, born: Version) -> bool {
        let mut all = self.lock();
        let versions = born..retired.version;
        let holder = all.held.iter_mut().find(|held| versions.contains(&held.root.version));
        holder.map(|held| held.kept.push(retired)).is_some()
    }
}

/// A queue of retired nodes, which are freed once no reader can access them.
pub struct GarbageQueue {
    queue: VecDeque<RetiredBlock>,
    /// Number of blocks and subtrees retired by the current batch.
    recent: usize,
    /// Number of blocks retired since the epoch was advanced.
    since_advance: usize,
    snapshots: Arc<SnapshotRegistry>,
    /// The reclamation horizon: all readers of earlier versions have finished.
    passed: Arc<AtomicU64>,
    /// The version to which `passed` will advance when the pending epoch callback runs.
    awaited: u64,
}

impl GarbageQueue {
    pub fn new() -> GarbageQueue {
        let snapshots = Arc::default();
        let passed = Arc::default();
        GarbageQueue {
            queue: VecDeque::new(),
            recent: 0,
            since_advance: 0,
            snapshots,
            passed,
            awaited: 0,
        }
    }

    pub fn snapshots(&self) -> Arc<SnapshotRegistry> {
        Arc::clone(&self.snapshots)
    }

    pub fn retire(&mut self, block: BlockAddress, units: u32, version: Version) {
        self.recent += 1;
        self.queue.push_back(RetiredBlock { block, part: RetiredExtent::Block(units), version });
    }

    /// Queues the whole subtree rooted at `node` for reclamation.
    pub fn retire_tree(&mut self, node: Child, height: u8, version: Version) {
        self.recent += 1;
        self.queue.push_back(RetiredBlock {
            block: node.block,
            part: RetiredExtent::Tree(node, height),
            version,
        });
    }

    /// Removes the nodes retired by `version` from the queue, because that version's batch is being
    /// rolled back. Returns the affected subtrees and their heights.
    pub fn cancel_retirements(&mut self, version: Version) -> Vec<(Child, u8)> {
        self.recent = 0;
        let kept = self.queue.partition_point(|retired| retired.version < version);
        let tree = |retired: RetiredBlock| match retired.part {
            RetiredExtent::Tree(node, height) => Some((node, height)),
            RetiredExtent::Block(_) => None,
        };
        self.queue.drain(kept..).filter_map(tree).collect()
    }

    /// Returns the number of blocks and subtrees awaiting reclamation.
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Returns whether any block retired in `version` or earlier is still awaiting reclamation.
    pub fn has_garbage_up_to(&self, version: Version) -> bool {
        self.queue.front().is_some_and(|retired| retired.version <= version)
    }

    /// Returns the total size, in allocation units, of the blocks awaiting reclamation.
    #[cfg(test)]
    pub fn garbage_size_in_units(&self, arena: &Arena) -> u64 {
        let snapshots = self.snapshots.lock();
        let kept = snapshots.held.iter().flat_map(|held| &held.kept);
        let all = self.queue.iter().chain(&snapshots.released).chain(kept).copied().collect();
        let mut rest = GarbageQueue { queue: all, ..GarbageQueue::new() };
        let mut units = 0;
        while let Some(RetiredBlock { part, version, .. }) = rest.queue.pop_front() {
            units += u64::from(match part {
                RetiredExtent::Block(units) => units,
                RetiredExtent::Tree(node, height) => {
                    rest.queue_children(arena, node, height, version)
                }
            });
        }
        units
    }

    /// Reclaims garbage after `version` has been published. The number of blocks freed is limited
    /// to the number that this version's batch retired, plus a few more.
    pub fn collect_after_publish(&mut self, arena: &mut Arena, version: Version) {
        let retired = std::mem::take(&mut self.recent);
        self.since_advance += retired;
        self.collect(arena, version, FREED_AT_LEAST + retired);
        if version.0.is_multiple_of(RELEASE_INTERVAL) {
            arena.flush_free_caches();
        }
    }

    /// Frees up to `budget` blocks. `version` must be the currently published version. Returns
    /// `true` if the budget was exhausted, in which case more blocks may remain.
    pub fn collect(&mut self, arena: &mut Arena, version: Version, budget: usize) -> bool {
        let passed = self.passed.load(Ordering::Acquire);
        if passed >= self.awaited && !self.queue.is_empty() {
            self.awaited = version.0;
            let noted = Arc::clone(&self.passed);
            let version = version.0;
            // Use `fetch_max` because deferred callbacks can run on any thread and out of order. If
            // `passed` fell below `awaited`, nothing would ever raise it again.
            defer(&pin(), move || _ = noted.fetch_max(version, Ordering::Release));
        } else if self.since_advance >= MANY_WAITING {
            self.since_advance = 0;
            collect();
        }
        for retired in self.snapshots.take_released() {
            self.queue.push_front(retired);
        }
        let has_snapshots = self.snapshots.is_used.load(Ordering::Acquire);
        let mut freed = 0;
        while freed < budget {
            let Some(RetiredBlock { block, part, version }) = self.queue.front().copied() else {
                break;
            };
            if version.0 > passed {
                break;
            }
            self.queue.pop_front();
            freed += 1;
            let units = match part {
                RetiredExtent::Block(units) => units,
                RetiredExtent::Tree(node, height) => {
                    self.queue_children(arena, node, height, version)
                }
            };
            if has_snapshots {
                let born = NodeHeader::load(arena.memory().words(block)).version;
                let retired = RetiredBlock { block, part: RetiredExtent::Block(units), version };
                if self.snapshots.keep(retired, born) {
                    continue;
                }
            }
            arena.free(block, units);
        }
        arena.publish_chunk_removals();
        freed == budget
    }

    /// Queues a node's children and separators for reclamation. Returns the size of the node's own
    /// block in allocation units.
    fn queue_children(&mut self, arena: &Arena, node: Child, height: u8, version: Version) -> u32 {
        let memory = arena.memory();
        let Some(below) = height.checked_sub(1) else {
            return leaf_size_in_units(NodeHeader::load(memory.words(node.block)));
        };
        let inner = InnerNode::load(memory, node, height);
        let separators = RetiredExtent::Block(inner.separators().size_in_units());
        self.queue.push_front(RetiredBlock { block: node.separators, part: separators, version });
        for child in inner.children() {
            let part = RetiredExtent::Tree(child, below);
            self.queue.push_front(RetiredBlock { block: child.block, part, version });
        }
        inner_node_size_in_units(inner.len(), height)
    }
}
