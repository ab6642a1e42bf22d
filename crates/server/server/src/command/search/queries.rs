//! Commands that query search indexes. Each runs on a background thread and, in a sharded cluster,
//! queries all shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use aryavarth_acl::spec::CommandProperties;
use aryavarth_base::containment::contain_panic;
use aryavarth_indexer::{CursorState, IndexDefinition, command_error, run_as_shard_leader};
use aryavarth_keyspace::RequestOrigin;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_query::{
    SearchDefaults, SearchKind, SearchResults, SlotCoverage, write_field_list, write_rows,
    write_search_results, write_timeout_reply,
};
use aryavarth_resp::{Args, OwnedRequest, Reply, Value};
use aryavarth_search_index::{DocumentCounts, IndexInfo};
use aryavarth_settings::SearchTimeoutPolicy;
use aryavarth_types::catalog;
use aryavarth_types::integer::parse_i64;

use super::{IfMissing, find};
use crate::command::Command;
use crate::run::{ServerContext, ServerHandler};
use crate::search::cursor::CursorReader;
use crate::search::request::{
    IndexOperation, MALFORMED, SearchRequest, offload_search, query_all_shards, search_defaults,
};
use crate::server::Server;

const MATCHES: &str = "O(N) for N documents that match";

pub(crate) const COMMANDS: &[Command] = &[
    reading("ft.search", search, -3).docs(
        "Finds documents by text, tags, numbers, places and vectors",
        "8.0.0",
        MATCHES,
    ),
    reading("ft.aggregate", aggregate, -3).docs(
        "Groups, sorts and transforms the documents of a query",
        "8.0.0",
        MATCHES,
    ),
    reading("ft.cursor", cursor, -4).docs(
        "READ returns the next rows of an aggregation; DEL ends it",
        "8.0.0",
        "O(N) for N rows",
    ),
    reading("ft.info", info, 2).docs("Describes an index, once it has all keys", "8.0.0", "O(1)"),
    reading("ft.tagvals", tags, 3).docs(
        "Lists the distinct tags of a field",
        "8.0.0",
        "O(N) for N tags",
    ),
    reading("ft.get", get, 3)
        .docs("Returns the fields of an indexed key", "8.0.0", "O(N) for N fields")
        .deprecated("8.0.0", "`HGETALL`"),
    reading("ft.mget", mget, -3)
        .docs("Returns the fields of indexed keys", "8.0.0", "O(N) for N keys")
        .deprecated("8.0.0", "`HGETALL`"),
    // `FT._PART` runs the local part of a distributed search. It is left out of the `search`
    // category so that it uses a different thread pool. Otherwise, it could compete for a thread
    // with the search that is waiting for its result.
    Command::new("ft._part", part)
        .property(CommandProperties::SENT_BY_NODES)
        .arity(-5)
        .flags("readonly noscript no_multi")
        .categories("dangerous")
        .docs("For nodes of a cluster: answers a search for some shards", "8.0.0", MATCHES),
];

pub(super) const fn reading(name: &'static str, run: ServerHandler, arity: i32) -> Command {
    Command::new(name, run).arity(arity).flags("readonly").keyspace_wide()
}

/// `FT.SEARCH index query [option …]`
fn search(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    query(cx, IndexOperation::Search, args, reply)
}

/// `FT.AGGREGATE index query [step …]`
fn aggregate(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    query(cx, IndexOperation::Aggregate, args, reply)
}

fn query(
    cx: &mut ServerContext<'_, '_>,
    operation: IndexOperation,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let definition = find(cx, &args[1], IfMissing::NoSuchIndex)?;
    let owner = cx.session.current_login().clone();
    offload_search(cx, operation, (definition, args), reply, |search, server, reply| {
        let words = search.words.args();
        let defaults = search_defaults(server);
        let (request, running) = search.parse(words, server, defaults)?;
        let outcome = if let Some(options) = request.cursor() {
            let reader = CursorReader { server, search, words, request: &request };
            reader.open(&running).and_then(|mut rows| {
                let page = reader.next_page(&mut rows, options.count, &running)?;
                let rest = CursorState { words: search.words.clone(), defaults, rows };
                let cursor = (&*search.definition, options);
                server.search.cursors.open(&server.data, cursor, owner, (page, rest), reply)
            })
        } else {
            search.find_matches(server, (words, &request), &running).and_then(|found| {
                let written = contain_panic("results", || match &request.kind {
                    SearchKind::Search(listing) => write_search_results(listing, &found, reply),
                    SearchKind::Aggregate(_) => write_rows(found.total, &found.rows, reply),
                });
                written.map_err(CommandError::from)
            })
        };
        match outcome {
            Err(CommandError::SearchTimeout(_))
                if server.config.snapshot().search_on_timeout == SearchTimeoutPolicy::Return =>
            {
                write_timeout_reply(&request, reply);
                Ok(())
            }
            outcome => outcome,
        }
    })
}

