//! Helpers for data files that are not part of the store.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Creates a file that only the current user can read. Anything already at `path` is removed first,
/// because an existing file would keep its permissions and a link would redirect the write.
#[expect(clippy::disallowed_methods, reason = "the file is no part of the store")]
pub fn create_private(path: &Path) -> io::Result<File> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::options().write(true).create_new(true).mode(0o600).open(path),
    }
}

/// A memory-backed file system. Its files count against the memory limit of the container that
/// wrote them.
#[derive(Debug)]
pub struct Tmpfs {
    directory: File,
}

impl Tmpfs {
    /// Returns the tmpfs that contains `path`, which need not exist yet, or `None` if the path is
    /// on another kind of file system.
    #[expect(clippy::disallowed_methods, reason = "the directory is opened only for statistics")]
    pub fn for_path(path: &Path) -> Option<Tmpfs> {
        let directory = File::open(path.ancestors().find(|path| path.is_dir())?).ok()?;
        is_on_tmpfs(&directory).then_some(Tmpfs { directory })
    }

    /// Returns the bytes used by all files on the tmpfs, including deleted files that are still
    /// open.
    pub fn used_bytes(&self) -> u64 {
        let statistics = rustix::fs::fstatvfs(&self.directory);
        statistics.map_or(0, |it| it.f_blocks.saturating_sub(it.f_bfree) * it.f_frsize)
    }
}

/// Returns whether an open file or directory is on a tmpfs.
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

/// Changes the group that owns a file. `group` is a group name or a numeric ID.
pub fn change_group(path: &Path, group: &str) -> io::Result<()> {
    let groups = fs::read_to_string("/etc/group").unwrap_or_default();
    let mut rows = groups.lines().filter_map(|line| line.strip_prefix(group)?.strip_prefix(':'));
    let number = rows.next().and_then(|row| row.split(':').nth(1)).unwrap_or(group);
    let unknown = |_| io::Error::other(format!("no group is called {group}: use its number"));
    std::os::unix::fs::lchown(path, None, Some(number.parse().map_err(unknown)?))
}
