//! The engine's error type. The documentation of each variant explains how to recover from it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use crate::names::is_store_folder;
use crate::store::Entry;

/// The result type returned by store operations.
pub type Result<T> = std::result::Result<T, Error>;

/// An error returned by a store operation.
///
/// A write that returns an error has not taken effect and will not appear later, unless
/// [`is_outcome_unknown`](Error::is_outcome_unknown) is true.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file operation failed. Fix the cause given in `source` and retry.
    #[error("cannot {operation} {path}: {source}")]
    Io {
        /// The operation that failed, as a verb such as "open" or "sync".
        operation: &'static str,
        /// The file on which the operation failed.
        path: PathBuf,
        /// The underlying operating system error.
        source: SharedIoError,
    },
    /// Data on disk is corrupt. Restore the file from a backup, or save the intact data with
    /// `aryavarth export --skip-damaged`. `aryavarth verify` lists all corruption.
    #[error(
        "corruption in {path} at offset {offset}: {detail}; run `aryavarth --dir {store} verify` for the full \
         list, restore the file from a backup, or save the rest with \
         `aryavarth --dir {store} export --skip-damaged saved.jsonl`",
        store = store_argument(.path)
    )]
    Corrupt {
        /// The file that contains the corruption.
        path: PathBuf,
        /// The byte offset of the corruption in the file.
        offset: u64,
        /// A description of what is wrong with the data.
        detail: String,
    },
    /// Another process has the store open. Stop it, or use another directory.
    #[error("{path} is in use by {}; stop it, or use another directory", holder(*.pid))]
    Locked {
        /// The store's directory.
        path: PathBuf,
        /// The ID of the process that holds the lock, if known.
        pid: Option<u32>,
    },
    /// The calling thread is exporting, verifying or compacting the store, so the call would
    /// deadlock. Finish that first, or use another thread.
    #[error("this thread is exporting, verifying or compacting the store: finish that first")]
    Busy,
    /// The directory contains no store, and the options do not allow creating one.
    #[error("no store in {path}; check the directory")]
    NoStore {
        /// The directory in which a store was expected.
        path: PathBuf,
    },
    /// The directory already contains files. Use a new directory.
    #[error("{path} is not empty; choose a new directory")]
    NotEmpty {
        /// The directory that is not empty.
        path: PathBuf,
    },
    /// The store's data folder contains files that belong to another program. Choose another
    /// directory for the store, or move those files.
    #[error(
        "{path} has files that do not belong to a store: {}; choose another directory for the store, \
         or move these files",
        abbreviated_list(.files)
    )]
    ForeignFiles {
        /// The folder that contains the unrecognized files.
        path: PathBuf,
        /// The names of the unrecognized files.
        files: Vec<String>,
    },
    /// The directory contains a store in `segments` and an older one in `logs`. Move one of these
    /// folders to another directory, where it can be opened as a separate store.
    #[error(
        "{path} has two stores, one in `segments` and an older one in `logs`; move one of these \
         folders to another directory"
    )]
    TwoStores {
        /// The directory that contains both stores.
        path: PathBuf,
    },
    /// The directory contains an interrupted copy rather than a usable store. Make the copy again.
    #[error("{path} holds a copy that was interrupted: remove {path} and copy again")]
    UnfinishedCopy {
        /// The directory that contains the incomplete copy.
        path: PathBuf,
    },
    /// The disk is too small for a backup or a restored store. Use another disk, or free space on
    /// this one.
    #[error(
        "the copy needs {}, {path} has {} free; nothing was left there",
        human_size(*.needed), human_size(*.free)
    )]
    CopyTooLarge {
        /// The target directory of the copy.
        path: PathBuf,
        /// The size of the copy in bytes.
        needed: u64,
        /// The free space on the target disk, in bytes.
        free: u64,
    },
    /// A newer release wrote this file. Use that release.
    #[error("{path} has format version {version}, newer than this build's; use a newer release")]
    NewerFormat {
        /// The file whose format is not supported.
        path: PathBuf,
        /// The format version of the file.
        version: u32,
    },
    /// A key, value or batch is outside the size limits. Change the request to fit them.
    #[error("{what} is {actual} bytes; allowed: {minimum} to {maximum}")]
    TooLarge {
        /// The item that violates the limit, such as "key", "value" or "batch".
        what: &'static str,
        /// The actual size in bytes.
        actual: u64,
        /// The smallest allowed size in bytes.
        minimum: u64,
        /// The largest allowed size in bytes.
        maximum: u64,
    },
    /// A precondition of the batch does not hold, so nothing was written. Use the current entry to
    /// decide whether to retry.
    #[error("the condition on key \"{}\" does not hold: nothing was written", printable_key(.key))]
    Mismatch {
        /// The key whose precondition failed.
        key: Vec<u8>,
        /// The key's current entry, or `None` if the key does not exist.
        current: Option<Box<Entry>>,
    },
    /// The keyspace already exists with a different kind. The kind of a keyspace cannot be changed.
    #[error("keyspace \"{name}\" is {actual}, not {expected}")]
    KeyspaceKind {
        /// The name of the keyspace.
        name: String,
        /// The kind of the existing keyspace.
        actual: crate::KeyspaceKind,
        /// The kind of keyspace that the caller requested.
        expected: crate::KeyspaceKind,
    },
    /// The keyspace was first opened with different key or value types. Use those types, or convert
    /// its entries and call [`forget_types`](crate::Keyspace::forget_types).
    #[error(
        "keyspace \"{name}\" has the types {actual}, not {expected}; open it with its types, or convert \
         its entries and call `forget_types`"
    )]
    KeyspaceTypes {
        /// The name of the keyspace.
        name: String,
        /// The types recorded for the keyspace.
        actual: Box<crate::KeyspaceTypes>,
        /// The types that the caller requested.
        expected: Box<crate::KeyspaceTypes>,
    },
    /// This kind of keyspace does not support the operation. For example, only ordered keyspaces
    /// support ranges.
    #[error("this works only in a keyspace that is {needed}")]
    WrongKind {
        /// The kind of keyspace that the operation requires.
        needed: crate::KeyspaceKind,
    },
    /// The keyspace was dropped.
    #[error("the store has no keyspace {number}: it was dropped")]
    NoKeyspace {
        /// The number of the keyspace.
        number: crate::KeyspaceNumber,
    },
    /// The default keyspace cannot be dropped. [Clear](crate::Keyspace::clear) it instead.
    #[error("the default keyspace cannot be dropped; clear it")]
    DefaultKeyspace,
    /// The key or value of an entry cannot be decoded with the types of the
    /// [`TypedKeyspace`](crate::TypedKeyspace). Use the types that it was written with.
    #[error("the entry of key \"{}\" was not written with the types of the keyspace", printable_key(.key))]
    WrongType {
        /// The raw key of the entry that could not be decoded.
        key: Vec<u8>,
    },
    /// All keyspace numbers are in use. Drop some keyspaces and compact the store.
    #[error("the store has {maximum} keyspaces, the maximum; drop some, and compact the store")]
    TooManyKeyspaces {
        /// The maximum number of keyspaces.
        maximum: u64,
    },
    /// The index of an ordered keyspace is full, because it contains about 4 billion keys or uses
    /// nearly 128 GiB of memory. Remove some keys, or add new ones to another keyspace.
    #[error(
        "the index of ordered keyspace {number} is full: nothing was written; remove some of its keys, \
         or add new ones to another keyspace"
    )]
    KeyspaceFull {
        /// The number of the keyspace.
        number: crate::KeyspaceNumber,
    },
    /// An option is outside its limits. Change the option.
    #[error("option {name} is {value}; allowed: {allowed}")]
    InvalidOption {
        /// The name of the invalid option.
        name: &'static str,
        /// The value that was rejected.
        value: String,
        /// A description of the allowed values.
        allowed: String,
    },
    /// The disk is full. Reads and removals still work, and other writes succeed again once space
    /// is available.
    #[error(
        "the disk of {path} is full: the write was refused, nothing was lost; \
         free space on the disk, or remove keys and compact, and try again"
    )]
    DiskFull {
        /// The file that could not grow.
        path: PathBuf,
    },
    /// An earlier write or sync failed, so the store accepts no more writes. Reads still work.
    /// Repair the disk and reopen the store.
    #[error("the store takes no writes since an earlier failure ({cause}); fix it and reopen")]
    Fenced {
        /// A description of the failure that first stopped writes.
        cause: String,
    },
    /// The store was opened with [`StoreAccess::ReadOnly`](crate::StoreAccess). Open it for
    /// writing.
    #[error("the store in {path} was opened read-only; open it for writing to change it")]
    ReadOnly {
        /// The store's directory.
        path: PathBuf,
    },
    /// The store uses the legacy KVS1 format, which cannot be opened read-only. Open it for writing
    /// once to convert it.
    #[cfg_attr(not(feature = "server"), doc(hidden))]
    #[error(
        "the store in {path} has the old format KVS1, which cannot be opened read-only; \
         open it once as a user who may write there, which converts it"
    )]
    NotConverted {
        /// The store's directory.
        path: PathBuf,
    },
    /// It is not known whether the write is durable. Reopen the store and check.
    #[error("outcome unknown: the write was appended but {cause}; reopen the store and check")]
    OutcomeUnknown {
        /// A description of what failed after the write was appended.
        cause: String,
    },
    /// This node has no replica of the shard. Ask a node that has one.
    #[cfg_attr(not(feature = "server"), doc(hidden))]
    #[error("this node has no replica of shard {shard}")]
    NoReplica {
        /// The shard that was requested.
        shard: crate::ids::ShardId,
    },
    /// The read would block on the disk, which the calling thread has disallowed. Fetch the missing
    /// records on another thread, and retry.
    #[cfg_attr(not(feature = "server"), doc(hidden))]
    #[error("the record is not in memory")]
    NotInMemory,
    /// The record was not read because it exceeds the size limit set for the calling thread. Read
    /// it on another thread.
    #[cfg_attr(not(feature = "server"), doc(hidden))]
    #[error("the record is too long for this thread")]
    LongRecord,
    /// The store was closed by [`close`](crate::KvStore::close). Open it again.
    #[error("the store is closed")]
    Closed,
    /// The snapshot was invalidated because it exceeded a time, disk space or memory limit in
    /// [`Options`](crate::Options), or because the disk is full. Take a new one.
    #[error("the snapshot ended, because it exceeded a limit or the disk is full; take a new one")]
    SnapshotEnded,
    /// Some of the requested [changes](crate::KvStore::changes) are no longer in the log, or the
    /// position belongs to another store. Resynchronize by reading all keys.
    #[error(
        "the changes after {after} are not in the log; read all keys again, and continue after {resumes_after}"
    )]
    ChangesLost {
        /// The last change before the gap.
        after: crate::Sequence,
        /// The iterator continues after this change.
        resumes_after: crate::Sequence,
    },
    /// A concurrent write modified data that a [transaction](crate::KvStore::transaction) has read.
    /// The transaction is retried when its closure returns.
    #[error("another write has changed what the transaction has read")]
    Conflict,
    /// The closure of a [transaction](crate::KvStore::transaction) tried to write directly to the
    /// store or to start a nested transaction. Use the methods of its
    /// [`Transaction`](crate::Transaction) instead.
    #[error(
        "this thread is inside a transaction of the store: nothing was written; write through the \
         transaction, for example with `tx.set`"
    )]
    InTransaction,
    /// The keyspace handle was opened from a different store than the one it was passed to.
    #[error("the keyspace belongs to another store")]
    OtherStore,
    /// A line of a KVS1 log is malformed. Correct or remove the line.
    #[cfg_attr(not(feature = "server"), doc(hidden))]
    #[error("{path} line {line} is not a KVS1 record: {detail}; correct or remove the line")]
    Kvs1 {
        /// The log file that contains the malformed line.
        path: PathBuf,
        /// The line number, starting at 1.
        line: u64,
        /// A description of what is wrong with the line.
        detail: String,
    },
}

