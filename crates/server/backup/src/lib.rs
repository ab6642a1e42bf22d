//! Logical backups, in a directory or in object storage: full backups of shards, and the parts of their change streams.
//!
//! ```text
//!  Shard ─ changes ─▶ Log::ship ──▶ parts ────────────┐
//!        └ keys ────▶ upkeep ─────▶ pieces, manifest ─┴─▶ Catalog ─▶ Plan ─▶ replay ─▶ commands
//! ```
//!
//! This crate knows no commands and no store. The server implements [`Shard`], and runs what a [`Plan`] replays.
//! The command line writes a [`OneOff`] backup, which has no log.
//!
//! # Invariants
//! - Each store writes to the folder of its own [`History`].
//! - An object is written whole, and only a [`Writer`] is replaced. A name says what its object holds, so
//!   one listing describes all.
//! - A manifest is written after its pieces, and removed before them.
//! - A plan exists only for a moment that a complete full backup and a log without a gap reach, in each slot,
//!   or for a one-off backup with all its objects.
#![allow(missing_docs, reason = "only the two programs use this crate")]

mod archive;
mod catalog;
mod directory;
mod entries;
mod error;
mod full;
mod history;
mod log;
mod names;
mod one_off;
mod pipe;
mod plan;
mod replay;
#[cfg(test)]
mod tests;

pub use archive::{Archive, Storage};
pub use catalog::Catalog;
pub use directory::Directory;
pub use entries::Entry;
pub use error::{Error, Result, Timestamp};
pub use full::{Copied, Pieces, Schedule, upkeep};
pub use history::{History, Writer};
pub use log::{Log, Mark, Read, Shard, Shipped};
pub use names::{Attempt, Full, Part, Slots};
pub use one_off::OneOff;
pub use pipe::{Piped, serve};
pub use plan::{Plan, Until};
