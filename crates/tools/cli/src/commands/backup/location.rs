//! Backup locations: a local directory or an object storage URL. Only the server binary contains an
//! object storage client, so it is run as a child process to access URLs.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use aryavarth_backup::{Archive, LocalDirectoryStorage, PipedStorage};
use aryavarth_settings::is_url;
use percent_encoding::percent_decode_str;

use crate::commands::serve;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

pub enum BackupLocation {
    /// A local directory, given as a path or a `file://` URL.
    Local(PathBuf),
    Url(String),
}

impl BackupLocation {
    pub fn parse(path_or_url: &Path) -> BackupLocation {
        let Some(url) = path_or_url.to_str().filter(|text| is_url(text)) else {
            return BackupLocation::Local(path_or_url.to_owned());
        };
        let is_plain = |path: &&str| path.starts_with('/') && !path.contains(['?', '#']);
        match url.strip_prefix("file://").filter(is_plain) {
            Some(path) => {
                BackupLocation::Local(OsString::from_vec(percent_decode_str(path).collect()).into())
            }
            None => BackupLocation::Url(url.to_owned()),
        }
    }

    /// Returns the location as a command-line argument for the server binary.
    pub fn as_os_str(&self) -> &OsStr {
        match self {
            BackupLocation::Local(path) => path.as_ref(),
            BackupLocation::Url(url) => url.as_ref(),
        }
    }

    pub fn open(&self) -> Result<Archive> {
        let url = match self {
            BackupLocation::Local(path) => {
                return Ok(Archive::new(LocalDirectoryStorage(path.clone())));
            }
            BackupLocation::Url(url) => url,
        };
        let mut program = Command::new(serve::server_binary());
        program.args(["--archive", "storage", url]).stdin(Stdio::piped()).stdout(Stdio::piped());
        // The child process exits when its standard input is closed.
        let child = program.spawn().map_err(|error| serve::server_launch_error(&error))?;
        let (replies, requests) = child.stdout.zip(child.stdin).expect("both are pipes");
        Ok(Archive::new(PipedStorage::new(replies, requests)))
    }
}

/// Fails with [`Exit::Usage`] if a path looks like a mistyped URL, such as `s3//bucket`.
pub fn reject_mistyped_url(path: &Path) -> Result<()> {
    let text = path.to_string_lossy().trim_start().to_lowercase();
    let rest = ["s3", "gs", "az", "file"].iter().find_map(|scheme| text.strip_prefix(scheme));
    if !rest.is_some_and(|rest| rest.starts_with([':', ';']) || rest.starts_with("//")) {
        return Ok(());
    }
    // The message does not quote the target, because a URL may contain a password.
    let text = "the target looks like a mistyped URL: write s3://BUCKET/PREFIX, or begin a local path with ./";
    Err(Failure::new(Exit::Usage, text))
}
