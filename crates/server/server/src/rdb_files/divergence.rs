//! Determines at startup how the Redis data files have changed since the store last saw them, and
//! carries out the resulting [verdict](super::verdict).

#![allow(
    clippy::disallowed_methods,
    reason = "the files belong to Redis, and are no part of the store"
)]

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use aryavarth::disk::OsDisk;
use aryavarth::{Error, KvStore, Options, SEGMENTS, Sequence, StoreAccess};
use aryavarth_diagnostics::known_files::{
    FileProvenance, KnownFiles, LIST_FILE_NAME, LOAD_MARKER_FILE, StoreOrigin, digest, fingerprint,
    remove_export_complete_marker,
};
use aryavarth_diagnostics::rdb_header::RdbOriginHeader;
use aryavarth_node::{DataDir, is_being_replaced};
use aryavarth_settings::{Config, ConfigSources, Switch};

use super::append_only::AppendOnlyFiles;
use super::found::{DataFileChoice, files_to_load};
use super::load::check_readable;
use super::names::NODE_FILE;
use super::outdated::outdated_rdb_path;
use super::own_files::{self, files_with_data, read_saved_marker};
use super::save::dump_path;
use super::verdict::{
    RedisFilesState, ServerKind, StartupAction, StoreState, choose_startup_action,
};
use super::{earlier_store, instances};

/// Name of the file in which older builds, which predate [`KnownFiles`], recorded fingerprints of
/// the Redis data files.
pub(super) const LEGACY_SEEN_FILE: &str = "redis-files-seen";

/// What happens to the existing store at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Served,
    /// The store is moved to another folder, and the Redis data files are loaded in its place.
    Kept,
    /// The store is deleted, and the Redis data files are loaded in its place. This happens if
    /// deleting the store loses no data, or if `keep-replaced-data` is `no`.
    Discarded,
}

/// Arranges the directory so that `segments` holds the store to serve, or is absent if the Redis
/// files are to be loaded.
///
/// # Errors
/// Fails if the directory cannot be modified, or if the operator must choose which data to use. The
/// message explains how.
pub(crate) fn reconcile_data_files(config: &Config, sources: &ConfigSources) -> io::Result<()> {
    let directory = &config.dir;
    earlier_store::recover_interrupted_load(directory)?;
    // An unreadable directory is reported later, when the store is opened. An interrupted load
    // simply starts over.
    let Ok(present) = KvStore::find_store_folder(&OsDisk::new(), directory) else { return Ok(()) };
    if directory.join(LOAD_MARKER_FILE).exists() || is_store_moved_aside(config) {
        return remove_export_complete_marker(directory);
    }
    let was_node = directory.join(NODE_FILE).exists();
    let role = if was_node || config.cluster == Switch::Yes {
        ServerKind::Node
    } else {
        ServerKind::Single
    };
    let own = match was_node {
        true => present.clone(),
        false => instances::find_matching_store(config, sources, present.as_deref())?,
    };
    let fate = match &own {
        Some(folder) => judge(config, sources, role, folder)?,
        None => Fate::Served,
    };
    // Lock the directory before changing it, because another server may be running in it.
    let lock = || KvStore::lock_directory(directory, &Options::default()).map_err(io::Error::other);
    if own != present {
        let _lock = lock()?;
        instances::swap_stores(directory, present.as_deref(), own.as_deref())?;
    }
    if fate == Fate::Served {
        return remove_export_complete_marker(directory);
    }
    let _lock = lock()?;
    if fate == Fate::Discarded {
        tracing::info!("the Redis files were replaced or removed: deleting the earlier store");
        return earlier_store::delete_store(directory);
    }
    earlier_store::move_store_aside(directory)?;
    match files_to_load(config, sources, directory).is_ok_and(|files| files.is_empty()) {
        true => earlier_store::archive_previous_store(directory),
        false => Ok(()),
    }
}