/// `FT.CURSOR READ index cursor [COUNT count]`, `FT.CURSOR DEL index cursor`
fn cursor(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let index = find(cx, &args[2], IfMissing::NoSuchIndex)?;
    let id = parse_i64(&args[3]).ok_or(CommandError::text("Bad cursor ID"))? as u64;
    let reader = cx.session.current_login().clone();
    if args.matches_keyword(1, "DEL") && args.len() == 4 {
        let name = (index.access_scope_hash(), id);
        return cx.offload_and_reply_ok(reply, move |server| {
            server.search.cursors.remove(name, &reader)
        });
    }
    let count = match args.len() {
        4 if args.matches_keyword(1, "READ") => None,
        6 if args.matches_keyword(1, "READ") && args.matches_keyword(4, "COUNT") => {
            let count = parse_i64(&args[5]).and_then(|count| usize::try_from(count).ok());
            Some(count.ok_or(CommandError::NotAnInteger)?).filter(|count| *count > 0)
        }
        _ => return Err(CommandError::Syntax),
    };
    let operation = IndexOperation::Aggregate;
    offload_search(cx, operation, (index, args), reply, move |search, server, reply| {
        let cursor = (&*search.definition, id);
        server.search.cursors.read_next_page(cursor, &reader, count, reply, |state, count| {
            let words = state.words.args();
            let (request, running) = search.parse(words, server, state.defaults)?;
            let pages = CursorReader { server, search, words, request: &request };
            pages.next_page(&mut state.rows, count, &running)
        })
    })
}

/// `FT.INFO index`
fn info(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let definition = find(cx, &args[1], IfMissing::NotFound)?;
    offload_search(cx, IndexOperation::Info, (definition, args), reply, |search, server, reply| {
        let IndexDefinition { name, schema, .. } = &*search.definition;
        match describe(search, server, reply) {
            // Reply with a description even if the index has run out of memory on some node,
            // because that is when an operator most needs the information.
            Err(CommandError::SearchMemory(reason)) => {
                IndexInfo::for_empty_index(name, schema, &reason, reply.protocol()).write(reply);
                Ok(())
            }
            outcome => outcome,
        }
    })
}

fn describe(search: &SearchRequest, server: &Arc<Server>, reply: &mut Reply<'_>) -> CommandResult {
    let SearchRequest { definition, words, .. } = search;
    let running = search.begin(server)?;
    let parts = query_all_shards(server, search, words.args(), &running.post_processing_host())?;
    let total = parts.map(|parts| sum_counts(&parts).ok_or(MALFORMED)).transpose()?;
    let info = running.describe_index(&server.search, definition, |index, local_percent| {
        let (counts, percent) = match total {
            Some(total) => total,
            None => (index.document_counts(SlotCoverage::Whole)?, local_percent),
        };
        let IndexDefinition { name, schema, .. } = &**definition;
        Ok(IndexInfo::for_index(name, schema, index, counts, percent, reply.protocol()))
    })?;
    info.write(reply);
    Ok(())
}

/// Returns the total document counts of all shards, and the lowest progress of their builds as a
/// percentage. A node reports its progress only during an unfinished `FT.ALTER`.
fn sum_counts(parts: &[Value]) -> Option<(DocumentCounts, usize)> {
    let mut counts = DocumentCounts::default();
    let mut lowest = 100_usize;
    for part in parts {
        let [Value::Integer(indexed), Value::Integer(failed), progress @ ..] = part.elements()
        else {
            return None;
        };
        counts.indexed += *indexed as u64;
        counts.failed += *failed as u64;
        if let [Value::Integer(percent)] = progress {
            lowest = lowest.min(*percent as usize);
        }
    }
    Some((counts, lowest))
}

/// `FT.TAGVALS index field`
fn tags(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let definition = find(cx, &args[1], IfMissing::NoSuchIndex)?;
    offload_search(
        cx,
        IndexOperation::TagValues,
        (definition, args),
        reply,
        |search, server, reply| {
            let running = search.begin(server)?;
            let tags = search.list_tags_or_keys(server, &running)?;
            reply.set_header(tags.len());
            tags.iter().for_each(|tag| reply.bulk(tag));
            Ok(())
        },
    )
}

/// `FT.GET index key`
fn get(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let definition = find(cx, &args[1], IfMissing::Text("Unknown Index name"))?;
    reply_with_documents(cx, definition, args, reply, |_, _| {})
}

/// `FT.MGET index key …`
fn mget(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let definition = find(cx, &args[1], IfMissing::NoSuchIndex)?;
    reply_with_documents(cx, definition, args, reply, |reply, count| reply.array_header(count))
}

