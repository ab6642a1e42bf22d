//! Tests of crashes, I/O faults and corruption on the simulated disk.
//!
//! These tests are kept out of the `store` test binary because compaction on a full disk waits for
//! all readers in the process, and the `store` tests keep dozens of readers busy.
#![allow(clippy::unwrap_used, reason = "a test may stop at the first surprise")]
#![allow(clippy::disallowed_methods, reason = "the tests look at files from outside")]

mod bookmarks;
mod common;
mod corruption;
mod crash;
mod faults;
mod golden;
mod replicated;
