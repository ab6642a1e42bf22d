//! Implements the traits through which `diskann` accesses a [`Store`]. Vectors are passed to it as
//! node numbers.

use std::convert::Infallible;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use diskann::graph::glue::{
    CopyIds, HybridPredicate, InplaceDeleteStrategy, InsertStrategy, PruneAccessor, PruneStrategy,
    SearchAccessor, SearchStrategy,
};
use diskann::graph::{AdjacencyList, workingset};
use diskann::provider::{
    DataProvider, DefaultContext, Delete, ElementStatus, HasId, NeighborAccessor,
    NeighborAccessorMut, NoopGuard, SetElement,
};
use diskann::{ANNError, ANNResult};
use diskann_vector::DistanceFunction;

use super::store::Store;
use crate::code::QuantizedQuery;

/// Polls a `diskann` future to completion, or returns `None` if it is cancelled. The future never
/// waits for anything, and yields only to allow cancellation.
pub(super) fn poll_to_completion<T>(
    future: impl Future<Output = T>,
    is_cancelled: &dyn Fn() -> bool,
) -> Option<T> {
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => return Some(output),
            Poll::Pending if is_cancelled() => return None,
            Poll::Pending => {}
        }
    }
}

/// Runs a `diskann` operation that modifies the graph. It cannot fail, because `diskann` only
/// propagates errors from the infallible accessors in this file.
pub(super) fn run_graph_update<T>(future: impl Future<Output = ANNResult<T>>) {
    let outcome = poll_to_completion(future, &|| false);
    debug_assert!(matches!(outcome, Some(Ok(_))));
}

async fn pause() {
    let mut has_paused = false;
    let poll = |_: &mut Context<'_>| {
        if std::mem::replace(&mut has_paused, true) { Poll::Ready(()) } else { Poll::Pending }
    };
    std::future::poll_fn(poll).await;
}

impl DataProvider for Store {
    type Context = DefaultContext;
    type InternalId = u32;
    type ExternalId = u32;
    type Error = ANNError;
    type Guard = NoopGuard<u32>;

    fn to_internal_id(&self, _: &DefaultContext, node: &u32) -> ANNResult<u32> {
        Ok(*node)
    }

    fn to_external_id(&self, _: &DefaultContext, node: u32) -> ANNResult<u32> {
        Ok(node)
    }
}

/// Setting an element does nothing, because the quantized vector is stored before `diskann` is
/// called.
impl SetElement<u32> for Store {
    type SetError = ANNError;

    async fn set_element(&self, _: &DefaultContext, node: &u32, _: u32) -> ANNResult<Self::Guard> {
        Ok(NoopGuard::new(*node))
    }
}

/// Deleting an element does nothing, because the node's state is updated before `diskann` is
/// called.
impl Delete for Store {
    async fn delete(&self, _: &DefaultContext, _: &u32) -> ANNResult<()> {
        Ok(())
    }

    async fn release(&self, _: &DefaultContext, _: u32) -> ANNResult<()> {
        Ok(())
    }

    async fn status_by_internal_id(
        &self,
        _: &DefaultContext,
        node: u32,
    ) -> ANNResult<ElementStatus> {
        Ok(if self.is_traversable(node) { ElementStatus::Valid } else { ElementStatus::Deleted })
    }

    async fn status_by_external_id(
        &self,
        context: &DefaultContext,
        node: &u32,
    ) -> ANNResult<ElementStatus> {
        self.status_by_internal_id(context, *node).await
    }
}

/// The target of a graph search: either a node that is being linked, or a client's query vector.
pub(super) trait SearchTarget: Copy + Send + Sync {
    fn distance(self, store: &Store, node: u32) -> f32;
}

impl SearchTarget for u32 {
    #[inline]
    fn distance(self, store: &Store, node: u32) -> f32 {
        // Charge one extra comparison for the CPU cache miss. Unlike the vectors that pruning
        // compares repeatedly, this one has to be loaded from main memory.
        store.record_comparisons(1);
        store.construction_distance(self, node)
    }
}

