//! Opens a read-only snapshot of a store while another process may be writing to it.
//!
//! ```text
//!  writer    … append … append … seal … compact: new manifest, old files deleted … append …
//!  reader      manifest ─▶ checkpoint ─▶ segments ─▶ same manifest? ─▶ replay up to the first gap
//!                  ▲                                       │ no
//!                  └───────────────────────────────────────┘
//! ```
//!
//! The reader takes no lock, so it never delays the writer. Instead it detects concurrent changes
//! and retries. The result is a state that the store actually had at some point during the call,
//! for these reasons:
//! - The manifest is unchanged before and after the segments are opened, so the checkpoint matches
//!   them.
//! - The segments are opened after the checkpoint is read, so they contain every record that it
//!   refers to.
//! - Records are immutable, and the snapshot ends at the first position without a valid record. A
//!   later record is used only if there is no gap before it.
//! - Segments stay mapped even if compaction later deletes them.
//! - The list of keyspaces is checked again after all records have been read.

use std::path::PathBuf;
use std::time::Duration;

use super::{CheckpointTrustPolicy, CorruptionPolicy, RecoveredStore, recover};
use crate::checkpoint::Checkpoint;
use crate::disk::Disk;
use crate::error::{Error, Result};
use crate::index::HashSeed;
use crate::manifest::Manifest;
use crate::names::StorePaths;
use crate::options::{ConcurrentWriters, Options};

/// Maximum number of attempts to open a consistent snapshot.
const ATTEMPTS: usize = 20;
/// Delay before the next attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Recovers a store like [`recover`], but retries if a concurrent writer changes the set of files.
///
/// # Errors
/// Returns the errors of [`recover`], or [`Error::Locked`] if the files changed during every
/// attempt.
pub fn recover_snapshot(options: &Options, paths: &StorePaths) -> Result<RecoveredStore> {
    let attempt =
        || recover(options, paths, CorruptionPolicy::Refuse, CheckpointTrustPolicy::Checkpoint);
    for _ in 1..ATTEMPTS {
        match attempt() {
            Err(error) if may_be_transient(&error) => std::thread::sleep(RETRY_INTERVAL),
            recovered => return recovered,
        }
    }
    attempt()
}

/// Returns whether the error could have been caused by a concurrent writer deleting or truncating a
/// file.
fn may_be_transient(error: &Error) -> bool {
    matches!(error, Error::Locked { .. }) || error.is_corruption() || error.is_not_found()
}

/// Checks that no keyspace has been created, cleared or dropped since `manifest` was read.
/// Otherwise the records read since then could be inconsistent with its list of keyspaces.
///
/// # Errors
/// Returns [`Error::Locked`] if the keyspaces changed, or [`Error::Io`] if the manifest cannot be
/// read.
pub fn check_keyspaces_unchanged(
    disk: &dyn Disk,
    names: &StorePaths,
    manifest: &Manifest,
) -> Result<()> {
    let keyspaces = Manifest::load(disk, names)?.map(|now| now.keyspaces);
    if keyspaces.unwrap_or_default() == manifest.keyspaces {
        return Ok(());
    }
    Err(Error::Locked { path: names.directory().to_owned(), pid: None })
}

/// The manifest and checkpoint as read before opening the segments, kept to detect changes by a
/// concurrent writer.
pub struct ConcurrentOpenState {
    manifest: Manifest,
    checkpoint: Option<Checkpoint>,
    directory: PathBuf,
}

impl ConcurrentOpenState {
    /// Begins opening a store that may have concurrent writers by loading its checkpoint. Call this
    /// after loading `manifest` and before opening the segments that it lists. Returns `None` if
    /// the options rule out concurrent writers.
    pub fn begin(
        options: &Options,
        names: &StorePaths,
        manifest: Option<&Manifest>,
    ) -> Option<ConcurrentOpenState> {
        if options.writers == ConcurrentWriters::Excluded {
            return None;
        }
        let manifest = manifest?.clone();
        let seed = HashSeed(manifest.hash_seed);
        // The checkpoint is only a cache, so errors are ignored.
        let checkpoint =
            Checkpoint::load(&*options.disk, names, manifest.store, seed).ok().flatten();
        Some(ConcurrentOpenState { manifest, checkpoint, directory: names.directory().to_owned() })
    }

    /// Checks that the manifest is unchanged and returns the checkpoint. Call this after opening
    /// the segments.
    ///
    /// # Errors
    /// Returns [`Error::Locked`] if a concurrent writer changed the set of segments.
    pub fn finish(self, disk: &dyn Disk, paths: &StorePaths) -> Result<Option<Checkpoint>> {
        if Manifest::load(disk, paths)?.as_ref() == Some(&self.manifest) {
            return Ok(self.checkpoint);
        }
        Err(Error::Locked { path: self.directory, pid: None })
    }
}