fn holder(pid: Option<u32>) -> String {
    pid.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
}

/// Formats the first few names of a list, followed by a count of the rest.
fn abbreviated_list(names: &[String]) -> String {
    const MOST: usize = 5;
    let first = names[..names.len().min(MOST)].join(", ");
    match names.len().saturating_sub(MOST) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// Formats a key for an error message, truncating it and escaping unprintable bytes.
fn printable_key(key: &[u8]) -> String {
    const LONGEST: usize = 64;
    let start = key[..key.len().min(LONGEST)].escape_ascii();
    if key.len() > LONGEST { format!("{start}…") } else { start.to_string() }
}

/// Returns the directory of the store that contains `file`, quoted for use in a shell command.
fn store_argument(file: &Path) -> String {
    let directory = file.parent().unwrap_or(file);
    let store = if is_store_folder(directory) { directory.parent() } else { Some(directory) };
    let store = store.filter(|store| !store.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let text = store.display().to_string();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+,:@%=".contains(&byte);
    if text.bytes().all(is_plain) { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Formats a size, for example `24.00 MiB`.
fn human_size(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    let mut size = bytes as f64 / 1024.0;
    let mut unit = 0;
    while size >= 1024.0 && unit + 1 < UNITS.len() {
        (size, unit) = (size / 1024.0, unit + 1);
    }
    format!("{size:.2} {}", UNITS[unit])
}

/// An [`io::Error`] that can be cloned, so that several waiting threads can return it. The original
/// error is its [`source`](std::error::Error::source).
#[derive(Clone, Debug)]
pub struct SharedIoError(Arc<io::Error>);

impl fmt::Display for SharedIoError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl std::error::Error for SharedIoError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&*self.0)
    }
}

impl SharedIoError {
    /// Returns the kind of the underlying I/O error.
    pub fn kind(&self) -> io::ErrorKind {
        self.0.kind()
    }
}

impl Error {
    pub(crate) fn io(operation: &'static str, path: &Path, source: io::Error) -> Error {
        if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            return Error::DiskFull { path: path.to_owned() };
        }
        let source = SharedIoError(Arc::new(source));
        Error::Io { operation, path: path.to_owned(), source }
    }

    pub(crate) fn corrupt(path: &Path, offset: u64, detail: impl Into<String>) -> Error {
        Error::Corrupt { path: path.to_owned(), offset, detail: detail.into() }
    }

    /// Describes the error and its location, omitting the recovery advice for corruption.
    pub fn describe_without_advice(&self) -> String {
        match self {
            Error::Corrupt { path, offset, detail } => {
                format!("corruption in {} at offset {offset}: {detail}", path.display())
            }
            other => other.to_string(),
        }
    }

    /// Returns whether the error indicates corrupt data on disk.
    pub fn is_corruption(&self) -> bool {
        matches!(self, Error::Corrupt { .. } | Error::Kvs1 { .. })
    }

    /// Returns whether the device failed to read stored data, because of a bad sector or a failure
    /// of the whole device.
    pub fn is_unreadable(&self) -> bool {
        matches!(self, Error::Io { operation: "read", source, .. }
            if source.0.raw_os_error() == Some(libc::EIO))
    }

    /// Returns whether access to a file was denied, because of missing permissions or a read-only
    /// file system.
    pub fn is_access_denied(&self) -> bool {
        matches!(self, Error::Io { source, .. } if matches!(
            source.kind(),
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem
        ))
    }

    /// Returns whether the error was caused by a missing file.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, Error::Io { source, .. } if source.0.kind() == io::ErrorKind::NotFound)
    }

    /// Returns whether the failed write may still take effect. After any other error, it is
    /// guaranteed not to.
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, Error::OutcomeUnknown { .. })
    }
}

