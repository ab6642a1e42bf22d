//! Creates and drops search indexes while loading Redis files or applying a replication stream.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_indexer::IndexDefinition;
use aryavarth_keyspace::error::CommandError;
use aryavarth_query::Dictionary;
use aryavarth_resp::Command;
use aryavarth_types::catalog::{ConflictPolicy, DictionaryEntry, IndexEntry};
use aryavarth_write_path::EncodedCommands;

use crate::server::Server;

/// Returns the command that creates an index. The definition is validated here because the server's
/// error reply would not name the index.
pub(super) fn create_index_command(index: &IndexEntry) -> Result<Command, String> {
    let named = |why| format!("the search index \"{}\": {why}", index.name.escape_ascii());
    IndexDefinition::from_entry(index)
        .map(|_| index.restore_command(ConflictPolicy::Replace))
        .map_err(named)
}

/// Validates a spelling dictionary, and returns the command that creates it.
pub(super) fn create_dictionary_command(entry: DictionaryEntry) -> Result<Command, String> {
    let name = entry.name.escape_ascii().to_string();
    Dictionary::new(entry)
        .map(|it| it.entry().restore_command(ConflictPolicy::Replace))
        .map_err(|why| format!("the dictionary \"{name}\": {why}"))
}

/// The indexes and dictionary terms that a transaction adds after its last flush.
#[derive(Default)]
pub(crate) struct AddedAfterFlush {
    indexes: Vec<Vec<u8>>,
    dictionaries: BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>,
}

/// Detects the flushes that drop search indexes. In Redis, flushing any database drops all indexes
/// and dictionaries without an explicit command in the stream.
pub(crate) struct IndexFlushDetector {
    /// Whether the replication source has ever had a search index. A source that does not support
    /// search stores index definitions as function libraries, which survive a flush.
    pub has_search: bool,
}

impl IndexFlushDetector {
    /// If a command or transaction drops all indexes, returns what it creates afterwards.
    /// Otherwise returns `None`.
    pub fn detect_flush(&mut self, encoded_commands: &[u8]) -> Option<AddedAfterFlush> {
        let mut created: Option<AddedAfterFlush> = None;
        EncodedCommands::for_each_command(encoded_commands, |words, _| {
            if words.matches_keyword(0, "FT._CREATEIFNX") {
                self.has_search = true;
                created.iter_mut().for_each(|it| it.indexes.extend(words.get(1).map(Vec::from)));
            } else if words.matches_keyword(0, "FT.DICTADD") && words.len() > 2 {
                self.has_search = true;
                if let Some(created) = &mut created {
                    let terms = created.dictionaries.entry(words[1].to_vec()).or_default();
                    terms.extend(words.starting_at(2).iter().map(Vec::from));
                }
            } else if self.has_search
                && (words.matches_keyword(0, "FLUSHALL") || words.matches_keyword(0, "FLUSHDB"))
            {
                created = Some(AddedAfterFlush::default());
            }
        });
        created
    }
}

/// Drops all search indexes and dictionary terms except those in `kept`. This is called after
/// [`IndexFlushDetector`] has detected that the data was flushed.
pub(crate) fn drop_indexes_except(
    server: &Server,
    kept: &AddedAfterFlush,
) -> Result<(), CommandError> {
    server.catalog.apply_change(&server.data, &server.primary, |catalog| {
        catalog.indexes.retain(|name, _| kept.indexes.contains(name));
        for (name, dictionary) in std::mem::take(&mut catalog.dictionaries) {
            if let Some(added) = kept.dictionaries.get(&name) {
                let terms = added & &dictionary.entry().terms;
                catalog.add_dictionary(DictionaryEntry { name, terms })?;
            }
        }
        Ok(())
    })
}
