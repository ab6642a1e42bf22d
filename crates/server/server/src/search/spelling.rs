//! Runs `FT.SPELLCHECK` on the local index or on all shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use aryavarth_base::containment::contain_panic;
use aryavarth_indexer::{RunningSearch, command_error};
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_query::spelling::{Misspelling, SpellCheck};
use aryavarth_query::{Dictionary, SearchError, SlotCoverage};
use aryavarth_resp::{Args, OwnedRequest};

use super::request::{MALFORMED, SearchRequest, query_all_shards, search_defaults};
use crate::server::Server;

impl SearchRequest {
    /// Parses a spell check, and declares the fields that it reads.
    pub fn parse_spell_check(
        &self,
        words: Args<'_>,
        server: &Server,
        dictionaries: &BTreeMap<Vec<u8>, Arc<Dictionary>>,
        check_access: impl Fn(&[u8]) -> CommandResult,
        running: &RunningSearch<'_>,
    ) -> Result<SpellCheck, CommandError> {
        let schema = &self.definition.schema;
        let dialect = search_defaults(server).dialect;
        let host = &running.post_processing_host();
        let permit =
            |name: &[u8]| check_access(name).map_err(|it| SearchError::Invalid(it.to_string()));
        let parse = || {
            SpellCheck::parse(schema, words.starting_at(2), dialect, dictionaries, &permit, host)
        };
        let check = contain_panic("query", parse)?.map_err(command_error)?;
        running.declare_query(check.needed_field_count);
        running.prefer_fields(check.searched_field_count());
        Ok(check)
    }

    /// Returns the words of `check` that no shard contains, with their corrections.
    pub fn find_misspellings(
        &self,
        server: &Arc<Server>,
        check: &SpellCheck,
        running: &RunningSearch<'_>,
    ) -> Result<Vec<Misspelling>, CommandError> {
        let host = &running.post_processing_host();
        let distance = check.distance.to_string();
        let dialect = check.dialect.to_string();
        let options = ["DISTANCE", &distance, "DIALECT", &dialect].map(str::as_bytes);
        let words = OwnedRequest::from_arguments(self.words.args().iter().take(3).chain(options));
        let counts = match query_all_shards(server, self, words.args(), host)? {
            Some(parts) => check.merge_counts(&parts).ok_or(MALFORMED)?,
            None => running.with_index(&server.search, &self.definition, |index, host| {
                index.count_spellings(check, SlotCoverage::Whole, host)
            })?,
        };
        contain_panic("results", || check.find_misspellings(counts, host))?.map_err(command_error)
    }
}
