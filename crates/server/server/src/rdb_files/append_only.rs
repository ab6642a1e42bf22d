//! Maintains append-only files for Redis. Either they contain all the data, or their manifest marks
//! them as outdated.
//!
//! ```text
//!  outdated (Redis rejects the manifest) ─ `BGREWRITEAOF` or graceful shutdown ─▶ up to date
//!      ▲                                                                              │
//!      └───────────── the server starts up, or stops appending to the files ──────────┘
//! ```
//!
//! Each chunk that the server appends begins with the annotation `#aryavarth:LENGTH`, which Redis
//! skips. This lets the server detect at startup whether Redis has also appended to the file.

#![allow(
    clippy::disallowed_methods,
    reason = "the files belong to Redis, and are no part of the store"
)]

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use aryavarth_diagnostics::known_files::{
    AOF_CHUNK_ANNOTATION, OUTDATED_MANIFEST_LINE, has_data, list_append_only_files,
    mark_manifest_outdated, write_atomically,
};
use aryavarth_os::files::create_private;
use aryavarth_settings::{Config, Switch};

use super::found::sync_directory;
use super::own_files::{self, back_up_original_files};

pub(crate) struct AppendOnlyFiles<'c> {
    config: &'c Config,
    folder: PathBuf,
    manifest: PathBuf,
    /// Path of the single append-only file used before Redis 7, which had no manifest.
    before_redis_7: PathBuf,
}

impl<'c> AppendOnlyFiles<'c> {
    pub fn from_config(config: &'c Config) -> AppendOnlyFiles<'c> {
        let name = config.appendfilename.as_str();
        let folder = config.dir.join(config.appenddirname.as_str());
        let manifest = folder.join(format!("{name}.manifest"));
        AppendOnlyFiles { config, folder, manifest, before_redis_7: config.dir.join(name) }
    }

    pub(super) fn manifest_path(&self) -> &Path {
        &self.manifest
    }

    pub(super) fn exists(&self) -> bool {
        self.manifest.exists() || self.before_redis_7.exists()
    }

    /// Returns the paths of the append-only files, excluding the manifest.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let mut files = self.files_in_folder().unwrap_or_default();
        files.extend(Some(self.before_redis_7.clone()).filter(|file| file.is_file()));
        files
    }

    /// Lists this server's files in the append-only directory, which may also contain other
    /// servers' files.
    fn files_in_folder(&self) -> io::Result<Vec<PathBuf>> {
        list_append_only_files(&self.folder, self.name())
    }

    fn name(&self) -> &str {
        self.config.appendfilename.as_str()
    }

    fn read_manifest(&self) -> io::Result<String> {
        match fs::read_to_string(&self.manifest) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            read => read,
        }
    }

    /// Marks the files as outdated, so that Redis refuses to load them.
    pub fn mark_outdated(&self) -> io::Result<()> {
        fs::create_dir_all(&self.folder)?;
        sync_directory(&self.folder)?;
        mark_manifest_outdated(&self.manifest)?;
        let single = &self.before_redis_7;
        if single.is_file() && has_data(single) {
            back_up_original_files(self.config, std::slice::from_ref(single))?;
            write_atomically(single, OUTDATED_MANIFEST_LINE)?;
        }
        Ok(())
    }

    /// Starts a new set of files that will replace the current ones. Only one rewrite may run at a
    /// time.
    pub fn begin_rewrite(self) -> io::Result<(PendingAofRewrite<'c>, IncrementalAof)> {
        fs::create_dir_all(&self.folder)?;
        sync_directory(&self.folder)?;
        let [base, later] =
            ["tmp", "incr.tmp"].map(|end| self.folder.join(format!("{}.{end}", self.name())));
        let file = create_private(&later)?;
        Ok((PendingAofRewrite { all: self, base, later }, IncrementalAof { file, length: 0 }))
    }
}

