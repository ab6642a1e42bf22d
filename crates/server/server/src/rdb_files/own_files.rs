//! Maintains the list of known files, and preserves the files that this store did not write.
//!
//! Such a file may contain data that the store lacks, such as values skipped during the load.
//! Before it is replaced, it is therefore hard-linked into `redis-originals/`, unless that folder
//! already contains an identical file or the operator has set `keep-replaced-data no`.

#![allow(
    clippy::disallowed_methods,
    reason = "the files belong to Redis, and are no part of the store"
)]

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use aryavarth_base::clock;
use aryavarth_diagnostics::known_files::{
    FileProvenance, HANDOVER_MARKER, KnownFiles, digest, fingerprint, has_data, write_atomically,
};
use aryavarth_diagnostics::rdb_header::{RdbOriginHeader, ServerFamily};
use aryavarth_os::files::create_private;
use aryavarth_settings::{Config, ConfigSources, Switch};
use aryavarth_topology::Mode;
use parking_lot::Mutex;

use super::append_only::AppendOnlyFiles;
use super::found::sync_directory;
use super::outdated::outdated_rdb_path;
use super::save::dump_path;
use super::{divergence, instances};

pub(super) const ORIGINALS: &str = "redis-originals";
const HANDOVER_TEXT: &str = "Aryavarth has left all data in the files for Redis. If they are changed or removed, \
                             the next start of Aryavarth loads what is there, and keeps its store in another folder.\n";
/// Serializes updates to the list of known files. RDB saves, append-only file rewrites and snapshot
/// transfers all update that list, each from its own thread.
static LIST_LOCK: Mutex<()> = Mutex::new(());

/// Returns whether an RDB or append-only file contains data that was not written by Aryavarth.
pub(super) fn was_written_by_redis(path: &Path) -> bool {
    has_data(path) && RdbOriginHeader::from_file(path).sequence.is_none()
}

/// Returns whether this store wrote the file.
pub(super) fn was_written_by_this_store(config: &Config, file: &Path) -> bool {
    KnownFiles::read(&config.dir)
        .is_ok_and(|known| known.provenance(file) == Some(FileProvenance::Written))
}

/// Returns the existing RDB and append-only files, excluding the manifest.
fn data_files(config: &Config) -> Vec<PathBuf> {
    let mut files = AppendOnlyFiles::from_config(config).files();
    files.push(dump_path(config));
    files.retain(|file| file.is_file());
    files
}

pub(super) fn files_with_data(config: &Config) -> Vec<PathBuf> {
    data_files(config).into_iter().filter(|file| has_data(file)).collect()
}

pub(super) fn detect_server_family(config: &Config) -> ServerFamily {
    let mut files = data_files(config);
    files.push(outdated_rdb_path(config));
    let is_valkey =
        files.iter().any(|file| RdbOriginHeader::from_file(file).lineage == ServerFamily::Valkey);
    if is_valkey { ServerFamily::Valkey } else { ServerFamily::Redis }
}

/// Applies `change` to the list of known files and makes the result durable.
pub(super) fn update_known_files(
    config: &Config,
    change: impl FnOnce(&mut KnownFiles) -> io::Result<()>,
) -> io::Result<()> {
    let _lock = LIST_LOCK.lock();
    let mut known = KnownFiles::read(&config.dir)?;
    change(&mut known)?;
    known.write()
}

/// Renames a complete, synced RDB file written by this store to `target`.
pub(super) fn install_rdb_file(
    config: &Config,
    written_file: &Path,
    target: &Path,
) -> io::Result<()> {
    update_known_files(config, |known| {
        known.record_if_downloaded(target)?;
        let is_foreign = target.is_file() && has_data(target) && !known.may_overwrite(target);
        if is_foreign && config.keep_replaced_data == Switch::Yes {
            back_up_original_files(config, &[target.to_owned()])?;
        }
        known.rename(written_file, target)
    })
}

/// Returns whether the server maintains the append-only files, either because the operator enabled
/// them or because it wrote or loaded them.
pub(crate) fn is_aof_maintained(config: &Config) -> bool {
    if config.configured_appendonly() == Some(Switch::Yes) && config.mode() != Mode::Replicated {
        return true;
    }
    let files = AppendOnlyFiles::from_config(config);
    let are_own = |known: KnownFiles| {
        let is_own =
            |file: &Path| known.provenance(file).is_some_and(|it| it != FileProvenance::Ignored);
        files.files().iter().all(|file| is_own(file) || !has_data(file))
    };
    files.exists()
        && !instances::is_aof_used_by_other_server(config)
        && KnownFiles::read(&config.dir).is_ok_and(are_own)
}

/// Writes a marker file recording that `file` contains all of the store's data.
pub(super) fn write_saved_marker(config: &Config, file: &Path) -> io::Result<()> {
    let saved = fingerprint(file)?;
    write_atomically(&config.dir.join(HANDOVER_MARKER), &format!("{HANDOVER_TEXT}{saved}\n"))
}

