//! The graph's adjacency lists, and the number of incoming edges of each node.
//!
//! The values are atomics only because `diskann` writes through shared references. There is a
//! single writer, and no search runs concurrently with it.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, PoisonError};

use crate::rows::Rows;

/// Desired minimum number of incoming edges per node. With fewer, a node or a pair of nodes easily
/// becomes unreachable.
pub(super) const MIN_INCOMING: u32 = 3;

pub(super) struct Edges {
    /// One row per node, holding its number of edges followed by space for `max_degree` targets.
    lists: Rows<AtomicU32>,
    incoming: Rows<AtomicU32>,
    pub max_degree: usize,
    /// Nodes whose number of incoming edges has changed and is now below `MIN_INCOMING`.
    weak: Mutex<Vec<u32>>,
}

impl Edges {
    pub fn new(max_degree: usize) -> Edges {
        let lists = Rows::new(1 + max_degree);
        let incoming = Rows::new(1);
        Edges { lists, incoming, max_degree, weak: Mutex::default() }
    }

    pub fn grow_to(&mut self, slot_count: u32) {
        self.lists.grow_to(slot_count);
        self.incoming.grow_to(slot_count);
    }

    pub fn memory_usage(&self) -> usize {
        self.lists.memory_usage() + self.incoming.memory_usage()
    }

    #[inline]
    pub fn out_neighbors(&self, node: u32) -> impl ExactSizeIterator<Item = u32> {
        let row = self.lists.row(node);
        row[1..][..row[0].load(Relaxed) as usize].iter().map(|target| target.load(Relaxed))
    }

    pub fn in_degree(&self, node: u32) -> u32 {
        self.incoming[node].load(Relaxed)
    }

    pub fn replace(&self, node: u32, targets: &[u32]) {
        for target in self.out_neighbors(node) {
            self.count(target, -1);
        }
        self.lists[node].store(0, Relaxed);
        self.append(node, targets);
    }

    pub fn append(&self, node: u32, targets: &[u32]) {
        let row = self.lists.row(node);
        let mut length = row[0].load(Relaxed);
        debug_assert!(length as usize + targets.len() <= self.max_degree);
        for (slot, &target) in row[1 + length as usize..].iter().zip(targets) {
            slot.store(target, Relaxed);
            self.count(target, 1);
            length += 1;
        }
        row[0].store(length, Relaxed);
    }

    pub fn take_weakly_linked_nodes(&self) -> Vec<u32> {
        std::mem::take(&mut self.weak.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn count(&self, target: u32, change: i32) {
        let count = self.in_degree(target).wrapping_add_signed(change);
        self.incoming[target].store(count, Relaxed);
        if count < MIN_INCOMING {
            self.weak.lock().unwrap_or_else(PoisonError::into_inner).push(target);
        }
    }
}
