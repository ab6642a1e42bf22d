//! A cluster in one process: each node has its own threads, store and address. Connections are
//! real.
#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod bad_links;
mod commit_updates;
mod elections;
mod harness;
mod membership;
mod partitions;
mod peers;
mod snapshots;
