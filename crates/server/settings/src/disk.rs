//! Reads and atomically replaces configuration and ACL files.
//!
//! ```text
//!  read ─▶ change ─▶ write a temporary file ─▶ sync ─▶ rename into place ─▶ sync the directory
//! ```
//!
//! A concurrent reader always sees either the old contents or the new ones.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::error::{ConfigProblem, SettingOrigin};

#[expect(clippy::disallowed_methods, reason = "the settings are read before there is a store")]
pub fn read(path: &Path) -> Result<Vec<u8>, ConfigProblem> {
    fs::read(path).map_err(|error| ConfigProblem {
        place: SettingOrigin::Whole(path.to_owned()),
        setting: None,
        what: format!("cannot be read: {error}"),
        advice: None,
    })
}

/// Reads a UTF-8 file.
#[expect(clippy::disallowed_methods, reason = "the file is no part of the store")]
pub fn read_text(path: &Path) -> io::Result<String> {
    let bytes = fs::read(path)?;
    String::from_utf8(bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Logs a warning if a file that contains secrets is world-readable.
#[expect(clippy::disallowed_methods, reason = "the file is no part of the store")]
pub fn warn_if_world_readable(setting: &'static str, path: &Path) {
    let is_public = |file: fs::Metadata| file.permissions().mode() & 0o004 != 0;
    if fs::metadata(path).is_ok_and(is_public) {
        let file = path.display();
        tracing::warn!(setting, %file, "secrets readable by every user of this machine: chmod o-r");
    }
}

/// Atomically replaces the contents of a file, preserving its permissions. A missing file is
/// created, readable only by its owner.
///
/// # Errors
/// Fails if the path is not a regular file. That includes symbolic links, which could point to
/// another user's file. After an error, the file is unchanged.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_file_validated(path, bytes, |_| Ok(()))
}

/// Like [`replace_file`], but first calls `check` on the temporary file, and keeps the old contents
/// if that fails.
#[expect(clippy::disallowed_methods, reason = "the file is no part of the store")]
pub(crate) fn replace_file_validated(
    path: &Path,
    bytes: &[u8],
    check: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    // Making the path absolute also rejects an empty path.
    let path = std::path::absolute(path)?;
    let permissions = match fs::symlink_metadata(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => fs::Permissions::from_mode(0o600),
        metadata => {
            let metadata = metadata?;
            if !metadata.is_file() {
                let error = "not a regular file: use the path of the file, not of a symbolic link";
                return Err(io::Error::new(io::ErrorKind::InvalidInput, error));
            }
            metadata.permissions()
        }
    };
    let beside = temporary_path(&path);
    // This process writes one file at a time, so an existing temporary file must be left over from
    // a crash.
    match fs::remove_file(&beside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    // The file may contain a password, so create it with restrictive permissions.
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&beside)?;
    let written = write(file, bytes, permissions)
        .and_then(|()| check(&beside))
        .and_then(|()| fs::rename(&beside, &path));
    if let Err(error) = written {
        // Cleanup is best effort, because the write error is the one worth reporting.
        let _ = fs::remove_file(&beside);
        return Err(error);
    }
    let directory = path.parent().unwrap_or(Path::new("/"));
    File::open(directory)?.sync_all()
}

fn write(mut file: File, bytes: &[u8], permissions: fs::Permissions) -> io::Result<()> {
    file.write_all(bytes)?;
    file.set_permissions(permissions)?;
    file.sync_all()
}

/// Returns the path of the hidden temporary file next to `path`.
fn temporary_path(path: &Path) -> PathBuf {
    let mut name = std::ffi::OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(format!(".{}.new", std::process::id()));
    path.with_file_name(name)
}