/// Returns whether this cluster node's store has been moved aside, so that the node will fetch its
/// data from its peers. Any Redis files in the directory then belong to the old store.
pub(crate) fn is_store_moved_aside(config: &Config) -> bool {
    config.cluster == Switch::Yes
        && !config.dir.join(LOAD_MARKER_FILE).exists()
        && is_being_replaced(&DataDir::new(&config.dir))
}

/// Decides what to do with the store in `folder`. Returns an error if the server must refuse to
/// start.
fn judge(
    config: &Config,
    sources: &ConfigSources,
    role: ServerKind,
    folder: &Path,
) -> io::Result<Fate> {
    let mut known = KnownFiles::read_from_folder(&config.dir, folder.to_owned())?;
    recognise(config, &mut known)?;
    let saved = read_saved_marker(&config.dir, folder, &known);
    let mut inspection = Inspection { config, sources, role, folder, known, saved, facts: None };
    let (files, paths) = inspection.files()?;
    if files == RedisFilesState::Unchanged {
        return Ok(Fate::Served);
    }
    let names: Vec<String> = paths.iter().map(|file| file.display().to_string()).collect();
    let names = names.join(", ");
    let advice = || advice_after_failed_save(config);
    match choose_startup_action(files, role, inspection.store()?) {
        StartupAction::Continue => {
            tracing::info!(
                files = names,
                "the Redis files have changed: continuing with the existing store"
            );
            Ok(Fate::Served)
        }
        // The folder of a converted KVS1 store cannot be moved, because it may also contain other
        // programs' logs.
        StartupAction::Load if instances::can_move_store(folder) => {
            if inspection.has_no_own_data()? {
                return Ok(Fate::Discarded);
            }
            check_last_save(config, &paths).map_err(|why| io::Error::other(why + &advice()))?;
            inspection.fate_of_replaced(files)
        }
        _ => Err(io::Error::other(refusal(files, role, &names, folder) + &advice())),
    }
}

/// Rejects an RDB file that appeared after the server had renamed its own RDB file to mark it as
/// outdated. Many container entrypoint scripts download a backup whenever the RDB file is missing,
/// so the operator may not have intended to replace the data.
fn check_last_save(config: &Config, changed: &[PathBuf]) -> Result<(), String> {
    let dump = dump_path(config);
    let outdated = outdated_rdb_path(config);
    if !outdated.is_file() || !changed.contains(&dump) {
        return Ok(());
    }
    Err(format!(
        "the last save did not succeed or the command line has changed the store, and {dump} has \
         appeared since, perhaps only because it was missing. The store has later writes, so nothing \
         was changed. To continue with the store, move {dump} to another directory. To load it \
         instead, move {outdated} to another directory",
        dump = dump.display(),
        outdated = outdated.display()
    ))
}

/// Returns extra advice for the startup error if the RDB file was set aside after a failed save.
fn advice_after_failed_save(config: &Config) -> String {
    if !outdated_rdb_path(config).is_file() {
        return String::new();
    }
    format!(
        ". If the last save failed for lack of space, a file that was copied here since may be \
         incomplete. {}",
        earlier_store::describe_disk_space(&config.dir)
    )
}

fn refusal(files: RedisFilesState, role: ServerKind, names: &str, folder: &Path) -> String {
    let store = folder.display();
    let list = folder.join(LIST_FILE_NAME);
    let forget = format!("remove {}", list.display());
    let start = "the store and the files beside it have diverged";
    if matches!(files, RedisFilesState::Removed | RedisFilesState::PartlyRemoved) {
        return format!(
            "{start}: {names} was removed, but the store has data. Nothing was changed. To continue \
             with the store, {forget}. To start empty, move {store} and the other files of Redis to \
             another directory"
        );
    }
    let steps = match (role, files) {
        (ServerKind::Node, _) => {
            "start a single server on them in a new directory, and `migrate` from it".to_owned()
        }
        (_, RedisFilesState::Unclear) => format!(
            "move {store} to another directory, and choose the kind of files with `appendonly`"
        ),
        _ => format!("move {store} to another directory"),
    };
    // A store that no server has run on, such as a restored one, has no list of known files.
    let forget = if list.exists() { format!(", and {forget}") } else { String::new() };
    format!(
        "{start}, and each may have writes that the other lacks. The store does not recognize \
         the current version of {names}. Nothing was changed. To continue with the store, move these files to \
         another directory{forget}. To load them instead, {steps}"
    )
}

