//! Handles a stale RDB file that a save should have replaced.
//!
//! Backup scripts copy `dump.rdb`, and Redis loads it, without checking whether the last save
//! succeeded. When a save fails and the file lacks recent writes, the file is therefore renamed. It
//! is also renamed before the save at shutdown, because a service manager may kill the process
//! during that save.
//!
//! ```text
//!  dump.rdb ─ save fails ─▶ dump.rdb.outdated ─ later save succeeds ─▶ deleted, or moved to
//!                                                                      `redis-originals/`
//! ```
//!
//! A rename needs no free space, and the new name alone records that the file is outdated. The next
//! startup therefore knows that the server moved the file, even if the volume was too full to
//! update the list of known files.
//!
//! The caller must have begun a save, so that no other thread replaces the file concurrently. A
//! transient store never uses this module, because its RDB file is the only data that it keeps.

#![allow(
    clippy::disallowed_methods,
    reason = "the files belong to Redis, and are no part of the store"
)]

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use aryavarth::Sequence;
use aryavarth_diagnostics::known_files::{KnownFiles, has_data, outdated_file_path};
use aryavarth_diagnostics::rdb_header::RdbOriginHeader;
use aryavarth_os::files::create_private;
use aryavarth_settings::{Config, Switch};

use super::found::sync_directory;
use super::own_files;
use super::save::dump_path;

/// The first line of the placeholder that replaces an RDB file deleted to free up space.
const PLACEHOLDER: &str = "The previous RDB file was removed to make room for the next one.\n";

/// Returns whether `file` is just the placeholder left by
/// [`PreviousRdbFile::delete_to_free_space`].
pub(super) fn is_placeholder(file: &Path) -> bool {
    let mut start = [0; PLACEHOLDER.len()];
    let read = fs::File::open(file).and_then(|file| file.read_exact_at(&mut start, 0));
    read.is_ok() && start == PLACEHOLDER.as_bytes()
}

/// Returns the path to which the RDB file is renamed when it becomes outdated.
pub(super) fn outdated_rdb_path(config: &Config) -> PathBuf {
    outdated_file_path(&dump_path(config))
}

/// A store's previous RDB file, under either its regular or its `.outdated` name.
pub(super) struct PreviousRdbFile<'c> {
    config: &'c Config,
    store_id: u64,
    in_place: PathBuf,
    outdated: PathBuf,
}

impl<'c> PreviousRdbFile<'c> {
    pub fn for_store(config: &'c Config, store_id: u64) -> PreviousRdbFile<'c> {
        let in_place = dump_path(config);
        PreviousRdbFile { config, store_id, in_place, outdated: outdated_rdb_path(config) }
    }

    /// Returns the present path of the file, which may not exist.
    pub fn path(&self) -> &Path {
        if self.in_place.is_file() { &self.in_place } else { &self.outdated }
    }

    /// Renames the file to its `.outdated` name, so that it cannot be mistaken for current data.
    pub fn mark_outdated(&self) -> io::Result<()> {
        if !self.in_place.is_file() {
            return Ok(());
        }
        self.remove_outdated()?;
        // The file may be an older backup of this store that an operator put here. Keep a copy of
        // it before the rename. A file with the `.outdated` suffix is assumed to be this server's
        // last save, and is eventually deleted.
        if self.is_removable(&self.in_place) && self.is_backup_of_operator() {
            own_files::back_up_original_files(self.config, std::slice::from_ref(&self.in_place))?;
        }
        fs::rename(&self.in_place, &self.outdated)?;
        sync_directory(&self.outdated)?;
        self.forget_missing();
        Ok(())
    }

    /// Deletes the `.outdated` file. If another program or store wrote it, it is first preserved in
    /// `redis-originals/`.
    pub fn remove_outdated(&self) -> io::Result<()> {
        if !self.outdated.is_file() {
            return Ok(());
        }
        if !self.is_removable(&self.outdated) {
            let name = Path::new(self.config.dbfilename.as_str());
            own_files::back_up_files_with_names(self.config, &[(&self.outdated, name)])?;
        }
        fs::remove_file(&self.outdated)?;
        self.forget_missing();
        Ok(())
    }

    /// Deletes the previous RDB file to free its space, leaving a short placeholder under the
    /// `.outdated` name. After a crash, the placeholder tells the server why the RDB file is
    /// missing, and whether the data came from Redis or Valkey.
    pub fn delete_to_free_space(&self) -> io::Result<()> {
        let lineage = own_files::detect_server_family(self.config);
        let (name, mark) =
            RdbOriginHeader { lineage, ..RdbOriginHeader::new(self.store_id, Sequence(0)) }
                .aux_field();
        self.mark_outdated()?;
        self.remove_outdated()?;
        writeln!(create_private(&self.outdated)?, "{PLACEHOLDER}{name} {mark}")
    }

    /// Returns the number of bytes that
    /// [`delete_to_free_space`](PreviousRdbFile::delete_to_free_space) would free.
    pub fn reclaimable_bytes(&self) -> u64 {
        let path = self.path();
        let is_kept = !self.is_removable(path) || self.is_backup_of_operator();
        match path.metadata() {
            Ok(file) if !is_kept && file.nlink() == 1 => file.len(),
            _ => 0,
        }
    }

    fn keeps_replaced_data(&self) -> bool {
        self.config.keep_replaced_data == Switch::Yes
    }

    /// Returns whether `file` may be deleted. That is the case if the file is empty, if it was
    /// saved from this store, or if `keep-replaced-data` is `no`.
    fn is_removable(&self, file: &Path) -> bool {
        !self.keeps_replaced_data()
            || !has_data(file)
            || RdbOriginHeader::from_file(file).store == Some(self.store_id)
    }

    /// Returns whether the file named by `dbfilename` must be preserved. If it is not the file that
    /// this store saved last, it may be an operator's backup.
    fn is_backup_of_operator(&self) -> bool {
        let is_last_save = |known: KnownFiles| known.may_overwrite(&self.in_place);
        self.keeps_replaced_data()
            && self.in_place.is_file()
            && !KnownFiles::read(&self.config.dir).is_ok_and(is_last_save)
    }

    /// Removes the missing RDB file from the list of known files. Otherwise, the next startup would
    /// assume that the operator had deleted it.
    fn forget_missing(&self) {
        let noted = own_files::update_known_files(self.config, |known| {
            known.remove_missing_files();
            Ok(())
        });
        if let Err(error) = noted {
            tracing::warn!(%error, "failed to update the list of known Redis files");
        }
    }
}
