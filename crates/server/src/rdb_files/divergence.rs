//! Stops the start if both this server and a Redis have written in the directory, as when a Redis has continued
//! from an outdated RDB file after a crash of this server.
//!
//! Each start notes a fingerprint of the files that a Redis wrote. Unlike the time of a file, it survives a copy
//! of the volume.

#![allow(
    clippy::disallowed_methods,
    reason = "the files belong to Redis, and are no part of the store"
)]

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use aryavarth::KvStore;
use aryavarth::disk::OsDisk;
use aryavarth_settings::{Config, Switch};
use xxhash_rust::xxh3::xxh3_64;

use super::found::MARK;
use super::own_files::{foreign_files, replace};

/// Has a line for each file of a Redis that the store has superseded.
pub(super) const SEEN: &str = "redis-files-seen";
/// Number of bytes at each end of a file in its fingerprint. An RDB file ends with a checksum of all others.
const SAMPLE: u64 = 4096;

/// Notes that the store supersedes the present files of a Redis.
pub(super) fn note_files(config: &Config) {
    let note = || {
        let files = foreign_files(config);
        let lines = files.iter().map(|file| fingerprint(file)).collect::<io::Result<String>>()?;
        let path = config.dir.join(SEEN);
        let is_noted = fs::read_to_string(&path).is_ok_and(|noted| noted == lines);
        if is_noted { Ok(()) } else { replace(&path, &lines) }
    };
    if let Err(error) = note() {
        tracing::warn!(%error, "files of Redis not noted: the next start may ask to move them away");
    }
}

/// # Errors
/// If a Redis has written files that the store does not know. The text says how to choose.
pub(super) fn refuse(config: &Config) -> io::Result<()> {
    // If the directory cannot be read, opening the store says why.
    let Ok(Some(store)) = KvStore::folder(&OsDisk::new(), &config.dir) else { return Ok(()) };
    if config.dir.join(MARK).exists() {
        return Ok(());
    }
    let mut files = foreign_files(config);
    match fs::read_to_string(config.dir.join(SEEN)) {
        Ok(seen) => files.retain(|file| fingerprint(file).is_ok_and(|line| !seen.contains(&line))),
        // The command line or an earlier release has created the store.
        Err(_) => {
            let stored = fs::read_dir(&store)?.filter_map(|entry| Some(entry.ok()?.path()));
            let modified = |path: &PathBuf| fs::metadata(path).and_then(|it| it.modified()).ok();
            let last_use = stored.filter_map(|path| modified(&path)).max();
            files.retain(|file| modified(file) > last_use);
        }
    }
    if files.is_empty() {
        return Ok(());
    }
    let files: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
    let (files, store) = (files.join(", "), store.display());
    let load = match config.cluster {
        Switch::No => format!("move {store} to another directory"),
        Switch::Yes => format!(
            "start a single server on a copy of this directory without {store}, and `migrate` from it"
        ),
    };
    Err(io::Error::other(format!(
        "the store and the files of a Redis have diverged, and each may have writes that the other lacks: \
         another program wrote {files}. To continue with the store, move these files to another directory. To \
         continue with the data of Redis, {load}"
    )))
}

/// One line, with the length and a hash of both ends.
fn fingerprint(path: &Path) -> io::Result<String> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    let sample = length.min(SAMPLE);
    let mut ends = vec![0; 2 * sample as usize];
    let (first, last) = ends.split_at_mut(sample as usize);
    file.read_exact_at(first, 0)?;
    file.read_exact_at(last, length - sample)?;
    Ok(format!("{:016x} {length}\n", xxh3_64(&ends)))
}
