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
    HANDOVER, KnownFiles, OUTDATED, Relation, digest, fingerprint, replace,
};
use aryavarth_diagnostics::rdb_header::{Header, Lineage};
use aryavarth_os::files::create_private;
use aryavarth_settings::{Config, Sources, Switch};
use aryavarth_topology::Mode;
use parking_lot::Mutex;

use super::append_only::{AppendOnly, is_appended_here};
use super::found::sync_directory;
use super::outdated::outdated_path;
use super::save::dump_path;
use super::{divergence, instances};

pub(super) const ORIGINALS: &str = "redis-originals";
const HANDOVER_TEXT: &str = "Aryavarth has left all data in the files for Redis. If they are changed or removed, \
                             the next start of Aryavarth loads what is there, and keeps its store in another folder.\n";
/// Serializes updates to the list of known files, which saves, rewrites and transfers make from
/// different threads.
static LIST_LOCK: Mutex<()> = Mutex::new(());

/// Returns whether a file contains data of its own. Commands appended by this program count as part
/// of their base file instead.
pub(super) fn has_data(path: &Path) -> bool {
    match fs::metadata(path).map(|file| file.len()) {
        Ok(0) => false,
        Ok(length) if length == OUTDATED.len() as u64 && is_outdated(path) => false,
        _ => !is_appended_here(path),
    }
}

fn is_outdated(path: &Path) -> bool {
    fs::read(path).is_ok_and(|text| text == OUTDATED.as_bytes())
}

/// Returns whether an RDB or append-only file contains data that was not written by Aryavarth.
pub(super) fn is_of_redis(path: &Path) -> bool {
    has_data(path) && Header::of(path).sequence.is_none()
}

/// Returns whether this store wrote the file.
pub(super) fn is_own(config: &Config, file: &Path) -> bool {
    KnownFiles::read(&config.dir).is_ok_and(|known| known.relation(file) == Some(Relation::Written))
}

/// Returns the existing RDB and append-only files, excluding the manifest.
fn data_files(config: &Config) -> Vec<PathBuf> {
    let mut files = AppendOnly::of(config).files();
    files.push(dump_path(config));
    files.retain(|file| file.is_file());
    files
}

pub(super) fn files_with_data(config: &Config) -> Vec<PathBuf> {
    data_files(config).into_iter().filter(|file| has_data(file)).collect()
}

pub(super) fn lineage(config: &Config) -> Lineage {
    let mut files = data_files(config);
    files.push(outdated_path(config));
    let is_valkey = files.iter().any(|file| Header::of(file).lineage == Lineage::Valkey);
    if is_valkey { Lineage::Valkey } else { Lineage::Redis }
}

/// Applies `change` to the list of known files and makes the result durable.
pub(super) fn update_list(
    config: &Config,
    change: impl FnOnce(&mut KnownFiles) -> io::Result<()>,
) -> io::Result<()> {
    let _lock = LIST_LOCK.lock();
    let mut known = KnownFiles::read(&config.dir)?;
    change(&mut known)?;
    known.write()
}

/// Renames a complete, synced RDB file written by this store to `target`.
pub(super) fn install(config: &Config, written: &Path, target: &Path) -> io::Result<()> {
    update_list(config, |known| {
        known.note_if_sent(target)?;
        let is_foreign = target.is_file() && has_data(target) && !known.may_overwrite(target);
        if is_foreign && config.keep_replaced_data == Switch::Yes {
            keep(config, &[target.to_owned()])?;
        }
        known.rename(written, target)
    })
}

/// Returns whether the server maintains the append-only files, either because the operator enabled
/// them or because it wrote or loaded them.
pub(crate) fn keeps_append_only(config: &Config) -> bool {
    if config.given_appendonly() == Some(Switch::Yes) && config.mode() != Mode::Replicated {
        return true;
    }
    let files = AppendOnly::of(config);
    let are_own = |known: KnownFiles| {
        let is_own = |file: &Path| known.relation(file).is_some_and(|it| it != Relation::Ignored);
        files.files().iter().all(|file| is_own(file) || !has_data(file))
    };
    files.exists()
        && !instances::is_append_only_taken(config)
        && KnownFiles::read(&config.dir).is_ok_and(are_own)
}

