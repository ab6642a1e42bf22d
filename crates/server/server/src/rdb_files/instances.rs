//! Lets servers with different data file names use the same directory, one at a time. As in Redis,
//! each server has its own data. While one server runs, the stores of the others are moved aside
//! into waiting folders.
//!
//! ```text
//!  segments ─ another server starts ─▶ segments-waiting-N ─ the store's server starts ─▶ segments
//! ```
//!
//! Each store records its file names in its list of known files. After a crash at any point, a
//! server can therefore tell whether its store is in `segments`, is in a waiting folder, or does
//! not exist.

#![allow(clippy::disallowed_methods, reason = "the engine does not know these folders")]

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use aryavarth::SEGMENTS;
use aryavarth_diagnostics::known_files::{
    FileNames, FileProvenance, HANDOVER_MARKER, KnownFiles, LIST_FILE_NAME,
};
use aryavarth_settings::{Config, ConfigSources, Switch};

use super::found::{DataFileChoice, files_to_load, sync_directory};
use super::own_files::files_with_data;
use super::save::dump_path;

pub(super) const PARKED_STORE_PREFIX: &str = "segments-waiting-";

pub(super) fn configured_file_names(config: &Config) -> FileNames {
    let is_on = config.configured_appendonly() == Some(Switch::Yes);
    let rdb = config.dbfilename.as_str().to_owned();
    FileNames { rdb, append_only: is_on.then(|| append_only_name(config)) }
}

fn append_only_name(config: &Config) -> String {
    format!("{}/{}", config.appenddirname.as_str(), config.appendfilename.as_str())
}

/// Returns whether a store's last server used the same file names that Redis would load under
/// `config`.
fn has_same_names(config: &Config, known: &KnownFiles) -> bool {
    let now = configured_file_names(config);
    known.file_names().iter().any(|then| match (&then.append_only, &now.append_only) {
        (Some(then), Some(now)) => then == now,
        _ => then.rdb == now.rdb,
    })
}

/// Returns whether any of the files that Redis would load under `config` belongs to this store and
/// has merely been renamed.
fn has_renamed_file(config: &Config, sources: &ConfigSources, known: &mut KnownFiles) -> bool {
    // If the files to load cannot be determined, consider all files that contain data. This can
    // happen after a crash, when the manifest is marked as outdated.
    let files = files_to_load(config, sources, &config.dir);
    let files = files.unwrap_or_else(|_| files_with_data(config));
    let is_own = |file: &PathBuf| {
        known.detect_rename(file) && known.provenance(file) != Some(FileProvenance::Ignored)
    };
    files.iter().any(is_own)
}

/// Returns the folder of the store that matches the configured file names. `present` is the most
/// recently used store.
///
/// # Errors
/// Fails if no store matches and the cause may simply be a changed file name. In that case, the
/// operator would not expect the server to start empty.
pub(super) fn find_matching_store(
    config: &Config,
    sources: &ConfigSources,
    present: Option<&Path>,
) -> io::Result<Option<PathBuf>> {
    let read = |folder: &Path| KnownFiles::read_from_folder(&config.dir, folder.to_owned());
    let last = present.map(|it| read(it).map(|known| (it.to_owned(), known))).transpose()?;
    let mut stores: Vec<_> = last.into_iter().chain(waiting(&config.dir)).collect();
    // Match the Redis files by name first, and only then by content, because the files of different
    // servers may have identical content.
    let own = stores.iter().position(|(_, known)| has_same_names(config, known)).or_else(|| {
        stores.iter_mut().position(|(_, known)| has_renamed_file(config, sources, known))
    });
    let own = own.map(|index| stores[index].0.clone());
    let Some(present) = present.filter(|it| Some(*it) != own.as_deref()) else { return Ok(own) };
    let known = &stores[0].1;
    let Some(then) = known.file_names().last() else {
        return Ok(own.or_else(|| Some(present.to_owned())));
    };
    let is_new_server = DataFileChoice::from_config(config, sources) != DataFileChoice::Open
        || dump_path(config).exists();
    // Do not move an existing store aside for a new cluster node, because a cluster node would
    // never hand the directory back to that store's server.
    let is_meant = own.is_some() || is_new_server && config.cluster == Switch::No;
    if is_meant && can_move_store(present) {
        return Ok(own);
    }
    Err(io::Error::other(format!(
        "the store belongs to a server with `dbfilename {}`, not `{}`. Nothing was changed. To \
         continue with it under the new name, remove {}. For a second server, choose another `dir`",
        then.rdb,
        config.dbfilename.as_str(),
        present.join(LIST_FILE_NAME).display()
    )))
}

/// Returns the inactive stores of other servers that share this directory.
fn waiting(directory: &Path) -> impl Iterator<Item = (PathBuf, KnownFiles)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let folders = entries.map(|entry| entry.path()).filter(|path| is_inactive_store(path));
    folders
        .filter_map(move |it| Some((it.clone(), KnownFiles::read_from_folder(directory, it).ok()?)))
}

pub(super) fn has_inactive_stores(directory: &Path) -> bool {
    waiting(directory).next().is_some()
}

pub(super) fn is_inactive_store(folder: &Path) -> bool {
    folder.file_name().is_some_and(|name| name.to_string_lossy().starts_with(PARKED_STORE_PREFIX))
}

pub(super) fn can_move_store(folder: &Path) -> bool {
    folder.ends_with(SEGMENTS) || is_inactive_store(folder)
}

/// Returns whether the configured append-only files belong to another server that shares this
/// directory.
pub(super) fn is_aof_used_by_other_server(config: &Config) -> bool {
    let name = Some(append_only_name(config));
    waiting(&config.dir)
        .any(|(_, known)| known.file_names().iter().any(|it| it.append_only == name))
}

/// Returns whether the configured RDB file belongs to another server that shares this directory.
pub(super) fn is_rdb_used_by_other_server(config: &Config) -> bool {
    waiting(&config.dir).any(|(_, known)| known.has_entry_for_path(&dump_path(config)))
}

/// Moves the currently active store (`present`) out of the way and activates this server's store
/// (`own`) in its place.
pub(super) fn swap_stores(
    directory: &Path,
    present: Option<&Path>,
    own: Option<&Path>,
) -> io::Result<()> {
    // Move the store's "fully saved" marker file along with it. Losing the marker is safe, because
    // the store is then just assumed to have unsaved data.
    let move_note = |from: &Path, to: &Path| match from.join(HANDOVER_MARKER).exists() {
        true => rename(&from.join(HANDOVER_MARKER), &to.join(HANDOVER_MARKER)),
        false => Ok(()),
    };
    if let Some(present) = present {
        let mut folders =
            (1..u64::MAX).map(|number| directory.join(format!("{PARKED_STORE_PREFIX}{number}")));
        let folder = folders.find(|it| !it.exists()).expect("a directory has fewer names");
        rename(present, &folder)?;
        move_note(directory, &folder)?;
        tracing::warn!(
            folder = %folder.display(),
            "store set aside until a server starts with its `dbfilename` or append-only names again"
        );
    }
    if let Some(own) = own {
        move_note(own, directory)?;
        rename(own, &directory.join(SEGMENTS))?;
    }
    Ok(())
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_directory(from).and_then(|()| sync_directory(to))
}
