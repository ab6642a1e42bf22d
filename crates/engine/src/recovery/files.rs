//! Identifies a store's segment files and cleans up after interrupted operations.

use std::io::ErrorKind;
use std::path::Path;

use crate::disk::{Access, Disk};
use crate::error::{Error, Result};
use crate::ids::SegmentId;
use crate::kvs1;
use crate::log::segment::HEADER_LENGTH;
use crate::manifest::{Manifest, SegmentState, StoreOrigin};
use crate::names::{SEGMENT_MAGIC, StorePaths};
use crate::record;

/// Fails if the manifest is older than the segments.
///
/// Records are written to a segment only after it has been listed in a durable manifest. If a
/// segment is newer than this manifest and contains records, the manifest must therefore be stale.
pub(super) fn check_manifest_is_current(
    disk: &dyn Disk,
    names: &StorePaths,
    files: &[String],
    manifest: &Manifest,
) -> Result<()> {
    for number in files.iter().filter_map(|file| names.parse_file_number(file)) {
        let path = names.segment_path(SegmentId(number));
        if SegmentId(number) < manifest.next_segment || !has_records(disk, &path)? {
            continue;
        }
        let detail = format!("this manifest is older than segment {number}");
        return Err(Error::corrupt(&names.manifest_path(), 0, detail));
    }
    Ok(())
}

/// Returns whether the file is a segment that contains data after its header.
fn has_records(disk: &dyn Disk, path: &Path) -> Result<bool> {
    let file = match disk.open(path, Access::ReadOnly) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(Error::io("open", path, error)),
    };
    let length = file.length().min(HEADER_LENGTH + record::HEADER_LENGTH as u64) as usize;
    let start = file.read_copy(0, length).map_err(|e| Error::io("read", path, e))?;
    let records = start.get(HEADER_LENGTH as usize..).unwrap_or_default();
    Ok(start.starts_with(&SEGMENT_MAGIC) && records.iter().any(|byte| *byte != 0))
}

/// Deletes files left over from interrupted operations, and moves aside the logs of a converted
/// KVS1 store. Returns the highest file number used by a foreign file, if any.
pub(super) fn remove_leftover_files(
    disk: &dyn Disk,
    names: &StorePaths,
    files: &[String],
    manifest: &Manifest,
    kvs1_logs: &[kvs1::Kvs1Log],
) -> Result<Option<u64>> {
    let mut stranger = None;
    let remove = |path: &Path| match disk.remove(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::io("remove", path, error)),
        _ => Ok(()),
    };
    let is_sealed =
        |id| manifest.segments.iter().any(|it| it.id == id && it.state == SegmentState::Sealed);
    for file in files {
        let path = names.folder().join(file);
        if names.is_temporary(file)
            || names.parse_section_index_name(file).is_some_and(|id| !is_sealed(id))
        {
            remove(&path)?;
        }
        let Some(number) = names.parse_file_number(file) else { continue };
        let known = manifest.segments.iter().any(|segment| segment.id.0 == number);
        let kvs1 = kvs1_logs.iter().any(|log| log.number() == number);
        if known || kvs1 {
            continue;
        }
        if belongs_to_store(disk, &path, SegmentId(number), manifest)? {
            remove(&path)?;
        } else {
            stranger = stranger.max(Some(number));
        }
    }
    if manifest.origin == StoreOrigin::Kvs1Converted && !kvs1_logs.is_empty() {
        kvs1::archive_original_logs(disk, names, kvs1_logs)?;
    }
    Ok(stranger)
}

/// Returns whether the file starts with the segment magic number.
pub(crate) fn is_segment(disk: &dyn Disk, path: &Path) -> Result<bool> {
    let start = read_file_prefix(disk, path, SEGMENT_MAGIC.len())?;
    Ok(start == SEGMENT_MAGIC)
}

/// Returns whether the file is a segment, including one whose creation was interrupted. An
/// interrupted segment contains at most a partial header and has a number that the manifest has not
/// allocated yet. Any other file must be left untouched.
pub(crate) fn belongs_to_store(
    disk: &dyn Disk,
    path: &Path,
    id: SegmentId,
    manifest: &Manifest,
) -> Result<bool> {
    if id < manifest.next_segment {
        return is_segment(disk, path);
    }
    // Read one extra byte to detect whether anything follows the header.
    let start = read_file_prefix(disk, path, HEADER_LENGTH as usize + 1)?;
    let written = start.iter().zip(SEGMENT_MAGIC).take_while(|(byte, magic)| **byte == *magic);
    let written = written.count();
    let is_torn =
        start.len() <= HEADER_LENGTH as usize && start[written..].iter().all(|byte| *byte == 0);
    Ok(written == SEGMENT_MAGIC.len() || is_torn)
}

/// Reads up to `max_bytes` bytes from the start of a file.
pub(crate) fn read_file_prefix(disk: &dyn Disk, path: &Path, max_bytes: usize) -> Result<Vec<u8>> {
    let file = disk.open(path, Access::ReadOnly).map_err(|e| Error::io("open", path, e))?;
    let length = usize::try_from(file.length()).map_or(max_bytes, |length| length.min(max_bytes));
    file.read_copy(0, length).map_err(|e| Error::io("read", path, e))
}
