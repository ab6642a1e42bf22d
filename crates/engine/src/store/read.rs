//! The ways to read a store: single values, with or without a copy, and scans over many keys.

pub mod export;
pub mod iterate;
#[cfg(feature = "server")]
pub mod log_walk;
#[cfg(test)]
#[cfg(feature = "server")]
mod marks_tests;
#[cfg(feature = "server")]
mod part;
pub mod pinned;
pub mod reader;
pub mod scan;
pub mod shard_scan;
