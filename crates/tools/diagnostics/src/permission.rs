//! Advice for users who lack access to the files of a store.
#![allow(clippy::disallowed_methods, reason = "it only looks who owns a file")]

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use aryavarth::{Error, is_store_folder};

use crate::command_line::shell_quote;

/// Returns a hint for resolving a permission error, or `None` for other kinds of error.
pub fn permission_hint(error: &Error) -> Option<String> {
    let Error::Io { path, source, .. } = error else { return None };
    match source.kind() {
        ErrorKind::PermissionDenied => Some(ownership_hint(path)),
        ErrorKind::ReadOnlyFilesystem => Some(
            "the file system is mounted read-only: only commands that read work there".to_owned(),
        ),
        _ => None,
    }
}

fn ownership_hint(path: &Path) -> String {
    let is_new = is_to_be_created(path);
    // The owner of a file in an inaccessible directory cannot be read, so fall back to the
    // directory's owner.
    let visible = path.ancestors().find_map(|path| Some((path, fs::metadata(path).ok()?.uid())));
    let Some((path, owner)) = visible else {
        return "run the command as the user who owns the store".to_owned();
    };
    let shown = path.display();
    if owner == rustix::process::geteuid().as_raw() {
        let path = shell_quote(path);
        return format!(
            "{shown} belongs to this user: look at its permissions with `ls -ld {path}`"
        );
    }
    let owner = user_name(owner);
    if is_new {
        return format!("{shown} belongs to the user {owner}: name a directory of yours");
    }
    format!("{shown} belongs to the user {owner}: run the command as that user (`sudo -u {owner}`)")
}

/// Returns whether `path` does not exist yet and would be created outside any existing store.
fn is_to_be_created(path: &Path) -> bool {
    let is_missing = |path: &Path| {
        fs::symlink_metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    };
    is_missing(path) && !path.parent().is_some_and(|it| is_store_folder(it) && it.exists())
}

/// Returns the name of the user with this ID, falling back to the numeric notation that `sudo`
/// accepts.
fn user_name(id: u32) -> String {
    let id = id.to_string();
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    let line = users.lines().find(|line| line.split(':').nth(2) == Some(id.as_str()));
    let name = line.and_then(|line| line.split(':').next());
    name.map_or_else(|| format!("'#{id}'"), str::to_owned)
}
