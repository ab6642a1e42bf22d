//! Marks RDB and append-only files as outdated, so that neither Redis nor a backup script mistakes
//! them for current data. An RDB file is renamed, and an append-only manifest is given an invalid
//! first line.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use super::{
    FileProvenance, FileStamp, KnownFiles, remove_export_complete_marker, sync_parent,
    write_atomically,
};

/// The line that marks append-only files as outdated. Redis prints it and refuses to start.
pub const OUTDATED_MANIFEST_LINE: &str = "OUTDATED: Aryavarth has newer data in this directory. To update these files, start \
                        aryavarth-server here and stop it with SIGTERM. To lose the newer data, remove this line.\n";

/// Returns the path to which an RDB file is renamed when it becomes outdated.
pub fn outdated_file_path(file: &Path) -> PathBuf {
    let mut path = file.as_os_str().to_owned();
    path.push(".outdated");
    path.into()
}

/// Marks an AOF manifest as outdated, so that Redis refuses to load it. The manifest is created if
/// it does not exist. Returns whether the file was changed.
pub fn mark_manifest_outdated(manifest: &Path) -> io::Result<bool> {
    let lines = match fs::read_to_string(manifest) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        read => read?,
    };
    if lines.starts_with(OUTDATED_MANIFEST_LINE) {
        return Ok(false);
    }
    let marked = format!("{OUTDATED_MANIFEST_LINE}{lines}");
    // If the atomic replacement fails, overwrite the manifest in place. A full volume has no room
    // for a new file, but there is spare space in the disk block that holds the existing one.
    write_atomically(manifest, &marked)
        .or_else(|error| overwrite(manifest, &marked).or(Err(error)))?;
    Ok(true)
}

/// Overwrites an existing file in place. `text` must be longer than its current content.
fn overwrite(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::options().write(true).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

/// Marks the RDB and append-only files that the last server left in `directory` as outdated, and
/// returns their current paths. Call this, with the store locked, before writing to the store
/// offline.
///
/// A file that an operator has added since, in order to import it, is left alone.
pub fn mark_files_outdated(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut known = KnownFiles::read(directory)?;
    let mut superseded = known.list.entries.clone();
    superseded.retain(|entry| {
        let file = directory.join(&entry.name);
        entry.relation != FileProvenance::Ignored
            && known.entry(&file) == Some(entry)
            && !known.is_put_back(&file)
    });
    remove_export_complete_marker(directory)?;
    let mut marked = Vec::new();
    for entry in &superseded {
        let file = directory.join(&entry.name);
        if known.file_names().iter().any(|names| entry.name == Path::new(&names.rdb)) {
            marked.push(set_aside(&file, entry.may_be_backup)?);
        } else if let Some(manifest) = manifest_of(&file)
            && mark_manifest_outdated(&manifest)?
        {
            marked.push(manifest);
        }
    }
    if !marked.is_empty() {
        // Record the files' current inodes and timestamps. Otherwise, if an append-only file was
        // replaced by an identical copy, the next server would mistake that copy for a restored
        // backup once `HANDOVER_MARKER` is gone.
        for entry in known.list.entries.iter_mut().filter(|entry| superseded.contains(entry)) {
            entry.stamp = FileStamp::from_path(&directory.join(&entry.name));
        }
        known.remove_missing_files();
        match known.write() {
            // Do not fail if the volume is too full to save the list of known files, because the
            // user must still be able to delete keys to free space. The next startup recognizes the
            // renamed file even without the updated list.
            Err(error)
                if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {}
            written => written?,
        }
    }
    Ok(marked)
}

/// Renames an RDB file so that its name ends in `.outdated`, and returns the new path. The renamed
/// file tells the next startup why the RDB file is missing.
///
/// The next save deletes the outdated file, so if `must_be_kept` is set, it is also preserved under
/// a numbered name. Any earlier outdated file is moved to a numbered name.
fn set_aside(file: &Path, must_be_kept: bool) -> io::Result<PathBuf> {
    let target = outdated_file_path(file);
    let unused_path = || {
        let mut paths =
            (1..u64::MAX).map(|number| target.with_extension(format!("outdated.{number}")));
        paths.find(|path| !path.exists()).expect("a directory has fewer names")
    };
    if target.exists() {
        fs::rename(&target, unused_path())?;
    }
    if must_be_kept {
        let kept = unused_path();
        // Some file systems have no hard links.
        if fs::hard_link(file, &kept).is_err() {
            let copied = fs::copy(file, &kept).and_then(|_| File::open(&kept)?.sync_all());
            copied.inspect_err(|_| _ = fs::remove_file(&kept))?;
        }
    }
    fs::rename(file, &target)?;
    sync_parent(&target)?;
    Ok(target)
}

/// Returns the existing manifest of an append-only file such as `appendonly.aof.1.base.rdb`.
fn manifest_of(file: &Path) -> Option<PathBuf> {
    let name = file.file_name()?.to_str()?.rsplitn(4, '.').nth(3)?;
    Some(file.with_file_name(format!("{name}.manifest"))).filter(|manifest| manifest.is_file())
}
