//! The changes of earlier requests that the current request has replaced in the open batch. With them, it can be
//! undone, although many requests share one operation for the length of a collection.

use std::ops::Range;

use aryavarth::{Effect, ValueTag, WriteBatch};

/// Capacity that is kept for the next request, in bytes.
const SPARE_CAPACITY: usize = 64 << 10;

#[derive(Default)]
pub(super) struct ReplacedElements {
    /// The number of each operation, and the place of its value in `values`. `None` for a removal.
    operations: Vec<(usize, Option<Range<usize>>)>,
    values: Vec<u8>,
}

impl ReplacedElements {
    /// Called before an operation may be replaced.
    pub fn save(&mut self, batch: &WriteBatch, number: usize) {
        let start = self.values.len();
        let value = match batch.operation(number).effect {
            Effect::Set { value, .. } => {
                self.values.extend_from_slice(value);
                Some(start..self.values.len())
            }
            Effect::Remove => None,
        };
        self.operations.push((number, value));
    }

    /// Puts the operations back. The batch must have lost those of the request: only its last operation can
    /// change its length.
    pub fn restore(&mut self, batch: &mut WriteBatch) {
        for (number, place) in self.operations.iter().rev() {
            let effect = effect_of(place.clone().map(|place| &self.values[place]));
            let is_restored =
                batch.operation(*number).effect == effect || batch.replace(*number, effect);
            assert!(is_restored, "the effect had this place before");
        }
        self.clear();
    }

    #[inline]
    pub fn clear(&mut self) {
        if !self.operations.is_empty() {
            self.operations.clear();
            self.values.clear();
            self.values.shrink_to(SPARE_CAPACITY);
        }
    }
}

/// The effect that sets an element, or removes it.
pub(super) fn effect_of(value: Option<&[u8]>) -> Effect<'_> {
    let set = |value| Effect::Set { value, tag: ValueTag::PLAIN, expires_at: None };
    value.map_or(Effect::Remove, set)
}
