//! Frees the nodes of old versions.
//!
//! ```text
//!  batch 7 replaces a node ─▶ queue: (node, 7) ─▶ readers of versions before 7 have left ─▶ free
//!                                                   │ a snapshot of version 5 needs it
//!                                                   └─▶ kept until the snapshot is dropped
//! ```
//!
//! A node knows the batch that created it. So a snapshot keeps only the nodes that it contains, and
//! does not delay others, however long it lasts.
//!
//! Dropping a range retires whole subtrees. They are taken apart here, a few nodes with each batch.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::header::{Header, Version};
use super::inner::{Child, Inner, inner_units};
use super::leaf::leaf_units;
use super::memory::{Arena, Block};
use super::view::Root;
use crate::reclaim::{collect, defer, pin};

/// Waiting blocks from which on the epoch is advanced, so that memory is reused while it is in the
/// cache.
const MANY_WAITING: usize = 64;

/// Blocks that a batch frees in addition to as many as it retires.
const FREED_AT_LEAST: usize = 4;
/// Batches after which free memory is gathered.
const GATHER_INTERVAL: u64 = 4096;

/// What a version does not contain any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// A block of so many units.
    Block(u32),
    /// A node and all nodes below it. A leaf has height 0.
    Tree(Child, u8),
}

#[derive(Clone, Copy, Debug)]
pub struct Retired {
    block: Block,
    part: Part,
    /// The first version without it.
    version: Version,
}

/// A snapshot and the nodes that only it needs.
struct Held {
    number: u64,
    root: Root,
    kept: Vec<Retired>,
}

/// The snapshots of a tree.
#[derive(Default)]
pub struct Snapshots {
    all: Mutex<All>,
    /// False if `all` has nothing, so that a batch need not lock it.
    is_used: AtomicBool,
}

#[derive(Default)]
struct All {
    held: Vec<Held>,
    last: u64,
    /// Nodes of dropped snapshots.
    released: Vec<Retired>,
}

impl Snapshots {
    fn lock(&self) -> MutexGuard<'_, All> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the nodes of `root`. The caller has loaded it under a guard that it still holds. The
    /// writer frees the first of them after that guard is gone, so it sees this snapshot.
    pub fn hold(&self, root: Root) -> u64 {
        let mut all = self.lock();
        all.last += 1;
        let number = all.last;
        all.held.push(Held { number, root, kept: Vec::new() });
        self.is_used.store(true, Ordering::Release);
        number
    }

    pub fn release(&self, number: u64) {
        let mut all = self.lock();
        if let Some(at) = all.held.iter().position(|held| held.number == number) {
            let mut kept = all.held.swap_remove(at).kept;
            all.released.append(&mut kept);
        }
    }

    pub fn roots(&self) -> Vec<Root> {
        self.lock().held.iter().map(|held| held.root).collect()
    }

    /// Whether there is a snapshot.
    pub fn exist(&self) -> bool {
        !self.lock().held.is_empty()
    }

    /// Takes the nodes of dropped snapshots.
    fn take_released(&self) -> Vec<Retired> {
        if !self.is_used.load(Ordering::Acquire) {
            return Vec::new();
        }
        let mut all = self.lock();
        self.is_used.store(!all.held.is_empty(), Ordering::Release);
        std::mem::take(&mut all.released)
    }

    /// Keeps a retired block, created by batch `born`, if a snapshot contains it.
    fn keep(&self, retired: Retired, born: Version) -> bool {
        let mut all = self.lock();
        let versions = born..retired.version;
        let holder = all.held.iter_mut().find(|held| versions.contains(&held.root.version));
        holder.map(|held| held.kept.push(retired)).is_some()
    }
}

/// Nodes that wait for their last reader.
pub struct Garbage {
    queue: VecDeque<Retired>,
    /// Number of blocks and subtrees retired by the current batch.
    recent: usize,
    /// Number of blocks retired since the epoch was advanced.
    since_advance: usize,
    snapshots: Arc<Snapshots>,
    /// All readers of versions before this one have left.
    passed: Arc<AtomicU64>,
    /// The next value of `passed`.
    awaited: u64,
}

impl Garbage {
    pub fn new() -> Garbage {
        let snapshots = Arc::default();
        let passed = Arc::default();
        Garbage {
            queue: VecDeque::new(),
            recent: 0,
            since_advance: 0,
            snapshots,
            passed,
            awaited: 0,
        }
    }

