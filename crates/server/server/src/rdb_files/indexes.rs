//! Creates and drops search indexes while loading Redis files or applying a replication stream.

use aryavarth_indexer::IndexDefinition;
use aryavarth_keyspace::error::CommandError;
use aryavarth_resp::Command;
use aryavarth_types::catalog::{ConflictPolicy, IndexEntry};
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

/// Detects the flushes that drop search indexes. In Redis, flushing any database drops all indexes
/// without an explicit command in the stream.
pub(crate) struct IndexFlushDetector {
    /// Whether the replication source has ever had a search index. A source that does not support
    /// search stores index definitions as function libraries, which survive a flush.
    pub has_search: bool,
}

impl IndexFlushDetector {
    /// If a command or transaction drops all indexes, returns the names of those that it creates
    /// afterwards. Otherwise returns `None`.
    pub fn detect_flush(&mut self, encoded_commands: &[u8]) -> Option<Vec<Vec<u8>>> {
        let mut created: Option<Vec<Vec<u8>>> = None;
        EncodedCommands::for_each_command(encoded_commands, |words, _| {
            if words.matches_keyword(0, "FT._CREATEIFNX") {
                self.has_search = true;
                created.iter_mut().for_each(|names| names.extend(words.get(1).map(Vec::from)));
            } else if self.has_search
                && (words.matches_keyword(0, "FLUSHALL") || words.matches_keyword(0, "FLUSHDB"))
            {
                created = Some(Vec::new());
            }
        });
        created
    }
}

/// Drops all search indexes except those named in `kept`. This is called after
/// [`IndexFlushDetector`] has detected that the data was flushed.
pub(crate) fn drop_indexes_except(server: &Server, kept: &[Vec<u8>]) -> Result<(), CommandError> {
    server.catalog.apply_change(&server.data, &server.primary, |catalog| {
        catalog.indexes.retain(|name, _| kept.contains(name));
        Ok(())
    })
}
