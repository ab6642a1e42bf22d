//! Runs commands that query a search index. In a sharded cluster, the query is sent to the leaders
//! of all shards. Each node keeps one index for all its replicas, and answers only for the slots
//! named in the request.
//!
//! ```text
//!  FT._PART definition count argument … shard …
//!
//!  The `count` arguments form the search command. Each shard is `id:first_slot-last_slot`.
//! ```
//!
//! The request carries the index definition, because a node may not know about a new index yet. It
//! includes only those synonym groups that the query uses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_base::containment::contain_panic;
use aryavarth_indexer::{IndexDefinition, RunningSearch, SearchCall, command_error};
use aryavarth_keyspace::error::{CommandError, CommandResult, NO_MEMORY};
use aryavarth_keyspace::handles::copies::ITEM_MEMORY_OVERHEAD;
use aryavarth_query::{
    ParsedSearch, SearchDefaults, SearchHost, SearchKind, SearchResults, SlotCoverage,
    TermExpansionLimits,
};
use aryavarth_resp::{
    Args, Command, ErrorKind, ErrorReason, ErrorReply, OwnedRequest, Reply, Value, cmd,
};
use aryavarth_topology::Database;
use aryavarth_types::catalog;

use super::call::prepare_search_call;
use crate::proxy::replay::{ShardLeaders, WritePermit};
use crate::run::ServerContext;
use crate::server::Server;

/// How long a search is retried while shards are moving or have no leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The `LIMIT` offset from which a sharded search spends a second round trip to avoid loading the
/// documents that it skips.
const LARGE_OFFSET: usize = 64;

pub(crate) const MALFORMED: CommandError =
    CommandError::text("ERR a node has sent a malformed part of a search");

/// The kind of read that a request performs on a search index. Each command's handler specifies the
/// operation explicitly. It cannot be derived from the command name, because `rename-command` can
/// change that name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum IndexOperation {
    Search,
    Aggregate,
    /// Runs the [first stage](ParsedSearch::selection) of an aggregation with a cursor.
    Select,
    /// Loads documents for a cursor. The aggregation is followed by their keys, and then by the
    /// number of keys.
    Load,
    Info,
    TagValues,
    SpellCheck,
    /// Lists the indexed keys, so that they can be deleted together with their index.
    Keys,
}

impl IndexOperation {
    /// Returns the word that identifies the operation in `FT._PART`.
    fn encode(self) -> &'static str {
        match self {
            Self::Search => "FT.SEARCH",
            Self::Aggregate => "FT.AGGREGATE",
            Self::Select => "SELECT",
            Self::Load => "LOAD",
            Self::Info => "FT.INFO",
            Self::TagValues => "FT.TAGVALS",
            Self::SpellCheck => "FT.SPELLCHECK",
            Self::Keys => "FT.DROPINDEX",
        }
    }

    /// Returns whether the operation takes the arguments of `FT.AGGREGATE`.
    pub fn is_aggregation(self) -> bool {
        matches!(self, Self::Aggregate | Self::Select | Self::Load)
    }

    /// Parses the word that identifies an operation in `FT._PART`.
    pub fn decode(word: &[u8]) -> Option<IndexOperation> {
        [Self::Search, Self::Aggregate, Self::Info, Self::TagValues, Self::Keys]
            .into_iter()
            .chain([Self::Select, Self::Load, Self::SpellCheck])
            .find(|operation| word.eq_ignore_ascii_case(operation.encode().as_bytes()))
    }
}

/// A command that reads an index.
pub(crate) struct SearchRequest {
    pub operation: IndexOperation,
    pub call: SearchCall,
    pub definition: Arc<IndexDefinition>,
    /// The command, the name of the index, and the arguments.
    pub words: OwnedRequest,
}

