//! What the tests of the promises share: a workload with its model, and a look at what is found.
//!
//! ```text
//!  workload ─ run on ─▶ simulated disk ─ crash, fault, bit flip ─▶ image ─ reopen ─▶ observed
//!      └──── model: the contents after each step ───── what is allowed ──── compare ────┘
//! ```
//!
//! # Invariants
//! - The same workload makes the same disk calls in the same order, so that a call has a number.
//! - The model never asks the store: what it allows follows from the steps alone.

pub mod model;
pub mod observe;
pub mod run;
pub mod store;
pub mod workloads;

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aryavarth::disk::sim::SimDisk;
use aryavarth::{Compression, Durability, Options};

pub use self::store::KvStore;

/// The directory of the store on the simulated disk.
pub const STORE: &str = "/db";

/// The folder of its files.
pub fn folder() -> PathBuf {
    Path::new(STORE).join("segments")
}

/// Small segments, no threads. With `ARYAVARTH_COMPRESSION=always`, compaction compresses values.
pub fn tiny() -> Options {
    let is_on = std::env::var_os("ARYAVARTH_COMPRESSION").is_some_and(|value| value == "always");
    Options::tiny().compression(if is_on { Compression::Always } else { Compression::Auto })
}

/// The options of all tests.
pub fn options(disk: &SimDisk, durability: Durability) -> Options {
    let options = tiny().durability(durability).disk(Arc::new(disk.clone()));
    if IS_COLD.get() { options.memory_budget(0).colliding_hashes() } else { options }
}

thread_local! {
    /// Whether hashes collide in the test on this thread, and all pages are evicted before each step.
    /// Sets are then blind.
    pub static IS_COLD: Cell<bool> = const { Cell::new(false) };
}

/// Whether the long version of the tests was asked for.
pub fn is_exhaustive() -> bool {
    std::env::var_os("ARYAVARTH_EXHAUSTIVE").is_some_and(|value| value == "1")
}

/// Says what was being tried if the test panics while this lives.
pub struct Context<F: Fn() -> String>(pub F);

impl<F: Fn() -> String> Drop for Context<F> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("while testing: {}", (self.0)());
        }
    }
}