impl SearchTarget for &QuantizedQuery {
    #[inline]
    fn distance(self, store: &Store, node: u32) -> f32 {
        self.estimate_distance(store.nodes.quantized_vector(node))
    }
}

/// The state of one search.
pub(super) struct GraphTraversal<'a, T> {
    store: &'a Store,
    target: T,
    unvisited: Vec<u32>,
    until_pause: usize,
}

impl<'a, T> GraphTraversal<'a, T> {
    fn new(store: &'a Store, target: T) -> Self {
        let unvisited = Vec::with_capacity(store.edges.max_degree);
        GraphTraversal { store, target, unvisited, until_pause: Self::pause_interval(store) }
    }

    fn pause_interval(store: &Store) -> usize {
        store.nodes.coder.comparisons_per_millisecond() / 2
    }
}

impl<T> HasId for GraphTraversal<'_, T> {
    type Id = u32;
}

impl<T: SearchTarget> SearchAccessor for GraphTraversal<'_, T> {
    async fn starting_points(&self) -> ANNResult<Vec<u32>> {
        Ok(self.store.entries.clone())
    }

    async fn start_point_distances<F>(&mut self, mut found: F) -> ANNResult<()>
    where
        F: FnMut(u32, f32) + Send,
    {
        for &node in &self.store.entries {
            found(node, self.target.distance(self.store, node));
        }
        Ok(())
    }

    /// Returns 0. `diskann` uses this number to enlarge its candidate list for special entry
    /// points, but our entry points are ordinary nodes.
    async fn num_starting_points(&self) -> ANNResult<usize> {
        Ok(0)
    }

    async fn expand_beam<I, P, F>(&mut self, beam: I, mut is_new: P, mut found: F) -> ANNResult<()>
    where
        I: Iterator<Item = u32> + Send,
        P: HybridPredicate<u32> + Send + Sync,
        F: FnMut(u32, f32) + Send,
    {
        let store = self.store;
        self.unvisited.clear();
        for node in beam {
            let targets = store.edges.out_neighbors(node);
            self.unvisited
                .extend(targets.filter(|to| is_new.eval_mut(to) && store.is_traversable(*to)));
        }
        store.nodes.prefetch(&self.unvisited);
        for &node in &self.unvisited {
            found(node, self.target.distance(store, node));
        }
        self.until_pause = self.until_pause.saturating_sub(1 + self.unvisited.len());
        if self.until_pause == 0 {
            self.until_pause = Self::pause_interval(store);
            pause().await;
        }
        Ok(())
    }
}

/// Gives `diskann` access to the edges and distances for pruning and repairing the graph.
#[derive(Clone, Copy)]
pub(super) struct GraphEditor<'a>(pub &'a Store);

impl HasId for GraphEditor<'_> {
    type Id = u32;
}

impl NeighborAccessor for GraphEditor<'_> {
    async fn get_neighbors(&mut self, node: u32, list: &mut AdjacencyList<u32>) -> ANNResult<()> {
        self.0.record_comparisons(3);
        let targets = self.0.edges.out_neighbors(node);
        let length = targets.len();
        let mut slots = list.resize(length);
        slots.iter_mut().zip(targets).for_each(|(slot, target)| *slot = target);
        slots.finish(length);
        Ok(())
    }
}

impl NeighborAccessorMut for GraphEditor<'_> {
    async fn set_neighbors(&mut self, node: u32, targets: &[u32]) -> ANNResult<()> {
        self.0.edges.replace(node, targets);
        Ok(())
    }

    async fn append_vector(&mut self, node: u32, targets: &[u32]) -> ANNResult<()> {
        self.0.edges.append(node, targets);
        Ok(())
    }
}

impl workingset::View<u32> for GraphEditor<'_> {
    type ElementRef<'a> = u32;
    type Element<'a>
        = u32
    where
        Self: 'a;

    fn get(&self, node: u32) -> Option<u32> {
        self.0.is_traversable(node).then_some(node)
    }
}

