//! Background graph maintenance: linking new nodes, repairing the graph around removed nodes, and
//! the sweep that frees them.

use diskann::graph::InplaceDeleteMethod;
use diskann::provider::DefaultContext;
use roaring::RoaringBitmap;

use super::Graph;
use super::edges::MIN_INCOMING;
use super::library::{DiskAnnStrategy, run_graph_update};
use super::store::GraphNodeState;

/// Number of entry points at which searches start. They are ordinary nodes, sampled evenly from the
/// whole graph.
const ENTRIES: u64 = 64;
/// The number of edges that replace each edge of a removed node.
const REPLACEMENTS: usize = 2;
/// Freeing deleted nodes requires reading every edge, so it starts only once more than
/// `1 / SWEEP_RATIO` of the nodes are waiting to be freed.
const SWEEP_RATIO: u64 = 64;
/// Reclaiming deleted graph nodes is due once there is at least one for every `DEAD_RATIO` live
/// vectors. There must also be at least `FEWEST_DEAD` deleted nodes in total.
const DEAD_RATIO: usize = 16;
const FEWEST_DEAD: usize = 256;
/// A node is relinked if a sweep leaves it with fewer outgoing edges than this.
const MIN_OUTGOING: usize = 4;

/// An incremental pass over the graph that frees a set of deleted nodes, after removing all edges
/// that point to them.
pub(super) struct DeletionSweep {
    doomed: RoaringBitmap,
    next: u32,
    /// Number of nodes in this sweep that were restored from a saved graph but never received a
    /// vector. Searches cannot traverse them.
    pub holes: u64,
}

impl DeletionSweep {
    pub fn for_orphaned_nodes(orphaned_nodes: RoaringBitmap) -> DeletionSweep {
        DeletionSweep { holes: orphaned_nodes.len(), doomed: orphaned_nodes, next: 0 }
    }
}

impl Graph {
    pub fn needs_maintenance(&self) -> bool {
        let has_nodes = !self.unlinked.is_empty() || !self.removed.is_empty();
        self.claims.is_none()
            && (has_nodes || self.sweep.is_some() || self.is_sweep_due() || self.is_abandoned())
    }

    pub fn should_reclaim_memory(&self) -> bool {
        let nodes = self.nodes();
        let dead = nodes.slot_count() as usize - nodes.vector_count();
        nodes.free_slot_count() == 0
            && dead >= FEWEST_DEAD.max(nodes.vector_count() / DEAD_RATIO)
            && self.needs_maintenance()
    }

    pub fn backlog(&self) -> usize {
        (self.unlinked.len() + self.removed.len()) as usize
    }

    pub fn is_lagging(&self) -> bool {
        self.should_reclaim_memory()
            || self.unlinked_node_count() > self.nodes().coder.comparisons_per_millisecond() / 2
    }

    pub fn run_maintenance_step(&mut self) {
        if !self.needs_maintenance() {
            return;
        }
        if self.is_abandoned() {
            let empty = Graph::new(self.nodes().coder, self.options);
            *self = Graph { claims: None, changes: self.changes + 1, ..empty };
            return;
        }
        // Each step function returns whether it found any work to do.
        let steps = [Graph::link_next, Graph::detach_next, Graph::sweep_next];
        self.turn = (self.turn + 1) % steps.len();
        let mut budget = self.nodes().coder.comparisons_per_millisecond();
        for step in steps.into_iter().cycle().skip(self.turn).take(steps.len()) {
            while budget > 0 && step(self) {
                for node in self.store().edges.take_weakly_linked_nodes() {
                    self.strengthen(node);
                }
                budget = budget.saturating_sub(4 + self.store_mut().take_comparison_count());
            }
        }
        self.choose_entry_points();
    }

    pub(super) fn choose_entry_points(&mut self) {
        let count = self.passable.len();
        let wanted = ENTRIES.min(count);
        let entries = (0..wanted).filter_map(|i| self.passable.select((i * count / wanted) as u32));
        self.library.data_provider.entries = entries.collect();
    }

    fn is_abandoned(&self) -> bool {
        self.nodes().vector_count() == 0 && self.nodes().slot_count() > 0
    }

    fn is_sweep_due(&self) -> bool {
        self.detached.len() * SWEEP_RATIO > self.passable.len()
    }

    /// Returns whether all the nodes that a search can traverse are marked as removed. In that case
    /// their edges need no repair, and new nodes are not linked to them.
    fn is_obsolete(&self) -> bool {
        !self.removed.is_empty() && self.removed.len() == self.passable.len()
    }