    pub fn snapshots(&self) -> Arc<Snapshots> {
        Arc::clone(&self.snapshots)
    }

    pub fn retire(&mut self, block: Block, units: u32, version: Version) {
        self.recent += 1;
        self.queue.push_back(Retired { block, part: Part::Block(units), version });
    }

    /// Retires a node of this height and all nodes below it.
    pub fn retire_tree(&mut self, node: Child, height: u8, version: Version) {
        self.recent += 1;
        self.queue.push_back(Retired {
            block: node.block,
            part: Part::Tree(node, height),
            version,
        });
    }

    /// Forgets what was retired for `version`, as it will not be published. Returns the subtrees.
    pub fn revoke(&mut self, version: Version) -> Vec<(Child, u8)> {
        self.recent = 0;
        let kept = self.queue.partition_point(|retired| retired.version < version);
        let tree = |retired: Retired| match retired.part {
            Part::Tree(node, height) => Some((node, height)),
            Part::Block(_) => None,
        };
        self.queue.drain(kept..).filter_map(tree).collect()
    }

    /// Number of retired blocks and subtrees.
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Whether any block that was retired up to `version` is not free yet.
    pub fn has_until(&self, version: Version) -> bool {
        self.queue.front().is_some_and(|retired| retired.version <= version)
    }

    /// Units of all blocks that are not free yet.
    #[cfg(test)]
    pub fn units(&self, arena: &Arena) -> u64 {
        let snapshots = self.snapshots.lock();
        let kept = snapshots.held.iter().flat_map(|held| &held.kept);
        let all = self.queue.iter().chain(&snapshots.released).chain(kept).copied().collect();
        let mut rest = Garbage { queue: all, ..Garbage::new() };
        let mut units = 0;
        while let Some(Retired { part, version, .. }) = rest.queue.pop_front() {
            units += u64::from(match part {
                Part::Block(units) => units,
                Part::Tree(node, height) => rest.take_apart(arena, node, height, version),
            });
        }
        units
    }

    /// Frees more blocks than the current batch retired. Called after `version` was published.
    pub fn after_publish(&mut self, arena: &mut Arena, version: Version) {
        let retired = std::mem::take(&mut self.recent);
        self.since_advance += retired;
        self.collect(arena, version, FREED_AT_LEAST + retired);
        if version.0.is_multiple_of(GATHER_INTERVAL) {
            arena.release_recent();
        }
    }

    /// Frees up to `budget` blocks. `version` is the published one. Returns whether the budget was
    /// used up, so that more blocks may be left.
    pub fn collect(&mut self, arena: &mut Arena, version: Version, budget: usize) -> bool {
        let passed = self.passed.load(Ordering::Acquire);
        if passed >= self.awaited && !self.queue.is_empty() {
            self.awaited = version.0;
            let noted = Arc::clone(&self.passed);
            let version = version.0;
            // Any thread may run this, even after that of a later version. If `passed` fell below
            // `awaited`, nothing would raise it again.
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
            let Some(Retired { block, part, version }) = self.queue.front().copied() else { break };
            if version.0 > passed {
                break;
            }
            self.queue.pop_front();
            freed += 1;
            let units = match part {
                Part::Block(units) => units,
                Part::Tree(node, height) => self.take_apart(arena, node, height, version),
            };
            if has_snapshots {
                let born = Header::load(arena.memory().words(block)).version;
                let retired = Retired { block, part: Part::Block(units), version };
                if self.snapshots.keep(retired, born) {
                    continue;
                }
            }
            arena.free(block, units);
        }
        arena.publish_removed();
        freed == budget
    }

    /// Queues what belongs to a node, except its own block. Returns the units of that.
    fn take_apart(&mut self, arena: &Arena, node: Child, height: u8, version: Version) -> u32 {
        let memory = arena.memory();
        let Some(below) = height.checked_sub(1) else {
            return leaf_units(Header::load(memory.words(node.block)));
        };
        let inner = Inner::load(memory, node, height);
        let separators = Part::Block(inner.separators().units());
        self.queue.push_front(Retired { block: node.separators, part: separators, version });
        for child in inner.children() {
            let part = Part::Tree(child, below);
            self.queue.push_front(Retired { block: child.block, part, version });
        }
        inner_units(inner.len(), height)
    }
}
