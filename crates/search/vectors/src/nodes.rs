//! Stores quantized vectors in numbered slots, called nodes, and tracks which document owns each.

use roaring::RoaringBitmap;

use crate::code::{QuantizedVector, Quantizer};
use crate::rows::Rows;

const CACHE_LINE: usize = 64;

/// An optional node or document number, packed into four bytes.
#[derive(Clone, Copy, Default)]
struct Link(u32);

impl Link {
    fn to(number: u32) -> Link {
        Link(number + 1)
    }

    fn get(self) -> Option<u32> {
        self.0.checked_sub(1)
    }
}

#[derive(Clone, Copy, Default)]
struct Owner {
    document: Link,
    /// The next node of the same document.
    next: Link,
}

pub(crate) struct Nodes {
    pub coder: Quantizer,
    codes: Rows<i8>,
    owners: Rows<Owner>,
    pub fingerprints: Rows<u64>,
    /// The first node of each document.
    firsts: Rows<Link>,
    free: RoaringBitmap,
    vectors: usize,
    documents: usize,
}

impl Nodes {
    pub fn new(quantizer: Quantizer) -> Nodes {
        Nodes {
            coder: quantizer,
            codes: Rows::new(quantizer.row_width()),
            owners: Rows::new(1),
            fingerprints: Rows::new(1),
            firsts: Rows::new(1),
            free: RoaringBitmap::new(),
            vectors: 0,
            documents: 0,
        }
    }

    /// Returns the number of allocated nodes, including those that no document owns.
    pub fn slot_count(&self) -> u32 {
        self.owners.len()
    }

    pub fn vector_count(&self) -> usize {
        self.vectors
    }

    pub fn document_count(&self) -> usize {
        self.documents
    }

    pub fn memory_usage(&self) -> usize {
        let tables = self.owners.memory_usage()
            + self.fingerprints.memory_usage()
            + self.firsts.memory_usage();
        self.codes.memory_usage() + tables + self.slot_count() as usize / 8
    }

    pub fn free_slot_count(&self) -> usize {
        self.free.len() as usize
    }

    pub fn allocate(&mut self) -> u32 {
        if let Some(node) = self.free.min() {
            self.free.remove(node);
            return node;
        }
        let node = self.slot_count();
        self.codes.grow_to(node + 1);
        self.owners.grow_to(node + 1);
        self.fingerprints.grow_to(node + 1);
        node
    }

    pub fn release(&mut self, node: u32) {
        self.free.insert(node);
    }

    /// Assigns `node` to `document`, and returns the buffer into which the caller must write the
    /// node's quantized vector.
    pub fn assign_to_document(&mut self, node: u32, document: u32) -> &mut [i8] {
        self.firsts.grow_to(document + 1);
        let next = std::mem::replace(&mut self.firsts[document], Link::to(node));
        self.owners[node] = Owner { document: Link::to(document), next };
        self.vectors += 1;
        self.documents += usize::from(next.get().is_none());
        self.codes.row_mut(node)
    }

    pub fn quantized_bytes(&self, node: u32) -> impl Iterator<Item = u8> {
        self.codes.row(node).iter().map(|byte| *byte as u8)
    }

    /// Detaches all nodes from `document` and returns them. Their quantized vectors are left
    /// intact.
    pub fn detach_document(&mut self, document: u32) -> Vec<u32> {
        let nodes: Vec<u32> = self.document_nodes(document).collect();
        for &node in &nodes {
            self.owners[node] = Owner::default();
        }
        if !nodes.is_empty() {
            self.firsts[document] = Link::default();
            self.vectors -= nodes.len();
            self.documents -= 1;
        }
        nodes
    }

    pub fn document_nodes(&self, document: u32) -> impl Iterator<Item = u32> {
        let first = if document < self.firsts.len() { self.firsts[document].get() } else { None };
        std::iter::successors(first, |&node| self.owners[node].next.get())
    }

    #[inline]
    pub fn document(&self, node: u32) -> Option<u32> {
        self.owners[node].document.get()
    }

    /// Returns whether `node` is the last in its document's list, which is true for exactly one
    /// node per document.
    pub fn is_last_node_in_document(&self, node: u32) -> bool {
        self.owners[node].next.get().is_none()
    }

    #[inline]
    pub fn quantized_vector(&self, node: u32) -> QuantizedVector<'_> {
        QuantizedVector::read(self.codes.row(node))
    }

    /// Prefetches the quantized vectors of `nodes` by reading one byte per cache line, so that the
    /// cache misses overlap. A real prefetch instruction would require `unsafe`.
    #[inline]
    pub fn prefetch(&self, nodes: &[u32]) {
        let mut sum = 0;
        for &node in nodes {
            let row = self.codes.row(node);
            let mut at = 0;
            while at < row.len() {
                sum ^= row[at];
                at += CACHE_LINE;
            }
            sum ^= row[row.len() - 1];
        }
        std::hint::black_box(sum);
    }
}
