//! An undo log for operations that the current request has overwritten in the open batch.
//!
//! When several requests modify the same block of a collection, they share one batch operation.
//! Saving its previous contents allows the current request to be rolled back without losing the
//! earlier requests' changes.

use aryavarth::WriteBatch;

/// Maximum buffer capacity, in bytes, that the undo log keeps for reuse by the next request.
const SPARE_CAPACITY: u64 = 64 << 10;

#[derive(Default)]
pub(super) struct ElementUndoLog {
    /// Maps an operation's index in the open batch to the index of its saved copy in `effects`. The
    /// pairs are sorted by their first element.
    operations: Vec<(usize, usize)>,
    effects: WriteBatch,
}

impl ElementUndoLog {
    /// Saves an operation's original effect before it is replaced, unless it has been saved
    /// already.
    pub fn save(&mut self, batch: &WriteBatch, operation_index: usize) {
        if let Err(at) = self.operations.binary_search_by_key(&operation_index, |(index, _)| *index)
        {
            self.operations.insert(at, (operation_index, self.effects.len()));
            self.effects.push(&[], batch.operation(operation_index).effect);
        }
    }

    /// Restores all saved operations in `batch`.
    pub fn restore(&mut self, batch: &mut WriteBatch) {
        for (number, saved) in &self.operations {
            batch.replace(*number, self.effects.operation(*saved).effect);
        }
        self.clear();
    }

    #[inline]
    pub fn clear(&mut self) {
        if self.effects.bytes() > SPARE_CAPACITY {
            *self = ElementUndoLog::default();
        } else if !self.operations.is_empty() {
            self.operations.clear();
            self.effects.clear();
        }
    }
}
