//! Locates and locks the folder that holds a store's files, and rejects directories that are unsafe
//! to open.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use crate::disk::{Disk, DiskLock, LockError};
use crate::error::{Error, Result};
use crate::names::{Layout, SEGMENT_MAGIC, StorePaths};
use crate::options::{ConcurrentWriters, Create, Options, StoreAccess};
use crate::recovery::read_file_prefix;
use crate::store::contents::retry_if_file_missing;

/// A JSON field name that appears in every KVS1 record.
const KVS1_KEY: &[u8] = b"\"key\"";
/// Delay between attempts to take a lock.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Returns the paths of the store in `directory`, or `None` if there is no store.
///
/// # Errors
/// Returns [`Error::TwoStores`] if the directory contains two stores, or [`Error::Io`] if it cannot
/// be read.
pub fn find(disk: &dyn Disk, directory: &Path) -> Result<Option<StorePaths>> {
    let (names, content) = locate(disk, directory)?;
    Ok(content.is_store().then_some(names))
}

/// Locks the store, creating its folder if the options allow it, and returns its paths and the
/// lock. Read-only access takes a shared lock, and a snapshot takes none.
///
/// # Errors
/// Returns [`Error::Locked`] if the store is in use, or [`Error::NoStore`] if it does not exist and
/// may not be created. Returns [`Error::ForeignFiles`] or [`Error::TwoStores`] if the directory has
/// unexpected contents, and [`Error::Io`] if disk access fails.
pub fn lock(options: &Options, directory: &Path) -> Result<(StorePaths, Box<dyn DiskLock>)> {
    let disk = &*options.disk;
    let (names, content) = locate(disk, directory)?;
    reject_symlink(disk, names.folder())?;
    if !content.is_store() {
        refuse_unfinished_copy(disk, directory)?;
        if options.create == Create::Never || options.access == StoreAccess::ReadOnly {
            return Err(Error::NoStore { path: directory.to_owned() });
        }
        let folder = names.folder();
        if let FolderContents::ForeignFiles(files) = content {
            return Err(Error::ForeignFiles { path: folder.to_owned(), files });
        }
        disk.create_directory(folder).map_err(|e| Error::io("create", folder, e))?;
        disk.sync_directory(directory).map_err(|e| Error::io("sync", directory, e))?;
    }
    if options.writers == ConcurrentWriters::Allowed {
        return Ok((names, Box::new(Unlocked)));
    }
    let path = names.lock_path();
    let deadline = disk.monotonic() + options.lock_timeout;
    loop {
        let taken = match options.access {
            StoreAccess::ReadWrite => disk.lock(&path),
            StoreAccess::ReadOnly => disk.lock_shared(&path),
        };
        match taken {
            Ok(lock) => return Ok((names, lock)),
            Err(LockError::Held(_)) if disk.monotonic() < deadline => {
                std::thread::sleep(LOCK_POLL_INTERVAL);
            }
            Err(LockError::Held(pid)) => {
                return Err(Error::Locked { path: directory.to_owned(), pid });
            }
            Err(LockError::Io(source)) => return Err(Error::io("lock", &path, source)),
        }
    }
}

/// A no-op lock, used when other processes are allowed to write to the store.
#[derive(Debug)]
struct Unlocked;

impl DiskLock for Unlocked {}

/// Rejects a directory that is a symbolic link, because another user could have created it to
/// redirect the store's writes.
///
/// # Errors
/// Returns [`Error::Io`] if the path is a symbolic link or cannot be inspected.
pub fn reject_symlink(disk: &dyn Disk, directory: &Path) -> Result<()> {
    let refuse = |error| Err(Error::io("use", directory, error));
    match disk.is_link(directory) {
        Ok(false) => Ok(()),
        Ok(true) => refuse(io::Error::other("it is a symbolic link: use the path of its target")),
        Err(error) => refuse(error),
    }
}

/// Rejects a directory that contains an in-progress or interrupted copy of a store.
fn refuse_unfinished_copy(disk: &dyn Disk, directory: &Path) -> Result<()> {
    let names = StorePaths::for_unfinished_copy(directory);
    if disk.list(names.folder()).is_err() {
        return Ok(());
    }
    let path = directory.to_owned();
    match disk.lock_shared(&names.lock_path()) {
        Err(LockError::Held(pid)) => Err(Error::Locked { path, pid }),
        _ => Err(Error::UnfinishedCopy { path }),
    }
}

