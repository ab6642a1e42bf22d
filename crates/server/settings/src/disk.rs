//! Reads and replaces files with settings or users.
//!
//! ```text
//!  read ─▶ change ─▶ write a temporary file ─▶ sync ─▶ rename over it ─▶ sync the directory
//! ```
//!
//! A reader always sees either the old text or the new one.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::error::{Place, Problem};

#[expect(clippy::disallowed_methods, reason = "the settings are read before there is a store")]
pub fn read(path: &Path) -> Result<Vec<u8>, Problem> {
    fs::read(path).map_err(|error| Problem {
        place: Place::Whole(path.to_owned()),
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

/// Logs a warning if all users of the machine can read a file with secrets.
#[expect(clippy::disallowed_methods, reason = "the file is no part of the store")]
pub fn warn_if_public(setting: &'static str, path: &Path) {
    let is_public = |file: fs::Metadata| file.permissions().mode() & 0o004 != 0;
    if fs::metadata(path).is_ok_and(is_public) {
        let file = path.display();
        tracing::warn!(setting, %file, "secrets readable by every user of this machine: chmod o-r");
    }
}

/// Replaces the content of a file and keeps its permissions. If the file does not exist, it is
/// created, readable only by the user of this process. Fails if the path is a symbolic link, which
/// could lead to another user's file, or no regular file. After an error, the file is unchanged.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_checked(path, bytes, |_| Ok(()))
}

/// As [`replace`], unless `check` refuses the temporary file with the new content.
#[expect(clippy::disallowed_methods, reason = "the file is no part of the store")]
pub(crate) fn replace_checked(
    path: &Path,
    bytes: &[u8],
    check: impl FnOnce(&Path) -> io::Result<()>,
) -> io::Result<()> {
    // Fails if the path is empty.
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
    let beside = beside(&path);
    // This process writes one file at a time, so an existing file is left from a crash.
    match fs::remove_file(&beside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    // The file may contain a password, so its permissions are restricted first.
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&beside)?;
    let written = write(file, bytes, permissions)
        .and_then(|()| check(&beside))
        .and_then(|()| fs::rename(&beside, &path));
    if let Err(error) = written {
        // The error of the write is reported, not that of removing the temporary file.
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

/// The path of the temporary file.
fn beside(path: &Path) -> PathBuf {
    let mut name = std::ffi::OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(format!(".{}.new", std::process::id()));
    path.with_file_name(name)
}
