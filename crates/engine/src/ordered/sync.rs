//! Re-exports the atomics that the tree uses: loom's during model checking, and the standard
//! library's otherwise.

#[cfg(all(test, loom))]
pub use loom::sync::atomic::{AtomicU64, Ordering};
#[cfg(not(all(test, loom)))]
pub use std::sync::atomic::{AtomicU64, Ordering};
