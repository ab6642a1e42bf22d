//! Shared infrastructure for testing the durability guarantees: workloads, a model of their
//! expected results, and checks of what recovery actually finds.
//!
//! ```text
//!  workload ─ run on ─▶ simulated disk ─ crash, fault, bit flip ─▶ image ─ reopen ─▶ observed
//!      └──── model: the contents after each step ───── allowed states ───── compare ────┘
//! ```
//!
//! # Invariants
//! - A workload always makes the same disk calls in the same order, so each call can be identified
//!   by its number.
//! - The model never consults the store. The allowed outcomes are derived from the workload's steps
//!   alone.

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

/// Returns the folder that holds the test store's files.
pub fn store_folder() -> PathBuf {
    Path::new(STORE).join("segments")
}

/// Returns options with small segments and no background threads. With
/// `ARYAVARTH_COMPRESSION=always`, compaction also compresses values.
pub fn tiny_options() -> Options {
    let is_on = std::env::var_os("ARYAVARTH_COMPRESSION").is_some_and(|value| value == "always");
    Options::tiny_for_tests().compression(if is_on {
        Compression::Always
    } else {
        Compression::Auto
    })
}

/// Returns the store options that all simulated tests use.
pub fn options(disk: &SimDisk, durability: Durability) -> Options {
    let options = tiny_options().durability(durability).disk(Arc::new(disk.clone()));
    if IS_COLD.get() { options.memory_budget(0).with_colliding_hashes() } else { options }
}

thread_local! {
    /// Whether the current test simulates a cold cache. Such a test uses colliding hashes and
    /// evicts all pages before each step, so that writes skip reading the records they replace.
    pub static IS_COLD: Cell<bool> = const { Cell::new(false) };
}

/// A guard that prints a description of the current test case if the test panics while it is alive.
pub struct PanicContext<F: Fn() -> String>(pub F);

impl<F: Fn() -> String> Drop for PanicContext<F> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("while testing: {}", (self.0)());
        }
    }
}