/// Prepares a search request and passes it to `answer` on another thread.
pub(crate) fn offload_search(
    cx: &mut ServerContext<'_, '_>,
    operation: IndexOperation,
    (definition, args): (Arc<IndexDefinition>, Args<'_>),
    reply: &mut Reply<'_>,
    answer: impl FnOnce(&SearchRequest, &Arc<Server>, &mut Reply<'_>) -> CommandResult + Send + 'static,
) -> CommandResult {
    // Charge the memory budget for the copy of the request that is kept while the search waits for
    // a thread, and for the lists that are built from the request's arguments.
    let bytes = args.total_bytes() + args.len() * ITEM_MEMORY_OVERHEAD;
    if !cx.server().data.new_memory_charge(cx.session.request_origin()).try_charge(bytes) {
        return Err(NO_MEMORY);
    }
    let memory = cx.server().data.client_memory().charge_owned(bytes);
    let search = SearchRequest {
        operation,
        call: prepare_search_call(cx, &definition)?,
        definition,
        words: OwnedRequest::from_args(args),
    };
    cx.offload(reply, move |server, reply| {
        let _memory = memory;
        answer(&search, server, reply)
    })
}

pub(crate) fn search_defaults(server: &Server) -> SearchDefaults {
    let config = server.config.snapshot();
    let most = |results: i64| usize::try_from(results).unwrap_or(usize::MAX);
    SearchDefaults {
        dialect: config.search_default_dialect,
        timeout: config.search_timeout.0.unsigned_abs(),
        expansion: TermExpansionLimits {
            min_prefix: config.search_min_prefix,
            max_terms: config.search_max_prefix_expansions,
        },
        max_search_results: most(config.search_max_search_results),
        max_aggregate_results: most(config.search_max_aggregate_results),
        cursor_max_idle: config.search_cursor_max_idle.0.unsigned_abs(),
    }
}

impl SearchRequest {
    pub fn begin<'q>(&'q self, server: &'q Server) -> Result<RunningSearch<'q>, CommandError> {
        self.call.begin(&server.data, search_defaults(server).timeout)
    }

    /// Parses and begins a search or aggregation. The memory used by the parsed query is charged to
    /// the search.
    pub fn parse<'q>(
        &'q self,
        words: Args<'_>,
        server: &'q Server,
        defaults: SearchDefaults,
    ) -> Result<(ParsedSearch, RunningSearch<'q>), CommandError> {
        let parse = if self.operation.is_aggregation() {
            ParsedSearch::parse_aggregate
        } else {
            ParsedSearch::parse_search
        };
        // If the query may have its own `TIMEOUT`, parse it without the default timeout, because
        // the query's value is known only after parsing.
        let has_own = words.iter().any(|word| word.eq_ignore_ascii_case(b"TIMEOUT"));
        let running = self.call.begin(&server.data, if has_own { 0 } else { defaults.timeout })?;
        let parse = || {
            parse(
                &self.definition.schema,
                words.starting_at(2),
                defaults,
                &running.post_processing_host(),
            )
        };
        let request = contain_panic("query", parse)?.map_err(command_error)?;
        let running = running.with_timeout(request.timeout);
        running.declare_query(request.needed_field_count());
        running.prefer_fields(request.searched_field_count());
        Ok((request, running))
    }

    pub fn find_matches(
        &self,
        server: &Arc<Server>,
        (words, request): (Args<'_>, &ParsedSearch),
        running: &RunningSearch<'_>,
    ) -> Result<SearchResults, CommandError> {
        let host = &running.post_processing_host();
        if let Some(found) = self.find_distant_page(server, (words, request), host)? {
            return Ok(found);
        }
        if let Some(parts) =
            self.gather_parts(server, self.operation, (words, request), &[], host)?
        {
            return merge_parts(request, parts, host);
        }
        let indexer = &server.search;
        running.with_index(indexer, &self.definition, |index, host| {
            index.search(request, SlotCoverage::Whole, host)
        })
    }

    /// Runs a sharded `FT.SEARCH` with a large offset by ranking the keys first, and then loading
    /// only the requested page. Returns `None` for any other request, or if a document of the page
    /// has stopped matching or changed its sort key in between.
    fn find_distant_page(
        &self,
        server: &Arc<Server>,
        (words, request): (Args<'_>, &ParsedSearch),
        host: &dyn SearchHost,
    ) -> Result<Option<SearchResults>, CommandError> {
        let SearchKind::Search(listing) = &request.kind else { return Ok(None) };
        let has_content = request.shows_all_fields || !request.outputs.is_empty();
        if listing.window.start < LARGE_OFFSET || !has_content || request.query.nearest.is_some() {
            return Ok(None);
        }
        let gather = |suffix: &[&[u8]]| {
            self.gather_parts(server, IndexOperation::Search, (words, request), suffix, host)
        };
        let Some(parts) = gather(&[b"NOCONTENT".as_slice()])? else { return Ok(None) };
        let mut found = merge_parts(request, parts, host)?;
        if found.rows.is_empty() {
            return Ok(Some(found));
        }
        let count = found.rows.len().to_string();
        let mut suffix = vec![b"INKEYS".as_slice(), count.as_bytes()];
        suffix.extend(found.rows.iter().map(|row| row.key.as_slice()));
        let rows = gather(&suffix)?.into_iter().flatten().flat_map(|part| part.rows);
        let mut loaded: BTreeMap<_, _> = rows.map(|row| (row.key.clone(), row)).collect();
        for row in &mut found.rows {
            match loaded.remove(&row.key) {
                Some(full) if full.rank.sort_key == row.rank.sort_key => row.fields = full.fields,
                _ => return Ok(None),
            }
        }
        Ok(Some(found))
    }

    /// Sends a search or aggregation to all shards with `suffix` appended to its arguments, and
    /// returns their partial results, or `None` if the cluster is not sharded.
    pub fn gather_parts(
        &self,
        server: &Arc<Server>,
        operation: IndexOperation,
        (words, request): (Args<'_>, &ParsedSearch),
        suffix: &[&[u8]],
        host: &dyn SearchHost,
    ) -> Result<Option<Vec<SearchResults>>, CommandError> {
        if !server.data.is_sharded() {
            return Ok(None);
        }
        let options =
            request.forwarded_options().map(|(name, number)| [name.to_owned(), number.to_string()]);
        let options = options.as_flattened().iter().map(String::as_bytes);
        let words =
            OwnedRequest::from_arguments(words.iter().chain(options).chain(suffix.iter().copied()));
        let synonyms = request.schema.synonyms.pairs_of(&request.query.synonym_groups);
        let index = self.definition.to_entry_with(synonyms);
        let Some(replies) = run_on_all_shards(server, index, operation, words.args(), host)? else {
            return Ok(None);
        };
        let parts: Option<Vec<_>> = replies.into_iter().map(SearchResults::decode).collect();
        parts.map(Some).ok_or(MALFORMED)
    }

    /// Returns the tag values for `FT.TAGVALS`, or the index's keys for any other command.
    pub fn list_tags_or_keys(
        &self,
        server: &Arc<Server>,
        running: &RunningSearch<'_>,
    ) -> Result<Vec<Vec<u8>>, CommandError> {
        let words = self.words.args();
        let Some(replies) = query_all_shards(server, self, words, &running.post_processing_host())?
        else {
            return self.list_local_tags_or_keys(server, running, words, SlotCoverage::Whole);
        };
        let names = replies.iter().flat_map(Value::elements).filter_map(Value::bytes);
        Ok(names.collect::<BTreeSet<_>>().into_iter().map(Vec::from).collect())
    }

    pub fn list_local_tags_or_keys(
        &self,
        server: &Server,
        running: &RunningSearch<'_>,
        words: Args<'_>,
        part: SlotCoverage<'_>,
    ) -> Result<Vec<Vec<u8>>, CommandError> {
        let Some(field) = words.get(2).filter(|_| self.operation == IndexOperation::TagValues)
        else {
            return running.document_keys(&server.search, &self.definition, part);
        };
        running.declare_query(self.definition.schema.find_field(field).map_or(0, |it| it + 1));
        running.with_index(&server.search, &self.definition, |index, host| {
            index.distinct_tags(field, part, host)
        })
    }
}

/// Merges the partial results of all shards, and converts a panic into an error.
pub(super) fn merge_parts(
    request: &ParsedSearch,
    parts: Vec<SearchResults>,
    host: &dyn SearchHost,
) -> Result<SearchResults, CommandError> {
    contain_panic("merge of results", || request.merge_results(parts, host))?.map_err(command_error)
}

/// A permit that allows a search to send requests to other shard leaders. It is valid as long as
/// the search is running.
pub(crate) struct SearchPermit<'h>(pub &'h dyn SearchHost);

impl WritePermit for SearchPermit<'_> {
    fn check(&self) -> Result<(), String> {
        self.0.check().map_err(|error| error.to_string())
    }

    fn has_ended(&self) -> bool {
        self.0.check().is_err()
    }
}

/// Sends a search to the shard leaders and returns replies that cover each slot exactly once, or
/// `None` if the cluster is not sharded.
///
/// # Errors
/// Fails if any shard does not answer, because partial results would look complete.
pub(crate) fn query_all_shards(
    server: &Arc<Server>,
    search: &SearchRequest,
    words: Args<'_>,
    host: &dyn SearchHost,
) -> Result<Option<Vec<Value>>, CommandError> {
    let index = search.definition.to_entry_with(Vec::new());
    run_on_all_shards(server, index, search.operation, words, host)
}

/// Like [`query_all_shards`], for an operation that may be only one stage of the search.
fn run_on_all_shards(
    server: &Arc<Server>,
    index: catalog::IndexEntry,
    operation: IndexOperation,
    words: Args<'_>,
    host: &dyn SearchHost,
) -> Result<Option<Vec<Value>>, CommandError> {
    let Some(leaders) = ShardLeaders::for_server(server, SearchPermit(host)) else {
        return Ok(None);
    };
    let entry = catalog::encode(&[catalog::CatalogEntry::Index(index)]);
    let start = cmd("FT._PART").arg(entry).number_arg(words.len() as u64);
    let command = words.iter().skip(1).fold(start.arg(operation.encode()), Command::arg);
    let deadline = clock::monotonic_now() + LEADER_TIMEOUT;
    loop {
        let replies = leaders.query_each_leader_once(&command, Database::FIRST);
        host.check().map_err(command_error)?;
        let replies = replies.map_err(|why| CommandError::new(format!("CLUSTERDOWN {why}")))?;
        let failure = replies.iter().find(|reply| matches!(reply, Value::Error(_)));
        let Some(Value::Error(error)) = failure else { return Ok(Some(replies)) };
        let is_passing = matches!(error.kind(), ErrorKind::TryAgain | ErrorKind::ClusterDown);
        if !is_passing || clock::monotonic_now() > deadline {
            return Err(error_of_shard(error));
        }
        std::thread::sleep(RETRY_DELAY);
    }
}

/// Converts the error reply of another node into the error that a local search would have returned.
fn error_of_shard(error: &ErrorReply) -> CommandError {
    let text = error.to_string();
    match error.kind() {
        ErrorKind::OutOfMemory => CommandError::SearchMemory(text.into()),
        _ if error.reason() == ErrorReason::SearchTimeout => {
            CommandError::SearchTimeout(text.into())
        }
        _ => CommandError::new(text),
    }
}
