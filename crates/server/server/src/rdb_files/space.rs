//! Checks the space needed by the Redis data files, which share a volume with the log.
//!
//! An RDB file is only a copy of the data, so writing it must not cause client writes to fail. A
//! save therefore leaves some [`headroom`] and fails before the volume is full.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use aryavarth::Stats;
use aryavarth_os::files::{Tmpfs, is_on_tmpfs};
use aryavarth_settings::{Config, Switch};
use rustix::fs::StatVfs;

use super::own_files::is_aof_maintained;
use super::save::dump_path;
use crate::memory_budget;

const MIB: u64 = 1 << 20;
/// Number of bytes written between syncs of a new file. Without periodic syncs, dirty pages would
/// fill a container's memory, and one large final sync would delay the log's syncs.
const SYNC_INTERVAL: u64 = 8 * MIB;

/// Returns the free space on the volume of `directory` in bytes, or `u64::MAX` if it is unknown.
pub(super) fn free_space(directory: &Path) -> u64 {
    within_memory(available(rustix::fs::statvfs(directory)), Tmpfs::for_path(directory).is_some())
}

/// Limits the free space on a tmpfs to the available memory, because the kernel kills a process
/// that exceeds its container's limit.
fn within_memory(free: u64, is_on_tmpfs: bool) -> u64 {
    if is_on_tmpfs { free.min(memory_budget::available_tmpfs_bytes()) } else { free }
}

/// Returns a volume's available bytes. Some network and FUSE file systems report no size at all,
/// and are treated as unlimited rather than full.
fn available(volume: rustix::io::Result<StatVfs>) -> u64 {
    match volume {
        Ok(volume) if volume.f_blocks > 0 => volume.f_bavail.saturating_mul(volume.f_frsize),
        _ => u64::MAX,
    }
}

/// Returns the space that must remain free for the log after a file of `length` bytes is written.
fn headroom(length: u64) -> u64 {
    (length / 16).clamp(length.min(MIB), 1024 * MIB)
}

/// Returns the free space that is needed to write a file of `length` bytes.
pub(super) fn required_free_space(length: u64) -> u64 {
    length + headroom(length)
}

/// Estimates the length of the next RDB file, based on the size of the store's live data and the
/// length of the previous file.
pub(super) fn estimate_rdb_size(stats: &Stats, previous: &Path) -> u64 {
    stats.live_bytes.max(previous.metadata().map_or(0, |file| file.len()))
}

/// Returns the error for a file that needs more than the free space.
pub(super) fn insufficient_space_error(needed: u64, free: u64) -> io::Error {
    let text = format!(
        "the volume has {} free, but the file needs at least {}",
        format_mebibytes(free),
        format_mebibytes(needed)
    );
    io::Error::new(ErrorKind::StorageFull, text)
}

/// Formats a size for a message.
pub(super) fn format_mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / MIB as f64)
}

/// Warns if the volume is too small to save the data that was just loaded, or to load a backup of
/// it.
///
/// Redis needs room for two RDB files. This server needs additional room for its store and for the
/// files that it has loaded, and it keeps the old store while it loads a backup. A volume that was
/// large enough for Redis may therefore be too small. The operator should learn this now, rather
/// than during an emergency.
pub(super) fn warn_if_volume_too_small(config: &Config, stats: &Stats) {
    let loaded = dump_path(config);
    let loaded_bytes = loaded.metadata().map_or(0, |file| file.len());
    let files = 1 + u64::from(is_aof_maintained(config));
    let for_save = required_free_space(files * estimate_rdb_size(stats, &loaded));
    let (for_save, for_both, alternative) = match config.keep_replaced_data {
        Switch::Yes => (
            for_save,
            // Loading a backup requires at least as much free space as the size of the backup file,
            // even if the resulting store is smaller.
            for_save + stats.log_bytes.max(loaded_bytes),
            ", or set `keep-replaced-data no`, with which a save deletes the loaded file, and a \
             backup that is put back deletes the store, as in Redis",
        ),
        Switch::No => {
            let rest = for_save.saturating_sub(loaded_bytes);
            (rest, rest, "")
        }
    };
    let free = free_space(&config.dir);
    if free >= for_both {
        return;
    }
    let what = match free < for_save {
        true => "to save the data, or to put a backup back",
        false => "to put a backup back",
    };
    tracing::warn!(
        free = format_mebibytes(free),
        needed_to_save = format_mebibytes(for_save),
        needed_to_save_and_put_back = format_mebibytes(for_both),
        "the volume is too small {what}: enlarge it by about {}{alternative}",
        format_mebibytes(for_both - free)
    );
}

/// A new file that is synced periodically as it grows, and that rejects any write that would fill
/// up the volume.
pub(super) struct BoundedFile {
    file: File,
    length: u64,
    synced: u64,
}

impl BoundedFile {
    pub fn new(file: File) -> BoundedFile {
        BoundedFile { file, length: 0, synced: 0 }
    }

    pub fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

impl Write for BoundedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let needed = required_free_space(self.length + bytes.len() as u64);
        let free = available(rustix::fs::fstatvfs(&self.file));
        let free = within_memory(free, is_on_tmpfs(&self.file)).saturating_add(self.length);
        if needed > free {
            return Err(insufficient_space_error(needed, free));
        }
        if self.length >= self.synced + SYNC_INTERVAL {
            self.file.sync_data()?;
            self.synced = self.length;
        }
        let written = self.file.write(bytes)?;
        self.length += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