impl From<Error> for io::Error {
    /// Converts the error, keeping the kind of an underlying I/O error and otherwise choosing the
    /// closest kind.
    fn from(error: Error) -> io::Error {
        let kind = match &error {
            Error::Io { source, .. } => source.kind(),
            Error::DiskFull { .. } | Error::CopyTooLarge { .. } => io::ErrorKind::StorageFull,
            Error::NoStore { .. } => io::ErrorKind::NotFound,
            Error::Locked { .. } | Error::Busy => io::ErrorKind::ResourceBusy,
            Error::ReadOnly { .. } | Error::NotConverted { .. } => io::ErrorKind::PermissionDenied,
            Error::Corrupt { .. } | Error::Kvs1 { .. } => io::ErrorKind::InvalidData,
            Error::TooLarge { .. } | Error::InvalidOption { .. } => io::ErrorKind::InvalidInput,
            Error::NotEmpty { .. } | Error::ForeignFiles { .. } | Error::TwoStores { .. } => {
                io::ErrorKind::DirectoryNotEmpty
            }
            _ => io::ErrorKind::Other,
        };
        io::Error::new(kind, error)
    }
}

/// Ignores a disk-full error, for optional work such as speeding up the next startup.
pub(crate) fn ignore_disk_full(outcome: Result<()>) -> Result<()> {
    match outcome {
        Err(Error::DiskFull { .. }) => Ok(()),
        outcome => outcome,
    }
}

