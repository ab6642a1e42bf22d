//! Nodes in a simulation, and checks of what they did: `cargo run --release -p aryavarth-sim -- --seeds 0..100`.

#![allow(missing_docs, reason = "internal crate: names and types document most items")]

pub mod simulation;
