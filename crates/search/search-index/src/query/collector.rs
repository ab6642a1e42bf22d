//! Collects the matching documents of one index layer, which may be added in any order. Using the
//! collector is much faster than inserting each document into a roaring bitmap.

use std::ops::Range;

use aryavarth_postings::{Layer, Postings};
use aryavarth_query::SearchHost;
use roaring::RoaringBitmap;

use super::ITEMS_PER_WORK_UNIT;
use crate::error::Result;

/// While fewer than `1 / SPARSE` of a layer's documents have been collected, sorting a list is
/// faster than using a bitset.
const SPARSE: usize = 512;

pub(super) struct Collector {
    /// The layer's range of document numbers, with its start rounded down to a multiple of 8.
    range: Range<u32>,
    few: Vec<u32>,
    /// A bitset over `range`, which is not allocated while the result is sparse.
    bits: Vec<u8>,
}

impl Collector {
    pub fn new(layer: Layer<'_>) -> Collector {
        let Range { start, end } = layer.document_range();
        Collector { range: start / 8 * 8..end, few: Vec::new(), bits: Vec::new() }
    }

    pub fn add(&mut self, postings: &Postings<'_>, host: &dyn SearchHost) -> Result<()> {
        host.spend(1 + postings.document_count() / ITEMS_PER_WORK_UNIT)?;
        if self.bits.is_empty()
            && (self.few.len() + postings.document_count()) * SPARSE < self.range.len()
        {
            return Ok(postings.for_each_document(|document| self.few.push(document))?);
        }
        self.bits.resize(self.range.len().div_ceil(8), 0);
        let bits = &mut self.bits[..];
        let start = self.range.start;
        Ok(postings.for_each_document(|document| {
            bits[(document - start) as usize / 8] |= 1 << (document % 8)
        })?)
    }

    pub fn finish(mut self) -> RoaringBitmap {
        let mut documents = RoaringBitmap::from_lsb0_bytes(self.range.start, &self.bits);
        self.few.sort_unstable();
        documents.extend(self.few);
        documents
    }
}
