//! The user's files: those that `import` and `set --file` read, and those that `export` and `get
//! --output` write.
//!
//! The engine accesses the files of the store. A file is written under a temporary name, synced and
//! renamed. So an incomplete export is never mistaken for a complete one, and never replaces an
//! older file. Pipes and devices are written directly.
#![allow(
    clippy::disallowed_methods,
    reason = "the ban keeps the store's files behind the engine's disk; these are not the store's"
)]

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use aryavarth::UNFINISHED_COPY;
use aryavarth::limits::MAX_VALUE_LENGTH;
use aryavarth_diagnostics::known_files::{KnownFiles, Relation};
use parking_lot::Mutex;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Output;

/// A file, or `-` for a standard stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    Standard,
    File(PathBuf),
}

impl From<OsString> for Place {
    fn from(text: OsString) -> Place {
        if text == "-" { Place::Standard } else { Place::File(text.into()) }
    }
}

impl Place {
    /// The name of the input in messages.
    pub fn input_name(&self) -> String {
        match self {
            Place::Standard => "<stdin>".to_owned(),
            Place::File(path) => path.display().to_string(),
        }
    }

    /// Whether the path is that of standard output. It may be redirected to a file that must not be
    /// replaced.
    pub fn is_standard_output(&self) -> bool {
        match self {
            Place::Standard => true,
            Place::File(path) => STANDARD_OUTPUT.iter().any(|name| path == Path::new(name)),
        }
    }
}

/// Fails with [`Exit::Usage`] if a path looks like a URL. It would name a local folder such as `s3:`.
pub fn refuse_url(path: &Path) -> Result<()> {
    if !path.to_str().is_some_and(aryavarth_settings::is_url) {
        return Ok(());
    }
    // Not quoted, as a URL may contain a password.
    let failure = Failure::new(Exit::Usage, "a URL was given where a local path is needed");
    let advice = "--addr names a server; a server with `backup-to` writes to object storage";
    Err(failure.hinted(Exit::Usage, advice))
}

// --- reading ---

pub struct Source {
    place: Place,
    /// Length in bytes, if known.
    pub length: Option<u64>,
    reader: BufReader<Box<dyn Read>>,
}

impl Source {
    pub fn open(place: &Place) -> Result<Source> {
        let (length, reader): (_, Box<dyn Read>) = match place {
            Place::Standard => (None, Box::new(io::stdin())),
            Place::File(path) => {
                let open = || {
                    let file = File::open(path)?;
                    let metadata = file.metadata()?;
                    Ok((metadata.is_file().then_some(metadata.len()), file))
                };
                let (length, file) = open().map_err(|error| Failure::file("open", path, &error))?;
                (length, Box::new(file))
            }
        };
        let reader = BufReader::with_capacity(256 << 10, reader);
        Ok(Source { place: place.clone(), length, reader })
    }

    /// The first bytes, at most `length`, which are read again later. Of a pipe, these are only the
    /// bytes that arrive first.
    pub fn start(&mut self, length: usize) -> Result<Vec<u8>> {
        use io::BufRead as _;
        let start = self.reader.fill_buf().map(|bytes| bytes[..bytes.len().min(length)].to_vec());
        start.map_err(|error| self.broken(&error))
    }

    /// Reads the next line, including its newline, but at most `limit` bytes. Returns false at the
    /// end of the file.
    pub fn read_line(&mut self, line: &mut Vec<u8>, limit: usize) -> Result<bool> {
        use io::BufRead as _;
        line.clear();
        let mut limited = self.reader.by_ref().take(limit as u64);
        let read = limited.read_until(b'\n', line);
        read.map(|bytes| bytes > 0).map_err(|error| self.broken(&error))
    }

    /// The file as bytes.
    pub fn into_reader(self) -> impl io::BufRead {
        self.reader
    }

