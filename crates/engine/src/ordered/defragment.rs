//! Defragments the memory of a tree.
//!
//! Memory is released one chunk at a time, so a few surviving nodes can keep a mostly empty chunk
//! allocated. Defragmentation marks such chunks as *draining*, which excludes them from allocation,
//! and moves their nodes elsewhere.
//!
//! ```text
//!  before    ▓░░▓░░░ ▓▓░▓▓░▓ ▓░▓▓▓░▓    a dropped snapshot or removed keys have left gaps
//!  drained   ░░░▓░░░ ▓▓▓▓▓░▓ ▓░▓▓▓░▓    no new node goes to the first chunk
//!  after             ▓▓▓▓▓▓▓ ▓░▓▓▓░▓    the first chunk is released once it is empty
//! ```
//!
//! Moving a node is an ordinary copy-on-write change: a batch copies the node and publishes a new
//! root. The traversal is spread over many short batches, so that writers are blocked only briefly.
//!
//! # Invariants
//! * Unless another batch modifies the tree, each run either frees at least one chunk or is the
//!   final run.

use super::Tree;
use super::header::{NodeHeader, Version};
use super::inner::{Child, InnerNode, inner_node_size_in_units};
use super::leaf::leaf_size_in_units;
use super::memory::{BlockAddress, MAX_CHUNK_UNITS, PoolKind};
use super::writer::Writer;

/// Free space up to this many allocation units never triggers defragmentation. The value is two
/// chunks, because one chunk of leaves and one chunk of inner nodes are still being filled.
const NEGLIGIBLE: u64 = 2 * MAX_CHUNK_UNITS as u64;
/// Defragmentation pauses while more than this many nodes await reclamation, because every move
/// adds to that backlog.
const MANY_WAITING: usize = 1 << 14;

/// The progress of incremental defragmentation. Each run drains a set of chunks in one or more
/// traversals of the tree.
#[derive(Default)]
pub struct DefragmentationState {
    /// The rank of the entry at which the next defragmentation step resumes.
    next: u32,
    /// The tree version at the end of the previous traversal. The next traversal waits until all
    /// nodes retired up to this version have been freed.
    walked: Option<Version>,
    /// The published version after the previous step, used to detect whether another batch has
    /// modified the tree since.
    published: Option<Version>,
    /// A threshold for the number of free allocation units in the tree. If more are free, the
    /// previous run failed to release a chunk, so defragmentation does not run again. Reset to
    /// `None` when a write modifies the tree.
    limit: Option<u64>,
}

/// The traversal state of a single defragmentation step.
struct Walk {
    /// The rank of the entry at which this step begins. Earlier steps have visited the preceding
    /// entries.
    from: u32,
    /// The rank of the entry that the traversal has reached.
    at: u32,
    /// Number of nodes that may still be copied or searched.
    budget: usize,
}

impl Walk {
    /// Returns whether the step should stop. Every step visits at least one leaf, which guarantees
    /// progress.
    fn is_over(&self) -> bool {
        self.budget == 0 && self.at > self.from
    }
}

impl Tree {
    /// Performs one step of background defragmentation, moving up to roughly `max_nodes` nodes if
    /// free memory exceeds `max_free_percent` percent of the memory in use. Returns whether it
    /// should be called again soon.
    pub fn defragment(&self, max_nodes: usize, max_free_percent: u64) -> bool {
        // A snapshot would retain the original nodes, so moving them would only increase memory
        // usage.
        if self.snapshots.has_live_snapshots() {
            return false;
        }
        let mut batch = self.begin_batch();
        let has_more = batch.writer.defragment(max_nodes, max_free_percent);
        batch.commit();
        has_more
    }
}

