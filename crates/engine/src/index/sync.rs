//! Selects the atomics that the index uses: the standard library's normally, and loom's during
//! model checking.

#[cfg(all(test, loom))]
pub use loom::sync::atomic::{AtomicU64, Ordering, fence};
#[cfg(not(all(test, loom)))]
pub use std::sync::atomic::{AtomicU64, Ordering, fence};
