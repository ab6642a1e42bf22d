//! Opens a store while another process may be writing to it.
//!
//! ```text
//!  writer    … append … append … seal … compact: new manifest, old files deleted … append …
//!  reader      manifest ─▶ checkpoint ─▶ segments ─▶ same manifest? ─▶ replay up to the first gap
//!                  ▲                                       │ no
//!                  └───────────────────────────────────────┘
//! ```
//!
//! The reader takes no lock, so it never delays the writer. It gets a state that the store had
//! while it was opened:
//! - The manifest is the same before and after. So the checkpoint belongs to these segments.
//! - The segments are opened after the checkpoint was read, so they have all records that it refers
//!   to.
//! - Records never change. Where there is no valid record yet, the snapshot ends. Later records are
//!   used only if no record is missing before them.
//! - Segments that compaction deletes afterwards stay mapped.
//! - The list of keyspaces is still the same after all records were read.

use std::path::PathBuf;
use std::time::Duration;

use super::{OnCorruption, Recovered, Trust, recover};
use crate::checkpoint::Checkpoint;
use crate::disk::Disk;
use crate::error::{Error, Result};
use crate::manifest::Manifest;
use crate::names::Names;
use crate::options::{Options, Writers};

/// How often the opening may start again.
const ATTEMPTS: usize = 20;
/// Delay before the next attempt.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// As [`recover`], but starts again if a writer changes the set of files meanwhile.
///
/// # Errors
/// As [`recover`], and [`Error::Locked`] if the files changed in each attempt.
pub fn recover_snapshot(options: &Options, names: &Names) -> Result<Recovered> {
    let attempt = || recover(options, names, OnCorruption::Refuse, Trust::Checkpoint);
    for _ in 1..ATTEMPTS {
        match attempt() {
            Err(error) if may_pass(&error) => std::thread::sleep(RETRY_INTERVAL),
            recovered => return recovered,
        }
    }
    attempt()
}

/// Whether the error may be due to a writer that deleted or truncated a file.
fn may_pass(error: &Error) -> bool {
    matches!(error, Error::Locked { .. }) || error.is_corruption() || error.is_gone()
}

/// Fails if a writer created, cleared or dropped a keyspace since `manifest` was read. The records
/// that were read later may not belong to the same moment as its list of keyspaces.
///
/// # Errors
/// [`Error::Locked`], [`Error::Io`].
pub fn check_unchanged(disk: &dyn Disk, names: &Names, manifest: &Manifest) -> Result<()> {
    let keyspaces = Manifest::load(disk, names)?.map(|now| now.keyspaces);
    if keyspaces.unwrap_or_default() == manifest.keyspaces {
        return Ok(());
    }
    Err(Error::Locked { path: names.directory().to_owned(), pid: None })
}

/// The files that were read before the segments are opened.
pub struct OpenedBeside {
    manifest: Manifest,
    checkpoint: Option<Checkpoint>,
    directory: PathBuf,
}

impl OpenedBeside {
    /// Call this after `manifest` was loaded, and before its segments are opened. `None` if no
    /// other process may write.
    pub fn begin(
        options: &Options,
        names: &Names,
        manifest: Option<&Manifest>,
    ) -> Option<OpenedBeside> {
        if options.writers == Writers::Excluded {
            return None;
        }
        let manifest = manifest?.clone();
        // The checkpoint is only a cache, so errors are ignored.
        let checkpoint = Checkpoint::load(&*options.disk, names, manifest.store).ok().flatten();
        Some(OpenedBeside { manifest, checkpoint, directory: names.directory().to_owned() })
    }

    /// The checkpoint. Call this after the segments were opened.
    ///
    /// # Errors
    /// [`Error::Locked`] if a writer changed the set of segments meanwhile.
    pub fn finish(self, disk: &dyn Disk, names: &Names) -> Result<Option<Checkpoint>> {
        if Manifest::load(disk, names)?.as_ref() == Some(&self.manifest) {
            return Ok(self.checkpoint);
        }
        Err(Error::Locked { path: self.directory, pid: None })
    }
}
