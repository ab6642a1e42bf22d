//! Manages the previous store while restored Redis files are loaded in its place.
//!
//! ```text
//!  segments ─ load begins ─▶ segments-during-load ─ load succeeds ─▶ segments-before-redis-TIME
//!   │  ▲                                │
//!   │  └─ load fails or is interrupted ─┘
//!   └─ store need not be preserved ─▶ segments-discarded ─▶ deleted
//! ```
//!
//! The folder name is the only state, so the next startup can complete any interrupted step.
//!
//! A preserved store may hold the only copy of some writes, so the server never deletes it.
//! Instead, it refuses to replace another store once [`MAX_KEPT`] are preserved, or if the volume
//! has no room.

#![allow(clippy::disallowed_methods, reason = "the engine does not know these folders")]

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use aryavarth::SEGMENTS;
use aryavarth_base::clock;
use aryavarth_diagnostics::known_files::{
    DURING_LOAD_FOLDER, LOAD_MARKER_FILE, remove_export_complete_marker,
};

use super::found::{LoadMarker, sync_directory};
use super::{instances, space};

pub(super) const DISCARDED_FOLDER: &str = "segments-discarded";
/// The folder name prefix of a store that was preserved after being replaced.
pub(super) const KEPT_STORE_PREFIX: &str = "segments-before-redis-";
/// Maximum number of replaced stores to preserve in one directory.
const MAX_KEPT: usize = 3;

/// Returns the folders of the preserved stores, oldest first.
fn kept_stores(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut folders = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(KEPT_STORE_PREFIX) {
            folders.push(entry.path());
        }
    }
    folders.sort();
    Ok(folders)
}

/// Checks that the current store can be preserved during a load. The limit on the number of
/// preserved stores must not have been reached, and the volume must have enough free space, given
/// in bytes by `needed`. The error message lists the operator's options.
pub(super) fn check_disk_space(directory: &Path, store: &Path, needed: u64) -> io::Result<()> {
    let kept = kept_stores(directory)?;
    let free = space::free_space(directory);
    let (problem, surplus) = if needed > free {
        let needed = space::format_mebibytes(needed);
        let free = space::format_mebibytes(free);
        (format!("loading them needs at least {needed}, while the volume has {free} free"), 1)
    } else if kept.len() >= MAX_KEPT {
        (format!("{} earlier stores are kept already", kept.len()), kept.len() + 1 - MAX_KEPT)
    } else {
        return Ok(());
    };
    let oldest = &kept[..surplus.min(kept.len())];
    let remedy = match oldest.is_empty() {
        true => "enlarge the volume".to_owned(),
        false => format!("remove the oldest kept store: {}", removal_command(oldest)),
    };
    Err(io::Error::other(format!(
        "the files of Redis were replaced or removed, but {problem}. The store may have writes that \
         exist nowhere else, so nothing was changed. To keep it and go on, {remedy}. To remove it \
         instead, as an entry point that replaces the data at each start should: {}",
        removal_command(&[store.to_owned()])
    )))
}

/// Describes the free space, and the preserved stores that could be deleted, for use in an error
/// message.
pub(super) fn describe_disk_space(directory: &Path) -> String {
    let free =
        format!("The volume has {} free", space::format_mebibytes(space::free_space(directory)));
    match kept_stores(directory).unwrap_or_default().as_slice() {
        [] => free,
        kept => format!("{free}. To remove the kept earlier stores: {}", removal_command(kept)),
    }
}

fn removal_command(folders: &[PathBuf]) -> String {
    let quoted: Vec<String> = folders.iter().map(|it| format!("'{}'", it.display())).collect();
    format!("rm -r {}", quoted.join(" "))
}

/// Deletes the store. Its data must either exist elsewhere or be unwanted by the operator.
pub(super) fn delete_store(directory: &Path) -> io::Result<()> {
    remove_export_complete_marker(directory)?;
    rename(directory, SEGMENTS, DISCARDED_FOLDER)?;
    remove_discarded(directory)
}

fn remove_discarded(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory.join(DISCARDED_FOLDER)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

pub(super) fn move_store_aside(directory: &Path) -> io::Result<()> {
    rename(directory, SEGMENTS, DURING_LOAD_FOLDER)
}

/// Restores the previous store after a failed load. The incomplete store and the load marker must
/// already have been removed.
pub(super) fn restore_previous_store(directory: &Path) -> io::Result<()> {
    if !directory.join(DURING_LOAD_FOLDER).exists() {
        return Ok(());
    }
    rename(directory, DURING_LOAD_FOLDER, SEGMENTS)
}

/// Archives the previous store after a successful load, or when there is nothing to load. Deleting
/// the folder is left to the operator.
pub(super) fn archive_previous_store(directory: &Path) -> io::Result<()> {
    if !directory.join(DURING_LOAD_FOLDER).exists() {
        return Ok(());
    }
    remove_export_complete_marker(directory)?;
    let kept = format!("{KEPT_STORE_PREFIX}{}", clock::wall_clock_now().as_millis());
    rename(directory, DURING_LOAD_FOLDER, &kept)?;
    tracing::warn!(
        kept,
        "the Redis files were replaced or removed: the earlier store is kept; remove it when you \
         no longer need it, because the server refuses to start if it would have to keep more than \
         {MAX_KEPT}"
    );
    Ok(())
}

/// Rolls back a load, or completes a deletion, that an earlier startup left unfinished.
pub(super) fn recover_interrupted_load(directory: &Path) -> io::Result<()> {
    if directory.join(DISCARDED_FOLDER).exists() {
        remove_discarded(directory)?;
    }
    let mark = directory.join(LOAD_MARKER_FILE);
    let is_aside = directory.join(DURING_LOAD_FOLDER).exists();
    // The interrupted load may belong to another server that shares this directory.
    if mark.exists() && (is_aside || instances::has_inactive_stores(directory)) {
        let left = LoadMarker::lock_existing(&mark).map_err(io::Error::other)?;
        left.map_or(Ok(()), |mark| mark.roll_back_load()).map_err(io::Error::other)
    } else if !is_aside {
        Ok(())
    } else if directory.join(SEGMENTS).exists() {
        archive_previous_store(directory)
    } else {
        restore_previous_store(directory)
    }
}

fn rename(directory: &Path, from: &str, to: &str) -> io::Result<()> {
    let target = directory.join(to);
    fs::rename(directory.join(from), &target)?;
    sync_directory(&target)
}
