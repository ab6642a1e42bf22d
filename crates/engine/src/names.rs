//! Defines all of the engine's file names, magic numbers and format versions.

use std::path::{Path, PathBuf};

use crate::ids::SegmentId;

/// Name of the subdirectory that contains a store's files.
pub const SEGMENTS: &str = "segments";
/// Name of the subdirectory that contains the files of a KVS1 store, even after its conversion.
const LOGS: &str = "logs";
/// Name of the file that lists the store's segments.
const MANIFEST: &str = "manifest";
/// Name of the file that contains the newest index checkpoint.
const CHECKPOINT: &str = "checkpoint";
/// Name of the placeholder file that reserves disk space. See `log::reserve`.
const RESERVE: &str = "reserve";
/// Name of the file that is locked while the store is open. It contains the holder's process ID.
const LOCK: &str = "lock";
/// Suffix of the section index of a segment.
const SECTION_INDEX_SUFFIX: &str = ".idx";
/// Suffix of a file that is being written. It is renamed when it is complete.
const TEMPORARY_SUFFIX: &str = ".tmp";
/// Name of the subdirectory to which the original files of a converted KVS1 store are moved.
const KVS1_ORIGINALS: &str = "kvs1-originals";
/// Name of the subdirectory that holds the files of a copy until it is complete.
pub const UNFINISHED_COPY: &str = "unfinished-copy";

/// Magic bytes at the start of a segment file.
pub const SEGMENT_MAGIC: [u8; 8] = *b"ARYALOG\0";
/// Magic bytes at the start of a manifest file.
pub const MANIFEST_MAGIC: [u8; 8] = *b"ARYAMAN\0";
/// Magic bytes at the start of a checkpoint file.
pub const CHECKPOINT_MAGIC: [u8; 8] = *b"ARYACKP\0";
/// Magic bytes at the start of a section index. The last byte is the format version, and files of
/// other versions are rebuilt.
pub const SECTION_INDEX_MAGIC: [u8; 8] = *b"ARYAIDX\x01";
/// Format version of segments.
pub const SEGMENT_VERSION: u32 = 1;
/// Format version of checkpoints. Lower versions have the same layout.
pub const CHECKPOINT_VERSION: u32 = 5;
/// The first checkpoint version whose tags were computed with the current hash function.
pub const SIPHASH_CHECKPOINT_VERSION: u32 = 5;
/// Format version of manifests. Lower versions have the same layout, and no flags.
pub const MANIFEST_VERSION: u16 = 11;
/// The first manifest version whose hash seed cannot have been derived from scan cursors.
pub const SECRET_SEED_MANIFEST_VERSION: u16 = 11;
/// A legacy manifest version that has no flags, but is read as if the compression flag were set.
pub const COMPRESSED_MANIFEST_VERSION: u16 = 7;

/// The naming scheme for a store's folder and segments. It is detected from the folder that
/// contains the files, and never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// `segments/0000000001.seg`: the layout of new stores and of all copies.
    Segments,
    /// `logs/0000000001.log`: the layout of KVS1 stores, which they keep after their conversion.
    Logs,
}

impl Layout {
    fn folder(self) -> &'static str {
        match self {
            Layout::Segments => SEGMENTS,
            Layout::Logs => LOGS,
        }
    }

    /// Returns the file extension of segments and KVS1 logs in this layout.
    fn suffix(self) -> &'static str {
        match self {
            Layout::Segments => ".seg",
            Layout::Logs => ".log",
        }
    }

    /// Parses the number from the file name of a segment or a KVS1 log.
    fn number(self, name: &str) -> Option<u64> {
        name.strip_suffix(self.suffix())
            .filter(|n| n.bytes().all(|b| b.is_ascii_digit()))?
            .parse()
            .ok()
    }

    fn is_temporary(self, name: &str) -> bool {
        let whole = name.strip_suffix(TEMPORARY_SUFFIX);
        whole.is_some_and(|name| {
            matches!(name, MANIFEST | CHECKPOINT | RESERVE) || self.number(name).is_some()
        })
    }
}

/// Paths of the files of one store.
#[derive(Clone, Debug)]
pub struct StorePaths {
    layout: Layout,
    folder: PathBuf,
    originals: PathBuf,
}

impl StorePaths {
    /// Creates the paths for a store in `directory`. Use `recovery::find` to detect the layout of
    /// an existing store.
    pub fn new(directory: &Path, layout: Layout) -> StorePaths {
        let originals = directory.join(KVS1_ORIGINALS);
        StorePaths { layout, folder: directory.join(layout.folder()), originals }
    }

