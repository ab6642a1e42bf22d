//! Measures the heap memory that a piece of work allocates on its thread.
//!
//! ```text
//!  CountingAllocator ─▶ balance of the thread: allocated − freed ─▶ HeapMeter: its growth since a start
//! ```
//!
//! The allocator refuses nothing. The owner of a meter compares it with a limit, and ends the work.
//!
//! # Invariants
//! - A meter stays on its thread. Work that moves to another thread begins a new meter there.
//! - All meters show 0 in a program that does not install the allocator, such as the simulation.

mod allocator;
mod meter;

pub use self::allocator::CountingAllocator;
pub use self::meter::{Exemption, HeapMeter, adopt, exempt, measure};
