//! Assembles a whole document from a single scan of its nodes, which is faster than looking up each
//! node.

use std::ops::Range;

use super::node::{NodeNumber, require_well_formed};
use super::{DocumentCounters, JsonNodeSource, JsonWorkMeter, MalformedNode, Tree};
use crate::elements::{CollectionId, CollectionPart, ElementRef};

pub struct DocumentAssembler {
    totals: DocumentCounters,
    bytes: Vec<u8>,
    /// Each node's [sort key](NodeNumber::sort_key) and its range within `bytes`.
    pub(super) places: Vec<(u64, Range<usize>)>,
}

impl DocumentAssembler {
    /// Returns the key range that holds the nodes needed by
    /// [`assemble_json`](DocumentAssembler::assemble_json).
    pub fn text_key_range(id: CollectionId) -> Range<Vec<u8>> {
        id.element_key(CollectionPart::Nodes, &[])
            ..id.element_key(CollectionPart::Nodes, NodeNumber::END_OF_TEXT)
    }

    pub fn new(totals: DocumentCounters) -> DocumentAssembler {
        DocumentAssembler {
            totals,
            bytes: Vec::with_capacity(DocumentAssembler::required_memory(totals)),
            places: Vec::new(),
        }
    }

    /// Returns the number of bytes that [`new`](DocumentAssembler::new) allocates. This is enough
    /// for the worst case, an array of single digits.
    pub fn required_memory(totals: DocumentCounters) -> usize {
        totals.length + totals.length * 5 / 8
    }

    /// Adds a scanned node. Nodes may be added in any order.
    pub fn add(&mut self, node: ElementRef<'_>) {
        if let Some(number) = NodeNumber::from_suffix(node.suffix()) {
            let start = self.bytes.len();
            self.bytes.extend_from_slice(node.value);
            self.places.push((number.sort_key(), start..self.bytes.len()));
        }
    }

    pub fn assemble_json(&mut self) -> Result<Vec<u8>, MalformedNode> {
        self.places.sort_unstable_by_key(|(order, _)| *order);
        self.tree().read_json_text()
    }

    pub(super) fn tree(&self) -> Tree<NodeCursor<'_>> {
        Tree { nodes: NodeCursor { nodes: self, next: 0 }, totals: self.totals }
    }
}

impl<N: JsonNodeSource> Tree<N> {
    pub fn read_json_text(&mut self) -> Result<Vec<u8>, N::Error> {
        self.nodes.count(self.totals.length)?;
        // Reserve two extra bytes for callers that add brackets or a record header.
        let mut text = Vec::with_capacity(self.totals.length + 2);
        self.write_json_at(NodeNumber::FIRST, 0, &mut text)?;
        require_well_formed(text.len() == self.totals.length)?;
        Ok(text)
    }
}

pub(super) struct NodeCursor<'g> {
    nodes: &'g DocumentAssembler,
    /// The index of the node expected next. It usually avoids a search, because most leaves are
    /// read in numerical order.
    next: usize,
}

impl JsonWorkMeter for NodeCursor<'_> {
    type Error = MalformedNode;
}

impl<'g> JsonNodeSource for NodeCursor<'g> {
    type Bytes = &'g [u8];

    fn read(&mut self, number: NodeNumber) -> Result<&'g [u8], MalformedNode> {
        let DocumentAssembler { bytes, places, .. } = self.nodes;
        let at = match places.get(self.next) {
            Some((order, _)) if *order == number.sort_key() => self.next,
            _ => places
                .binary_search_by_key(&number.sort_key(), |it| it.0)
                .map_err(|_| MalformedNode)?,
        };
        self.next = at + 1;
        Ok(&bytes[places[at].1.clone()])
    }
}