    /// Returns whether linking must pause until deleted nodes have been freed. A replaced vector
    /// leaves a deleted node behind only if it was linked, so the pause bounds the graph's memory
    /// at any write rate.
    fn is_mostly_deleted(&self) -> bool {
        let nodes = self.nodes();
        let deleted = nodes.slot_count() as usize - nodes.vector_count() - nodes.free_slot_count();
        deleted > FEWEST_DEAD.max(nodes.vector_count())
            && (!self.removed.is_empty() || self.sweep.is_some())
    }

    fn link_next(&mut self) -> bool {
        if self.is_mostly_deleted() {
            return false;
        }
        let Some(node) = self.unlinked.min().filter(|_| !self.is_obsolete()) else { return false };
        self.unlinked.remove(node);
        self.link(node);
        self.passable.insert(node);
        true
    }

    fn link(&mut self, node: u32) {
        if (self.store().entries.len() as u64) < ENTRIES {
            self.choose_entry_points();
        }
        self.store_mut().states[node] = GraphNodeState::Linked;
        run_graph_update(self.library.insert(&DiskAnnStrategy, &DefaultContext, &node, node));
        self.strengthen(node);
        self.changes += 1;
    }

    fn detach_next(&mut self) -> bool {
        let Some(node) = self.removed.min() else { return false };
        let store = &mut self.library.data_provider;
        store.states[node] = GraphNodeState::Detached;
        store.entries.retain(|&entry| entry != node);
        if self.is_obsolete() {
            self.store().edges.replace(node, &[]);
            self.store().record_comparisons(16);
        } else {
            let method = InplaceDeleteMethod::TwoHopAndOneHop;
            run_graph_update(self.library.inplace_delete(
                DiskAnnStrategy,
                &DefaultContext,
                &node,
                REPLACEMENTS,
                method,
            ));
        }
        self.removed.remove(node);
        self.passable.remove(node);
        self.detached.insert(node);
        self.changes += 1;
        true
    }

    fn sweep_next(&mut self) -> bool {
        if self.sweep.is_none() && self.is_sweep_due() {
            let doomed = std::mem::take(&mut self.detached);
            self.sweep = Some(DeletionSweep { doomed, next: 0, holes: 0 });
        }
        let Some(sweep) = &mut self.sweep else { return false };
        let store = &mut self.library.data_provider;
        if sweep.next < store.nodes.slot_count() {
            let node = sweep.next;
            sweep.next += 1;
            self.drop_dead_edges(node);
        } else if let Some(node) = sweep.doomed.max() {
            // Leftover nodes from a saved graph can point to each other. If this node still has
            // incoming edges, it cannot be freed until the next sweep.
            sweep.doomed.remove(node);
            store.edges.replace(node, &[]);
            if store.edges.in_degree(node) == 0 {
                store.release(node);
            } else {
                store.states[node] = GraphNodeState::Detached;
                self.detached.insert(node);
            }
            store.record_comparisons(16);
        } else {
            self.sweep = None;
        }
        true
    }

    fn drop_dead_edges(&mut self, node: u32) {
        let store = self.store();
        let targets = || store.edges.out_neighbors(node);
        if !store.is_traversable(node) || targets().all(|target| store.is_traversable(target)) {
            return;
        }
        if targets().any(|target| store.states[target] == GraphNodeState::Unclaimed) {
            run_graph_update(self.library.consolidate_vector(
                &DiskAnnStrategy,
                &DefaultContext,
                node,
            ));
        } else {
            let alive: Vec<u32> =
                targets().filter(|&target| store.is_traversable(target)).collect();
            store.edges.replace(node, &alive);
            store.record_comparisons(16);
        }
        self.changes += 1;
        let store = self.store();
        if store.states[node] == GraphNodeState::Linked
            && store.edges.out_neighbors(node).len() < MIN_OUTGOING
        {
            self.link(node);
        }
    }

    /// Adds edges to `node` from neighbors that have spare capacity, because pruning can remove all
    /// of a node's incoming edges.
    fn strengthen(&mut self, node: u32) {
        let store = &self.library.data_provider;
        if store.states[node] != GraphNodeState::Linked {
            return;
        }
        let edges = &store.edges;
        for source in edges.out_neighbors(node).take_while(|_| edges.in_degree(node) < MIN_INCOMING)
        {
            store.record_comparisons(2);
            let has_room = edges.out_neighbors(source).len() < edges.max_degree;
            if has_room
                && store.is_traversable(source)
                && edges.out_neighbors(source).all(|to| to != node)
            {
                edges.append(source, &[node]);
            }
        }
        if edges.in_degree(node) == 0 {
            self.orphans.insert(node);
        } else {
            self.orphans.remove(node);
        }
    }
}
