//! Deterministic simulation testing for whole clusters.
//!
//! Many bugs in a distributed system appear only when faults interleave in rare ways, which makes
//! them hard to reproduce. This crate runs the real node code in one process on simulated disks,
//! clocks and networks, injects faults, and checks the guarantees of Raft and the linearizability
//! of client requests. A run might, for example, crash a leader during a partition and then verify
//! that no acknowledged write was lost.
//!
//! A seed determines the entire run, so any failure can be replayed exactly. To run a range of
//! seeds, use `cargo run --release -p aryavarth-sim -- --seeds 0..100`.

#![allow(missing_docs, reason = "internal crate: names and types document most items")]

pub mod simulation;