/// Reads the handover marker, which holds the fingerprint of the file that contained all the data
/// at the last shutdown. The marker is ignored unless the store in `store_folder` wrote that file,
/// because an operator may have restored a different store since then.
pub(super) fn read_saved_marker(
    directory: &Path,
    store_folder: &Path,
    known: &KnownFiles,
) -> Option<String> {
    let place = if instances::is_inactive_store(store_folder) { store_folder } else { directory };
    let note = fs::read_to_string(place.join(HANDOVER_MARKER)).ok()?;
    let saved = note.lines().last().unwrap_or_default();
    (directory.join(divergence::LEGACY_SEEN_FILE).exists() || known.has_written_fingerprint(saved))
        .then(|| saved.to_owned())
}

/// Records the existing Redis data files and the configured file names, and marks the append-only
/// files as outdated. Must be called before the first client write.
pub(crate) fn take_ownership_of_files(config: &Config, sources: &ConfigSources) {
    divergence::record_known_files(config, sources, &[]);
    if is_aof_maintained(config)
        && let Err(error) = AppendOnlyFiles::from_config(config).mark_outdated()
    {
        tracing::warn!(%error, "failed to mark the append-only files as outdated: Redis would still load them");
    }
    // Record the configured file names last. Once they are recorded, the next startup expects the
    // manifest of the append-only files to exist.
    let noted = update_known_files(config, |known| {
        known.set_startup_file_names(instances::configured_file_names(config));
        Ok(())
    });
    if let Err(error) = noted {
        tracing::warn!(%error, "failed to record the names of the Redis files");
    }
}

/// Moves all Redis data files aside, because a node of a sharded cluster would never update them.
pub(crate) fn move_redis_files_aside(config: &Config, sources: &ConfigSources) {
    let mut files = data_files(config);
    files.extend(
        Some(AppendOnlyFiles::from_config(config).manifest_path().to_owned())
            .filter(|it| it.is_file()),
    );
    if !files.is_empty() {
        match back_up_original_files(config, &files)
            .and_then(|_| files.iter().try_for_each(fs::remove_file))
        {
            Ok(()) => tracing::warn!(
                "Redis files moved to `{ORIGINALS}`, because a sharded cluster does not update \
                 them; set `backup-to` for backups"
            ),
            Err(error) => tracing::error!(%error, "failed to move outdated Redis files aside"),
        }
    }
    divergence::record_known_files(config, sources, &[]);
}

/// Preserves files by hard-linking them into a subfolder of `redis-originals/`, and returns that
/// folder.
pub(super) fn back_up_original_files(config: &Config, files: &[PathBuf]) -> io::Result<PathBuf> {
    let mut named = Vec::new();
    for file in files {
        named.push((file.as_path(), file.strip_prefix(&config.dir).map_err(io::Error::other)?));
    }
    back_up_files_with_names(config, &named)
}

/// Like [`back_up_original_files`], but each file is paired with the name for its backup. If a
/// backup folder with identical files already exists, it is reused, so a file that is restored at
/// every startup is backed up only once.
pub(super) fn back_up_files_with_names(
    config: &Config,
    files: &[(&Path, &Path)],
) -> io::Result<PathBuf> {
    let originals = config.dir.join(ORIGINALS);
    let has_all = |folder: &PathBuf| {
        files.iter().all(|(file, name)| are_equal(file, &folder.join(name)).unwrap_or(false))
    };
    let existing = fs::read_dir(&originals).into_iter().flatten().flatten();
    if let Some(folder) = existing.map(|entry| entry.path()).find(has_all) {
        return Ok(folder);
    }
    let mut folders =
        (clock::wall_clock_now().as_secs()..).map(|second| originals.join(second.to_string()));
    let kept = folders.find(|folder| !folder.exists()).expect("the range has no end");
    for (file, name) in files {
        let target = kept.join(name);
        fs::create_dir_all(target.parent().unwrap_or(&kept))?;
        // Some file systems have no hard links.
        fs::hard_link(file, &target).or_else(|_| copy(file, &target))?;
        target.ancestors().take_while(|it| *it != config.dir).try_for_each(sync_directory)?;
    }
    let folder = kept.display();
    tracing::info!(%folder, "kept the original Redis files before replacing them: remove them when you no longer need them");
    Ok(kept)
}

fn are_equal(one: &Path, other: &Path) -> io::Result<bool> {
    Ok(fingerprint(one)? == fingerprint(other)? && digest(&[one])? == digest(&[other])?)
}

pub(super) fn copy(file: &Path, target: &Path) -> io::Result<()> {
    let mut copy = create_private(target)?;
    let copied = io::copy(&mut File::open(file)?, &mut copy).and_then(|_| copy.sync_all());
    // Delete a partial copy, which would otherwise keep the volume full.
    copied.inspect_err(|_| drop(fs::remove_file(target)))
}
