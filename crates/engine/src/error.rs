//! The error type of the engine. The documentation of each variant says what to do.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use crate::names::is_store_folder;
use crate::store::Entry;

/// The result of the methods of a store.
pub type Result<T> = std::result::Result<T, Error>;

/// Why an operation failed.
///
/// A write that returned an error did not happen and will not appear later, unless
/// [`is_outcome_unknown`](Error::is_outcome_unknown) is true.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The operating system refused an operation on a file. Fix what `source` names and retry.
    #[error("cannot {operation} {path}: {source}")]
    Io {
        /// The operation, as a verb.
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        source: SharedIoError,
    },
    /// Data on disk is not what was written. Restore the file from a backup, or save the intact
    /// data with `aryavarth export --skip-damaged`. `aryavarth verify` lists all corruption.
    #[error(
        "corruption in {path} at offset {offset}: {detail}; run `aryavarth --dir {store} verify` for the full \
         list, restore the file from a backup, or save the rest with \
         `aryavarth --dir {store} export --skip-damaged saved.jsonl`",
        store = store_argument(.path)
    )]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Offset in the file in bytes.
        offset: u64,
        /// Description of the error.
        detail: String,
    },
    /// Another process has the store open. Stop it, or use another directory.
    #[error("{path} is in use by {}; stop it, or use another directory", holder(*.pid))]
    Locked {
        /// The store's directory.
        path: PathBuf,
        /// The id of that process, if it is known.
        pid: Option<u32>,
    },
    /// The calling thread is exporting, verifying or compacting the store, so the call would
    /// deadlock. Finish that first, or use another thread.
    #[error("this thread is exporting, verifying or compacting the store: finish that first")]
    Busy,
    /// The directory has no store, and the options do not allow creating one.
    #[error("no store in {path}; check the directory")]
    NoStore {
        /// The directory.
        path: PathBuf,
    },
    /// The directory already contains files. Use a new directory.
    #[error("{path} is not empty; choose a new directory")]
    NotEmpty {
        /// The directory.
        path: PathBuf,
    },
    /// The folder for the store's files has files of another program. Choose another directory for
    /// the store, or move these files.
    #[error(
        "{path} has files that do not belong to a store: {}; choose another directory for the store, \
         or move these files",
        listed(.files)
    )]
    ForeignFiles {
        /// The folder.
        path: PathBuf,
        /// The names of the files.
        files: Vec<String>,
    },
    /// The directory has a store in `segments`, and an older one in `logs`. Move one of the folders
    /// to another directory, where it is a store of its own.
    #[error(
        "{path} has two stores, one in `segments` and an older one in `logs`; move one of these \
         folders to another directory"
    )]
    TwoStores {
        /// The directory.
        path: PathBuf,
    },
    /// The directory contains an interrupted copy, and no store. Make the copy again.
    #[error("{path} holds a copy that was interrupted: remove {path} and copy again")]
    UnfinishedCopy {
        /// The directory.
        path: PathBuf,
    },
    /// The disk is too small for a backup or a restored store. Use another disk, or free space on
    /// this one.
    #[error(
        "the copy needs {}, {path} has {} free; nothing was left there",
        readable(*.needed), readable(*.free)
    )]
    CopyTooLarge {
        /// The target directory of the copy.
        path: PathBuf,
        /// The size of the copy in bytes.
        needed: u64,
        /// Free bytes on the disk of the directory.
        free: u64,
    },
    /// A newer release wrote this file. Use that release.
    #[error("{path} has format version {version}, newer than this build's; use a newer release")]
    NewerFormat {
        /// The file.
        path: PathBuf,
        /// Its version.
        version: u32,
    },
    /// A key, value or batch is too long. Change the request.
    #[error("{what} is {actual} bytes; allowed: {minimum} to {maximum}")]
    TooLarge {
        /// What is too long, such as "key", "value" or "batch".
        what: &'static str,
        /// Its size in bytes.
        actual: u64,
        /// The minimum.
        minimum: u64,
        /// The maximum.
        maximum: u64,
    },
    /// A condition of the batch does not hold, so nothing was written. Decide again with the current
    /// entry.
    #[error("the condition on key \"{}\" does not hold: nothing was written", shown(.key))]
    Mismatch {
        /// The key.
        key: Vec<u8>,
        /// Its current entry, or `None` if it has no value.
        current: Option<Box<Entry>>,
    },
    /// The keyspace exists, and has another kind. The kind of a keyspace never changes.
    #[error("keyspace \"{name}\" is {actual}, not {expected}")]
    KeyspaceKind {
        /// The name of the keyspace.
        name: String,
        /// Its kind.
        actual: crate::KeyspaceKind,
        /// The kind that was asked for.
        expected: crate::KeyspaceKind,
    },
    /// The keyspace was first opened with other types. Use these, or convert its entries and call
    /// [`forget_types`](crate::Keyspace::forget_types).
    #[error(
        "keyspace \"{name}\" has the types {actual}, not {expected}; open it with its types, or convert \
         its entries and call `forget_types`"
    )]
    KeyspaceTypes {
        /// The name of the keyspace.
        name: String,
        /// Its types.
        actual: Box<crate::KeyspaceTypes>,
        /// The types that were asked for.
        expected: Box<crate::KeyspaceTypes>,
    },
    /// A keyspace of this kind cannot do that. For example, only ordered ones have ranges.
    #[error("this works only in a keyspace that is {needed}")]
    WrongKind {
        /// The kind that can do it.
        needed: crate::KeyspaceKind,
    },
    /// The keyspace was dropped.
    #[error("the store has no keyspace {number}: it was dropped")]
    NoKeyspace {
        /// The number of the keyspace.
        number: crate::KeyspaceNumber,
    },
    /// The default keyspace cannot be dropped. [Clear](crate::Keyspace::clear) it.
    #[error("the default keyspace cannot be dropped; clear it")]
    DefaultKeyspace,
    /// An entry of a [`TypedKeyspace`](crate::TypedKeyspace) has a key or a value of another type. Use
    /// the types with which it was written.
    #[error("the entry of key \"{}\" was not written with the types of the keyspace", shown(.key))]
    WrongType {
        /// The bytes of the key.
        key: Vec<u8>,
    },
    /// All numbers for keyspaces are in use. Drop some keyspaces, and compact the store.
    #[error("the store has {maximum} keyspaces, the maximum; drop some, and compact the store")]
    TooManyKeyspaces {
        /// The maximum.
        maximum: u64,
    },
    /// The index of an ordered keyspace can take no new key: it has about 4 billion keys, or uses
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
        /// The option.
        name: &'static str,
        /// Its value.
        value: String,
        /// The allowed values.
        allowed: String,
    },
    /// The disk is full. Reads and removes still work. Writes work again once there is space.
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
        /// The first failure.
        cause: String,
    },
    /// The store was opened with [`StoreAccess::ReadOnly`](crate::StoreAccess). Open it for writing.
    #[error("the store in {path} was opened read-only; open it for writing to change it")]
    ReadOnly {
        /// The store's directory.
        path: PathBuf,
    },
    /// The store has the old format KVS1 and was opened read-only. Open it for writing once, which
    /// converts it.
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
        /// What failed.
        cause: String,
    },
    /// This node has no replica of the shard. Ask a node that has one.
    #[cfg_attr(not(feature = "server"), doc(hidden))]
    #[error("this node has no replica of shard {shard}")]
    NoReplica {
        /// The shard.
        shard: crate::ids::ShardId,
    },
    /// A read would have waited for the disk, which its thread has refused. Fetch the misses on another
    /// thread, and read again.
    #[cfg_attr(not(feature = "server"), doc(hidden))]
    #[error("the record is not in memory")]
    NotInMemory,
    /// A record is longer than its thread has allowed, and was not read. Read it on another thread.
    #[cfg_attr(not(feature = "server"), doc(hidden))]
    #[error("the record is too long for this thread")]
    LongRecord,
    /// The store was closed by [`close`](crate::KvStore::close). Open it again.
    #[error("the store is closed")]
    Closed,
    /// The snapshot exceeded the limits for time, disk space or memory of
    /// [`Options`](crate::Options), or the disk is full. Take a new one.
    #[error("the snapshot ended, because it exceeded a limit or the disk is full; take a new one")]
    SnapshotEnded,
    /// The log no longer has some [changes](crate::KvStore::changes), or the position belongs to another
    /// store. Read all keys again.
    #[error(
        "the changes after {after} are not in the log; read all keys again, and continue after {resumes_after}"
    )]
    ChangesLost {
        /// The last change before the gap.
        after: crate::Sequence,
        /// The iterator continues after this change.
        resumes_after: crate::Sequence,
    },
    /// Another write has changed what a [transaction](crate::KvStore::transaction) has read. It is
    /// repeated when its closure returns.
    #[error("another write has changed what the transaction has read")]
    Conflict,
    /// The closure of a [transaction](crate::KvStore::transaction) has written to its store directly, or
    /// begun another transaction. Use the methods of its [`Transaction`](crate::Transaction).
    #[error(
        "this thread is inside a transaction of the store: nothing was written; write through the \
         transaction, for example with `tx.set`"
    )]
    InTransaction,
    /// The keyspace belongs to another store. Use a keyspace of this one.
    #[error("the keyspace belongs to another store")]
    OtherStore,
    /// A line of a KVS1 log is malformed. Correct or remove the line.
    #[cfg_attr(not(feature = "server"), doc(hidden))]
    #[error("{path} line {line} is not a KVS1 record: {detail}; correct or remove the line")]
    Kvs1 {
        /// The file.
        path: PathBuf,
        /// Line number, from 1.
        line: u64,
        /// Description of the error.
        detail: String,
    },
}