/// Replies with the fields of each key in `args`, or null for a key that is not indexed. `header`
/// starts the reply, given the number of keys.
fn reply_with_documents(
    cx: &mut ServerContext<'_, '_>,
    definition: Arc<IndexDefinition>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    header: fn(&mut Reply<'_>, usize),
) -> CommandResult {
    offload_search(
        cx,
        IndexOperation::Search,
        (definition, args),
        reply,
        move |search, server, reply| {
            let keys = search.words.args().starting_at(2);
            let count = keys.len().to_string();
            let start =
                ["FT.SEARCH", "", "*", "LIMIT", "0", &count, "INKEYS", &count].map(str::as_bytes);
            let words = OwnedRequest::from_arguments(start.into_iter().chain(keys.iter()));
            let defaults =
                SearchDefaults { max_search_results: usize::MAX, ..search_defaults(server) };
            let (request, running) = search.parse(words.args(), server, defaults)?;
            let mut rows = search.find_matches(server, (words.args(), &request), &running)?.rows;
            rows.sort_by(|one, other| one.key.cmp(&other.key));
            header(reply, keys.len());
            for key in keys.iter() {
                match rows.binary_search_by(|row| row.key.as_slice().cmp(key)) {
                    Ok(place) => write_field_list(&rows[place], reply),
                    Err(_) => reply.null(),
                }
            }
            Ok(())
        },
    )
}

/// `FT._PART definition count argument … shard …`: runs another node's search on the listed shards.
fn part(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if cx.session.request_origin() != RequestOrigin::Node {
        return Err(CommandError::text("ERR only the nodes of a cluster send FT._PART"));
    }
    let count = parse_i64(&args[2]).and_then(|count| usize::try_from(count).ok());
    let count = count.filter(|count| (2..args.len() - 3).contains(count)).ok_or(MALFORMED)?;
    let entries = catalog::decode(&args[1]).map_err(|_| MALFORMED)?;
    let [catalog::CatalogEntry::Index(entry)] = &entries[..] else { return Err(MALFORMED) };
    let definition = Arc::new(IndexDefinition::from_entry(entry).map_err(command_error)?);
    let operation = IndexOperation::decode(&args[3]).ok_or(MALFORMED)?;
    offload_search(
        cx,
        operation,
        (definition, args.starting_at(3)),
        reply,
        move |search, server, reply| {
            let (words, shards) = search.words.args().split_at(count);
            let indexer = &server.search;
            let definition = &search.definition;
            run_as_shard_leader(&server.data, shards, |part, queues| {
                if operation == IndexOperation::Search || operation.is_aggregation() {
                    let (words, keys) = match operation {
                        IndexOperation::Load => split_off_keys(words).ok_or(MALFORMED)?,
                        _ => (words, Vec::new()),
                    };
                    // Local defaults do not apply, because the requesting node passes its own
                    // settings in the arguments.
                    let (request, running) =
                        search.parse(words, server, SearchDefaults::UNLIMITED)?;
                    let request = match operation {
                        IndexOperation::Select => request.selection().ok_or(MALFORMED)?,
                        _ => &request,
                    };
                    let found = running.with_shards(queues).with_index(
                        indexer,
                        definition,
                        |it, host| match operation {
                            IndexOperation::Load => {
                                let rows = it.load_rows(request, &keys, part, host)?;
                                Ok(SearchResults { total: rows.len() as u64, rows })
                            }
                            _ => it.search(request, part, host),
                        },
                    )?;
                    found.encode(reply);
                    return Ok(());
                }
                let running = search.begin(server)?.with_shards(queues);
                if operation == IndexOperation::Info {
                    let (counts, percent) =
                        running.describe_index(indexer, definition, |index, percent| {
                            Ok((index.document_counts(part)?, percent))
                        })?;
                    let progress = (percent < 100).then_some(percent as u64);
                    reply.array_header(2 + usize::from(progress.is_some()));
                    [counts.indexed, counts.failed]
                        .into_iter()
                        .chain(progress)
                        .for_each(|it| reply.integer(it as i64));
                } else if operation == IndexOperation::SpellCheck {
                    let check = search.parse_spell_check(
                        words,
                        server,
                        &BTreeMap::new(),
                        |_| Ok(()),
                        &running,
                    )?;
                    let counts = running.with_index(indexer, definition, |index, host| {
                        index.count_spellings(&check, part, host)
                    })?;
                    counts.encode(reply);
                } else {
                    reply.bulk_array(
                        search.list_local_tags_or_keys(server, &running, words, part)?.iter(),
                    );
                }
                Ok(())
            })
        },
    )
}

/// Splits the arguments of [`IndexOperation::Load`] into the aggregation and the keys.
fn split_off_keys(words: Args<'_>) -> Option<(Args<'_>, Vec<&[u8]>)> {
    let last = words.len().checked_sub(1)?;
    let count = usize::try_from(parse_i64(&words[last])?).ok()?;
    let (aggregation, keys) = words.split_at(last.checked_sub(count).filter(|it| *it >= 2)?);
    Some((aggregation, keys.iter().take(count).collect()))
}
