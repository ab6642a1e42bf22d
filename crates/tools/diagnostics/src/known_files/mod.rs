//! Tracks the RDB and append-only files that a store has written or loaded.
//!
//! A `dump.rdb` next to a store may be the store's own earlier snapshot, or a file that an operator
//! put there. To tell them apart, both the server and the command-line tool add their files to a
//! list, and the server compares the directory with that list at every startup.
//!
//! The list is kept in the store's folder, so it is moved and deleted along with the store. It
//! identifies files by name and content, both of which survive copying the volume. It also records
//! each file's inode and timestamps, but these are trusted only while the store's `StoreLocation`
//! is unchanged.
#![allow(clippy::disallowed_methods, reason = "the engine does not know these files")]

mod contents;
mod offline_write;
mod outdated;
mod stamp;

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use aryavarth::KvStore;
use aryavarth::disk::OsDisk;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

pub use self::contents::{AOF_CHUNK_ANNOTATION, has_data, list_append_only_files};
pub use self::offline_write::check_offline_write;
pub use self::outdated::{
    OUTDATED_MANIFEST_LINE, mark_files_outdated, mark_manifest_outdated, outdated_file_path,
};
use self::stamp::{FileStamp, Inode};
use crate::rdb_header::RdbOriginHeader;

/// Name of the marker file that exists while the RDB or append-only files contain all of the
/// store's data. It is created at shutdown, and removed by the next startup or the next write from
/// the command-line tool.
pub const HANDOVER_MARKER: &str = "handed-over-to-redis";
/// Name of the marker file that exists while a load of Redis files is unfinished.
pub const LOAD_MARKER_FILE: &str = "loading-redis-data";
/// Name of the folder that holds the previous store while Redis files are loaded in its place.
pub const DURING_LOAD_FOLDER: &str = "segments-during-load";
pub const LIST_FILE_NAME: &str = "known-files";
const ANCHOR: &str = "known-files.anchor";
/// Number of bytes from each end of a file that are hashed into its fingerprint. For an RDB file,
/// this includes the trailing checksum.
const SAMPLE: u64 = 4096;

/// The relationship between a store and a Redis-format file in its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileProvenance {
    /// The store wrote the file as a snapshot of an earlier state, so it may be overwritten.
    Written,
    /// The file is an earlier snapshot of the store that was written by a client such as
    /// `redis-cli --rdb`. It may be incomplete.
    Sent,
    /// The store has superseded the file, which may still contain data that was skipped during
    /// loading.
    Superseded,
    /// The file was not loaded, because the `appendonly` setting selected the other file format.
    Ignored,
}

/// The configured names of the files in which Redis keeps its data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileNames {
    pub rdb: String,
    /// The directory and name of the append-only file, if `appendonly` is enabled.
    pub append_only: Option<String>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Entry {
    /// The file's path relative to the store's directory.
    name: PathBuf,
    fingerprint: String,
    relation: FileProvenance,
    stamp: Option<FileStamp>,
    /// Whether the file is about to be renamed to `name`. If so, the rename may or may not have
    /// happened yet.
    #[serde(default)]
    is_pending: bool,
    /// Whether the file may be a backup that an operator has restored, even though it matches an
    /// RDB file that was sent to a client.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    may_be_backup: bool,
}

/// The most recent RDB transfer requested by a client.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Transfer {
    mark: String,
    /// The time by which the client must have written the downloaded file, in Unix seconds. A file
    /// that was modified later is assumed to be a copy rather than the download itself.
    until: u64,
    /// Whether the download deadline (`until`) had long passed when the server last looked for the
    /// file. An expired transfer is ignored at the next startup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_expired: bool,
}

/// The files from which a store was created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreOrigin {
    /// The [`digest`] of the files from which the store was created.
    pub digest: String,
    /// Sequence number of the last write made while loading the files. Until the store has a later
    /// write, the files contain all of its data.
    pub sequence: u64,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct List {
    entries: Vec<Entry>,
    /// The names of the Redis data files as configured on the server that last used this store.
    /// This includes both the names at startup and those set later with `CONFIG SET`.
    names: Vec<FileNames>,
    transfer: Option<Transfer>,
    place: Option<StoreLocation>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    origin: Option<StoreOrigin>,
}

