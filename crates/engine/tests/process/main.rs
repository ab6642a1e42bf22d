//! Tests that change or measure the whole process. Each begins with [`alone`].
#![allow(clippy::unwrap_used, reason = "a test may stop at the first surprise")]
#![allow(clippy::disallowed_methods, reason = "the tests look at files from outside")]

mod descriptors;
mod recovery_memory;
mod working_directory;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Keeps the other tests waiting until the guard is dropped.
fn alone() -> MutexGuard<'static, ()> {
    static PROCESS: Mutex<()> = Mutex::new(());
    PROCESS.lock().unwrap_or_else(PoisonError::into_inner)
}