fn holder(pid: Option<u32>) -> String {
    pid.map_or_else(|| "another process".to_owned(), |pid| format!("process {pid}"))
}

/// The first names of a list.
fn listed(names: &[String]) -> String {
    const MOST: usize = 5;
    let first = names[..names.len().min(MOST)].join(", ");
    match names.len().saturating_sub(MOST) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

/// The start of a key, with escapes for bytes that are not printable.
fn shown(key: &[u8]) -> String {
    const LONGEST: usize = 64;
    let start = key[..key.len().min(LONGEST)].escape_ascii();
    if key.len() > LONGEST { format!("{start}…") } else { start.to_string() }
}

/// The directory of the store that `file` belongs to, quoted for a shell.
fn store_argument(file: &Path) -> String {
    let directory = file.parent().unwrap_or(file);
    let store = if is_store_folder(directory) { directory.parent() } else { Some(directory) };
    let store = store.filter(|store| !store.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let text = store.display().to_string();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+,:@%=".contains(&byte);
    if text.bytes().all(is_plain) { text } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Formats a size, for example `24.00 MiB`.
fn readable(bytes: u64) -> String {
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
    /// The kind of the I/O error.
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

    /// What is wrong and where, without advice.
    pub fn place(&self) -> String {
        match self {
            Error::Corrupt { path, offset, detail } => {
                format!("corruption in {} at offset {offset}: {detail}", path.display())
            }
            other => other.to_string(),
        }
    }

    /// Whether data on disk is corrupt.
    pub fn is_corruption(&self) -> bool {
        matches!(self, Error::Corrupt { .. } | Error::Kvs1 { .. })
    }

    /// Whether the device cannot read data that was written, because of a bad sector or a failure
    /// of the whole device.
    pub fn is_unreadable(&self) -> bool {
        matches!(self, Error::Io { operation: "read", source, .. }
            if source.0.raw_os_error() == Some(libc::EIO))
    }

    /// Whether the operating system denied access to a file: the user lacks the permission, or the
    /// file system is read-only.
    pub fn is_access_refused(&self) -> bool {
        matches!(self, Error::Io { source, .. } if matches!(
            source.kind(),
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem
        ))
    }

    /// Whether a file no longer exists.
    pub(crate) fn is_gone(&self) -> bool {
        matches!(self, Error::Io { source, .. } if source.0.kind() == io::ErrorKind::NotFound)
    }

    /// Whether the write may appear later. After any other error it will not.
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, Error::OutcomeUnknown { .. })
    }
}

impl From<Error> for io::Error {
    /// The kind is that of the I/O error, if there was one, or a similar one.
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

/// Ignores a full disk, for optional work that only speeds up a later opening.
pub(crate) fn unless_full(outcome: Result<()>) -> Result<()> {
    match outcome {
        Err(Error::DiskFull { .. }) => Ok(()),
        outcome => outcome,
    }
}

/// Ignores corrupt and unreadable data, for work that is optional.
pub(crate) fn unless_unreadable(outcome: Result<()>) -> Result<()> {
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
