//! How many keys a tree can still take: its nodes count keys and number memory with 32 bits.
//!
//! ```text
//!  0 ───────────────── keys, and memory ────────────────▶ │ reserve │ end
//!       writes add keys up to here, and are then refused ─┘         │
//!       recovery, and what was logged before, up to here ───────────┘
//! ```
//!
//! A write must be refused before it is logged. At that moment, the tree lacks the writes that are
//! logged but not applied. The reserve has room for these, and for the copies of nodes that removes
//! need.

use std::sync::atomic::{AtomicU64, Ordering};

use super::memory::MAX_CHUNKS;

/// The maximum size of a tree.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub keys: u64,
    /// Number of chunks of memory.
    pub chunks: usize,
}

impl Limits {
    pub const MAX: Limits = Limits { keys: u32::MAX as u64, chunks: MAX_CHUNKS };

    /// Number of keys that no new write may use.
    fn reserve(self) -> u64 {
        self.keys / 32
    }

    /// Number of keys that a tree of this size can take, including the reserve.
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

/// The number of keys that a tree can still take. Can be read without the lock of the writers.
#[derive(Debug)]
pub struct Room {
    limits: Limits,
    /// Number of keys that the published version can take, including the reserve.
    left: AtomicU64,
}

impl Room {
    pub fn new() -> Room {
        #[cfg(not(test))]
        let limits = Limits::MAX;
        #[cfg(test)]
        let limits = TEST_LIMITS.get();
        Room { limits, left: AtomicU64::new(limits.keys) }
    }

    /// Number of keys that new writes may add.
    #[inline]
    pub fn for_writes(&self) -> u64 {
        self.left.load(Ordering::Relaxed).saturating_sub(self.limits.reserve())
    }

    /// Whether the published version can take no key, not even in the reserve.
    pub fn is_used_up(&self) -> bool {
        self.left.load(Ordering::Relaxed) == 0
    }

    /// Whether a version of this size can take no key, not even in the reserve.
    #[inline]
    pub fn is_exceeded_by(&self, keys: u64, chunks: usize) -> bool {
        self.limits.left(keys, chunks) == 0
    }

    /// Whether a tree with so many keys has the maximum number.
    pub fn is_maximum(&self, keys: u64) -> bool {
        keys >= self.limits.keys
    }

    /// Sets the size of the published version.
    #[inline]
    pub fn update(&self, keys: u64, chunks: usize) {
        self.left.store(self.limits.left(keys, chunks), Ordering::Relaxed);
    }
}

#[cfg(test)]
thread_local! {
    /// The limits of the trees that this thread creates.
    static TEST_LIMITS: std::cell::Cell<Limits> = const { std::cell::Cell::new(Limits::MAX) };
}

/// Calls `run`. The trees that this thread creates meanwhile have these limits.
#[cfg(test)]
pub fn with_limits<R>(limits: Limits, run: impl FnOnce() -> R) -> R {
    TEST_LIMITS.set(limits);
    let result = run();
    TEST_LIMITS.set(Limits::MAX);
    result
}
