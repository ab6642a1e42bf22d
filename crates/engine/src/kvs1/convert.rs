//! Converts KVS1 logs to the current format, and keeps the original files.

use super::{Command, Kvs1Log, open};
use crate::disk::Disk;
use crate::error::{Error, Result};
use crate::manifest::StoreOrigin;
use crate::names::StorePaths;
use crate::store::core::StoreCore;
use crate::store::write::batch::WriteBatch;

/// Replays the commands of a KVS1 store into an empty store, and then archives the original files.
///
/// # Errors
/// Returns [`Error::Kvs1`] for a malformed line, or [`Error::Io`]. The conversion is retried the
/// next time the store is opened.
pub(crate) fn convert(core: &StoreCore, logs: &[Kvs1Log]) -> Result<()> {
    const BATCH: usize = 1000;
    let mut batch = WriteBatch::new();
    let write = |batch: &mut WriteBatch| {
        core.writer.write_conversion_batch(&batch.to_vec())?;
        batch.clear();
        Ok::<_, Error>(())
    };
    for log in logs {
        log.for_each_command(&*core.contents.segments.disk, |command| {
            match command {
                Command::Set { key, value } => batch.set(key, value),
                Command::Remove { key } => batch.remove(key),
            };
            if batch.len() >= BATCH || batch.bytes() >= 1 << 20 {
                write(&mut batch)
            } else {
                Ok(())
            }
        })?;
    }
    if !batch.is_empty() {
        write(&mut batch)?;
    }
    core.syncer.seal_full_segments()?;
    core.syncer.sync()?;
    core.contents.segments.set_origin(StoreOrigin::Kvs1Converted)?;
    archive_original_logs(&*core.contents.segments.disk, &core.contents.segments.names, logs)?;
    core.contents.segments.set_origin(StoreOrigin::Native)
}

/// Moves the KVS1 logs of a converted store into the directory for original files.
///
/// # Errors
/// Returns [`Error::Io`] if a file cannot be moved. Calling this again continues with the remaining
/// files.
pub(crate) fn archive_original_logs(
    disk: &dyn Disk,
    names: &StorePaths,
    logs: &[Kvs1Log],
) -> Result<()> {
    let aside = names.kvs1_archive_directory();
    disk.create_directory(aside).map_err(|e| Error::io("create", aside, e))?;
    for log in logs {
        let Some(name) = log.path.file_name() else { continue };
        let to = aside.join(name);
        if open(disk, &to).is_ok() {
            // This file appeared after the conversion and has the same name as an archived one, so
            // leave it where it is.
            continue;
        }
        disk.rename(&log.path, &to).map_err(|e| Error::io("rename", &log.path, e))?;
    }
    for directory in aside.parent().into_iter().chain([aside, names.folder()]) {
        disk.sync_directory(directory).map_err(|e| Error::io("sync", directory, e))?;
    }
    Ok(())
}