    /// Reads the whole file as a value. Fails if it is too long.
    pub fn read_value(mut self) -> Result<Vec<u8>> {
        let mut value = Vec::new();
        let limited =
            self.reader.by_ref().take(MAX_VALUE_LENGTH as u64 + 1).read_to_end(&mut value);
        limited.map_err(|error| self.broken(&error))?;
        if value.len() > MAX_VALUE_LENGTH {
            let name = self.place.input_name();
            let message =
                format!("{name} is too long: a value has at most {MAX_VALUE_LENGTH} bytes");
            return Err(Failure::new(Exit::Input, message));
        }
        Ok(value)
    }

    fn broken(&self, error: &io::Error) -> Failure {
        Failure::file("read", Path::new(&self.place.input_name()), error)
    }
}

// --- writing ---

/// An output file, or standard output. A regular file is replaced only by
/// [`finish`](Target::finish).
pub enum Target<'a> {
    Standard(&'a mut Output),
    File(FileTarget),
}

pub struct FileTarget {
    path: PathBuf,
    /// The temporary file. `None` for pipes and devices.
    temporary: Option<PathBuf>,
    writer: BufWriter<File>,
}

/// Paths that refer to standard output.
const STANDARD_OUTPUT: [&str; 3] = ["/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"];

impl<'a> Target<'a> {
    /// Creates a file, or uses `output`.
    pub fn create(place: &Place, output: &'a mut Output) -> Result<Target<'a>> {
        if let Place::File(path) = place {
            refuse_url(path)?;
        }
        match place {
            Place::File(path) if !place.is_standard_output() => FileTarget::create(path)
                .map(Target::File)
                .map_err(|error| Failure::file("create", path, &error)),
            _ => Ok(Target::Standard(output)),
        }
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        match self {
            Target::Standard(output) => output.bytes(bytes),
            Target::File(file) => file
                .writer
                .write_all(bytes)
                .map_err(|error| Failure::file("write", &file.path, &error)),
        }
    }

    /// Syncs the file and renames it to its final name. Standard output is flushed when the store is
    /// closed.
    pub fn finish(self) -> Result<()> {
        match self {
            Target::Standard(_) => Ok(()),
            Target::File(mut file) => {
                file.publish().map_err(|error| Failure::file("write", &file.path, &error))
            }
        }
    }
}

impl FileTarget {
    fn create(path: &Path) -> io::Result<FileTarget> {
        // Symbolic links are followed, as by other programs, unless another user has created them.
        let is_foreign = |link: fs::Metadata| link.is_symlink() && !is_own(&link);
        if fs::symlink_metadata(path).is_ok_and(is_foreign) {
            let why = "it is a symbolic link of another user";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let old = match File::options().write(true).open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            // Replacing a file needs the same permission as writing to it.
            old => Some(old?),
        };
        let old = old.map(|old| old.metadata().map(|metadata| (old, metadata))).transpose()?;
        let (file, temporary) = match old {
            Some((device, metadata)) if !metadata.is_file() => (device, None),
            old => {
                let mut name = path.clone().into_os_string();
                name.push(format!(".{}.tmp", std::process::id()));
                let unfinished = PathBuf::from(&name);
                // After the rename, this name does not exist any more, so nothing is removed.
                before_signal_ends(move || drop(fs::remove_file(unfinished)))?;
                // Other users can read the file only if they could read the file that it replaces.
                let file = File::options().write(true).create_new(true).mode(0o600).open(&name)?;
                if let Some((_, metadata)) = old.filter(|(_, metadata)| is_own(metadata)) {
                    // Keeps the permissions of the replaced file.
                    file.set_permissions(metadata.permissions())?;
                }
                (file, Some(PathBuf::from(name)))
            }
        };
        Ok(FileTarget { path, temporary, writer: BufWriter::with_capacity(256 << 10, file) })
    }