/// Finds the folder that holds the store's files and classifies its contents. If there is no store,
/// returns the folder in which a new one would be created.
///
/// # Errors
/// Returns [`Error::TwoStores`] if the directory contains two stores, or [`Error::Io`] if it cannot
/// be read.
fn locate(disk: &dyn Disk, directory: &Path) -> Result<(StorePaths, FolderContents)> {
    let old = StorePaths::new(directory, Layout::Logs);
    let new = StorePaths::new(directory, Layout::Segments);
    // Retry if a file disappears, because another program may be rotating its logs concurrently.
    let content = |names: &StorePaths| retry_if_file_missing(|| FolderContents::of(disk, names));
    let in_new = content(&new)?;
    let in_old = content(&old)?;
    let is_old = match (in_old.is_store(), in_new.is_store()) {
        // Empty logs may belong to another program that has not written to them yet. Even if they
        // are KVS1 logs, they contain no keys, so they can be ignored.
        (true, _) if in_old == FolderContents::EmptyLogs => false,
        (true, true) => return Err(Error::TwoStores { path: directory.to_owned() }),
        (false, false) => in_old.may_be_corrupt_store(&old),
        (is_old, _) => is_old,
    };
    Ok(if is_old { (old, in_old) } else { (new, in_new) })
}

/// A classification of the files in a candidate store folder.
#[derive(Debug, PartialEq, Eq)]
enum FolderContents {
    /// The folder contains a native or KVS1 store, which may be corrupt.
    Store,
    /// The folder contains only empty files named like segments or KVS1 logs. In the `logs` folder
    /// these may belong to another program, so they do not count as a store there.
    EmptyLogs,
    /// The folder is empty, or contains only leftovers from an interrupted attempt to create a
    /// store.
    Nothing,
    /// The folder contains only the listed files, which belong to another program.
    ForeignFiles(Vec<String>),
}

impl FolderContents {
    fn of(disk: &dyn Disk, names: &StorePaths) -> Result<FolderContents> {
        let files = match disk.list(names.folder()) {
            Ok(files) => files,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok(FolderContents::Nothing);
            }
            Err(error) => return Err(Error::io("list", names.folder(), error)),
        };
        if files.iter().any(|file| names.manifest_path().ends_with(file)) {
            return Ok(FolderContents::Store);
        }
        let mut foreign = Vec::new();
        let mut has_empty_log = false;
        for file in files {
            if names.parse_file_number(&file).is_none() {
                foreign.extend((!names.is_allowed_in_new_store(&file)).then_some(file));
                continue;
            }
            let start = read_file_prefix(disk, &names.folder().join(&file), LOG_START)?;
            match LogOwner::of(&start, names) {
                LogOwner::OfStore => return Ok(FolderContents::Store),
                LogOwner::Empty => has_empty_log = true,
                LogOwner::Foreign => foreign.push(file),
            }
        }
        Ok(match (foreign.is_empty(), has_empty_log) {
            (false, _) => FolderContents::ForeignFiles(foreign),
            (true, true) => FolderContents::EmptyLogs,
            (true, false) => FolderContents::Nothing,
        })
    }

    fn is_store(&self) -> bool {
        matches!(self, FolderContents::Store | FolderContents::EmptyLogs)
    }

    /// Returns whether any unrecognized file is named like a segment. It could be a segment with a
    /// corrupt header, so a new store must not be created alongside it.
    fn may_be_corrupt_store(&self, names: &StorePaths) -> bool {
        let FolderContents::ForeignFiles(files) = self else { return false };
        files.iter().any(|file| names.parse_file_number(file).is_some())
    }
}

/// Number of bytes read from the start of a file to decide whether it belongs to a store.
const LOG_START: usize = 4 << 10;

/// The owner of a file that is named like a segment or a KVS1 log.
enum LogOwner {
    OfStore,
    Foreign,
    /// The file is empty, so it is unknown whether it belongs to the store.
    Empty,
}

