//! Files with data that are no part of the store.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Creates a file that only this user can read. An existing file or link is removed first, as it
/// would keep its permissions or lead elsewhere.
#[expect(clippy::disallowed_methods, reason = "the file is no part of the store")]
pub fn create_private(path: &Path) -> io::Result<File> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::options().write(true).create_new(true).mode(0o600).open(path),
    }
}

/// A file system whose files take memory, which counts against the limit of the container that wrote
/// them.
#[derive(Debug)]
pub struct Tmpfs {
    directory: File,
}

impl Tmpfs {
    /// Returns the file system that has `path`, or that would have it once it is created. `None` if
    /// that is not a tmpfs.
    #[expect(clippy::disallowed_methods, reason = "the directory is opened only for statistics")]
    pub fn at(path: &Path) -> Option<Tmpfs> {
        let directory = File::open(path.ancestors().find(|path| path.is_dir())?).ok()?;
        is_on_tmpfs(&directory).then_some(Tmpfs { directory })
    }

    /// Returns the bytes that all files take, including removed files that are still open.
    pub fn used(&self) -> u64 {
        let statistics = rustix::fs::fstatvfs(&self.directory);
        statistics.map_or(0, |it| it.f_blocks.saturating_sub(it.f_bfree) * it.f_frsize)
    }
}

/// Whether an open file or directory is on a tmpfs.
#[cfg(target_os = "linux")]
pub fn is_on_tmpfs(file: &File) -> bool {
    const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
    rustix::fs::fstatfs(file).is_ok_and(|statistics| statistics.f_type == TMPFS_MAGIC)
}

/// Returns false, because only Linux charges files to the memory of a container.
#[cfg(not(target_os = "linux"))]
pub fn is_on_tmpfs(_: &File) -> bool {
    false
}

/// Gives a file to the group with this name or number.
pub fn give_to_group(path: &Path, group: &str) -> io::Result<()> {
    let groups = fs::read_to_string("/etc/group").unwrap_or_default();
    let mut rows = groups.lines().filter_map(|line| line.strip_prefix(group)?.strip_prefix(':'));
    let number = rows.next().and_then(|row| row.split(':').nth(1)).unwrap_or(group);
    let unknown = |_| io::Error::other(format!("no group is called {group}: use its number"));
    std::os::unix::fs::lchown(path, None, Some(number.parse().map_err(unknown)?))
}
