//! Saves the graph's edges, and reattaches them to the same vectors after a restart.
//!
//! The format is little-endian. It starts with the node count (4 bytes). Each node then has its
//! fingerprint (8 bytes), its edge count (1 byte) and its edge targets (4 bytes each). An 8-byte
//! checksum comes last, and its seed covers the format version and the index configuration.

use std::io::{self, Write};

use roaring::RoaringBitmap;
use xxhash_rust::xxh3::{Xxh3, xxh3_64, xxh3_64_with_seed};

use super::Graph;
use super::store::GraphNodeState;
use super::work::DeletionSweep;

const VERSION: usize = 1;
const MIN_NODE_BYTES: usize = 9;

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*first)
}

impl Graph {
    pub fn save(&self, output: &mut dyn Write) -> io::Result<()> {
        let store = self.store();
        let mut count = 0u32;
        // Renumber the nodes that are saved, so that their numbers are contiguous.
        let numbers: Vec<Option<u32>> = (0..store.nodes.slot_count())
            .map(|node| {
                (store.is_traversable(node) || store.states[node] == GraphNodeState::Unclaimed)
                    .then(|| {
                        count += 1;
                        count - 1
                    })
            })
            .collect();
        let mut checksum = Xxh3::with_seed(self.seed());
        let mut write = |bytes: &[u8]| {
            checksum.update(bytes);
            output.write_all(bytes)
        };
        write(&count.to_le_bytes())?;
        let mut targets = Vec::new();
        for node in (0..store.nodes.slot_count()).filter(|&node| numbers[node as usize].is_some()) {
            let saved =
                store.edges.out_neighbors(node).filter_map(|target| numbers[target as usize]);
            targets.splice(.., saved.map(u32::to_le_bytes));
            write(&store.nodes.fingerprints[node].to_le_bytes())?;
            write(&[targets.len() as u8])?;
            write(targets.as_flattened())?;
        }
        output.write_all(&checksum.digest().to_le_bytes())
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
        let start = claims.partition_point(|claim| claim.0 < fingerprint);
        let equal = claims[start..].iter().take_while(|claim| claim.0 == fingerprint);
        equal
            .map(|claim| claim.1)
            .find(|&node| self.store().states[node] == GraphNodeState::Unclaimed)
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