/// Identifies a store's physical location on disk. The value changes if the store is copied, moved,
/// or restored into the same directory.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct StoreLocation {
    directory: Inode,
    list: Inode,
    /// The inode and modification time of an empty file stored next to the known-files list. A
    /// separate file is needed because the list cannot record its own modification time.
    anchor: FileStamp,
}

impl StoreLocation {
    fn of(directory: &Path, folder: &Path, list: &str) -> Option<StoreLocation> {
        Some(StoreLocation {
            directory: Inode::from_path(directory)?,
            list: Inode::from_path(&folder.join(list))?,
            anchor: FileStamp::from_path(&folder.join(ANCHOR))?,
        })
    }
}

pub struct KnownFiles {
    directory: PathBuf,
    folder: PathBuf,
    list: List,
    on_disk: List,
    is_in_place: bool,
}

impl KnownFiles {
    /// Reads the known-files list of the store in `directory`. A missing or corrupt list is treated
    /// as empty.
    pub fn read(directory: &Path) -> io::Result<KnownFiles> {
        let folder =
            KvStore::find_store_folder(&OsDisk::new(), directory).map_err(io::Error::other)?;
        KnownFiles::read_from_folder(directory, folder.ok_or(ErrorKind::NotFound)?)
    }

    /// Reads the known-files list from `folder`, for a store whose folder does not have the usual
    /// name.
    pub fn read_from_folder(directory: &Path, folder: PathBuf) -> io::Result<KnownFiles> {
        let text = match fs::read(folder.join(LIST_FILE_NAME)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        // Also accept a bare array of entries, which is the format that early builds wrote.
        let on_disk = match serde_json::from_slice(&text) {
            Ok(entries) => List { entries, ..List::default() },
            Err(_) => serde_json::from_slice(&text).unwrap_or_default(),
        };
        let place = StoreLocation::of(directory, &folder, LIST_FILE_NAME);
        let is_in_place = place.is_some() && place == on_disk.place;
        let mut list = on_disk.clone();
        if !is_in_place {
            list.entries.iter_mut().for_each(|entry| entry.stamp = None);
            list.transfer = None;
        }
        Ok(KnownFiles { directory: directory.to_owned(), folder, list, on_disk, is_in_place })
    }

    pub fn is_empty(&self) -> bool {
        self.on_disk == List::default()
    }

    /// Returns whether the store has been neither copied nor restored since the list of known files
    /// was written.
    pub fn is_in_original_location(&self) -> bool {
        self.is_in_place
    }

    fn entry(&self, file: &Path) -> Option<&Entry> {
        let name = file.strip_prefix(&self.directory).ok()?;
        let found = fingerprint(file).ok()?;
        self.list.entries.iter().find(|it| it.name == name && it.fingerprint == found)
    }

    /// Returns how `file` relates to the store, or `None` if the file is unknown or unreadable.
    pub fn provenance(&self, file: &Path) -> Option<FileProvenance> {
        self.entry(file).map(|entry| entry.relation)
    }

    /// Returns whether `file` is a snapshot that the store wrote or sent to a client.
    pub fn is_own_snapshot(&self, file: &Path) -> bool {
        matches!(self.provenance(file), Some(FileProvenance::Written | FileProvenance::Sent))
    }

    /// Returns whether a save may overwrite `file` without preserving a copy.
    pub fn may_overwrite(&self, file: &Path) -> bool {
        self.is_own_snapshot(file) && self.entry(file).is_some_and(|entry| !entry.may_be_backup)
    }

    /// Returns whether a known file has been rewritten or replaced by a copy.
    pub fn is_rewritten(&self, file: &Path) -> bool {
        let stamps = FileStamp::from_path(file).zip(self.entry(file).and_then(|entry| entry.stamp));
        stamps.is_some_and(|(now, then)| now != then)
    }

    /// Returns whether the list records a file at this path that the store wrote or loaded.
    pub fn has_entry_for_path(&self, file: &Path) -> bool {
        let mut entries =
            self.list.entries.iter().filter(|it| it.relation != FileProvenance::Ignored);
        entries.any(|it| !it.is_pending && self.directory.join(&it.name) == file)
    }

    /// Returns whether the store has written a file with this [`fingerprint`].
    pub fn has_written_fingerprint(&self, fingerprint: &str) -> bool {
        let mut entries = self.list.entries.iter();
        entries.any(|it| it.relation == FileProvenance::Written && it.fingerprint == fingerprint)
    }

    /// Adds `file` to the list unless it is already known.
    pub fn record_file(&mut self, file: &Path, provenance: FileProvenance) -> io::Result<()> {
        match self.provenance(file) {
            Some(_) => Ok(()),
            None => self.add(file, file, provenance),
        }
    }

    /// Records that the store contains the data of `file`, even if the file is a new copy of one
    /// that is already on the list.
    pub fn record_superseded(&mut self, file: &Path) -> io::Result<()> {
        self.add(file, file, FileProvenance::Superseded)
    }

    /// Returns whether an operator or Redis has added or overwritten `file` since the store last
    /// saw it. A copy of the file that was saved at shutdown does not count, because it has the
    /// same data as the store.
    fn is_put_back(&self, file: &Path) -> bool {
        let Some(entry) = self.entry(file) else { return true };
        let handover = fs::read_to_string(self.directory.join(HANDOVER_MARKER)).unwrap_or_default();
        self.is_rewritten(file) && handover.lines().last() != Some(entry.fingerprint.as_str())
    }

    /// Renames a file written by the store to `target`, and updates the known-files list.
    ///
    /// The update is crash-safe. After a crash, `target` may be either the old file or the new one.
    /// The list recognizes both, provided that the old file was on it.
    pub fn rename(&mut self, written_file: &Path, target: &Path) -> io::Result<()> {
        self.add(target, written_file, FileProvenance::Written)?;
        self.write()?;
        fs::rename(written_file, target)?;
        File::open(target.parent().unwrap_or(&self.directory))?.sync_all()?;
        self.add(target, target, FileProvenance::Written)?;
        self.remove_missing_files();
        self.write()
    }

    /// Registers a known file under the path `file`. Its contents are read from `present`, which is
    /// the file's current path and may differ from `file`.
    fn add(&mut self, file: &Path, present: &Path, relation: FileProvenance) -> io::Result<()> {
        let name = file.strip_prefix(&self.directory).map_err(io::Error::other)?.to_owned();
        let fingerprint = fingerprint(present)?;
        let is_pending = file != present;
        let stamp = if is_pending { None } else { FileStamp::from_path(file) };
        self.list.entries.retain(|it| it.name != name || it.fingerprint != fingerprint);
        let entry = Entry { name, fingerprint, relation, stamp, is_pending, may_be_backup: false };
        self.list.entries.push(entry);
        Ok(())
    }

    /// Checks whether `file` is a known file that has been renamed. If so, updates its entry and
    /// returns `true`.
    ///
    /// Matching content is not enough, because a restored backup may be identical. A copy, or a
    /// file whose name is already on the list, is therefore not treated as renamed.
    pub fn detect_rename(&mut self, file: &Path) -> bool {
        if self.has_entry_for_path(file) {
            return false;
        }
        let (Ok(name), Ok(found)) = (file.strip_prefix(&self.directory), fingerprint(file)) else {
            return false;
        };
        let is_missing = |entry: &Entry| !self.directory.join(&entry.name).exists();
        let is_same = |entry: &Entry| {
            entry.fingerprint == found
                && (entry.stamp.is_none() || entry.stamp == FileStamp::from_path(file))
        };
        let mut entries = self.list.entries.iter_mut();
        let Some(entry) = entries.find(|it| is_same(it) && is_missing(it)) else {
            return false;
        };
        entry.name = name.to_owned();
        true
    }

    /// Records that an RDB file is being sent to a client. `deadline_unix_seconds` is the time by
    /// which the client is expected to have written the file.
    pub fn record_rdb_transfer(&mut self, header: RdbOriginHeader, deadline_unix_seconds: u64) {
        self.list.transfer = Some(Transfer {
            mark: header.aux_field().1,
            until: deadline_unix_seconds,
            is_expired: false,
        });
    }

    /// Adds `file` to the list of known files if it is a client's download of the RDB snapshot that
    /// this server sent most recently.
    pub fn record_if_downloaded(&mut self, file: &Path) -> io::Result<()> {
        let is_late = self.list.transfer.as_ref().is_some_and(|transfer| transfer.is_expired);
        self.add_if_sent(file, is_late)
    }

    /// Adds `file` to the known-files list at startup if a client recently downloaded it from this
    /// server.
    ///
    /// Expired transfers are ignored. Otherwise, an old download that is put back much later to
    /// restore a backup would be mistaken for a fresh one, because `mv` and `cp -p` preserve
    /// modification times.
    pub fn record_recent_download(&mut self, file: &Path) -> io::Result<()> {
        self.list.transfer.take_if(|transfer| transfer.is_expired);
        self.add_if_sent(file, true)
    }

    fn add_if_sent(&mut self, file: &Path, may_be_backup: bool) -> io::Result<()> {
        let Some(Transfer { mark, until, .. }) = &self.list.transfer else { return Ok(()) };
        let is_in_time = fs::metadata(file).is_ok_and(|it| it.mtime().cast_unsigned() <= *until);
        if is_in_time
            && RdbOriginHeader::from_file(file).aux_field().1 == *mark
            && self.provenance(file).is_none()
        {
            self.add(file, file, FileProvenance::Sent)?;
            if let Some(added) = self.list.entries.last_mut() {
                added.may_be_backup = may_be_backup;
            }
        }
        Ok(())
    }

    pub fn clear_rdb_transfer(&mut self) {
        self.list.transfer = None;
    }

    /// Marks the last RDB transfer as expired if its deadline is earlier than the Unix time
    /// `cutoff_unix_seconds`.
    pub fn expire_rdb_transfer(&mut self, cutoff_unix_seconds: u64) {
        if let Some(transfer) = &mut self.list.transfer {
            transfer.is_expired |= transfer.until < cutoff_unix_seconds;
        }
    }

    pub fn origin(&self) -> Option<&StoreOrigin> {
        self.list.origin.as_ref()
    }

    pub fn set_origin(&mut self, origin: Option<StoreOrigin>) {
        self.list.origin = origin;
    }

    pub fn file_names(&self) -> &[FileNames] {
        &self.list.names
    }

    /// Records the file names configured at startup, replacing those of the previous server.
    pub fn set_startup_file_names(&mut self, names: FileNames) {
        self.list.names = vec![names];
    }

    /// Records file names that were configured at runtime. The names from startup are kept as well,
    /// because the next startup may use either set.
    pub fn set_runtime_file_names(&mut self, names: FileNames) {
        self.list.names.truncate(1);
        if !self.list.names.contains(&names) {
            self.list.names.push(names);
        }
    }

    /// Drops the entries of files that were deleted or replaced. If such a file reappears, an
    /// operator must have restored it.
    pub fn remove_missing_files(&mut self) {
        self.list.entries.retain(|entry| match fingerprint(&self.directory.join(&entry.name)) {
            Ok(found) => found == entry.fingerprint,
            Err(error) => error.kind() != ErrorKind::NotFound,
        });
    }

    pub fn retain_only(&mut self, files: &[PathBuf]) {
        self.list.entries.retain(|entry| files.contains(&self.directory.join(&entry.name)));
    }

    /// Accepts the current on-disk state of the known files as the new baseline.
    pub fn refresh(&mut self) {
        self.remove_missing_files();
        for entry in &mut self.list.entries {
            entry.stamp = FileStamp::from_path(&self.directory.join(&entry.name));
            entry.is_pending = false;
        }
    }

    /// Writes the list durably to disk. If nothing has changed, this requires no free disk space.
    pub fn write(&mut self) -> io::Result<()> {
        if self.list == self.on_disk && (self.is_in_original_location() || self.is_empty()) {
            return Ok(());
        }
        if !self.is_in_original_location() {
            create(&self.folder.join(ANCHOR))?.sync_all()?;
        }
        let unfinished = format!("{LIST_FILE_NAME}.new");
        let mut file = create(&self.folder.join(&unfinished))?;
        self.list.place = StoreLocation::of(&self.directory, &self.folder, &unfinished);
        file.write_all(&serde_json::to_vec(&self.list)?)?;
        file.sync_all()?;
        fs::rename(self.folder.join(unfinished), self.folder.join(LIST_FILE_NAME))?;
        File::open(&self.folder)?.sync_all()?;
        self.on_disk.clone_from(&self.list);
        self.is_in_place = true;
        Ok(())
    }
}

/// Creates a file that only its owner can access. When running as root, ownership is transferred to
/// the directory's owner, so that the server can still read a file created by an administrator's
/// command.
fn create(path: &Path) -> io::Result<File> {
    // The file may not exist. If removal fails for another reason, creating the file reports an
    // error.
    let _ = fs::remove_file(path);
    let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    if rustix::process::geteuid().is_root() {
        let directory = fs::metadata(path.with_file_name("."))?;
        // Some file systems and containers do not let root change owners.
        let _ = std::os::unix::fs::fchown(&file, Some(directory.uid()), Some(directory.gid()));
    }
    Ok(file)
}

/// Replaces the content of a small file atomically and durably.
pub fn write_atomically(path: &Path, text: &str) -> io::Result<()> {
    let unfinished = path.with_extension("unfinished");
    let mut file = create(&unfinished)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&unfinished, path)?;
    sync_parent(path)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.with_file_name("."))?.sync_all()
}