/// New append-only files under temporary names, which are deleted on drop unless the rewrite has
/// finished.
pub(crate) struct PendingAofRewrite<'c> {
    all: AppendOnlyFiles<'c>,
    base: PathBuf,
    later: PathBuf,
}

impl PendingAofRewrite<'_> {
    /// Returns the path at which the caller must write and sync the base RDB file.
    pub fn base_file_path(&self) -> &Path {
        &self.base
    }

    /// Replaces the old files. Returns the path and the length of the base.
    pub fn finish(self) -> io::Result<(PathBuf, u64)> {
        let all = &self.all;
        let config = self.all.config;
        let old = all.files_in_folder()?;
        let length = fs::metadata(&self.base)?.len();
        let is_foreign =
            |file: &PathBuf| has_data(file) && !own_files::was_written_by_this_store(config, file);
        if config.keep_replaced_data == Switch::Yes && old.iter().any(is_foreign) {
            let name = all.manifest.strip_prefix(&config.dir).map_err(io::Error::other)?;
            write_atomically(
                &back_up_original_files(config, &old)?.join(name),
                &all.read_manifest()?.replace(OUTDATED_MANIFEST_LINE, ""),
            )?;
        }
        // Never reuse a file number, because Redis would append to an existing file.
        let number = |file: &PathBuf| file.to_str()?.rsplit('.').nth(2)?.parse::<u64>().ok();
        let next = old.iter().filter_map(number).max().unwrap_or(0).saturating_add(1);
        let [base, later] =
            ["base.rdb", "incr.aof"].map(|it| format!("{}.{next}.{it}", all.name()));
        own_files::install_rdb_file(config, &self.base, &all.folder.join(&base))?;
        File::open(&self.later)?.sync_all()?;
        fs::rename(&self.later, all.folder.join(&later))?;
        sync_directory(&all.manifest)?;
        let lines = format!("file {base:?} seq {next} type b\nfile {later:?} seq {next} type i\n");
        write_atomically(&all.manifest, &lines)?;
        tracing::info!(folder = %all.folder.display(), "append-only files written");
        old.iter().try_for_each(fs::remove_file)?;
        sync_directory(&all.manifest)?;
        own_files::update_known_files(config, |known| {
            known.remove_missing_files();
            Ok(())
        })?;
        Ok((all.folder.join(base), length))
    }
}

impl Drop for PendingAofRewrite<'_> {
    fn drop(&mut self) {
        // The temporary files no longer exist if `finish` succeeded.
        let _ = (fs::remove_file(&self.base), fs::remove_file(&self.later));
    }
}

/// The incremental append-only file, which holds the commands that follow the base.
pub(crate) struct IncrementalAof {
    file: File,
    length: u64,
}

impl IncrementalAof {
    pub fn append(&mut self, commands: &[u8]) -> io::Result<()> {
        let annotation = format!("{AOF_CHUNK_ANNOTATION}{}\r\n", commands.len());
        let piece = [annotation.as_bytes(), commands].concat();
        self.length += piece.len() as u64;
        self.file.write_all(&piece)
    }

    pub fn length(&self) -> u64 {
        self.length
    }

    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_file_is_recognized_as_ours_unless_redis_appended_to_it() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.1.incr.aof");
        let command = b"*1\r\n$7\r\nFLUSHDB\r\n";
        let mut appended = IncrementalAof { file: File::create(&path).unwrap(), length: 0 };
        (0..2).for_each(|_| appended.append(command).unwrap());
        let whole = fs::read(&path).unwrap();
        let is_own = |bytes: &[u8]| fs::write(&path, bytes).is_ok() && !has_data(&path);
        for length in 0..=whole.len() {
            assert!(is_own(&whole[..length]), "{length}");
            assert!(is_own(&[&whole[..length], &[0; 99]].concat()), "{length}");
        }
        assert!(!is_own(command) && !is_own(&[&whole[..], command].concat()));
        assert!(!is_own(&[&whole[..], b"#TS:1\r\n", command].concat()));
    }
}