    /// Creates the paths that a copy into `directory` uses until it is complete.
    pub fn for_unfinished_copy(directory: &Path) -> StorePaths {
        let folder = directory.join(UNFINISHED_COPY);
        StorePaths { folder, ..StorePaths::new(directory, Layout::Segments) }
    }

    pub fn directory(&self) -> &Path {
        self.folder.parent().unwrap_or(&self.folder)
    }

    /// Returns the folder that contains the segments, the manifest and the store's other files.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    pub fn segment_path(&self, id: SegmentId) -> PathBuf {
        self.folder.join(format!("{:010}{}", id.0, self.layout.suffix()))
    }

    pub fn section_index_path(&self, id: SegmentId) -> PathBuf {
        self.folder.join(format!("{:010}{SECTION_INDEX_SUFFIX}", id.0))
    }

    /// Parses the segment ID from the file name of a section index.
    pub fn parse_section_index_name(&self, name: &str) -> Option<SegmentId> {
        let id = SegmentId(name.strip_suffix(SECTION_INDEX_SUFFIX)?.parse().ok()?);
        self.section_index_path(id).ends_with(name).then_some(id)
    }

    pub fn manifest_path(&self) -> PathBuf {
        self.folder.join(MANIFEST)
    }

    pub fn checkpoint_path(&self) -> PathBuf {
        self.folder.join(CHECKPOINT)
    }

    pub fn reserve_file_path(&self) -> PathBuf {
        self.folder.join(RESERVE)
    }

    pub fn lock_path(&self) -> PathBuf {
        self.folder.join(LOCK)
    }

    /// Returns the directory for the original files of a converted KVS1 store.
    pub fn kvs1_archive_directory(&self) -> &Path {
        &self.originals
    }

    /// Returns whether the folder may contain KVS1 logs.
    pub fn may_have_kvs1_logs(&self) -> bool {
        self.layout == Layout::Logs
    }

    /// Parses the number from the file name of a segment or a KVS1 log.
    pub fn parse_file_number(&self, name: &str) -> Option<u64> {
        self.layout.number(name)
    }

    /// Returns whether `name` is a temporary file that an interrupted write may have left behind.
    pub fn is_temporary(&self, name: &str) -> bool {
        self.layout.is_temporary(name)
    }

    /// Returns whether a new store may be created in a folder that contains this file but no
    /// manifest. This is allowed if the file is left over from an interrupted attempt to create a
    /// store, or if it is a hidden file or `lost+found`.
    pub fn is_allowed_in_new_store(&self, name: &str) -> bool {
        // `lost+found` exists in every new ext4 file system.
        matches!(name, LOCK | RESERVE | CHECKPOINT | "lost+found")
            || name.starts_with('.')
            || self.is_temporary(name)
    }
}

/// Returns the temporary path under which `path` is written before it is renamed.
pub fn temporary_path_for(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(TEMPORARY_SUFFIX);
    PathBuf::from(name)
}

/// Returns whether a complete or partial copy of a store may contain a file with this name.
pub fn is_store_copy_file_name(name: &str) -> bool {
    matches!(name, MANIFEST | CHECKPOINT)
        || Layout::Segments.number(name).is_some()
        || Layout::Segments.is_temporary(name)
}

/// Returns whether the last component of `path` is one of the folder names that stores use for
/// their files.
pub fn is_store_folder(path: &Path) -> bool {
    path.ends_with(SEGMENTS) || path.ends_with(LOGS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_layout_recognizes_only_its_own_segments() {
        let directory = Path::new("/store");
        for (layout, segment, other) in [
            (Layout::Segments, "segments/0000000012.seg", "0000000012.log"),
            (Layout::Logs, "logs/0000000012.log", "0000000012.seg"),
        ] {
            let names = StorePaths::new(directory, layout);
            let path = names.segment_path(SegmentId(12));
            assert_eq!(path, directory.join(segment));
            let name = path.file_name().unwrap().to_str().unwrap();
            assert_eq!(
                (names.parse_file_number(name), names.parse_file_number(other)),
                (Some(12), None)
            );
            let of_temporary = |name: &str| names.is_temporary(&format!("{name}.tmp"));
            assert!(of_temporary(name) && of_temporary("manifest") && !of_temporary(other));
            assert!(!is_store_copy_file_name("notes.seg"));
            assert_eq!(is_store_copy_file_name(name), layout == Layout::Segments);
            assert!(is_store_folder(names.folder()) && !is_store_folder(&path));
        }
    }
}