/// Writes the handover note, which records that `file` contains all of the store's data.
pub(super) fn hand_over(config: &Config, file: &Path) -> io::Result<()> {
    let saved = fingerprint(file)?;
    replace(&config.dir.join(HANDOVER), &format!("{HANDOVER_TEXT}{saved}\n"))
}

/// Returns the fingerprint from the handover note, provided that the store in `folder` wrote it. An
/// operator may have restored a different store since then.
pub(super) fn handed_over(directory: &Path, folder: &Path, known: &KnownFiles) -> Option<String> {
    let place = if instances::is_waiting(folder) { folder } else { directory };
    let note = fs::read_to_string(place.join(HANDOVER)).ok()?;
    let saved = note.lines().last().unwrap_or_default();
    (directory.join(divergence::SEEN).exists() || known.has_written(saved))
        .then(|| saved.to_owned())
}

/// Records the current files and their names, and marks the append-only files as outdated. Must be
/// called before the first client write.
pub(crate) fn take_over(config: &Config, sources: &Sources) {
    divergence::note_files(config, sources, &[]);
    if keeps_append_only(config)
        && let Err(error) = AppendOnly::of(config).mark_outdated()
    {
        tracing::warn!(%error, "failed to mark the append-only files as outdated: Redis would still load them");
    }
    // Record the names last, because once they are recorded, the next startup expects the manifest
    // to exist.
    let noted = update_list(config, |known| {
        known.begin_with(instances::names(config));
        Ok(())
    });
    if let Err(error) = noted {
        tracing::warn!(%error, "failed to record the names of the Redis files");
    }
}

/// Moves all Redis data files aside, because a node of a sharded cluster would never update them.
pub(crate) fn retire(config: &Config, sources: &Sources) {
    let mut files = data_files(config);
    files.extend(Some(AppendOnly::of(config).manifest().to_owned()).filter(|it| it.is_file()));
    if !files.is_empty() {
        match keep(config, &files).and_then(|_| files.iter().try_for_each(fs::remove_file)) {
            Ok(()) => tracing::warn!(
                "Redis files moved to `{ORIGINALS}`, because a sharded cluster does not update \
                 them; set `backup-to` for backups"
            ),
            Err(error) => tracing::error!(%error, "failed to move outdated Redis files aside"),
        }
    }
    divergence::note_files(config, sources, &[]);
}

/// Preserves files by hard-linking them into a subfolder of `redis-originals/`, and returns that
/// folder.
pub(super) fn keep(config: &Config, files: &[PathBuf]) -> io::Result<PathBuf> {
    let mut named = Vec::new();
    for file in files {
        named.push((file.as_path(), file.strip_prefix(&config.dir).map_err(io::Error::other)?));
    }
    keep_as(config, &named)
}

/// Like [`keep`], but takes each file with the name to give it. An existing folder with identical
/// files is reused, so that a file restored at every startup is preserved only once.
pub(super) fn keep_as(config: &Config, files: &[(&Path, &Path)]) -> io::Result<PathBuf> {
    let originals = config.dir.join(ORIGINALS);
    let has_all = |folder: &PathBuf| {
        files.iter().all(|(file, name)| are_equal(file, &folder.join(name)).unwrap_or(false))
    };
    let existing = fs::read_dir(&originals).into_iter().flatten().flatten();
    if let Some(folder) = existing.map(|entry| entry.path()).find(has_all) {
        return Ok(folder);
    }
    let mut folders = (clock::wall().as_secs()..).map(|second| originals.join(second.to_string()));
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
