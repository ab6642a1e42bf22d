//! Describes non-key data in an RDB file that only Redis or Valkey can load.

use std::fmt;

use crate::rdb::module;

/// The module type name under which Redis's search module saves its index count and definitions.
pub(super) const SEARCH_INDEXES: &str = "ft_index0";

/// Data in an RDB file that this server does not support, and that is lost if the file is loaded.
/// The file's keys can still be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnsupportedRdbData {
    /// Search indexes saved in an unknown encoding version.
    SearchIndexes { count: u64, version: u16 },
    /// An unsupported feature of a search index. The index itself is still returned, without that
    /// feature.
    PartOfIndex { index: Vec<u8>, part: &'static str },
    /// Unsupported module data, identified by its module type name.
    ModuleData(String),
    /// Module metadata attached to keys. Holds the number of affected keys.
    KeyMetadata(u64),
    /// The file was saved while a Valkey cluster node was importing slots.
    SlotImport,
}

impl UnsupportedRdbData {
    pub(super) fn for_module(id: u64, first_number: Option<u64>) -> UnsupportedRdbData {
        let name = module::module_type_name(id);
        let version = module::encoding_version(id);
        match first_number {
            Some(count @ 1..) if name == SEARCH_INDEXES => {
                UnsupportedRdbData::SearchIndexes { count, version }
            }
            _ => UnsupportedRdbData::ModuleData(name),
        }
    }
}

impl fmt::Display for UnsupportedRdbData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UnsupportedRdbData::SearchIndexes { count, version } => {
                let noun = if *count == 1 { "index" } else { "indexes" };
                write!(f, "{count} search {noun} in an unknown encoding (version {version})")
            }
            UnsupportedRdbData::PartOfIndex { index, part } => {
                write!(f, "{part} of the search index \"{}\"", index.escape_ascii())
            }
            UnsupportedRdbData::ModuleData(name) => write!(f, "the data of the module type {name}"),
            UnsupportedRdbData::KeyMetadata(1) => f.write_str("module metadata of 1 key"),
            UnsupportedRdbData::KeyMetadata(count) => write!(f, "module metadata of {count} keys"),
            UnsupportedRdbData::SlotImport => {
                f.write_str("an unfinished import of slots, whose keys may be incomplete")
            }
        }
    }
}
