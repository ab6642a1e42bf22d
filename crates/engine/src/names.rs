//! File names, magic numbers and format versions. No other module defines any.

use std::path::{Path, PathBuf};

use crate::ids::SegmentId;

/// The folder of a store's files, inside the store's directory.
pub const SEGMENTS: &str = "segments";
/// The same folder in KVS1 stores, also after their conversion.
const LOGS: &str = "logs";
/// The list of the store's segments.
const MANIFEST: &str = "manifest";
/// The newest checkpoint of the index.
const CHECKPOINT: &str = "checkpoint";
/// Reserved space without content, see `log::reserve`.
const RESERVE: &str = "reserve";
/// Locked while a process has the store open. Contains the process id.
const LOCK: &str = "lock";
/// Suffix of the section index of a segment.
const SECTION_INDEX_SUFFIX: &str = ".idx";
/// Suffix of a file that is being written. It is renamed when it is complete.
const TEMPORARY_SUFFIX: &str = ".tmp";
/// Directory for the files of a converted KVS1 store, inside the store's directory.
const KVS1_ORIGINALS: &str = "kvs1-originals";
/// Directory for the files of an incomplete copy, inside the copy's directory.
pub const UNFINISHED_COPY: &str = "unfinished-copy";

/// First bytes of a segment.
pub const SEGMENT_MAGIC: [u8; 8] = *b"ARYALOG\0";
/// First bytes of a manifest.
pub const MANIFEST_MAGIC: [u8; 8] = *b"ARYAMAN\0";
/// First bytes of a checkpoint.
pub const CHECKPOINT_MAGIC: [u8; 8] = *b"ARYACKP\0";
/// First bytes of a section index. The last one is its version; files of other versions are rebuilt.
pub const SECTION_INDEX_MAGIC: [u8; 8] = *b"ARYAIDX\x01";
/// Format version of segments.
pub const SEGMENT_VERSION: u32 = 1;
/// Format version of checkpoints. Lower versions have the same layout.
pub const CHECKPOINT_VERSION: u32 = 4;
/// Format version of manifests. Lower versions have the same layout, and no flags.
pub const MANIFEST_VERSION: u16 = 10;
/// This version of the manifest implies the flag for compression.
pub const COMPRESSED_MANIFEST_VERSION: u16 = 7;

/// The names of a store's folder and segments. A store keeps its layout: the folder that contains
/// its files determines it.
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

    /// Suffix of segments, and of KVS1 logs.
    fn suffix(self) -> &'static str {
        match self {
            Layout::Segments => ".seg",
            Layout::Logs => ".log",
        }
    }

    /// The number in the name of a segment or of a KVS1 log.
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
pub struct Names {
    layout: Layout,
    folder: PathBuf,
    originals: PathBuf,
}

impl Names {
    /// Paths of a store in `directory`. `recovery::find` determines the layout of an existing one.
    pub fn new(directory: &Path, layout: Layout) -> Names {
        let originals = directory.join(KVS1_ORIGINALS);
        Names { layout, folder: directory.join(layout.folder()), originals }
    }

    /// Paths of an incomplete copy to `directory`.
    pub fn of_unfinished_copy(directory: &Path) -> Names {
        let folder = directory.join(UNFINISHED_COPY);
        Names { folder, ..Names::new(directory, Layout::Segments) }
    }

    pub fn directory(&self) -> &Path {
        self.folder.parent().unwrap_or(&self.folder)
    }

    /// The directory of all files below.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    pub fn segment(&self, id: SegmentId) -> PathBuf {
        self.folder.join(format!("{:010}{}", id.0, self.layout.suffix()))
    }

    pub fn section_index(&self, id: SegmentId) -> PathBuf {
        self.folder.join(format!("{:010}{SECTION_INDEX_SUFFIX}", id.0))
    }

    /// The segment whose section index has this name.
    pub fn indexed_segment(&self, name: &str) -> Option<SegmentId> {
        let id = SegmentId(name.strip_suffix(SECTION_INDEX_SUFFIX)?.parse().ok()?);
        self.section_index(id).ends_with(name).then_some(id)
    }

    pub fn manifest(&self) -> PathBuf {
        self.folder.join(MANIFEST)
    }

    pub fn checkpoint(&self) -> PathBuf {
        self.folder.join(CHECKPOINT)
    }

    pub fn reserve(&self) -> PathBuf {
        self.folder.join(RESERVE)
    }

    pub fn lock(&self) -> PathBuf {
        self.folder.join(LOCK)
    }

    /// Directory for the files of a converted KVS1 store.
    pub fn kvs1_originals(&self) -> &Path {
        &self.originals
    }

    /// Whether the folder may contain KVS1 logs.
    pub fn may_have_kvs1_logs(&self) -> bool {
        self.layout == Layout::Logs
    }

    /// The number in the name of a segment or of a KVS1 log.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.layout.number(name)
    }

    /// Whether `name` is a temporary file that an interrupted write left behind.
    pub fn is_temporary(&self, name: &str) -> bool {
        self.layout.is_temporary(name)
    }

    /// Whether a new store can be created beside this file, in a folder without a manifest. It can
    /// if an interrupted creation left the file, or if the file belongs to no program.
    pub fn is_expected(&self, name: &str) -> bool {
        // `lost+found` exists in every new ext4 file system.
        matches!(name, LOCK | RESERVE | CHECKPOINT | "lost+found")
            || name.starts_with('.')
            || self.is_temporary(name)
    }
}

/// The name of `path` while it is being written.
pub fn temporary(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(TEMPORARY_SUFFIX);
    PathBuf::from(name)
}

/// Whether a copy of a store, complete or not, may contain a file with this name.
pub fn is_of_copy(name: &str) -> bool {
    matches!(name, MANIFEST | CHECKPOINT)
        || Layout::Segments.number(name).is_some()
        || Layout::Segments.is_temporary(name)
}

/// Whether the last component of `path` is the name of a folder for the files of a store.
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
            let names = Names::new(directory, layout);
            let path = names.segment(SegmentId(12));
            assert_eq!(path, directory.join(segment));
            let name = path.file_name().unwrap().to_str().unwrap();
            assert_eq!((names.number(name), names.number(other)), (Some(12), None));
            let of_temporary = |name: &str| names.is_temporary(&format!("{name}.tmp"));
            assert!(of_temporary(name) && of_temporary("manifest") && !of_temporary(other));
            assert!(!is_of_copy("notes.seg"));
            assert_eq!(is_of_copy(name), layout == Layout::Segments);
            assert!(is_store_folder(names.folder()) && !is_store_folder(&path));
        }
    }
}