/// Updates `known` to include files that only appear to be new. These are known files that have
/// been renamed, and a snapshot that a client downloaded from the previous server process.
fn recognise(config: &Config, known: &mut KnownFiles) -> io::Result<()> {
    for file in files_with_data(config) {
        if known.provenance(&file).is_none() {
            known.detect_rename(&file);
        }
    }
    // Check whether the RDB file was renamed to mark it as outdated. The list of known files may
    // not reflect the rename, because the volume may have been too full to update the list.
    known.detect_rename(&outdated_rdb_path(config));
    known.record_recent_download(&dump_path(config))
}

/// Returns whether a file is of the kind that the `appendonly` setting selects.
fn is_chosen(config: &Config, choice: DataFileChoice, file: &Path) -> bool {
    match choice {
        DataFileChoice::Rdb => file == dump_path(config),
        DataFileChoice::AppendOnly => {
            file != dump_path(config) || !AppendOnlyFiles::from_config(config).exists()
        }
        DataFileChoice::Open => true,
    }
}

/// Properties that can be determined only by opening the store.
#[derive(Clone, Copy)]
struct StoreProperties {
    id: u64,
    last: Sequence,
    is_empty: bool,
}

struct Inspection<'a> {
    config: &'a Config,
    sources: &'a ConfigSources,
    role: ServerKind,
    folder: &'a Path,
    known: KnownFiles,
    /// The fingerprint of the Redis data file that held a complete copy of the store's data at the
    /// last shutdown, if there was one.
    saved: Option<String>,
    /// The store's properties, cached because reading them takes as long as a full startup.
    facts: Option<Option<StoreProperties>>,
}

