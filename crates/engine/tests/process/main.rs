//! Tests that modify or measure process-wide state. Each one starts by calling [`lock_process`], so
//! that they run one at a time.
#![allow(clippy::unwrap_used, reason = "a test may stop at the first surprise")]
#![allow(clippy::disallowed_methods, reason = "the tests look at files from outside")]

mod descriptors;
mod recovery_memory;
mod working_directory;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Blocks the other tests in this binary until the returned guard is dropped.
fn lock_process() -> MutexGuard<'static, ()> {
    static PROCESS: Mutex<()> = Mutex::new(());
    PROCESS.lock().unwrap_or_else(PoisonError::into_inner)
}
