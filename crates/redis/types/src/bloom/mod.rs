//! Scalable Bloom filters that are bit-for-bit compatible with Redis 8.
//!
//! ```text
//!  body   layer 1 │ layer 2 │ … │ the last layer, which gets new items
//! ```
//!
//! When the last layer is full, a new one is added with `expansion` times its capacity and half its
//! error rate. The error rates of all layers therefore sum to less than twice that of the first.

mod encoding;
mod layer;
#[cfg(test)]
mod tests;

use std::ops::Range;

use self::layer::{Fingerprint, Layer};
use crate::module::{MAX_BODY, ModuleBody};

/// Upper bound on both the number of layers and the number of bits an item sets in one layer. Each
/// additional layer or bit corresponds to halving the error rate, and an `f64` cannot be halved
/// more often than this.
const MAX_HALVINGS: usize = 1075;

/// The parameters for creating a Bloom filter.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Parameters {
    pub error_rate: f64,
    pub capacity: u64,
    /// The capacity growth factor from one layer to the next. A value of 0 disables growth.
    pub expansion: u32,
    pub may_grow: bool,
}

impl Default for Parameters {
    fn default() -> Parameters {
        Parameters { error_rate: 0.01, capacity: 100, expansion: 2, may_grow: true }
    }
}

/// The metadata of a Bloom filter. It does not include the bit arrays, which are stored separately.
#[derive(Clone, Debug, PartialEq)]
pub struct Bloom {
    /// The filter's layers, oldest first. There is always at least one.
    layers: Vec<Layer>,
    expansion: u32,
    may_grow: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InsertOutcome {
    Added,
    /// The item was added before, or is a false positive.
    Present,
    /// The filter has reached its capacity, and may not grow.
    Full,
    /// Adding another layer would exceed the size limits for a value.
    TooLarge,
}

impl Bloom {
    /// Creates an empty filter. Returns `None` if it would exceed the size limits for a value.
    pub fn new(parameters: Parameters) -> Option<Bloom> {
        let Parameters { error_rate, capacity, expansion, may_grow } = parameters;
        let may_grow = may_grow && expansion > 0;
        let mut filter = Bloom { layers: Vec::new(), expansion, may_grow };
        filter.push(Layer::new(capacity, if may_grow { error_rate / 2.0 } else { error_rate }))?;
        Some(filter)
    }

    pub fn contains<B: ModuleBody>(&self, body: &mut B, item: &[u8]) -> Result<bool, B::Error> {
        self.has(body, Fingerprint::for_item(item))
    }

    pub fn insert<B: ModuleBody>(
        &mut self,
        body: &mut B,
        item: &[u8],
    ) -> Result<InsertOutcome, B::Error> {
        let fingerprint = Fingerprint::for_item(item);
        let last = self.layers[self.layers.len() - 1];
        if self.has(body, fingerprint)? {
            return Ok(InsertOutcome::Present);
        }
        if last.items >= last.capacity {
            if !self.may_grow {
                return Ok(InsertOutcome::Full);
            }
            let capacity = last.capacity.saturating_mul(self.expansion.into());
            if self.push(Layer::new(capacity, last.error_rate / 2.0)).is_none() {
                return Ok(InsertOutcome::TooLarge);
            }
        }
        let last = self.layers.last_mut().expect("a filter has a layer");
        last.insert(body, fingerprint).map(|()| InsertOutcome::Added)
    }

    /// Returns the number of items added, excluding those that already appeared to be present.
    pub fn item_count(&self) -> u64 {
        self.layers.iter().map(|layer| layer.items).sum()
    }

    /// Returns the number of items that the filter can hold before it is full or has to grow.
    pub fn capacity(&self) -> u64 {
        self.layers.iter().map(|layer| layer.capacity).sum()
    }

    pub fn layer_count(&self) -> usize {
        self.layers.len()
    }

    /// Returns the growth factor, or `None` if the filter does not grow.
    pub fn expansion(&self) -> Option<u32> {
        self.may_grow.then_some(self.expansion)
    }

    /// Returns the memory usage in bytes that Redis would report for this filter.
    pub fn redis_memory_usage(&self) -> usize {
        32 + 64 * self.layers.len() + self.end()
    }

    /// Returns the byte range from `offset` to the end of the layer containing it, or `None` if
    /// `offset` is past the last layer.
    pub fn rest_of_layer(&self, offset: usize) -> Option<Range<usize>> {
        self.layers.iter().map(|layer| offset..layer.byte_range().end).find(|rest| !rest.is_empty())
    }

    fn has<B: ModuleBody>(&self, body: &mut B, fingerprint: Fingerprint) -> Result<bool, B::Error> {
        // Check the newest layers first, because they hold more items.
        for layer in self.layers.iter().rev() {
            if layer.contains(body, fingerprint)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn end(&self) -> usize {
        self.layers.last().map_or(0, |layer| layer.byte_range().end)
    }

    /// Appends a layer. Returns `None` if it is invalid or would exceed a limit.
    fn push(&mut self, layer: Layer) -> Option<()> {
        let start = self.end();
        let fits = layer.length <= MAX_BODY - start && self.layers.len() < MAX_HALVINGS;
        (fits && layer.is_valid()).then(|| self.layers.push(Layer { start, ..layer }))
    }
}
