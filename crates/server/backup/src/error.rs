//! The errors that can occur while writing, listing or restoring backups.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use aryavarth_diagnostics::exit::Exit;
use aryavarth_diagnostics::failure::Failure;
use aryavarth_topology::ChangeStreamPosition;

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error from a backup or restore operation. Its message never contains credentials.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    #[error("invalid URL of backups: {0}")]
    Url(String),
    /// The message omits the path, which may be a mistyped URL that contains a password.
    #[error("no such directory: create it or mount its volume, or write s3://BUCKET/PREFIX")]
    NoDirectory,
    #[error("invalid moment: {0}")]
    Until(&'static str),
    #[error("the storage of backups failed: {0}")]
    Storage(String),
    #[error("the storage of backups is full: {0}")]
    Full(String),
    #[error("the target of the backup is not empty")]
    NotEmpty,
    #[error("the backup is incomplete: {0}")]
    Incomplete(&'static str),
    #[error("object {0} is missing")]
    Missing(String),
    #[error("object {0} is corrupt")]
    Corrupt(String),
    #[error("the backups are those of these histories; choose one with --history: {}", .0.join(", "))]
    Ambiguous(Vec<String>),
    #[error("shard {0} does not continue its backups: its store was rolled back or copied")]
    Diverged(u16),
    /// The server failed to read a shard or to execute a command.
    #[error("{0}")]
    Server(String),
    /// A key in the backup cannot be restored. The message names the key and the reason.
    #[error("{0}")]
    Key(String),
    #[error("no backups at this place")]
    Empty,
    #[error("no complete full backup of all keys is old enough")]
    NoFull,
    #[error("the log of shard {shard} has a gap after position {after}")]
    Gap { shard: u16, after: ChangeStreamPosition },
    #[error("the log of shard {shard} ends before {needed}")]
    LogEnds { shard: u16, needed: Timestamp },
    #[error("no log of slot {0} reaches that moment")]
    NoLog(u16),
}

impl Error {
    /// Returns the exit code for a program that fails with this error.
    pub fn exit_code(&self) -> Exit {
        match self {
            Error::Url(_) | Error::NoDirectory | Error::Until(_) | Error::Ambiguous(_) => {
                Exit::Usage
            }
            Error::Missing(_) | Error::Corrupt(_) | Error::Incomplete(_) => Exit::Corrupt,
            Error::NoFull | Error::Gap { .. } | Error::LogEnds { .. } | Error::NoLog(_) => {
                Exit::ChangesLost
            }
            Error::Key(_) => Exit::Input,
            Error::Empty => Exit::NoStore,
            Error::NotEmpty => Exit::NotEmpty,
            Error::Full(_) => Exit::DiskFull,
            Error::Storage(_) | Error::Diverged(_) | Error::Server(_) => Exit::Io,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure::new(error.exit_code(), error.to_string())
    }
}

/// A Unix timestamp in milliseconds, displayed in RFC 3339 format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timestamp(pub u64);

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const END_OF_9999: u64 = 253_402_300_799_999;
        let time = UNIX_EPOCH + Duration::from_millis(self.0.min(END_OF_9999));
        humantime::format_rfc3339_millis(time).fmt(f)
    }
}
