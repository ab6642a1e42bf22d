//! Measures the heap memory that a unit of work allocates on its thread.
//!
//! To limit the memory of a request or a search index, the server has to know how much it uses.
//! Instead of estimating the size of each data structure, this crate counts real allocations. A
//! global allocator maintains a per-thread balance of bytes allocated minus bytes freed, and a
//! meter reports how much that balance has grown since the meter was started. For example, work
//! that allocates 3 MB and then frees 1 MB shows about 2 MB on its meter.
//!
//! ```text
//!  CountingAllocator ─▶ per-thread balance (allocated − freed) ─▶ HeapMeter: growth of the balance
//! ```
//!
//! The allocator never rejects an allocation. It is up to the owner of a meter to compare it with a
//! limit and abort the work.
//!
//! # Invariants
//! - A meter stays on the thread that created it. Work that moves to another thread starts a new
//!   meter there.
//! - All meters read 0 in a program that does not install the allocator, such as the simulation.

mod allocator;
mod jobs;
mod meter;

pub use self::allocator::CountingAllocator;
pub use self::jobs::{BulkJob, JobStep};
pub use self::meter::{
    HeapMeter, UnmeteredGuard, charge_to_current_thread, measure_heap_growth, run_unmetered,
};
