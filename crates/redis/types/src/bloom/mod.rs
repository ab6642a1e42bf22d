//! Bloom filters that grow, with the same bits as those of Redis 8.
//!
//! ```text
//!  body   layer 1 │ layer 2 │ … │ the last layer, which gets new items
//! ```
//!
//! A full layer is followed by one with `expansion` times its capacity and half its error rate. So the
//! error rates of all layers add up to less than twice that of the first.

mod encoding;
mod layer;
#[cfg(test)]
mod tests;

use std::ops::Range;

use self::layer::{Fingerprint, Layer};
use crate::module::{Body, MAX_BODY};

/// Maximum number of layers, and of bits for an item in one layer. No error rate can be halved more often.
const MAX_HALVINGS: usize = 1075;

/// How a filter is created.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Parameters {
    pub error_rate: f64,
    pub capacity: u64,
    /// With 0, the filter does not grow.
    pub expansion: u32,
    pub may_grow: bool,
}

impl Default for Parameters {
    fn default() -> Parameters {
        Parameters { error_rate: 0.01, capacity: 100, expansion: 2, may_grow: true }
    }
}

/// A filter without its bits, which are the body.
#[derive(Clone, Debug, PartialEq)]
pub struct Bloom {
    /// At least one.
    layers: Vec<Layer>,
    expansion: u32,
    may_grow: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Insertion {
    Added,
    /// The item was added before, or is a false positive.
    Present,
    /// The filter has reached its capacity, and may not grow.
    Full,
    /// Another layer would exceed the limits of a value.
    TooLarge,
}

impl Bloom {
    /// `None` if the filter would exceed the limits of a value.
    pub fn new(parameters: Parameters) -> Option<Bloom> {
        let Parameters { error_rate, capacity, expansion, may_grow } = parameters;
        let may_grow = may_grow && expansion > 0;
        let mut filter = Bloom { layers: Vec::new(), expansion, may_grow };
        filter.push(Layer::new(capacity, if may_grow { error_rate / 2.0 } else { error_rate }))?;
        Some(filter)
    }

    pub fn contains<B: Body>(&self, body: &mut B, item: &[u8]) -> Result<bool, B::Error> {
        self.has(body, Fingerprint::of(item))
    }

    pub fn insert<B: Body>(&mut self, body: &mut B, item: &[u8]) -> Result<Insertion, B::Error> {
        let fingerprint = Fingerprint::of(item);
        let last = self.layers[self.layers.len() - 1];
        if self.has(body, fingerprint)? {
            return Ok(Insertion::Present);
        }
        if last.items >= last.capacity {
            if !self.may_grow {
                return Ok(Insertion::Full);
            }
            let capacity = last.capacity.saturating_mul(self.expansion.into());
            if self.push(Layer::new(capacity, last.error_rate / 2.0)).is_none() {
                return Ok(Insertion::TooLarge);
            }
        }
        let last = self.layers.last_mut().expect("a filter has a layer");
        last.insert(body, fingerprint).map(|()| Insertion::Added)
    }

    /// Number of items that were added, without those that seemed present.
    pub fn items(&self) -> u64 {
        self.layers.iter().map(|layer| layer.items).sum()
    }

    /// Number of items at which the filter is full, or grows.
    pub fn capacity(&self) -> u64 {
        self.layers.iter().map(|layer| layer.capacity).sum()
    }

    pub fn layer_count(&self) -> usize {
        self.layers.len()
    }

    /// `None` if the filter does not grow.
    pub fn expansion(&self) -> Option<u32> {
        self.may_grow.then_some(self.expansion)
    }

    /// The bytes of memory that Redis reports for such a filter.
    pub fn size_in_redis(&self) -> usize {
        32 + 64 * self.layers.len() + self.end()
    }

    /// The bytes of the body from `at` to the end of their layer. `None` behind the body.
    pub fn rest_of_layer(&self, at: usize) -> Option<Range<usize>> {
        self.layers.iter().map(|layer| at..layer.range().end).find(|rest| !rest.is_empty())
    }

    fn has<B: Body>(&self, body: &mut B, fingerprint: Fingerprint) -> Result<bool, B::Error> {
        // The later layers have more items.
        for layer in self.layers.iter().rev() {
            if layer.contains(body, fingerprint)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn end(&self) -> usize {
        self.layers.last().map_or(0, |layer| layer.range().end)
    }

    /// Places a layer behind the others. `None` if it is not valid, or exceeds a limit.
    fn push(&mut self, layer: Layer) -> Option<()> {
        let start = self.end();
        let fits = layer.length <= MAX_BODY - start && self.layers.len() < MAX_HALVINGS;
        (fits && layer.is_valid()).then(|| self.layers.push(Layer { start, ..layer }))
    }
}
