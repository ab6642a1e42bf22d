//! Crashes, faults and corruption on the simulated disk.
//!
//! These tests are not in the program `store`. Compaction on a full disk waits for all readers of the
//! process, and the tests of `store` keep dozens of readers busy.
#![allow(clippy::unwrap_used, reason = "a test may stop at the first surprise")]
#![allow(clippy::disallowed_methods, reason = "the tests look at files from outside")]

mod bookmarks;
mod common;
mod corruption;
mod crash;
mod faults;
mod golden;
mod replicated;
