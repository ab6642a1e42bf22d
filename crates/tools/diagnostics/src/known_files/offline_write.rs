//! Refuses a write by the command-line tool if the next server might not serve it.
//!
//! When the Redis files in a directory have changed, the next server may load them in place of the
//! store, start empty, or refuse to start. Which of these happens depends on its settings, which
//! the command-line tool does not know. The tool therefore writes only if the files are as the
//! store left them, and otherwise asks the operator to let a server decide first.

use std::fs;
use std::path::{Path, PathBuf};

use super::{
    DURING_LOAD_FOLDER, KnownFiles, LIST_FILE_NAME, LOAD_MARKER_FILE, has_data,
    list_append_only_files, outdated_file_path,
};
use crate::command_line::{CommandLine, shell_quote};
use crate::exit::Exit;
use crate::failure::{Failure, Result};

const DEFAULT_RDB_NAME: &str = "dump.rdb";
const DEFAULT_APPEND_ONLY_NAME: &str = "appendonlydir/appendonly.aof";

/// Checks, without changing anything, that a server would serve a write to the store in
/// `directory`. `known` is the store's list of files, or `None` if the write would create the
/// store. `imported` is an RDB file whose keys the command is about to add to the store.
///
/// # Errors
/// Fails with [`Exit::Refused`], and a hint with the commands that resolve the conflict.
pub fn check_offline_write(
    directory: &Path,
    known: Option<&KnownFiles>,
    imported: Option<&Path>,
) -> Result<()> {
    let serve = CommandLine::in_directory(directory).append_unquoted("serve");
    let start = format!("first start and stop the server with its usual settings, as in {serve}");
    if [LOAD_MARKER_FILE, DURING_LOAD_FOLDER].iter().any(|name| directory.join(name).exists()) {
        let problem = format!("a load of the Redis files in {} is unfinished", directory.display());
        return Err(refusal(&problem, start));
    }
    let files = RedisFiles::find(directory, known);
    let imported = imported.and_then(|file| fs::canonicalize(file).ok());
    let is_imported = |file: &Path| imported.is_some() && fs::canonicalize(file).ok() == imported;
    let mut others = files.with_data.iter().filter(|file| !is_imported(file));
    let problem = if let Some(file) = others.find(|it| known.is_none_or(|all| all.is_put_back(it)))
    {
        format!("{} has not been loaded by a server yet", file.display())
    } else if let Some(file) = known.and_then(removed_file) {
        format!("{} was removed after the server stopped", file.display())
    } else {
        return Ok(());
    };
    let list = known.map(|known| known.folder.join(LIST_FILE_NAME)).filter(|list| list.exists());
    let moved: Vec<String> = files.top_level.iter().chain(&list).map(shell_quote).collect();
    let advice = format!(
        "{start}. To continue without the Redis files instead, run `mv {} \"$(mktemp -d {})\"`",
        moved.join(" "),
        shell_quote(directory.join("set-aside.XXXXXX"))
    );
    Err(refusal(&problem, advice))
}

fn refusal(problem: &str, advice: String) -> Failure {
    let text =
        format!("{problem}, so the next startup might discard this write; nothing was changed");
    Failure::new(Exit::Refused, text).with_hint_if_exit_code(Exit::Refused, advice)
}

/// The Redis files in a directory that a server might load.
#[derive(Default)]
struct RedisFiles {
    with_data: Vec<PathBuf>,
    /// The entries of the directory that are or contain Redis files.
    top_level: Vec<PathBuf>,
}

impl RedisFiles {
    /// Looks for files with the names that the last server used, or else with the default names.
    fn find(directory: &Path, known: Option<&KnownFiles>) -> RedisFiles {
        let mut files = RedisFiles::default();
        let all_names = known.map(KnownFiles::file_names).unwrap_or_default();
        for names in all_names {
            files.add(directory, &names.rdb, names.append_only.as_deref());
        }
        if all_names.is_empty() {
            files.add(directory, DEFAULT_RDB_NAME, None);
        }
        files.with_data.retain(|file| file.is_file() && has_data(file));
        files.top_level.retain(|path| path.exists());
        files.top_level.sort();
        files.top_level.dedup();
        files
    }

    fn add(&mut self, directory: &Path, rdb: &str, append_only: Option<&str>) {
        let append_only = append_only.unwrap_or(DEFAULT_APPEND_ONLY_NAME);
        let (folder, prefix) = append_only.split_once('/').unwrap_or((append_only, append_only));
        // Before version 7, Redis kept a single append-only file next to the RDB file.
        self.with_data.extend([rdb, prefix].map(|name| directory.join(name)));
        let in_folder = list_append_only_files(&directory.join(folder), prefix);
        self.with_data.extend(in_folder.unwrap_or_default());
        self.top_level.extend([rdb, prefix, folder].map(|name| directory.join(name)));
    }
}

/// Returns the file in which the last server left its data, if it has been deleted since, which is
/// how Redis operators ask for an empty server. A store that was copied without its Redis files is
/// not affected.
fn removed_file(known: &KnownFiles) -> Option<PathBuf> {
    let names = known.file_names().last().filter(|_| known.is_in_original_location())?;
    let expected = match &names.append_only {
        Some(name) => Some(known.directory.join(format!("{name}.manifest"))),
        // On a full volume, the list may not record that the file was renamed as outdated.
        None => Some(known.directory.join(&names.rdb))
            .filter(|rdb| known.has_entry_for_path(rdb) && !outdated_file_path(rdb).exists()),
    };
    expected.filter(|file| !file.exists())
}
