//! The log: a list of segments. Records are appended to the newest one, and one sync serves many
//! writers.
//!
//! ```text
//!   sealed            sealed            sealed            open (active)
//!  ┌───────────────┐ ┌───────────────┐ ┌───────────────┐ ┌──────────────────────────────┐
//!  │1 log          │ │3 survivors    │ │4 log          │ │5 log         │ zeros          │
//!  └───────────────┘ └───────────────┘ └───────────────┘ └──────────────────────────────┘
//!                                                         synced ≤ applied ≤ end ≤ allocated
//! ```
//!
//! [`segment`] is one file, and [`scan`] reads its records in order. [`segments`] is the set of all
//! segments; only this module writes the manifest. [`append`] adds batches under the lock of the
//! log's [`end`], and [`commit`] makes them durable with one sync for all waiting writers.
//! [`in_flight`] has the effects that readers do not see until then. [`read_ahead`] starts reading
//! records before they are needed. [`keys`] compares keys for ordered indexes. [`reserve`] keeps
//! free space for operations that must work on a full disk. [`sections`] knows where the records of
//! some keys are. [`memory_budget`] sizes the [`record_cache`], and [`misses`] has the records for
//! which a thread has refused to wait.
//!
//! # Invariants
//! - Bytes below `end` of a segment never change.
//! - Segments are synced in the order of their ids. So a byte known to be synced proves that all
//!   earlier segments of the log are synced.
//! - A sealed segment is complete and synced, and never written again.

pub mod append;
mod checked_parts;
pub mod commit;
pub mod credit;
pub mod end;
pub mod in_flight;
pub mod keys;
pub mod memory_budget;
pub mod misses;
pub mod pinned;
pub mod read_ahead;
pub mod record_cache;
pub mod reserve;
pub mod scan;
pub mod sections;
pub mod segment;
pub mod segments;

pub use append::{Appender, Effect, Operation};
pub use segment::Segment;
pub use segments::Segments;