/// Removes the marker which says that the RDB or append-only files in `directory` contain all data.
/// Call this before writing to the store, because the write makes those files stale.
pub fn remove_export_complete_marker(directory: &Path) -> io::Result<()> {
    let note = directory.join(HANDOVER_MARKER);
    if !note.exists() {
        return Ok(());
    }
    fs::remove_file(note)?;
    File::open(directory)?.sync_all()
}

/// Returns a hash of the entire contents of `files`. Unlike a [`fingerprint`], it is reliable
/// enough to justify deleting data as a duplicate.
pub fn digest(files: &[impl AsRef<Path>]) -> io::Result<String> {
    digest_cancellable(files, || Ok(()))
}

/// Like [`digest`], but calls `proceed` after each mebibyte and stops if `proceed` returns an
/// error.
pub fn digest_cancellable(
    files: &[impl AsRef<Path>],
    proceed: impl Fn() -> io::Result<()>,
) -> io::Result<String> {
    let mut hash = Xxh3::new();
    for path in files {
        let file = File::open(path)?;
        hash.update(&file.metadata()?.len().to_le_bytes());
        let mut reader = BufReader::with_capacity(1 << 20, file);
        while let bytes @ [_, ..] = reader.fill_buf()? {
            hash.update(bytes);
            let length = bytes.len();
            reader.consume(length);
            proceed()?;
        }
    }
    Ok(format!("{:032x}", hash.digest128()))
}

/// Returns a cheap fingerprint of a file, consisting of the file's length and a hash of its first
/// and last bytes.
pub fn fingerprint(path: &Path) -> io::Result<String> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    let sample = length.min(SAMPLE);
    let mut ends = vec![0; 2 * sample as usize];
    let (first, last) = ends.split_at_mut(sample as usize);
    file.read_exact_at(first, 0)?;
    file.read_exact_at(last, length - sample)?;
    Ok(format!("{:016x} {length}", xxh3_64(&ends)))
}