/// Ignores errors caused by corrupt or unreadable data. Use this for work that can safely be
/// skipped.
pub(crate) fn ignore_unreadable(outcome: Result<()>) -> Result<()> {
    match outcome {
        Err(error) if error.is_corruption() || error.is_unreadable() => Ok(()),
        outcome => outcome,
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;

    use super::*;

    #[test]
    fn the_advice_after_corruption_names_the_store() {
        for (file, argument) in [
            ("/data/one/segments/0000000001.seg", "/data/one"),
            ("/data/old/logs/0000000001.log", "/data/old"),
            ("/my data/it's/segments/manifest", r"'/my data/it'\''s'"),
            ("segments/manifest", "."),
            ("/backup/shard-1.blocks", "/backup"),
        ] {
            let message = Error::corrupt(Path::new(file), 0, "").to_string();
            for command in ["verify`", "export --skip-damaged saved.jsonl`"] {
                let command = format!("`aryavarth --dir {argument} {command}");
                assert!(message.contains(&command), "{message}");
            }
        }
    }

    #[test]
    fn the_original_io_error_is_reachable_and_gives_the_kind() {
        let original = io::Error::from_raw_os_error(libc::EACCES);
        let error = Error::io("open", Path::new("/data"), original);
        let source: Option<&(dyn std::error::Error + 'static)> = error.source();
        let mut chain = std::iter::successors(source, |&error| error.source());
        let raw = chain.find_map(|error| error.downcast_ref::<io::Error>()).unwrap();
        assert_eq!(raw.raw_os_error(), Some(libc::EACCES));
        assert_eq!(io::Error::from(error).kind(), io::ErrorKind::PermissionDenied);
        assert_eq!(io::Error::from(Error::Closed).kind(), io::ErrorKind::Other);
    }

    #[test]
    fn a_copy_that_is_too_large_names_both_sizes() {
        let path = PathBuf::from("/backup");
        let error = Error::CopyTooLarge { path, needed: 24 << 20, free: 8 << 10 };
        let message = "the copy needs 24.00 MiB, /backup has 8.00 KiB free; nothing was left there";
        assert_eq!(error.to_string(), message);
    }
}
