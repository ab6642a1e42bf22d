//! Integration tests for Raft groups whose nodes all run in one process. Time and the network are
//! simulated, except in tests of the connections themselves.
#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod bad_links;
mod commit_updates;
mod elections;
mod harness;
mod idle;
mod membership;
mod network;
mod partitions;
mod peers;
mod replicas;
mod snapshots;