impl Inspection<'_> {
    /// Classifies the state of the Redis files, and returns it with the paths of those that have
    /// changed.
    fn files(&mut self) -> io::Result<(RedisFilesState, Vec<PathBuf>)> {
        let config = self.config;
        let dump = dump_path(self.config);
        let append_only = AppendOnlyFiles::from_config(config);
        let all = files_with_data(config);
        let choice = DataFileChoice::from_config(config, self.sources);
        let mut state = RedisFilesState::Unchanged;
        let mut changed = Vec::new();
        for file in &all {
            let is_chosen = self.role == ServerKind::Node || is_chosen(config, choice, file);
            let own = if is_chosen { self.file(file, choice)? } else { RedisFilesState::Unchanged };
            if own != RedisFilesState::Unchanged {
                state = state.max(own);
                changed.push(file.clone());
            }
        }
        let names = instances::configured_file_names(config);
        let removed = match choice {
            DataFileChoice::Open => None,
            DataFileChoice::AppendOnly if append_only.exists() => None,
            DataFileChoice::AppendOnly if self.known.file_names().last() == Some(&names) => {
                Some(append_only.manifest_path().to_owned())
            }
            // If the previous server ran without `appendonly`, it left its data in the RDB file.
            DataFileChoice::Rdb | DataFileChoice::AppendOnly => {
                (self.known.has_entry_for_path(&dump) && !all.contains(&dump)).then_some(dump)
            }
        };
        if let Some(removed) = removed.filter(|_| changed.is_empty()) {
            let is_all = all.is_empty() && !append_only.exists();
            return Ok((
                if is_all { RedisFilesState::Removed } else { RedisFilesState::PartlyRemoved },
                vec![removed],
            ));
        }
        // Check whether the changed files would actually be loaded. After a crash, the append-only
        // manifest is marked as outdated, so a load that uses it would read nothing.
        let loaded = self.files_to_load();
        let is_loaded = changed.iter().any(|file| loaded.contains(file));
        let is_harmless = state <= RedisFilesState::Rewritten && self.role == ServerKind::Node
            || state <= RedisFilesState::EarlierState && self.known.is_empty();
        let is_clear = changed.is_empty() || is_loaded || is_harmless;
        Ok((if is_clear { state } else { RedisFilesState::Unclear }, changed))
    }

    fn file(&mut self, file: &Path, choice: DataFileChoice) -> io::Result<RedisFilesState> {
        let content = fingerprint(file)?;
        let was_passed_over = choice != DataFileChoice::Open && self.role == ServerKind::Single;
        match self.known.provenance(file) {
            Some(FileProvenance::Ignored) if was_passed_over => {
                return Ok(RedisFilesState::Unclear);
            }
            // This file was saved at shutdown, so it holds the same data as the store.
            Some(_) if self.saved.as_ref() == Some(&content) => {
                return Ok(RedisFilesState::Unchanged);
            }
            Some(_) if !self.known.is_rewritten(file) => return Ok(RedisFilesState::Unchanged),
            // An identical file has been copied into the directory again. Loading it would discard
            // the store's later writes, which only an operator who configures the server like Redis
            // would expect. Otherwise, the intent is unclear.
            Some(_) if choice == DataFileChoice::Open && self.role == ServerKind::Single => {
                return Ok(RedisFilesState::Unclear);
            }
            Some(_) => return Ok(RedisFilesState::Rewritten),
            None => {}
        }
        let seen = fs::read_to_string(self.config.dir.join(LEGACY_SEEN_FILE)).ok();
        if seen.as_ref().is_some_and(|seen| seen.lines().any(|line| line == content)) {
            return Ok(RedisFilesState::Unchanged);
        }
        let RdbOriginHeader { sequence: Some(sequence), store, .. } =
            RdbOriginHeader::from_file(file)
        else {
            return Ok(RedisFilesState::OfRedis);
        };
        // Older builds wrote no store ID into their RDB files. A file without an ID is assumed to
        // be from this store if `LEGACY_SEEN_FILE` exists, because those builds created that file.
        let is_same = |facts: &StoreProperties| store.map_or(seen.is_some(), |id| id == facts.id);
        Ok(match self.facts()?.filter(is_same) {
            None => RedisFilesState::OfAnotherStore,
            Some(facts) if sequence > facts.last => RedisFilesState::LaterState,
            Some(facts) if sequence == facts.last && seen.is_some() => RedisFilesState::Unchanged,
            Some(_) => RedisFilesState::EarlierState,
        })
    }

    fn store(&mut self) -> io::Result<StoreState> {
        Ok(match (self.saved.is_some(), self.known.is_in_original_location()) {
            (true, true) => StoreState::Saved,
            (true, false) => StoreState::SavedCopy,
            _ if self.role == ServerKind::Single && self.has_no_own_data()? => StoreState::Empty,
            _ if self.known.is_empty() => StoreState::Unlisted,
            (false, true) => StoreState::InPlace,
            (false, false) => StoreState::Copied,
        })
    }

    /// Decides whether to keep or delete a store that is about to be replaced by the Redis files
    /// but holds data that they lack.
    fn fate_of_replaced(&self, state: RedisFilesState) -> io::Result<Fate> {
        let config = self.config;
        let files = self.files_to_load();
        // Keep the store if a file was only rewritten with the same content. That can happen by
        // accident, for example if someone runs `touch` on the file.
        if config.keep_replaced_data == Switch::No && state != RedisFilesState::Rewritten {
            check_readable(config, &files).map_err(io::Error::other)?;
            return Ok(Fate::Discarded);
        }
        // Estimate the space needed from the RDB file only. A store is at least as large as its RDB
        // file, but can be much smaller than the append-only files.
        let dump = dump_path(config);
        let needed = if files.contains(&dump) { dump.metadata()?.len() } else { 0 };
        earlier_store::check_disk_space(&config.dir, self.folder, needed).map(|()| Fate::Kept)
    }

    fn files_to_load(&self) -> Vec<PathBuf> {
        files_to_load(self.config, self.sources, &self.config.dir).unwrap_or_default()
    }

    /// Returns whether the current files have the same content as those from which the store was
    /// created.
    fn are_files_origin(&self) -> bool {
        let is_same = |origin: &StoreOrigin| {
            digest(&self.files_to_load()).is_ok_and(|content| content == origin.digest)
        };
        self.known.origin().is_some_and(is_same)
    }

    /// Returns whether the store is empty, or was loaded from files identical to the current ones
    /// and has not been written since. This is typical when an entrypoint script copies the same
    /// file at every startup.
    fn has_no_own_data(&mut self) -> io::Result<bool> {
        let Some(facts) = self.facts()? else { return Ok(false) };
        let is_unchanged = self.known.origin().is_some_and(|it| it.sequence == facts.last.0);
        Ok(facts.is_empty || is_unchanged && self.are_files_origin())
    }

    /// Opens the store to read its properties. Returns `None` if the store was moved aside for
    /// another server, or if it is unreadable, as is often the case when a backup is being
    /// restored.
    fn facts(&mut self) -> io::Result<Option<StoreProperties>> {
        if self.facts.is_none() && !instances::is_inactive_store(self.folder) {
            let options = Options::default().access(StoreAccess::ReadOnly);
            self.facts = Some(match KvStore::open_with(&self.config.dir, options) {
                Err(error @ Error::Locked { .. }) => return Err(io::Error::other(error)),
                opened => opened.ok().map(|store| StoreProperties {
                    id: store.id(),
                    last: store.last_version(),
                    is_empty: store.stats().quarantined_segments == 0
                        && store.keyspaces().iter().all(|keyspace| keyspace.len == 0),
                }),
            });
        }
        Ok(self.facts.flatten())
    }
}

