//! Keeps the list of known files current, and keeps the files that this store did not write.
//!
//! Such a file may have what the store lacks, such as values that the load has skipped. So it gets a
//! second name in `redis-originals/` before it is replaced, unless that folder has an equal file, or
//! the operator has set `keep-replaced-data no`.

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
/// Saves, rewrites and transfers change the list on their own threads.
static LIST_LOCK: Mutex<()> = Mutex::new(());

/// Whether a file has data of its own. The commands that this program has appended count as a part of
/// their base.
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

/// Whether an RDB file or an append-only file has data that no Aryavarth has saved.
pub(super) fn is_of_redis(path: &Path) -> bool {
    has_data(path) && Header::of(path).sequence.is_none()
}

/// Whether this store has written the file.
pub(super) fn is_own(config: &Config, file: &Path) -> bool {
    KnownFiles::read(&config.dir).is_ok_and(|known| known.relation(file) == Some(Relation::Written))
}

/// The RDB file and the append-only files that exist, without the manifest.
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

/// Changes the list of known files, durably.
pub(super) fn update_list(
    config: &Config,
    change: impl FnOnce(&mut KnownFiles) -> io::Result<()>,
) -> io::Result<()> {
    let _lock = LIST_LOCK.lock();
    let mut known = KnownFiles::read(&config.dir)?;
    change(&mut known)?;
    known.write()
}

/// Gives a complete and synced RDB file of this store the name `target`.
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

/// Whether the server looks after the append-only files: it does if the operator has asked for them, or
/// if it has written or loaded them.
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

/// Notes that this file has all data of the store.
pub(super) fn hand_over(config: &Config, file: &Path) -> io::Result<()> {
    let saved = fingerprint(file)?;
    replace(&config.dir.join(HANDOVER), &format!("{HANDOVER_TEXT}{saved}\n"))
}

/// The fingerprint in that note, if the store in `folder` has left it. An operator may have restored
/// another store since.
pub(super) fn handed_over(directory: &Path, folder: &Path, known: &KnownFiles) -> Option<String> {
    let place = if instances::is_waiting(folder) { folder } else { directory };
    let note = fs::read_to_string(place.join(HANDOVER)).ok()?;
    let saved = note.lines().last().unwrap_or_default();
    (directory.join(divergence::SEEN).exists() || known.has_written(saved))
        .then(|| saved.to_owned())
}

/// Notes the present files and their names, and makes a Redis refuse the append-only files. Called before
/// the first write of a client.
pub(crate) fn take_over(config: &Config, sources: &Sources) {
    divergence::note_files(config, sources, &[]);
    if keeps_append_only(config)
        && let Err(error) = AppendOnly::of(config).mark_outdated()
    {
        tracing::warn!(%error, "failed to mark the append-only files as outdated: Redis would still load them");
    }
    // Last: with these names, a start expects the manifest.
    let noted = update_list(config, |known| {
        known.begin_with(instances::names(config));
        Ok(())
    });
    if let Err(error) = noted {
        tracing::warn!(%error, "failed to record the names of the Redis files");
    }
}

/// Moves all files for a Redis aside, as a node of a sharded cluster would never update them.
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

/// Gives files of the server's directory a second name in a folder of `redis-originals/`, and returns
/// that folder.
pub(super) fn keep(config: &Config, files: &[PathBuf]) -> io::Result<PathBuf> {
    let mut named = Vec::new();
    for file in files {
        named.push((file.as_path(), file.strip_prefix(&config.dir).map_err(io::Error::other)?));
    }
    keep_as(config, &named)
}

/// Works like [`keep`] for pairs of a file and its name in the folder. If a folder has these files
/// already, no other is created, so that a file that is put back at each start is kept only once.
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
    // A part of the file would keep a full volume full.
    copied.inspect_err(|_| drop(fs::remove_file(target)))
}
