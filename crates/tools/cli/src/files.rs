//! Access to the user's own files: the input of `import` and `set --file`, and the output of
//! `export` and `get --output`. The store's files are handled by the engine instead.
//!
//! An output file is written under a temporary name, synced, and then renamed, so an incomplete
//! export can neither be mistaken for a complete one nor replace an older file. Pipes and devices
//! are written directly.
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
use aryavarth_diagnostics::known_files::KnownFiles;
use parking_lot::Mutex;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Output;

/// A file argument: either a path, or `-` for standard input or output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileArg {
    Standard,
    File(PathBuf),
}

impl From<OsString> for FileArg {
    fn from(text: OsString) -> FileArg {
        if text == "-" { FileArg::Standard } else { FileArg::File(text.into()) }
    }
}

impl FileArg {
    /// Returns the name of this input for use in messages.
    pub fn input_name(&self) -> String {
        match self {
            FileArg::Standard => "<stdin>".to_owned(),
            FileArg::File(path) => path.display().to_string(),
        }
    }

    /// Returns whether this argument refers to standard output. Paths such as `/dev/stdout` count,
    /// because they may resolve to a redirected file that must not be replaced.
    pub fn is_standard_output(&self) -> bool {
        match self {
            FileArg::Standard => true,
            FileArg::File(path) => STANDARD_OUTPUT.iter().any(|name| path == Path::new(name)),
        }
    }
}

/// Fails with [`Exit::Usage`] if a path looks like a URL, which would otherwise be treated as a
/// local directory such as `s3:`.
pub fn reject_url(path: &Path) -> Result<()> {
    if !path.to_str().is_some_and(aryavarth_settings::is_url) {
        return Ok(());
    }
    // The message does not quote the path, because a URL may contain a password.
    let failure = Failure::new(Exit::Usage, "a URL was given where a local path is needed");
    let advice = "--addr names a server; a server with `backup-to` writes to object storage";
    Err(failure.with_hint_if_exit_code(Exit::Usage, advice))
}

// --- reading ---

pub struct InputFile {
    place: FileArg,
    /// Size of the input in bytes, if it is a regular file.
    pub length: Option<u64>,
    reader: BufReader<Box<dyn Read>>,
}

impl InputFile {
    pub fn open(source: &FileArg) -> Result<InputFile> {
        let (length, reader): (_, Box<dyn Read>) = match source {
            FileArg::Standard => (None, Box::new(io::stdin())),
            FileArg::File(path) => {
                let open = || {
                    let file = File::open(path)?;
                    let metadata = file.metadata()?;
                    Ok((metadata.is_file().then_some(metadata.len()), file))
                };
                let (length, file) =
                    open().map_err(|error| Failure::from_file_error("open", path, &error))?;
                (length, Box::new(file))
            }
        };
        let reader = BufReader::with_capacity(256 << 10, reader);
        Ok(InputFile { place: source.clone(), length, reader })
    }

    /// Returns up to `length` bytes from the start of the input without consuming them. For a pipe,
    /// only the bytes from the first read are available.
    pub fn peek(&mut self, length: usize) -> Result<Vec<u8>> {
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

    /// Returns the underlying buffered reader.
    pub fn into_reader(self) -> impl io::BufRead {
        self.reader
    }

    /// Reads the entire input as one value. Fails if it exceeds the maximum value length.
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
        Failure::from_file_error("read", Path::new(&self.place.input_name()), error)
    }
}

// --- writing ---

/// An output file, or standard output. A regular file is replaced only by
/// [`finish`](OutputFile::finish).
pub enum OutputFile<'a> {
    Standard(&'a mut Output),
    File(FileTarget),
}

pub struct FileTarget {
    path: PathBuf,
    /// Path of the temporary file being written, or `None` for pipes and devices, which are written
    /// directly.
    temporary: Option<PathBuf>,
    writer: BufWriter<File>,
}

/// Paths that refer to standard output.
const STANDARD_OUTPUT: [&str; 3] = ["/dev/stdout", "/dev/fd/1", "/proc/self/fd/1"];