impl Writer {
    fn defragment(&mut self, budget: usize, tolerated: u64) -> bool {
        let published = Some(self.published.0.version);
        if self.gathering.published != published {
            self.gathering.published = published;
            self.gathering.limit = None;
        }
        let Some(top) = self.root.top else { return false };
        if self.garbage.len() > MANY_WAITING {
            return self.arena.is_draining();
        }
        if !self.arena.is_draining() && !self.start_draining(tolerated) {
            return false;
        }
        let DefragmentationState { next, walked, .. } = self.gathering;
        if next == 0 && walked.is_some_and(|last| self.garbage.has_garbage_up_to(last)) {
            return true;
        }
        let mut walk = Walk { from: next, at: 0, budget };
        let moved = self.move_nodes(top, self.root.height, &mut walk);
        if moved != top {
            self.root.top = Some(moved);
            self.gathering.published = Some(self.root.version);
        }
        if walk.at < top.entries {
            self.gathering.next = walk.at;
        } else {
            // Prepare another traversal in case some draining chunks are still not empty. This
            // traversal may have missed leaves, because other batches can shift leaves into the
            // range that it had already visited.
            self.gathering.next = 0;
            self.gathering.walked = Some(self.root.version);
        }
        true
    }

    /// Selects chunks to drain if free memory exceeds the tolerated share. Returns whether any were
    /// selected.
    fn start_draining(&mut self, tolerated: u64) -> bool {
        let is_exact = self.garbage.len() == 0;
        // Retired nodes still count as used memory. As long as the tree is not modified, they will
        // be freed soon, so wait until then to get an exact measure of free memory.
        if self.gathering.limit.is_some() && !is_exact {
            return false;
        }
        let (used, free) = self.arena.used_and_free_units();
        let is_tolerated = free <= used * tolerated / 100 + NEGLIGIBLE;
        if is_tolerated || self.gathering.limit.is_some_and(|limit| free > limit) {
            return false;
        }
        self.gathering.limit =
            Some(if is_exact { free - u64::from(MAX_CHUNK_UNITS) } else { u64::MAX });
        self.gathering.next = 0;
        // Exclude the chunk that holds the root descriptor. No node points to that block, so the
        // traversal would never move it.
        self.arena.drain_sparse_chunks(self.published.1);
        self.arena.is_draining()
    }

    /// Moves the nodes of a subtree out of the chunks that are being drained. Returns the subtree's
    /// new root.
    fn move_nodes(&mut self, mut node: Child, height: u8, walk: &mut Walk) -> Child {
        let Some(below) = height.checked_sub(1) else {
            walk.at += node.entries;
            if self.arena.is_in_draining_chunk(node.block) {
                walk.budget = walk.budget.saturating_sub(1);
                let units =
                    leaf_size_in_units(NodeHeader::load(self.arena.memory().words(node.block)));
                node.block = self.move_block(PoolKind::Leaves, node.block, units);
            }
            return node;
        };
        walk.budget = walk.budget.saturating_sub(1);
        for at in 0..node.size as usize {
            if walk.is_over() {
                break;
            }
            let child = InnerNode::load(self.arena.memory(), node, height).child(at);
            if walk.at + child.entries <= walk.from {
                walk.at += child.entries;
                continue;
            }
            let moved = self.move_nodes(child, below, walk);
            if moved != child {
                node = self.make_inner_node_writable(node, height);
                InnerNode::load(self.arena.memory(), node, height).set_child(at, moved);
            }
        }
        if self.arena.is_in_draining_chunk(node.block) {
            let units = inner_node_size_in_units(node.size as usize, height);
            node.block = self.move_block(PoolKind::Inner, node.block, units);
        }
        if self.arena.is_in_draining_chunk(node.separators) {
            let units =
                InnerNode::load(self.arena.memory(), node, height).separators().size_in_units();
            node.separators = self.move_block(PoolKind::Inner, node.separators, units);
        }
        node
    }

    /// Copies a published block and queues the original for reclamation.
    fn move_block(&mut self, pool: PoolKind, old: BlockAddress, units: u32) -> BlockAddress {
        let version = self.root.version;
        let new = self.arena.duplicate(pool, old, units);
        let words = self.arena.memory().words(new);
        NodeHeader { version, ..NodeHeader::load(words) }.store(words);
        self.garbage.retire(old, units, version);
        new
    }
}