    fn publish(&mut self) -> io::Result<()> {
        self.writer.flush()?;
        if let Some(temporary) = &self.temporary {
            self.writer.get_ref().sync_all()?;
            fs::rename(temporary, &self.path)?;
            self.temporary = None;
        }
        Ok(())
    }
}

impl Drop for FileTarget {
    fn drop(&mut self) {
        if let Some(temporary) = &self.temporary {
            // A failure leaves only a temporary file behind.
            let _ = fs::remove_file(temporary);
        }
    }
}

/// Whether a file belongs to the user of this process, or to root.
fn is_own(file: &fs::Metadata) -> bool {
    [0, rustix::process::geteuid().as_raw()].contains(&file.uid())
}

/// Refuses a directory for secrets if this process runs as root, and another user owns the directory
/// or would own it: that user could replace its files.
pub fn refuse_foreign_directory(path: &Path) -> Result<()> {
    let refuse = |why: &str| {
        let error = io::Error::new(io::ErrorKind::PermissionDenied, why);
        Err(Failure::file("use", path, &error))
    };
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    match absolute.ancestors().find_map(|path| fs::metadata(path).ok()) {
        Some(existing) if !is_own(&existing) && rustix::process::geteuid().is_root() => refuse(
            "it belongs to another user: choose a directory of root, or run this as that user",
        ),
        _ => Ok(()),
    }
}

/// Called after the import or export of an RDB file. If it lies beside the store, a server must know
/// that the store has its data.
pub fn note_rdb_file(directory: &Path, file: &Path) -> Result<()> {
    let beside = directory.join(file.file_name().unwrap_or_default());
    if !fs::canonicalize(&beside).is_ok_and(|real| fs::canonicalize(file).ok() == Some(real)) {
        return Ok(());
    }
    let note = || {
        let mut known = KnownFiles::read(directory)?;
        known.note(&beside, Relation::Superseded)?;
        known.write()
    };
    note().map_err(|error| Failure::file("record", file, &error))
}

/// Creates a directory and its parents. Only the owner can access them.
pub fn make_private_directory(path: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true);
    builder.mode(0o700).create(path)
}

/// Creates a directory that only the owner can access, or uses an empty one. Returns whether it is
/// new. Fails with [`Exit::NotEmpty`].
pub fn take_empty_directory(path: &Path) -> Result<bool> {
    let is_new = !path.exists();
    make_private_directory(path).map_err(|error| Failure::file("create", path, &error))?;
    let mut entries = fs::read_dir(path).map_err(|error| Failure::file("read", path, &error))?;
    // A new ext4 file system contains `lost+found`.
    let is_content = |entry: &io::Result<fs::DirEntry>| {
        !entry.as_ref().is_ok_and(|entry| entry.file_name() == "lost+found")
    };
    match entries.find(is_content) {
        None => Ok(is_new),
        Some(_) => {
            let text = format!("{} is not empty: name a new or empty directory", path.display());
            Err(Failure::new(Exit::NotEmpty, text))
        }
    }
}

// --- signals ---

/// Calls `clean_up` before a signal ends the program.
pub fn before_signal_ends(clean_up: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let ending = [SIGHUP, SIGINT, SIGTERM].into_iter().filter(|signal| !is_ignored(*signal));
    let mut signals = Signals::new(ending)?;
    std::thread::spawn(move || {
        if let Some(signal) = signals.forever().next() {
            clean_up();
            // The exit status is that of a process without a handler.
            let _ = signal_hook::low_level::emulate_default_handler(signal);
        }
    });
    Ok(())
}

/// Runs `copy`, with which the engine writes a store to `directory`. If a signal ends the program,
/// the unfinished copy is removed, with the directories that were created for it.
pub fn copy_to<T>(directory: &Path, copy: impl FnOnce() -> T) -> Result<T> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let created: Vec<PathBuf> =
        directory.ancestors().take_while(is_missing).map(Path::to_owned).collect();
    let unfinished = directory.join(UNFINISHED_COPY);
    let discarded = directory.join(format!("{UNFINISHED_COPY}.{}", std::process::id()));
    let ending = Arc::new(Mutex::new(()));
    let lock = Arc::clone(&ending);
    let clean_up = move || {
        // From here on, this function does not return, as the failure of the copy is no error.
        std::mem::forget(lock.lock());
        // Renamed first, so that the engine cannot publish what remains of it, or add files.
        if fs::rename(&unfinished, &discarded).is_ok() {
            let _ = fs::remove_dir_all(&discarded);
        }
        // A complete copy is kept: its directory is not empty.
        created.iter().for_each(|directory| _ = fs::remove_dir(directory));
    };
    before_signal_ends(clean_up).map_err(|error| Failure::file("use", directory, &error))?;
    let copied = copy();
    drop(ending.lock());
    Ok(copied)
}