impl<'a> OutputFile<'a> {
    /// Opens the destination for writing. Writes to standard output go through `output`.
    pub fn create(destination: &FileArg, output: &'a mut Output) -> Result<OutputFile<'a>> {
        if let FileArg::File(path) = destination {
            reject_url(path)?;
        }
        match destination {
            FileArg::File(path) if !destination.is_standard_output() => FileTarget::create(path)
                .map(OutputFile::File)
                .map_err(|error| Failure::from_file_error("create", path, &error)),
            _ => Ok(OutputFile::Standard(output)),
        }
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        match self {
            OutputFile::Standard(output) => output.write_bytes(bytes),
            OutputFile::File(file) => file
                .writer
                .write_all(bytes)
                .map_err(|error| Failure::from_file_error("write", &file.path, &error)),
        }
    }

    /// Syncs the file and renames it to its final name. This does nothing for standard output,
    /// which is flushed later, when the store is closed.
    pub fn finish(self) -> Result<()> {
        match self {
            OutputFile::Standard(_) => Ok(()),
            OutputFile::File(mut file) => file
                .publish()
                .map_err(|error| Failure::from_file_error("write", &file.path, &error)),
        }
    }
}

impl FileTarget {
    fn create(path: &Path) -> io::Result<FileTarget> {
        // Follow symbolic links as other programs do, except for links owned by another user.
        let is_foreign = |link: fs::Metadata| link.is_symlink() && !is_own(&link);
        if fs::symlink_metadata(path).is_ok_and(is_foreign) {
            let why = "it is a symbolic link of another user";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let old = match File::options().write(true).open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            // Propagate permission errors, so that a file can only be replaced by a user who may
            // write to it.
            old => Some(old?),
        };
        let old = old.map(|old| old.metadata().map(|metadata| (old, metadata))).transpose()?;
        let (file, temporary) = match old {
            Some((device, metadata)) if !metadata.is_file() => (device, None),
            old => {
                let mut name = path.clone().into_os_string();
                name.push(format!(".{}.tmp", std::process::id()));
                let unfinished = PathBuf::from(&name);
                // Delete the temporary file if a signal terminates the process. After the rename,
                // this has no effect.
                on_termination_signal(move || drop(fs::remove_file(unfinished)))?;
                // Create the file as private. Other users gain access only if they had access to
                // the file it replaces.
                let file = File::options().write(true).create_new(true).mode(0o600).open(&name)?;
                if let Some((_, metadata)) = old.filter(|(_, metadata)| is_own(metadata)) {
                    // Keep the permissions of the file that is being replaced.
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
            // Ignore errors, because at worst a temporary file is left behind.
            let _ = fs::remove_file(temporary);
        }
    }
}

/// Returns whether a file is owned by the current user or by root.
fn is_own(file: &fs::Metadata) -> bool {
    [0, rustix::process::geteuid().as_raw()].contains(&file.uid())
}

/// When running as root, checks that a directory for sensitive data is not owned by another user,
/// who could replace the files in it. If the directory does not exist, its nearest existing
/// ancestor is checked.
pub fn check_directory_owner(path: &Path) -> Result<()> {
    let refuse = |why: &str| {
        let error = io::Error::new(io::ErrorKind::PermissionDenied, why);
        Err(Failure::from_file_error("use", path, &error))
    };
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    match absolute.ancestors().find_map(|path| fs::metadata(path).ok()) {
        Some(existing) if !is_own(&existing) && rustix::process::geteuid().is_root() => refuse(
            "it belongs to another user: choose a directory of root, or run this as that user",
        ),
        _ => Ok(()),
    }
}

/// Records that an imported or exported RDB file is superseded by the store, if the file is in the
/// store's directory. This tells a server that the store already contains the file's data.
pub fn mark_rdb_superseded(directory: &Path, file: &Path) -> Result<()> {
    let beside = directory.join(file.file_name().unwrap_or_default());
    if !fs::canonicalize(&beside).is_ok_and(|real| fs::canonicalize(file).ok() == Some(real)) {
        return Ok(());
    }
    let note = || {
        let mut known = KnownFiles::read(directory)?;
        known.record_superseded(&beside)?;
        known.write()
    };
    note().map_err(|error| Failure::from_file_error("record", file, &error))
}

/// Creates a directory and any missing parents, accessible only to the owner.
pub fn make_private_directory(path: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true);
    builder.mode(0o700).create(path)
}

/// Creates an owner-only directory or accepts an existing empty one, and returns whether it was
/// created. Fails with [`Exit::NotEmpty`] if the directory has contents.
pub fn ensure_empty_directory(path: &Path) -> Result<bool> {
    let is_new = !path.exists();
    make_private_directory(path)
        .map_err(|error| Failure::from_file_error("create", path, &error))?;
    let mut entries =
        fs::read_dir(path).map_err(|error| Failure::from_file_error("read", path, &error))?;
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

/// Registers `clean_up` to run before `SIGHUP`, `SIGINT` or `SIGTERM` terminates the process.
pub fn on_termination_signal(clean_up: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let ending = [SIGHUP, SIGINT, SIGTERM].into_iter().filter(|signal| !is_ignored(*signal));
    let mut signals = Signals::new(ending)?;
    std::thread::spawn(move || {
        if let Some(signal) = signals.forever().next() {
            clean_up();
            // Run the signal's default action, so that the exit status is the same as without a
            // handler.
            let _ = signal_hook::low_level::emulate_default_handler(signal);
        }
    });
    Ok(())
}

/// Runs `copy`, which makes the engine write a store to `directory`. If a signal terminates the
/// process, the partial copy and any directories created for it are removed.
pub fn copy_with_signal_cleanup<T>(directory: &Path, copy: impl FnOnce() -> T) -> Result<T> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let created: Vec<PathBuf> =
        directory.ancestors().take_while(is_missing).map(Path::to_owned).collect();
    let unfinished = directory.join(UNFINISHED_COPY);
    let discarded = directory.join(format!("{UNFINISHED_COPY}.{}", std::process::id()));
    let ending = Arc::new(Mutex::new(()));
    let lock = Arc::clone(&ending);
    let clean_up = move || {
        // This cleanup makes the copy fail. Never release the lock, so that the copying thread
        // cannot return and report that failure.
        std::mem::forget(lock.lock());
        // Rename the partial copy before deleting it. The engine can then neither add files to it
        // nor publish a half-deleted copy.
        if fs::rename(&unfinished, &discarded).is_ok() {
            let _ = fs::remove_dir_all(&discarded);
        }
        // `remove_dir` fails on a non-empty directory, so a completed copy is preserved.
        created.iter().for_each(|directory| _ = fs::remove_dir(directory));
    };
    on_termination_signal(clean_up)
        .map_err(|error| Failure::from_file_error("use", directory, &error))?;
    let copied = copy();
    drop(ending.lock());
    Ok(copied)
}

/// Returns whether this process ignores `signal`, as it does under `nohup`. Always returns `false`
/// on systems other than Linux.
fn is_ignored(signal: i32) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok());
    ignored.is_some_and(|bits| bits >> (signal - 1) & 1 == 1)
}

