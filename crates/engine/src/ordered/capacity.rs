//! Tracks the remaining capacity of a tree, which is limited because nodes use 32-bit key counts
//! and block addresses.
//!
//! ```text
//!  0 ───────────────── keys, and memory ────────────────▶ │ reserve │ end
//!       limit for new writes ─────────────────────────────┘         │
//!       limit for recovery and already logged writes ───────────────┘
//! ```
//!
//! A write can be rejected only before it is logged, and at that point the tree does not yet
//! include earlier writes that are logged but not applied. Part of the capacity is therefore
//! reserved for those writes, and for the node copies that removals need.

use std::sync::atomic::{AtomicU64, Ordering};

use super::memory::MAX_CHUNKS;

/// The maximum size of a tree.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub keys: u64,
    /// Maximum number of memory chunks in the tree's arena.
    pub chunks: usize,
}

impl Limits {
    pub const MAX: Limits = Limits { keys: u32::MAX as u64, chunks: MAX_CHUNKS };

    /// Returns the capacity, in keys, that is held in reserve and unavailable to new writes.
    fn reserve(self) -> u64 {
        self.keys / 32
    }

    /// Returns how many more keys a tree of the given size can hold, including the reserve.
    fn left(self, keys: u64, chunks: usize) -> u64 {
        let left = self.keys.saturating_sub(keys);
        let free = self.chunks.saturating_sub(chunks);
        if free <= self.chunks / 16 {
            0
        } else if free <= self.chunks / 8 {
            left.min(self.reserve())
        } else {
            left
        }
    }
}

/// The remaining capacity of a tree, readable without taking the writer lock.
#[derive(Debug)]
pub struct TreeCapacity {
    limits: Limits,
    /// Number of keys that can still be added to the published version of the tree, including the
    /// capacity held in reserve.
    left: AtomicU64,
}

impl TreeCapacity {
    pub fn new() -> TreeCapacity {
        #[cfg(not(test))]
        let limits = Limits::MAX;
        #[cfg(test)]
        let limits = TEST_LIMITS.get();
        TreeCapacity { limits, left: AtomicU64::new(limits.keys) }
    }

    /// Returns the number of keys that new writes may still add, which excludes the reserve.
    #[inline]
    pub fn remaining_key_capacity(&self) -> u64 {
        self.left.load(Ordering::Relaxed).saturating_sub(self.limits.reserve())
    }

    /// Returns whether the tree, as readers currently see it, has used up all its capacity,
    /// including the reserve.
    pub fn is_exhausted(&self) -> bool {
        self.left.load(Ordering::Relaxed) == 0
    }

    /// Returns whether a tree of the given size would have no capacity left, even in the reserve.
    #[inline]
    pub fn is_exceeded_by(&self, keys: u64, chunks: usize) -> bool {
        self.limits.left(keys, chunks) == 0
    }

    /// Returns whether `keys` has reached the maximum number of keys in a tree.
    pub fn is_at_key_limit(&self, keys: u64) -> bool {
        keys >= self.limits.keys
    }

    /// Recomputes the remaining capacity from the size of the published version.
    #[inline]
    pub fn update(&self, key_count: u64, chunk_count: usize) {
        self.left.store(self.limits.left(key_count, chunk_count), Ordering::Relaxed);
    }
}

#[cfg(test)]
thread_local! {
    /// The size limits applied to trees created on this thread.
    static TEST_LIMITS: std::cell::Cell<Limits> = const { std::cell::Cell::new(Limits::MAX) };
}

/// Calls `run`, applying `limits` to every tree that this thread creates during the call.
#[cfg(test)]
pub fn with_limits<R>(limits: Limits, run: impl FnOnce() -> R) -> R {
    TEST_LIMITS.set(limits);
    let result = run();
    TEST_LIMITS.set(Limits::MAX);
    result
}
