//! Everything that `diskann` reads and writes.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use super::edges::Edges;
use crate::code::Coder;
use crate::nodes::Nodes;
use crate::rows::Rows;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Free,
    /// Has a document, but no edges yet.
    Unlinked,
    Linked,
    /// Has lost its document. Searches still pass through it.
    Removed,
    /// Has lost its outgoing edges too. Some edges can still lead to it.
    Detached,
    /// Has the edges of a saved graph, but no code.
    Unclaimed,
}

pub(super) struct Store {
    pub nodes: Nodes,
    pub edges: Edges,
    pub states: Rows<State>,
    /// The nodes at which each search starts.
    pub entries: Vec<u32>,
    /// The cost of the current piece of work, in comparisons.
    spent: AtomicUsize,
}

impl Store {
    pub fn new(coder: Coder, max_degree: usize) -> Store {
        Store {
            nodes: Nodes::new(coder),
            edges: Edges::new(max_degree),
            states: Rows::new(1),
            entries: Vec::new(),
            spent: AtomicUsize::new(0),
        }
    }

    pub fn allocate(&mut self, state: State) -> u32 {
        let node = self.nodes.allocate();
        self.edges.grow_to(node + 1);
        self.states.grow_to(node + 1);
        self.states[node] = state;
        node
    }

    pub fn release(&mut self, node: u32) {
        self.states[node] = State::Free;
        self.nodes.release(node);
    }

    #[inline]
    pub fn is_passable(&self, node: u32) -> bool {
        matches!(self.states[node], State::Linked | State::Removed)
    }

    #[inline]
    pub fn separation(&self, a: u32, b: u32) -> f32 {
        self.spend(1);
        let separation = self.nodes.coder.separation(self.nodes.code(a), self.nodes.code(b));
        // Pruning keeps only one of several equal codes, which would cut off the others.
        // So they count as points on a very short line.
        separation.unwrap_or_else(|| (a.abs_diff(b) as f32).powi(2) * f32::MIN_POSITIVE)
    }

    #[inline]
    pub fn spend(&self, comparisons: usize) {
        self.spent.store(self.spent.load(Relaxed) + comparisons, Relaxed);
    }

    pub fn take_spent(&mut self) -> usize {
        std::mem::take(self.spent.get_mut())
    }
}