impl DistanceFunction<u32, u32> for GraphEditor<'_> {
    #[inline]
    fn evaluate_similarity(&self, a: u32, b: u32) -> f32 {
        self.0.construction_distance(a, b)
    }
}

impl PruneAccessor for GraphEditor<'_> {
    type ElementRef<'a> = u32;
    type Neighbors<'a>
        = Self
    where
        Self: 'a;
    type View<'a>
        = Self
    where
        Self: 'a;
    type Distance<'a>
        = Self
    where
        Self: 'a;

    fn neighbors(&mut self) -> Self {
        *self
    }

    async fn fill<I>(&mut self, nodes: I) -> ANNResult<(Self::View<'_>, Self::Distance<'_>)>
    where
        I: ExactSizeIterator<Item = u32> + Clone + Send + Sync,
    {
        nodes.for_each(|node| self.0.nodes.prefetch(&[node]));
        Ok((*self, *self))
    }
}

#[derive(Clone, Copy)]
pub(super) struct DiskAnnStrategy;

impl<'a, T: SearchTarget> SearchStrategy<'a, Store, T> for DiskAnnStrategy {
    type SearchAccessor = GraphTraversal<'a, T>;
    type SearchAccessorError = Infallible;

    fn search_accessor(
        &'a self,
        store: &'a Store,
        _: &'a DefaultContext,
        target: T,
    ) -> Result<GraphTraversal<'a, T>, Infallible> {
        Ok(GraphTraversal::new(store, target))
    }
}

impl PruneStrategy<Store> for DiskAnnStrategy {
    type PruneAccessor<'a> = GraphEditor<'a>;
    type PruneAccessorError = Infallible;

    fn prune_accessor<'a>(
        &'a self,
        store: &'a Store,
        _: &'a DefaultContext,
        _: usize,
    ) -> Result<GraphEditor<'a>, Infallible> {
        Ok(GraphEditor(store))
    }
}

impl<'a> InsertStrategy<'a, Store, u32> for DiskAnnStrategy {
    type SearchAccessor = GraphTraversal<'a, u32>;
    type SearchAccessorError = Infallible;
    type PruneStrategy = DiskAnnStrategy;

    fn insert_search_accessor(
        &'a self,
        store: &'a Store,
        _: &'a DefaultContext,
        node: u32,
    ) -> Result<GraphTraversal<'a, u32>, Infallible> {
        Ok(GraphTraversal::new(store, node))
    }

    fn prune_strategy(&self) -> DiskAnnStrategy {
        DiskAnnStrategy
    }
}

impl InplaceDeleteStrategy<Store> for DiskAnnStrategy {
    type DeleteElement<'a> = u32;
    type DeleteElementGuard = u32;
    type DeleteElementError = Infallible;
    type PruneStrategy = DiskAnnStrategy;
    type DeleteSearchAccessor<'a> = GraphTraversal<'a, u32>;
    type SearchPostProcessor = CopyIds;
    type SearchStrategy = DiskAnnStrategy;

    fn prune_strategy(&self) -> DiskAnnStrategy {
        DiskAnnStrategy
    }

    fn search_strategy(&self) -> DiskAnnStrategy {
        DiskAnnStrategy
    }

    fn search_post_processor(&self) -> CopyIds {
        CopyIds
    }

    async fn get_delete_element<'a>(
        &'a self,
        _: &'a Store,
        _: &'a DefaultContext,
        node: u32,
    ) -> Result<u32, Infallible> {
        Ok(node)
    }
}

#[cfg(test)]
mod tests {
    use super::{pause, poll_to_completion};

    #[test]
    fn a_paused_future_resumes_unless_it_is_cancelled() {
        assert_eq!(poll_to_completion(pause(), &|| false), Some(()));
        assert_eq!(poll_to_completion(pause(), &|| true), None);
    }
}