impl LogOwner {
    fn of(start: &[u8], names: &StorePaths) -> LogOwner {
        let text = start.trim_ascii();
        // A preallocated segment that was never written to contains only zeros.
        let is_segment = start.starts_with(&SEGMENT_MAGIC) || start.iter().all(|byte| *byte == 0);
        // Every complete line of a KVS1 log contains `KVS1_KEY`. It can only be missing if the log
        // has a single line, which a crash has truncated.
        let is_kvs1 = names.may_have_kvs1_logs()
            && (text.windows(KVS1_KEY.len()).any(|bytes| bytes == KVS1_KEY)
                || (text.starts_with(b"{") && !start.contains(&b'\n')));
        match text {
            [] => LogOwner::Empty,
            _ if is_segment || is_kvs1 => LogOwner::OfStore,
            _ => LogOwner::Foreign,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::disk::sim::SimDisk;
    use crate::store::KvStore;

    /// A list of test files as pairs of path and contents.
    type Files<'a> = &'a [(&'a str, &'a [u8])];

    const TEXT: &[u8] = b"2026-01-01 started\n";
    const JSON: &[u8] = b"{\"level\":\"info\",\"message\":\"started\"}\n";
    const KVS1: &[u8] = b"{\"rm\":{\"key\":\"a\"}}\n";

    fn open_on(disk: &SimDisk) -> Result<KvStore> {
        KvStore::open_with("/app", Options::tiny_for_tests().disk(Arc::new(disk.clone())))
    }

    fn open(files: Files) -> (SimDisk, Result<KvStore>) {
        let disk = SimDisk::new();
        for (name, bytes) in files {
            disk.put_file(&Path::new("/app").join(name), bytes);
        }
        let opened = open_on(&disk);
        (disk, opened)
    }

    #[test]
    fn the_files_of_another_program_are_named_and_left_alone() {
        let cases: [(&str, Files); 7] = [
            ("segments", &[("segments/notes.txt", TEXT)]),
            ("segments", &[("segments/1.seg", TEXT), ("segments/2.seg", TEXT)]),
            ("segments", &[("segments/1.seg", KVS1)]),
            ("segments", &[("segments/1.log", KVS1)]),
            ("logs", &[("logs/1.log", TEXT), ("logs/2.log", TEXT)]),
            ("logs", &[("logs/1.log", JSON)]),
            ("logs", &[("logs/1.log", TEXT), ("logs/app.log", TEXT)]),
        ];
        for (folder, files) in cases {
            let (disk, opened) = open(files);
            let error = opened.unwrap_err();
            let Error::ForeignFiles { path, files: named } = &error else { panic!("{error}") };
            assert_eq!(path, &Path::new("/app").join(folder));
            assert!(named.iter().all(|name| error.to_string().contains(name)), "{error}");
            assert_eq!(disk.files().len(), files.len(), "nothing was created");
        }
    }

    #[test]
    fn leftovers_and_harmless_files_do_not_prevent_opening() {
        let cases: [Files; 6] = [
            &[],
            &[("segments/.gitkeep", b"")],
            &[("segments/lock", b""), ("segments/manifest.tmp", b"ARYA")],
            &[("logs/lock", b""), ("logs/manifest.tmp", b"ARYA")],
            &[("logs/1.log", KVS1), ("logs/notes.txt", b"about this store")],
            &[("logs/1.log", b"{\"cmd\":\"Se")],
        ];
        for files in cases {
            let (_, opened) = open(files);
            assert!(opened.is_ok(), "{files:?}: {opened:?}");
        }
    }

    #[test]
    fn another_program_may_have_text_logs_beside_the_store() {
        let (disk, opened) = open(&[("logs/app.log", TEXT)]);
        let store = opened.unwrap();
        store.set("a", "1").unwrap();
        store.close().unwrap();
        // An unrelated text log may be named like a KVS1 log, and it may also be empty.
        disk.delete(Path::new("/app/logs/app.log"));
        for text in [&b""[..], TEXT] {
            disk.put_file(Path::new("/app/logs/1.log"), text);
            let store = open_on(&disk).unwrap();
            assert_eq!(store.get("a").unwrap().as_deref(), Some(&b"1"[..]));
            store.close().unwrap();
            assert_eq!(disk.list(Path::new("/app/logs")).unwrap(), ["1.log"]);
        }
        assert!(disk.list(Path::new("/app/segments")).unwrap().contains(&"manifest".to_owned()));
    }

    #[test]
    fn an_empty_log_does_not_count_as_a_store() {
        let (disk, opened) = open(&[("logs/1.log", b"")]);
        opened.unwrap().close().unwrap();
        assert_eq!(disk.list(Path::new("/app/logs")).unwrap(), ["1.log"]);
        assert!(disk.list(Path::new("/app/segments")).unwrap().contains(&"manifest".to_owned()));
    }

    #[test]
    fn two_stores_in_one_directory_are_refused() {
        let (disk, opened) = open(&[]);
        opened.unwrap().close().unwrap();
        disk.put_file(Path::new("/app/logs/1.log"), KVS1);
        let before = disk.files();
        let error = open_on(&disk).unwrap_err();
        let Error::TwoStores { path } = &error else { panic!("{error}") };
        assert_eq!(path, Path::new("/app"));
        assert_eq!(disk.files(), before);
    }
}