/// Whether this process ignores the signal, as after `nohup`. Always false except on Linux.
fn is_ignored(signal: i32) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok());
    ignored.is_some_and(|bits| bits >> (signal - 1) & 1 == 1)
}

// --- scratch space ---

/// A temporary directory. It is removed on drop, or when a signal ends the program.
pub struct Scratch {
    path: PathBuf,
    /// Whether its parent is removed, too, if that is empty.
    has_new_parent: bool,
}

impl Scratch {
    /// Creates a directory in `parent`, so that it is on the same disk. `purpose` is part of its
    /// name. If the parent is new, it is removed with the directory, unless it has other files.
    pub fn create(parent: &Path, purpose: &str, has_new_parent: bool) -> Result<Scratch> {
        let path = parent.join(format!("aryavarth-{purpose}-{}", std::process::id()));
        // The parent may be shared, as `/tmp` is.
        fs::DirBuilder::new()
            .mode(0o700)
            .create(&path)
            .map_err(|error| Failure::file("create", &path, &error))?;
        let scratch = Scratch { path, has_new_parent };
        scratch.remove_at_signal().map_err(|error| Failure::file("use", &scratch.path, &error))?;
        Ok(scratch)
    }

    fn remove_at_signal(&self) -> io::Result<()> {
        let path = self.path.clone();
        let has_new_parent = self.has_new_parent;
        before_signal_ends(move || {
            // Other threads may still write to the directory.
            while fs::remove_dir_all(&path)
                .is_err_and(|error| error.kind() != io::ErrorKind::NotFound)
            {}
            remove_parent(&path, has_new_parent);
        })
    }

    /// A path in the directory.
    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Moves a file or directory to the parent directory.
    pub fn release(&self, inside: &Path) -> Result<()> {
        let parent = self.path.parent().unwrap_or(&self.path);
        let to = parent.join(inside.file_name().unwrap_or_default());
        let release = || {
            fs::rename(self.path.join(inside), &to)?;
            File::open(parent)?.sync_all()
        };
        release().map_err(|error| Failure::file("create", &to, &error))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // A failure leaves only temporary files behind.
        let _ = fs::remove_dir_all(&self.path);
        remove_parent(&self.path, self.has_new_parent);
    }
}

/// Removes the parent of a temporary directory if it is new and empty.
fn remove_parent(path: &Path, is_new: bool) {
    if let Some(parent) = path.parent().filter(|_| is_new) {
        // It has other files after a success.
        let _ = fs::remove_dir(parent);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, chown, symlink};

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn root_writes_no_secrets_for_other_users() {
        let scratch = tempfile::tempdir().unwrap();
        let path = |name: &str| scratch.path().join(name);
        fs::create_dir(path("foreign")).unwrap();
        chown(path("foreign"), Some(12_345), None).unwrap();
        assert!(refuse_foreign_directory(&path("foreign/new/one")).is_err());
        assert!(refuse_foreign_directory(&path("own/one")).is_ok());
        // A file that everybody can read waits for the export.
        fs::write(path("public"), "").unwrap();
        fs::set_permissions(path("public"), fs::Permissions::from_mode(0o666)).unwrap();
        chown(path("public"), Some(12_345), None).unwrap();
        FileTarget::create(&path("public")).unwrap().publish().unwrap();
        let written = fs::metadata(path("public")).unwrap();
        assert_eq!((written.uid(), written.mode() & 0o777), (0, 0o600));
        fs::write(path("important"), "text").unwrap();
        symlink(path("important"), path("link")).unwrap();
        assert!(FileTarget::create(&path("link")).is_ok());
        std::os::unix::fs::lchown(path("link"), Some(12_345), None).unwrap();
        assert!(FileTarget::create(&path("link")).is_err());
    }
}
