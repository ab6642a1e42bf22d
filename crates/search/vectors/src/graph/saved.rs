//! Saves the graph's edges, and reattaches them to the same vectors after a restart.
//!
//! The format is little-endian. It starts with the node count (4 bytes). Each node then has its
//! fingerprint (8 bytes), its edge count (1 byte) and its edge targets (4 bytes each). An 8-byte
//! checksum comes last, and its seed covers the format version and the index configuration.

use roaring::RoaringBitmap;
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_64_with_seed};

use super::Graph;
use super::store::GraphNodeState;
use super::work::DeletionSweep;

const VERSION: usize = 1;
const MIN_NODE_BYTES: usize = 9;
/// Number of nodes that one step of a serialization visits.
const NODES_PER_STEP: usize = 1024;

/// The progress of a graph that is being serialized in steps, between which vectors may be added
/// and removed.
pub struct GraphSerializer {
    /// The number of each node in the output, where the saved nodes are numbered contiguously.
    numbers: Vec<Option<u32>>,
    next: usize,
    /// The graph's change count when the serialization began.
    changes: u64,
    checksum: Xxh3,
}

/// The outcome of one step of serializing a graph.
pub enum SerializationStep {
    /// More output follows. The serializer must be passed to the next step.
    Partial(Box<GraphSerializer>),
    /// The output is complete.
    Complete,
    /// The edges have changed since the first step, so the output must be discarded.
    Invalidated,
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

impl Graph {
    fn begin_saving(&self, output: &mut Vec<u8>) -> Box<GraphSerializer> {
        let store = self.store();
        let mut count = 0u32;
        let numbers: Vec<Option<u32>> = (0..store.nodes.slot_count())
            .map(|node| {
                (store.is_traversable(node) || store.states[node] == GraphNodeState::Unclaimed)
                    .then(|| {
                        count += 1;
                        count - 1
                    })
            })
            .collect();
        output.extend(count.to_le_bytes());
        let checksum = Xxh3::with_seed(self.seed());
        Box::new(GraphSerializer { numbers, next: 0, changes: self.changes, checksum })
    }

    pub fn save_step(
        &self,
        progress: Option<Box<GraphSerializer>>,
        output: &mut Vec<u8>,
    ) -> SerializationStep {
        let store = self.store();
        let start = output.len();
        let mut progress = progress.unwrap_or_else(|| self.begin_saving(output));
        let slots = progress.numbers.len();
        if progress.changes != self.changes || slots > store.nodes.slot_count() as usize {
            return SerializationStep::Invalidated;
        }
        let end = slots.min(progress.next + NODES_PER_STEP);
        let number = |node: u32| progress.numbers.get(node as usize).copied().flatten();
        let mut targets: Vec<[u8; 4]> = Vec::new();
        for node in (progress.next as u32..end as u32).filter(|&node| number(node).is_some()) {
            targets.clear();
            targets
                .extend(store.edges.out_neighbors(node).filter_map(number).map(u32::to_le_bytes));
            output.extend(store.nodes.fingerprints[node].to_le_bytes());
            output.push(targets.len() as u8);
            output.extend_from_slice(targets.as_flattened());
        }
        progress.next = end;
        progress.checksum.update(&output[start..]);
        if end < slots {
            return SerializationStep::Partial(progress);
        }
        output.extend(progress.checksum.digest().to_le_bytes());
        SerializationStep::Complete
    }

    /// Loads saved nodes into an empty graph. Each node is matched with its vector when that vector
    /// is added again. Returns `None` if the data is invalid, in which case the graph must be
    /// discarded.
    pub fn load(&mut self, saved: &[u8]) -> Option<()> {
        let (mut bytes, checksum) = saved.split_last_chunk()?;
        if *checksum != self.checksum(bytes) {
            return None;
        }
        let count = u32::from_le_bytes(take(&mut bytes)?);
        if count as usize > bytes.len() / MIN_NODE_BYTES {
            return None;
        }
        let store = self.store_mut();
        store.edges.grow_to(count);
        let mut claims = Vec::with_capacity(count as usize);
        let mut last_source = vec![u32::MAX; count as usize];
        for _ in 0..count {
            let node = store.allocate(GraphNodeState::Unclaimed);
            let fingerprint = u64::from_le_bytes(take(&mut bytes)?);
            store.nodes.fingerprints[node] = fingerprint;
            claims.push((fingerprint, node));
            let [degree] = take(&mut bytes)?;
            if usize::from(degree) > store.edges.max_degree {
                return None;
            }
            for _ in 0..degree {
                let target = u32::from_le_bytes(take(&mut bytes)?);
                let previous = std::mem::replace(last_source.get_mut(target as usize)?, node);
                if target == node || previous == node {
                    return None;
                }
                store.edges.append(node, &[target]);
            }
        }
        store.edges.take_weakly_linked_nodes();
        claims.sort_unstable();
        self.claims = Some(claims);
        bytes.is_empty().then_some(())
    }

    pub(super) fn find_saved_node(&self, fingerprint: u64) -> Option<u32> {
        let claims = self.claims.as_ref()?;
        // Nodes with equal fingerprints are claimed in order, so a binary search can skip the
        // claimed ones, however many collisions a client has crafted.
        let is_unclaimed = |node: u32| self.store().states[node] == GraphNodeState::Unclaimed;
        let first = claims.partition_point(|&(saved, node)| {
            saved < fingerprint || saved == fingerprint && !is_unclaimed(node)
        });
        let &(saved, node) = claims.get(first)?;
        (saved == fingerprint && is_unclaimed(node)).then_some(node)
    }

    pub fn finish_loading(&mut self) {
        let Some(claims) = self.claims.take() else { return };
        let saved = 0..claims.len() as u32;
        let store = &self.library.data_provider;
        let unclaimed: RoaringBitmap =
            saved.clone().filter(|&node| store.states[node] == GraphNodeState::Unclaimed).collect();
        if unclaimed.len() > self.passable.len() {
            return self.forget_edges(saved);
        }
        let is_linked = |&node: &u32| store.states[node] == GraphNodeState::Linked;
        self.orphans =
            saved.filter(is_linked).filter(|&node| store.edges.in_degree(node) == 0).collect();
        self.sweep = (!unclaimed.is_empty()).then(|| DeletionSweep::for_orphaned_nodes(unclaimed));
        self.choose_entry_points();
    }

    /// Discards all edges of the saved graph. If most of its nodes no longer exist, linking the
    /// remaining nodes from scratch costs no more than repairing their edges, and gives a better
    /// graph.
    fn forget_edges(&mut self, saved: std::ops::Range<u32>) {
        let store = &mut self.library.data_provider;
        store.edges = super::edges::Edges::new(store.edges.max_degree);
        store.edges.grow_to(store.nodes.slot_count());
        for node in saved {
            if store.states[node] == GraphNodeState::Linked {
                store.states[node] = GraphNodeState::Unlinked;
                self.unlinked.insert(node);
            } else {
                store.release(node);
            }
        }
        self.passable.clear();
        self.removed.clear();
        self.changes += 1;
    }

    pub(crate) fn checksum(&self, bytes: &[u8]) -> [u8; 8] {
        xxh3_64_with_seed(bytes, self.seed()).to_le_bytes()
    }

    fn seed(&self) -> u64 {
        let coder = self.nodes().coder;
        let shape =
            [VERSION, coder.dimensions, coder.metric as usize, self.store().edges.max_degree];
        xxh3_64(shape.map(|number| (number as u64).to_le_bytes()).as_flattened())
    }
}
