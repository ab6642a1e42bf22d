//! The changes of earlier requests that the current request has replaced in the open batch. With them, it can be
//! undone, although many requests share one operation for a block.

use aryavarth::WriteBatch;

/// Capacity that is kept for the next request, in bytes.
const SPARE_CAPACITY: u64 = 64 << 10;

#[derive(Default)]
pub(super) struct ReplacedElements {
    /// The number of each operation, in ascending order, and its number in `effects`.
    operations: Vec<(usize, usize)>,
    effects: WriteBatch,
}

impl ReplacedElements {
    /// Called before an operation is replaced.
    pub fn save(&mut self, batch: &WriteBatch, number: usize) {
        if let Err(at) = self.operations.binary_search_by_key(&number, |(number, _)| *number) {
            self.operations.insert(at, (number, self.effects.len()));
            self.effects.push(&[], batch.operation(number).effect);
        }
    }

    /// Puts the operations back.
    pub fn restore(&mut self, batch: &mut WriteBatch) {
        for (number, saved) in &self.operations {
            batch.replace(*number, self.effects.operation(*saved).effect);
        }
        self.clear();
    }

    #[inline]
    pub fn clear(&mut self) {
        if self.effects.bytes() > SPARE_CAPACITY {
            *self = ReplacedElements::default();
        } else if !self.operations.is_empty() {
            self.operations.clear();
            self.effects.clear();
        }
    }
}
