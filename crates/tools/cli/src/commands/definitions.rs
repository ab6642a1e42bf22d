//! Decides which function libraries and search indexes an import adds to its target.

use std::collections::BTreeSet;

use aryavarth_types::catalog::{CatalogEntry, ConflictPolicy};

use super::Context;
use super::batch_writer::BatchWriter;
use crate::arguments::ImportArgs;
use crate::exit::Exit;
use crate::failure::{Result, warn};
use crate::output::OutputStyle;
use crate::store::AddEntryOutcome;

/// Whether search indexes are imported. They exist only in database 0, so both the source and the
/// target must include it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Indexes {
    Wanted,
    OtherSource,
    OtherTarget,
}

pub struct DefinitionImporter {
    if_exists: ConflictPolicy,
    indexes: Indexes,
    /// The definitions that this import has added. The import may overwrite them with newer
    /// versions.
    own: BTreeSet<String>,
    style: OutputStyle,
}

impl DefinitionImporter {
    /// Creates the policy for one import. `database` is the source database if the user restricted
    /// the import to one.
    pub fn new(
        arguments: &ImportArgs,
        database: Option<u64>,
        context: &Context,
        style: OutputStyle,
    ) -> DefinitionImporter {
        let indexes = match database {
            Some(1..) => Indexes::OtherSource,
            _ if context.includes_database_zero() => Indexes::Wanted,
            _ => Indexes::OtherTarget,
        };
        let if_exists = if arguments.replace_definitions {
            ConflictPolicy::Replace
        } else {
            ConflictPolicy::Refuse
        };
        DefinitionImporter { if_exists, indexes, own: BTreeSet::new(), style }
    }

    /// Adds a library or index definition if it applies to this import. Prints a warning and
    /// returns `false` if the target cannot accept it.
    pub fn add(
        &mut self,
        entry: &CatalogEntry,
        batch_writer: &mut BatchWriter<'_>,
    ) -> Result<bool> {
        let title = display_name(entry);
        let if_exists =
            if self.own.contains(&title) { ConflictPolicy::Replace } else { self.if_exists };
        let why = match self.indexes {
            Indexes::OtherSource if entry.is_for_search() => return Ok(true),
            Indexes::OtherTarget if entry.is_for_search() => "only database 0 has indexes",
            _ => match (batch_writer.add_catalog_entry(entry, if_exists)?, if_exists) {
                (AddEntryOutcome::Yes, _) => {
                    self.own.insert(title);
                    return Ok(true);
                }
                (AddEntryOutcome::NameIsTaken, ConflictPolicy::Refuse) => {
                    "a different one in the target has one of its names (see --replace-definitions)"
                }
                (AddEntryOutcome::NameIsTaken, ConflictPolicy::Replace) => {
                    "another index has one of its names"
                }
            },
        };
        self.warn_skipped(entry, why);
        Ok(false)
    }

    pub fn warn_skipped(&self, entry: &CatalogEntry, reason: &str) {
        warn(self.style, Exit::Input, &format!("skipped {}: {reason}", display_name(entry)));
    }
}

pub fn display_name(entry: &CatalogEntry) -> String {
    let kind = match entry {
        CatalogEntry::Library(_) => "function library",
        CatalogEntry::Index(_) => "search index",
        CatalogEntry::Dictionary(_) => "dictionary",
    };
    format!("the {kind} \"{}\"", entry.name().escape_ascii())
}