/// Records the current Redis files as known to the store. `loaded` lists those that were just
/// loaded.
pub(super) fn record_known_files(config: &Config, sources: &ConfigSources, loaded: &[PathBuf]) {
    let files = files_with_data(config);
    let dump = dump_path(config);
    let is_chosen = |file: &PathBuf| match DataFileChoice::from_config(config, sources) {
        _ if config.cluster == Switch::Yes => true,
        _ if !loaded.is_empty() => (*file == dump) == loaded.contains(&dump),
        choice => is_chosen(config, choice, file),
    };
    let mut is_earlier_state = false;
    let noted = own_files::update_known_files(config, |known| {
        recognise(config, known)?;
        known.clear_rdb_transfer();
        known.retain_only(&files);
        for file in &files {
            if !is_chosen(file) && known.provenance(file).is_none() {
                let file = file.display();
                tracing::warn!(%file, "file not loaded: `appendonly` selects the other persistence format");
            }
            let is_open = DataFileChoice::from_config(config, sources) == DataFileChoice::Open;
            let is_superseded = is_chosen(file) || is_open;
            known.record_file(
                file,
                if is_superseded { FileProvenance::Superseded } else { FileProvenance::Ignored },
            )?;
        }
        known.refresh();
        is_earlier_state = known.is_own_snapshot(&dump);
        Ok(())
    });
    let seen = config.dir.join(LEGACY_SEEN_FILE);
    if let Err(error) =
        noted.and_then(|()| if seen.exists() { fs::remove_file(seen) } else { Ok(()) })
    {
        tracing::warn!(%error, "failed to update the list of known Redis files: the next startup may ask you to move them away");
    }
    if is_earlier_state && is_chosen(&dump) && config.cluster == Switch::No {
        tracing::info!(
            file = %dump.display(),
            store = %config.dir.join(SEGMENTS).display(),
            "RDB file not loaded: the store may have later writes; to go back to the file, stop the \
             server with SHUTDOWN NOSAVE, and move the store and any append-only files to another \
             directory"
        );
    }
}
