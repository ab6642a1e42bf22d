//! A Vamana proximity graph over the quantized vectors. The `diskann` crate provides the algorithms
//! for searching, linking, pruning and repairing it.
//!
//! This file manages the lifecycle of a node, which [`GraphNodeState`] describes. Changing edges is
//! slow, so adding or removing a vector only queues background work. A new node starts unlinked,
//! and searches scan it directly until it has edges. A removed node remains traversable until the
//! graph has been repaired around it, and its slot is reused only when no edge points to it.

mod edges;
mod library;
mod saved;
mod search;
mod store;
mod work;

use diskann::graph::DiskANNIndex;
use diskann::graph::config::{Builder, MaxDegree, PruneKind};
use roaring::RoaringBitmap;

use crate::GraphOptions;
use crate::code::Quantizer;
use crate::nodes::Nodes;
pub use saved::{GraphSerializer, SerializationStep};
use store::{GraphNodeState, Store};
use work::DeletionSweep;

pub(crate) struct Graph {
    library: DiskANNIndex<Store>,
    options: GraphOptions,
    /// The nodes that searches can traverse: linked nodes, and removed nodes that still have their
    /// edges.
    passable: RoaringBitmap,
    unlinked: RoaringBitmap,
    removed: RoaringBitmap,
    /// The detached nodes that are waiting to be freed by the next sweep.
    detached: RoaringBitmap,
    /// Linked nodes that have no incoming edge, and that every search must therefore scan directly.
    orphans: RoaringBitmap,
    sweep: Option<DeletionSweep>,
    /// The sorted `(fingerprint, node)` pairs of the saved graph. `None` once loading has finished.
    claims: Option<Vec<(u64, u32)>>,
    changes: u64,
    /// A counter that advances with each maintenance step, so that the different kinds of
    /// maintenance take turns running first.
    turn: usize,
}

impl Graph {
    pub fn new(quantizer: Quantizer, options: GraphOptions) -> Graph {
        // HNSW allows 2 * M edges per node. Here, an adjacency list may grow slightly beyond that
        // limit, and is then pruned to fewer than 2 * M edges.
        let m = options.m.clamp(8, 64);
        let pruned_degree = 2 * m - m / 2;
        let max_degree = 2 * m + m / 4;
        // Keep the candidate list short, because build time grows in proportion to it while recall
        // barely improves.
        let list = (options.ef_construction / 3).clamp(max_degree.max(32), 400);
        let kind = PruneKind::TriangleInequality;
        let config = Builder::new(pruned_degree, MaxDegree::new(max_degree), list, kind)
            .build()
            .expect("the degrees and the list are clamped to valid values");
        Graph {
            library: DiskANNIndex::new(config, Store::new(quantizer, max_degree), None),
            options,
            passable: RoaringBitmap::new(),
            unlinked: RoaringBitmap::new(),
            removed: RoaringBitmap::new(),
            detached: RoaringBitmap::new(),
            orphans: RoaringBitmap::new(),
            sweep: None,
            claims: Some(Vec::new()),
            changes: 0,
            turn: 0,
        }
    }

    pub fn nodes(&self) -> &Nodes {
        &self.store().nodes
    }

    pub fn nodes_mut(&mut self) -> &mut Nodes {
        &mut self.store_mut().nodes
    }

    pub fn unlinked_node_count(&self) -> usize {
        self.unlinked.len() as usize
    }

    pub fn change_count(&self) -> u64 {
        self.changes
    }

    /// Returns the memory used by the graph structure in bytes, excluding the quantized vectors.
    pub fn memory_usage(&self) -> usize {
        let store = self.store();
        let claims = self.claims.as_deref().map_or(0, size_of_val);
        let bitmaps = store.nodes.slot_count() as usize / 2;
        store.edges.memory_usage() + store.states.memory_usage() + claims + bitmaps
    }

    /// Returns the node for a new vector, reusing the saved node with the same fingerprint if there
    /// is one. The caller must store the quantized vector.
    pub fn add(&mut self, fingerprint: u64) -> u32 {
        if let Some(node) = self.find_saved_node(fingerprint) {
            self.store_mut().states[node] = GraphNodeState::Linked;
            self.passable.insert(node);
            return node;
        }
        let node = self.store_mut().allocate(GraphNodeState::Unlinked);
        self.unlinked.insert(node);
        node
    }

    pub fn remove(&mut self, node: u32) {
        if self.unlinked.remove(node) {
            self.store_mut().release(node);
        } else {
            self.store_mut().states[node] = GraphNodeState::Removed;
            self.removed.insert(node);
            self.orphans.remove(node);
        }
    }

    fn store(&self) -> &Store {
        &self.library.data_provider
    }

    fn store_mut(&mut self) -> &mut Store {
        &mut self.library.data_provider
    }
}

#[cfg(test)]
impl Graph {
    /// Asserts that the node states, bitmaps and incoming edge counts are consistent.
    pub fn assert_invariants(&self) {
        let store = self.store();
        let mut incoming = vec![0; store.nodes.slot_count() as usize];
        for node in 0..store.nodes.slot_count() {
            let targets: RoaringBitmap = store.edges.out_neighbors(node).collect();
            assert_eq!(targets.len() as usize, store.edges.out_neighbors(node).len());
            assert!(!targets.contains(node));
            targets.iter().for_each(|target| incoming[target as usize] += 1);
        }
        for node in 0..store.nodes.slot_count() {
            let state = store.states[node];
            let incoming = incoming[node as usize];
            assert_eq!(store.edges.in_degree(node), incoming);
            assert_eq!(self.passable.contains(node), store.is_traversable(node));
            assert_eq!(self.unlinked.contains(node), state == GraphNodeState::Unlinked);
            assert_eq!(self.removed.contains(node), state == GraphNodeState::Removed);
            assert_eq!(
                self.orphans.contains(node),
                state == GraphNodeState::Linked && incoming == 0
            );
            let has_document = store.nodes.document(node).is_some();
            assert_eq!(
                has_document,
                matches!(state, GraphNodeState::Linked | GraphNodeState::Unlinked)
            );
            if matches!(state, GraphNodeState::Free | GraphNodeState::Unlinked) {
                assert_eq!((incoming, store.edges.out_neighbors(node).len()), (0, 0));
            }
        }
        assert!(store.entries.iter().all(|&node| store.is_traversable(node)));
    }

    /// Returns the number of linked nodes that cannot be reached from the first entry point.
    pub fn unreachable_node_count(&self) -> u64 {
        let mut unseen = self.passable.clone();
        let mut stack = self.store().entries[..1].to_vec();
        while let Some(node) = stack.pop() {
            if unseen.remove(node) {
                stack.extend(self.store().edges.out_neighbors(node));
            }
        }
        (unseen - &self.removed).len()
    }
}
