//! Aligns buckets to cache lines by padding an ordinary allocation.
//!
//! ```text
//!   ┌─────────┬──────────┬──────────┬─────┬──────────┬───────────┐
//!   │ padding │ bucket 0 │ bucket 1 │  …  │          │ padding   │   7 slots of padding in all
//!   └─────────┴──────────┴──────────┴─────┴──────────┴───────────┘
//!             ▲ the first address that is a multiple of 64
//! ```
//!
//! `#[repr(align(64))]` would be simpler, but glibc before 2.38 serves an aligned request from a
//! free block that is larger by the alignment, and never reuses a block of exactly the right size.
//! A growing index would then need 10 % more memory. Alignment only affects speed, not correctness.

use super::bucket::{EMPTY, SLOTS};
use super::sync::AtomicU64;

/// Length of a cache line in bytes.
const LINE: usize = 64;
/// Number of extra slots that allow the buckets to be aligned wherever the allocation starts.
const PADDING: usize = if cfg!(loom) { 0 } else { LINE / size_of::<u64>() - 1 };

const _: () = assert!(PADDING < SLOTS, "the padding must not count as a bucket");

/// Storage for an array of buckets, each aligned to a cache line.
pub struct AlignedBuckets {
    slots: Box<[AtomicU64]>,
    start: usize,
}

impl AlignedBuckets {
    pub fn new(buckets: usize) -> AlignedBuckets {
        let count = buckets * SLOTS + PADDING;
        let slots: Box<[AtomicU64]> = (0..count).map(|_| AtomicU64::new(EMPTY)).collect();
        let to_line = slots.as_ptr().align_offset(LINE);
        let start = if to_line <= PADDING { to_line } else { 0 };
        AlignedBuckets { slots, start }
    }

    /// Returns the number of buckets.
    #[inline]
    pub fn len(&self) -> usize {
        self.slots.len() / SLOTS
    }

    #[inline]
    pub fn as_slice(&self) -> &[[AtomicU64; SLOTS]] {
        &self.slots[self.start..].as_chunks().0[..self.len()]
    }

    pub fn heap_bytes(&self) -> usize {
        size_of_val(&*self.slots)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_as_many_as_asked_for_and_start_at_a_line() {
        for buckets in 1..100 {
            let lines = AlignedBuckets::new(buckets);
            assert_eq!(lines.len(), buckets);
            assert_eq!(lines.as_slice().len(), buckets);
            assert!(cfg!(miri) || lines.as_slice().as_ptr().addr().is_multiple_of(LINE));
            assert_eq!(size_of_val(lines.as_slice()), buckets * LINE);
        }
    }
}
