//! Data of an RDB file that is no key, and that only Redis or Valkey can use.

use std::fmt;

use crate::rdb::module;

/// The type with which the search module of Redis writes its indexes, after their number.
pub(super) const SEARCH_INDEXES: &str = "ft_index0";

/// Data that a load would lose. The keys can be read without it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unsupported {
    /// Search indexes whose encoding is unknown, with its version.
    SearchIndexes { count: u64, version: u16 },
    /// A part of a search index. The index follows without it.
    PartOfIndex { index: Vec<u8>, part: &'static str },
    /// Other data of a module, with the name of its type.
    ModuleData(String),
    /// What modules have attached to this number of keys.
    KeyMetadata(u64),
    /// A node of a Valkey cluster was receiving slots.
    SlotImport,
}

impl Unsupported {
    pub(super) fn of_module(id: u64, first_number: Option<u64>) -> Unsupported {
        let name = module::name(id);
        let version = module::version(id);
        match first_number {
            Some(count @ 1..) if name == SEARCH_INDEXES => {
                Unsupported::SearchIndexes { count, version }
            }
            _ => Unsupported::ModuleData(name),
        }
    }
}

impl fmt::Display for Unsupported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unsupported::SearchIndexes { count, version } => {
                let noun = if *count == 1 { "index" } else { "indexes" };
                write!(f, "{count} search {noun} in an unknown encoding (version {version})")
            }
            Unsupported::PartOfIndex { index, part } => {
                write!(f, "{part} of the search index \"{}\"", index.escape_ascii())
            }
            Unsupported::ModuleData(name) => write!(f, "the data of the module type {name}"),
            Unsupported::KeyMetadata(1) => f.write_str("module metadata of 1 key"),
            Unsupported::KeyMetadata(count) => write!(f, "module metadata of {count} keys"),
            Unsupported::SlotImport => {
                f.write_str("an unfinished import of slots, whose keys may be incomplete")
            }
        }
    }
}
