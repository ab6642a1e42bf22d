//! How much memory the records of a store may use, and whether the log needs more.
//!
//! While the log fits, the page cache holds all of it, and nothing else is worth any work.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The memory for the page cache and the record cache together.
#[derive(Debug)]
pub struct MemoryBudget {
    bytes: AtomicU64,
    is_exceeded: AtomicBool,
}

impl MemoryBudget {
    pub fn new(bytes: u64) -> MemoryBudget {
        MemoryBudget { bytes: AtomicU64::new(bytes), is_exceeded: AtomicBool::new(bytes == 0) }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Takes effect with the next [`compare`](MemoryBudget::compare).
    #[cfg(feature = "server")]
    pub fn set(&self, bytes: u64) {
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Whether the log did not fit when it was last compared.
    #[inline]
    pub fn is_exceeded(&self) -> bool {
        self.is_exceeded.load(Ordering::Relaxed)
    }

    /// Compares the budget with the length of the log.
    pub fn compare(&self, log_bytes: u64) {
        self.is_exceeded.store(log_bytes >= self.bytes(), Ordering::Relaxed);
    }
}
