//! Produces the pages of an `FT.AGGREGATE` cursor, from the local index or from all shards.
//!
//! Only the node that opened a cursor keeps any state. It asks the current shard leaders for the
//! documents of each page, so a cursor is unaffected when other nodes fail over or shards move.

use std::sync::Arc;

use aryavarth_base::containment::{contain_panic, without_panic_containment};
use aryavarth_indexer::{RunningSearch, command_error};
use aryavarth_keyspace::error::CommandError;
use aryavarth_query::{ParsedSearch, PendingRows, Row, SearchResults, SlotCoverage};
use aryavarth_resp::Args;

use super::request::{IndexOperation, SearchRequest, merge_parts};
use crate::server::Server;

/// The context in which one command opens or reads a cursor.
pub(crate) struct CursorReader<'r> {
    pub server: &'r Arc<Server>,
    pub search: &'r SearchRequest,
    /// The `FT.AGGREGATE` command that opened the cursor.
    pub words: Args<'r>,
    pub request: &'r ParsedSearch,
}

impl CursorReader<'_> {
    /// Runs the part of the aggregation that must see all documents before the first page.
    pub fn open(&self, running: &RunningSearch<'_>) -> Result<PendingRows, CommandError> {
        let CursorReader { server, search, words, request } = *self;
        let Some(selection) = request.selection() else {
            let found = search.find_matches(server, (words, request), running)?;
            return Ok(PendingRows::from_rows(found));
        };
        let host = &running.post_processing_host();
        let operation = IndexOperation::Select;
        let selected = match search.gather_parts(server, operation, (words, request), &[], host)? {
            Some(parts) => {
                let SearchResults { total, rows } = merge_parts(selection, parts, host)?;
                SearchResults { total, rows: rows.into_iter().map(Into::into).collect() }
            }
            None => running.with_index(&server.search, &search.definition, |index, host| {
                index.select_documents(selection, host)
            })?,
        };
        Ok(PendingRows::from_selection(selected))
    }

    /// Takes the next `count` rows from `rows`, which are left unchanged if this fails.
    pub fn next_page(
        &self,
        rows: &mut PendingRows,
        count: usize,
        running: &RunningSearch<'_>,
    ) -> Result<SearchResults, CommandError> {
        let host = &running.post_processing_host();
        let load = |keys: &[&[u8]]| without_panic_containment(|| self.load(keys, running));
        contain_panic("page of a cursor", || {
            rows.next_page(self.request, count, host, load, command_error)
        })?
    }

    fn load(&self, keys: &[&[u8]], running: &RunningSearch<'_>) -> Result<Vec<Row>, CommandError> {
        let CursorReader { server, search, words, request } = *self;
        let host = &running.post_processing_host();
        let count = keys.len().to_string();
        let suffix: Vec<&[u8]> = keys.iter().copied().chain([count.as_bytes()]).collect();
        match search.gather_parts(server, IndexOperation::Load, (words, request), &suffix, host)? {
            Some(parts) => Ok(parts.into_iter().flat_map(|part| part.rows).collect()),
            None => running.with_index(&server.search, &search.definition, |index, host| {
                index.load_rows(request, keys, SlotCoverage::Whole, host)
            }),
        }
    }
}
