//! Assembles a whole document from a single scan of its nodes, which is faster than looking up each
//! node.

use std::ops::Range;

use super::node::{NodeNumber, require};
use super::{Malformed, Meter, Source, Totals, Tree};
use crate::elements::{CollectionId, ElementRef, Part};

pub struct Gathered {
    totals: Totals,
    bytes: Vec<u8>,
    /// Each node's [sort key](NodeNumber::order) and its range within `bytes`.
    pub(super) places: Vec<(u64, Range<usize>)>,
}

impl Gathered {
    /// Returns the key range to scan for the nodes that [`text`](Gathered::text) needs.
    pub fn keys(id: CollectionId) -> Range<Vec<u8>> {
        id.key(Part::Nodes, &[])..id.key(Part::Nodes, NodeNumber::END_OF_TEXT)
    }

    pub fn new(totals: Totals) -> Gathered {
        Gathered { totals, bytes: Vec::with_capacity(Gathered::memory(totals)), places: Vec::new() }
    }

    /// Returns the bytes that [`new`](Gathered::new) allocates, which are enough even for an array
    /// of single digits.
    pub fn memory(totals: Totals) -> usize {
        totals.length + totals.length * 5 / 8
    }

    /// Adds a scanned node. Nodes may be added in any order.
    pub fn add(&mut self, node: ElementRef<'_>) {
        if let Some(number) = NodeNumber::of_suffix(node.suffix()) {
            let start = self.bytes.len();
            self.bytes.extend_from_slice(node.value);
            self.places.push((number.order(), start..self.bytes.len()));
        }
    }

    pub fn text(&mut self) -> Result<Vec<u8>, Malformed> {
        self.places.sort_unstable_by_key(|(order, _)| *order);
        self.tree().text()
    }

    pub(super) fn tree(&self) -> Tree<Cursor<'_>> {
        Tree { nodes: Cursor { nodes: self, next: 0 }, totals: self.totals }
    }
}

impl<N: Source> Tree<N> {
    pub fn text(&mut self) -> Result<Vec<u8>, N::Error> {
        self.nodes.count(self.totals.length)?;
        // Reserve two extra bytes for callers that add brackets or a record header.
        let mut text = Vec::with_capacity(self.totals.length + 2);
        self.print_at(NodeNumber::FIRST, 0, &mut text)?;
        require(text.len() == self.totals.length)?;
        Ok(text)
    }
}

pub(super) struct Cursor<'g> {
    nodes: &'g Gathered,
    /// The index of the node expected next. It usually avoids a search, because most leaves are
    /// read in numerical order.
    next: usize,
}

impl Meter for Cursor<'_> {
    type Error = Malformed;
}

impl<'g> Source for Cursor<'g> {
    type Bytes = &'g [u8];

    fn read(&mut self, number: NodeNumber) -> Result<&'g [u8], Malformed> {
        let Gathered { bytes, places, .. } = self.nodes;
        let at = match places.get(self.next) {
            Some((order, _)) if *order == number.order() => self.next,
            _ => places.binary_search_by_key(&number.order(), |it| it.0).map_err(|_| Malformed)?,
        };
        self.next = at + 1;
        Ok(&bytes[places[at].1.clone()])
    }
}
