//! Logical backups with point-in-time recovery, stored in a local directory or in object storage.
//!
//! A full backup alone loses every write made after it, and taking one is too expensive to do
//! constantly. This crate therefore stores two things for each shard. A periodic *full backup*
//! holds the commands that recreate all keys of a snapshot; it consists of *pieces* and a manifest.
//! The *log* is a continuous copy of the shard's change stream, and consists of *parts*.
//!
//! ```text
//!  BackupSource ┬ changes ─▶ LogShipper ─▶ log parts ────────┐
//!               └ keys ─▶ maintain_backups ─▶ full backups ──┴─▶ Catalog ─▶ RestorePlan ─▶ replay
//! ```
//!
//! A restore loads the newest full backups taken before the target time, and then replays the logs
//! up to that time. For example, with full backups from 02:00 and 14:00, restoring to 09:30 loads
//! the first one and replays the changes made between 02:00 and 09:30.
//!
//! The crate treats commands as opaque bytes and never accesses a store. The server implements
//! [`BackupSource`] to supply the data, and executes the commands that a [`RestorePlan`] replays.
//! The command-line tool writes a [`OneOffBackup`], which has no log.
//!
//! # Invariants
//! - Each store writes only to the folder of its own [`BackupHistory`], so it cannot damage the backups
//!   of another store.
//! - Objects are written atomically, and only the [`LogWriterId`] record is ever overwritten. An
//!   object's name describes its contents, so a single listing describes the whole archive.
//! - A manifest is written after its pieces and removed before them, so an interrupted backup never
//!   looks complete.
//! - A plan exists only if, for every slot, a complete full backup and a log without gaps reach the
//!   target time, or if it restores a one-off backup whose objects are all present.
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

pub use archive::{Archive, BackupStorage};
pub use catalog::Catalog;
pub use directory::LocalDirectoryStorage;
pub use entries::BackupEntry;
pub use error::{Error, Result, Timestamp};
pub use full::{BackupSchedule, FullBackupWriter, ShardSnapshotInfo, maintain_backups};
pub use history::{BackupHistory, LogWriterId};
pub use log::{BackupSource, LogShipper, LogShippingOutcome, StreamReadOutcome, Watermark};
pub use names::{BackupAttempt, BackupSlotRange, FullBackup, LogPart};
pub use one_off::OneOffBackup;
pub use pipe::{PipedStorage, serve_storage_requests};
pub use plan::{RestorePlan, RestorePoint};
