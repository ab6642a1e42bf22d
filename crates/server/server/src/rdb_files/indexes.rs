//! Creates and drops the search indexes of a Redis, for its files and for its replication stream.

use aryavarth_indexer::Definition;
use aryavarth_keyspace::error::CommandError;
use aryavarth_resp::Command;
use aryavarth_types::catalog::{IfExists, IndexEntry};
use aryavarth_write_path::Commands;

use crate::server::Server;

/// The command that creates an index. It is checked here, as a refusal would not name the index.
pub(super) fn command(index: &IndexEntry) -> Result<Command, String> {
    let named = |why| format!("the search index \"{}\": {why}", index.name.escape_ascii());
    Definition::of_entry(index).map(|_| index.command(IfExists::Replace)).map_err(named)
}

/// A flush of any database drops all indexes of a Redis, and its commands do not say so.
pub(crate) struct Flushes {
    /// Whether the source has had an index. Other sources keep the libraries that are definitions here.
    pub has_search: bool,
}

impl Flushes {
    /// `None` unless a command or a transaction drops the indexes. Otherwise those that it creates afterwards.
    pub fn find(&mut self, packed: &[u8]) -> Option<Vec<Vec<u8>>> {
        let mut created: Option<Vec<Vec<u8>>> = None;
        Commands::each(packed, |words, _| {
            if words.is(0, "FT._CREATEIFNX") {
                self.has_search = true;
                created.iter_mut().for_each(|names| names.extend(words.get(1).map(Vec::from)));
            } else if self.has_search && (words.is(0, "FLUSHALL") || words.is(0, "FLUSHDB")) {
                created = Some(Vec::new());
            }
        });
        created
    }
}

/// Completes a flush that [`Flushes`] has found.
pub(crate) fn drop_indexes_but(server: &Server, kept: &[Vec<u8>]) -> Result<(), CommandError> {
    server.catalog.change(&server.data, &server.primary, |catalog| {
        catalog.indexes.retain(|name, _| kept.contains(name));
        Ok(())
    })
}
