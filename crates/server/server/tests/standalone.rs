//! Integration tests for a standalone server. They form a single test binary, so that it is linked
//! only once and their waiting times overlap.

#![allow(clippy::unwrap_used, reason = "a test may stop at the first surprise")]
#![allow(clippy::disallowed_methods, reason = "the tests look at files and clocks from outside")]

mod attacks;
#[path = "support/cost_table.rs"]
mod cost_table;
#[path = "support/embedded.rs"]
mod embedded;
mod hostile;
mod large_collections;
mod operation;
mod protocol;
#[path = "support/small_disk.rs"]
mod small_disk;
#[path = "support/test_disk.rs"]
mod test_disk;