// --- scratch space ---

/// A temporary directory that is removed on drop, or when a signal terminates the process.
pub struct ScratchDir {
    path: PathBuf,
    /// Whether the parent directory was newly created, and should therefore also be removed if it
    /// ends up empty.
    has_new_parent: bool,
}

impl ScratchDir {
    /// Creates a scratch directory inside `parent`, so that both are on the same file system.
    /// `purpose` becomes part of its name. If `has_new_parent` is set, cleanup also removes the
    /// parent unless the parent contains other files.
    pub fn create(parent: &Path, purpose: &str, has_new_parent: bool) -> Result<ScratchDir> {
        let path = parent.join(format!("aryavarth-{purpose}-{}", std::process::id()));
        // Restrict access to the owner, because the parent may be a shared directory such as
        // `/tmp`.
        fs::DirBuilder::new()
            .mode(0o700)
            .create(&path)
            .map_err(|error| Failure::from_file_error("create", &path, &error))?;
        let scratch = ScratchDir { path, has_new_parent };
        scratch
            .remove_at_signal()
            .map_err(|error| Failure::from_file_error("use", &scratch.path, &error))?;
        Ok(scratch)
    }

    fn remove_at_signal(&self) -> io::Result<()> {
        let path = self.path.clone();
        let has_new_parent = self.has_new_parent;
        on_termination_signal(move || {
            // Retry until the directory is gone, because other threads may still be creating files
            // in it.
            while fs::remove_dir_all(&path)
                .is_err_and(|error| error.kind() != io::ErrorKind::NotFound)
            {}
            remove_parent(&path, has_new_parent);
        })
    }

    /// Returns the path of `name` inside the scratch directory.
    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Durably moves a file or directory out of the scratch directory and into its parent.
    pub fn move_to_parent(&self, relative_path: &Path) -> Result<()> {
        let parent = self.path.parent().unwrap_or(&self.path);
        let to = parent.join(relative_path.file_name().unwrap_or_default());
        let release = || {
            fs::rename(self.path.join(relative_path), &to)?;
            File::open(parent)?.sync_all()
        };
        release().map_err(|error| Failure::from_file_error("create", &to, &error))
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // Ignore errors, because at worst temporary files are left behind.
        let _ = fs::remove_dir_all(&self.path);
        remove_parent(&self.path, self.has_new_parent);
    }
}

/// Removes the parent of the temporary directory `path`, provided that the parent was newly created
/// and is empty.
fn remove_parent(path: &Path, is_new: bool) {
    if let Some(parent) = path.parent().filter(|_| is_new) {
        // Ignore errors. If the command succeeded, the parent directory contains its output, so the
        // removal is expected to fail.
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
        assert!(check_directory_owner(&path("foreign/new/one")).is_err());
        assert!(check_directory_owner(&path("own/one")).is_ok());
        // Another user has planted a world-readable file at the export path.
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
