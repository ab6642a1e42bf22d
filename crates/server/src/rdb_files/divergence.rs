//! Decides at a start whether the store or the files beside it have the data.
//!
//! A file is *unknown* if it is not among the store's [`KnownFiles`]: a backup that was put back,
//! or a file that a Redis has written since. The first row that matches decides:
//!
//! | unknown files | server | store | verdict |
//! |---|---|---|---|
//! | none | any | any | **continue** with the store |
//! | some | an admitted node without replicas | any | **continue**; a save keeps the files |
//! | some | a node, or a replica | any | **refuse**: its data comes from other servers |
//! | a load would read none of them | single | any | **refuse**: `appendonly` chooses other files |
//! | some | single | empty, or saved at its last stop | **load** them; the store is moved aside |
//! | some | single | may have writes that no file had | **refuse** |
//!
//! Invariants:
//! - A refusal changes nothing in the directory.
//! - The last file that the store wrote is known after any crash, so it never replaces later writes.

#![allow(
    clippy::disallowed_methods,
    reason = "the files belong to Redis, and are no part of the store"
)]

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use aryavarth::disk::OsDisk;
use aryavarth::{Error, KvStore, Options, SEGMENTS, StoreAccess};
use aryavarth_cluster::{DataDir, awaits_first_replica};
use aryavarth_exit::known_files::{KnownFiles, end_handover, fingerprint};
use aryavarth_settings::{Config, Sources, Switch};

use super::earlier_store;
use super::found::{MARK, files_to_load};
use super::own_files::{Header, files_with_data, is_handed_over};
use super::save::dump_path;

/// Builds without [`KnownFiles`] left this file in `dir`, with fingerprints of the files of a Redis.
pub(super) const SEEN: &str = "redis-files-seen";

enum Verdict {
    Continue,
    Load,
    /// With the steps after which the unknown files are loaded.
    Refuse(String),
}

/// Carries out the verdict.
///
/// # Errors
/// If the directory cannot be changed, or the operator must choose. The text says how.
pub(crate) fn resolve(config: &Config, sources: &Sources) -> io::Result<()> {
    earlier_store::recover(&config.dir)?;
    // If the directory cannot be read, opening the store says why. An interrupted load begins again.
    if let Ok(Some(store)) = KvStore::folder(&OsDisk::new(), &config.dir)
        && !config.dir.join(MARK).exists()
    {
        let unknown = unknown_files(config)?;
        let names: Vec<String> = unknown.iter().map(|file| file.display().to_string()).collect();
        let files = names.join(", ");
        match decide(config, sources, &store, &unknown)? {
            Verdict::Continue => explain_unused_file(config, &store),
            Verdict::Load => return earlier_store::move_aside(&config.dir),
            Verdict::Refuse(steps) => {
                return Err(io::Error::other(format!(
                    "the store and the files beside it have diverged, and each may have writes that the \
                     other lacks: the store has neither saved last nor loaded {files}. Nothing was \
                     changed. To continue with the store, move these files to another directory. To \
                     load them instead, {steps}"
                )));
            }
        }
    }
    end_handover(&config.dir)
}

/// An operator may have put back the very file that the store knows, which no start can notice.
fn explain_unused_file(config: &Config, store: &Path) {
    let is_single = config.cluster == Switch::No && config.replicaof.is_none();
    let file = dump_path(config);
    let is_only_file = || files_with_data(config).iter().eq([&file]);
    if is_single && !is_handed_over(&config.dir) && is_only_file() {
        tracing::info!(
            file = %file.display(),
            store = %store.display(),
            "RDB file not loaded: the store may have later writes; to go back to the file, stop the \
             server and move the store to another directory"
        );
    }
}

/// Whether the server is a node that the others are about to fill. After a replacement, the files
/// are those of its old store, whose list of known files was moved aside with it.
pub(crate) fn is_new_member(config: &Config) -> bool {
    config.cluster == Switch::Yes
        && !config.dir.join(MARK).exists()
        && awaits_first_replica(&DataDir::new(&config.dir))
}

/// The table of this module.
fn decide(
    config: &Config,
    sources: &Sources,
    folder: &Path,
    unknown: &[PathBuf],
) -> io::Result<Verdict> {
    let store = folder.display();
    if unknown.is_empty() || is_new_member(config) {
        return Ok(Verdict::Continue);
    }
    if config.cluster == Switch::Yes {
        let steps = "start a single server on them in a new directory, and `migrate` from it";
        return Ok(Verdict::Refuse(steps.to_owned()));
    }
    if config.replicaof.is_some() {
        return Ok(Verdict::Refuse("start without `replicaof`".to_owned()));
    }
    // After a crash, the manifest is marked as outdated, and a load would read nothing.
    let loaded = files_to_load(config, sources, &config.dir).unwrap_or_default();
    if !unknown.iter().any(|file| loaded.contains(file)) {
        return Ok(Verdict::Refuse(match unknown.contains(&dump_path(config)) {
            true => format!("move {store} and the append-only files to another directory"),
            false => format!("move {store} to another directory, and set `appendonly yes`"),
        }));
    }
    let is_empty = |store: KvStore| store.keyspaces().iter().all(|keyspace| keyspace.len == 0);
    let is_saved = is_handed_over(&config.dir);
    // The folder of a converted KVS1 store may also have the logs of other programs.
    if folder.ends_with(SEGMENTS) && (is_saved || read_store(config)?.is_some_and(is_empty)) {
        return Ok(Verdict::Load);
    }
    Ok(Verdict::Refuse(format!("move {store} to another directory")))
}

fn unknown_files(config: &Config) -> io::Result<Vec<PathBuf>> {
    let known = KnownFiles::read(&config.dir)?;
    let mut files = files_with_data(config);
    files.retain(|file| known.relation(file).is_none());
    if !files.is_empty()
        && let Ok(seen) = fs::read_to_string(config.dir.join(SEEN))
    {
        files.retain(|file| !fingerprint(file).is_ok_and(|it| seen.lines().any(|line| line == it)));
        // That list lacks the store's own files. None of them is ahead of the store.
        if let Some(last) = read_store(config)?.map(|store| store.last_version()) {
            files.retain(|file| Header::of(file).sequence.is_none_or(|saved| saved > last));
        }
    }
    Ok(files)
}

/// `None` if the store is unreadable, which is a usual reason to put a backup back.
fn read_store(config: &Config) -> io::Result<Option<KvStore>> {
    match KvStore::open_with(&config.dir, Options::default().access(StoreAccess::ReadOnly)) {
        Err(error @ Error::Locked { .. }) => Err(io::Error::other(error)),
        opened => Ok(opened.ok()),
    }
}

/// Notes that the store supersedes the present files.
pub(super) fn note_files(config: &Config) {
    let note = || {
        let files = files_with_data(config);
        let mut known = KnownFiles::read(&config.dir)?;
        // Another server may use this directory in turn, with other names for its files.
        known.forget_all_but(&files);
        let is_copy = config.replicaof.is_some() || config.cluster == Switch::Yes;
        for file in &files {
            if is_copy && known.relation(file).is_none() {
                let file = file.display();
                tracing::warn!(%file, "file not loaded: this server gets its data from another one");
            }
            known.supersede(file)?;
        }
        known.write()?;
        let seen = config.dir.join(SEEN);
        if seen.exists() { fs::remove_file(seen) } else { Ok(()) }
    };
    if let Err(error) = note() {
        tracing::warn!(%error, "files of Redis not noted: the next start may ask to move them away");
    }
}
