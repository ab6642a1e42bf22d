//! Detects a directory that holds a logical backup, so that neither the server nor the command-line
//! tool uses it as a store.
#![allow(clippy::disallowed_methods, reason = "it only lists a directory, which is no store")]

use std::fs;
use std::path::Path;

use aryavarth::KvStore;
use aryavarth::disk::OsDisk;

use crate::command_line::CommandLine;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// Returns whether `directory` contains a backup history folder and no store.
pub fn is_backup_directory(directory: &Path) -> bool {
    let mut entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let is_history = |entry: fs::DirEntry| {
        let has_shard = |it: fs::DirEntry| it.file_name().as_encoded_bytes().starts_with(b"shard-");
        entry.file_name().as_encoded_bytes().starts_with(b"history-")
            && fs::read_dir(entry.path()).into_iter().flatten().flatten().any(has_shard)
    };
    // Ignore any error from `find_store_folder`, because it will be reported when the store is
    // opened.
    entries.any(is_history)
        && matches!(KvStore::find_store_folder(&OsDisk::new(), directory), Ok(None))
}

/// Fails with [`Exit::NoStore`] if `directory` contains a logical backup.
pub fn reject_backup_directory(directory: &Path) -> Result<()> {
    if !is_backup_directory(directory) {
        return Ok(());
    }
    let text = format!("{} is a backup, not a store", directory.display());
    let restore = CommandLine::in_directory("NEW").append_unquoted("restore").argument(directory);
    let advice = format!("{restore} creates a store from it");
    Err(Failure::new(Exit::NoStore, text).with_hint_if_exit_code(Exit::NoStore, advice))
}
