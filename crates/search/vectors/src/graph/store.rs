//! The nodes, edges and node states that `diskann` operates on.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::edges::Edges;
use crate::code::Quantizer;
use crate::nodes::Nodes;
use crate::rows::Rows;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum GraphNodeState {
    #[default]
    Free,
    /// The node belongs to a document, but has no edges yet.
    Unlinked,
    Linked,
    /// The node's vector was deleted, but searches still traverse its edges.
    Removed,
    /// The node's vector and outgoing edges were deleted, but some edges may still point to it.
    Detached,
    /// The node has edges from a saved graph, but its vector has not been loaded.
    Unclaimed,
}

pub(super) struct Store {
    pub nodes: Nodes,
    pub edges: Edges,
    pub states: Rows<GraphNodeState>,
    /// The nodes at which each search starts.
    pub entries: Vec<u32>,
    /// The cost of the current maintenance step so far, measured in vector comparisons.
    spent: AtomicUsize,
}

impl Store {
    pub fn new(quantizer: Quantizer, max_degree: usize) -> Store {
        Store {
            nodes: Nodes::new(quantizer),
            edges: Edges::new(max_degree),
            states: Rows::new(1),
            entries: Vec::new(),
            spent: AtomicUsize::new(0),
        }
    }

    pub fn allocate(&mut self, state: GraphNodeState) -> u32 {
        let node = self.nodes.allocate();
        self.edges.grow_to(node + 1);
        self.states.grow_to(node + 1);
        self.states[node] = state;
        node
    }

    pub fn release(&mut self, node: u32) {
        self.states[node] = GraphNodeState::Free;
        self.nodes.release(node);
    }

    #[inline]
    pub fn is_traversable(&self, node: u32) -> bool {
        matches!(self.states[node], GraphNodeState::Linked | GraphNodeState::Removed)
    }

    #[inline]
    pub fn construction_distance(&self, a: u32, b: u32) -> f32 {
        self.record_comparisons(1);
        let separation = self
            .nodes
            .coder
            .construction_distance(self.nodes.quantized_vector(a), self.nodes.quantized_vector(b));
        // Give identical vectors a tiny artificial distance based on their node numbers. With a
        // distance of zero, pruning would keep only one of them and disconnect the rest.
        separation.unwrap_or_else(|| (a.abs_diff(b) as f32).powi(2) * f32::MIN_POSITIVE)
    }

    #[inline]
    pub fn record_comparisons(&self, comparisons: usize) {
        self.spent.store(self.spent.load(Relaxed) + comparisons, Relaxed);
    }

    pub fn take_comparison_count(&mut self) -> usize {
        std::mem::take(self.spent.get_mut())
    }
}
