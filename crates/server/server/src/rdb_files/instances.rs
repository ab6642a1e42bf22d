//! Servers with different names for their files that use one directory in turn. As in Redis, each has
//! its own data.
//!
//! ```text
//!  segments ─ a server with other names starts ─▶ segments-waiting-N ─ its own server starts ─▶ segments
//! ```
//!
//! The list of known files in each store has the names. So a start finds its store after a crash at any
//! point: in `segments`, in a waiting folder, or nowhere.

#![allow(clippy::disallowed_methods, reason = "the engine does not know these folders")]

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use aryavarth::SEGMENTS;
use aryavarth_diagnostics::known_files::{FileNames, HANDOVER, KnownFiles, LIST, Relation};
use aryavarth_settings::{Config, Sources, Switch};

use super::found::{Choice, files_to_load, sync_directory};
use super::own_files::files_with_data;
use super::save::dump_path;

pub(super) const WAITING: &str = "segments-waiting-";

pub(super) fn names(config: &Config) -> FileNames {
    let is_on = config.given_appendonly() == Some(Switch::Yes);
    let rdb = config.dbfilename.as_str().to_owned();
    FileNames { rdb, append_only: is_on.then(|| append_only_name(config)) }
}

fn append_only_name(config: &Config) -> String {
    format!("{}/{}", config.appenddirname.as_str(), config.appendfilename.as_str())
}

/// Whether the last server of a store had the names with which a Redis with `config` finds its data.
fn has_same_names(config: &Config, known: &KnownFiles) -> bool {
    let now = names(config);
    known.names().iter().any(|then| match (&then.append_only, &now.append_only) {
        (Some(then), Some(now)) => then == now,
        _ => then.rdb == now.rdb,
    })
}

/// Whether a file that a Redis with `config` would load is one of the store under a new name.
fn has_renamed_file(config: &Config, sources: &Sources, known: &mut KnownFiles) -> bool {
    // After a crash, the manifest is marked as outdated.
    let files = files_to_load(config, sources, &config.dir);
    let files = files.unwrap_or_else(|_| files_with_data(config));
    let is_own = |file: &PathBuf| {
        known.follow_rename(file) && known.relation(file) != Some(Relation::Ignored)
    };
    files.iter().any(is_own)
}

/// The folder of the store that belongs to these settings. `present` is the one in use last.
///
/// # Errors
/// If the operator may only have changed a name, and would not expect an empty server.
pub(super) fn own_store(
    config: &Config,
    sources: &Sources,
    present: Option<&Path>,
) -> io::Result<Option<PathBuf>> {
    let read = |folder: &Path| KnownFiles::read_in(&config.dir, folder.to_owned());
    let last = present.map(|it| read(it).map(|known| (it.to_owned(), known))).transpose()?;
    let mut stores: Vec<_> = last.into_iter().chain(waiting(&config.dir)).collect();
    // Names first: files of different servers may have the same content.
    let own = stores.iter().position(|(_, known)| has_same_names(config, known)).or_else(|| {
        stores.iter_mut().position(|(_, known)| has_renamed_file(config, sources, known))
    });
    let own = own.map(|index| stores[index].0.clone());
    let Some(present) = present.filter(|it| Some(*it) != own.as_deref()) else { return Ok(own) };
    let known = &stores[0].1;
    let Some(then) = known.names().last() else {
        return Ok(own.or_else(|| Some(present.to_owned())));
    };
    let is_new_server = Choice::of(config, sources) != Choice::Open || dump_path(config).exists();
    // A node never gives the directory back.
    let is_meant = own.is_some() || is_new_server && config.cluster == Switch::No;
    if is_meant && can_move(present) {
        return Ok(own);
    }
    Err(io::Error::other(format!(
        "the store belongs to a server with `dbfilename {}`, not `{}`. Nothing was changed. To \
         continue with it under the new name, remove {}. For a second server, choose another `dir`",
        then.rdb,
        config.dbfilename.as_str(),
        present.join(LIST).display()
    )))
}

/// The stores that wait for their servers.
fn waiting(directory: &Path) -> impl Iterator<Item = (PathBuf, KnownFiles)> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let folders = entries.map(|entry| entry.path()).filter(|path| is_waiting(path));
    folders.filter_map(move |it| Some((it.clone(), KnownFiles::read_in(directory, it).ok()?)))
}

pub(super) fn is_any_waiting(directory: &Path) -> bool {
    waiting(directory).next().is_some()
}

pub(super) fn is_waiting(folder: &Path) -> bool {
    folder.file_name().is_some_and(|name| name.to_string_lossy().starts_with(WAITING))
}

pub(super) fn can_move(folder: &Path) -> bool {
    folder.ends_with(SEGMENTS) || is_waiting(folder)
}

/// Whether the append-only files of these settings belong to a waiting store.
pub(super) fn is_append_only_taken(config: &Config) -> bool {
    let name = Some(append_only_name(config));
    waiting(&config.dir).any(|(_, known)| known.names().iter().any(|it| it.append_only == name))
}

/// The same for the RDB file.
pub(super) fn is_rdb_file_taken(config: &Config) -> bool {
    waiting(&config.dir).any(|(_, known)| known.expects(&dump_path(config)))
}

/// Lets the `present` store wait, and puts the waiting store `own` in its place.
pub(super) fn exchange(
    directory: &Path,
    present: Option<&Path>,
    own: Option<&Path>,
) -> io::Result<()> {
    // Without its note, a store only counts as unsaved.
    let move_note = |from: &Path, to: &Path| match from.join(HANDOVER).exists() {
        true => rename(&from.join(HANDOVER), &to.join(HANDOVER)),
        false => Ok(()),
    };
    if let Some(present) = present {
        let mut folders = (1..u64::MAX).map(|number| directory.join(format!("{WAITING}{number}")));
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
