//! Captures the connection state that a search needs, in particular the writes that it must see.

use std::sync::Arc;

use aryavarth::WriteEffect;
use aryavarth_base::clock;
use aryavarth_indexer::{IndexDefinition, SearchCall, UncommittedWrites};
use aryavarth_keyspace::RequestOrigin;
use aryavarth_keyspace::error::{CommandError, CommandResult, NO_MEMORY};
use aryavarth_keyspace::handles::access::ReadSource;
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_keyspace::handles::copies::ITEM_MEMORY_OVERHEAD;
use aryavarth_topology::ELEMENTS;

use crate::run::ServerContext;

const IN_SHARDED_TRANSACTION: CommandError = CommandError::limit(
    "ERR a search reads all shards, and a transaction or a script only one: send it by itself",
);

/// Builds the context for a search, ensuring that the search sees the same writes as an ordinary
/// read would.
pub(crate) fn prepare_search_call(
    cx: &mut ServerContext<'_, '_>,
    definition: &IndexDefinition,
) -> Result<SearchCall, CommandError> {
    let data = &*cx.server().data;
    let queue_id = cx.call.queue_id;
    let began = clock::monotonic_now();
    let server = Arc::clone(cx.server());
    let holds_keys = cx.mode == CommandMode::Transaction;
    // For a search inside a transaction or script, measure from `read_at`, which is when that
    // transaction or script started.
    let delays_since = if holds_keys { cx.turn.read_at } else { began };
    // A search on behalf of another node is always treated as blocking other clients, because it
    // occupies one of the few general-purpose job threads.
    let always_delays = holds_keys || cx.session.request_origin() == RequestOrigin::Node;
    let access = &cx.turn.access;
    let is_replicated = data.cluster().is_some() && !data.is_sharded();
    let mut call = SearchCall {
        client: Arc::clone(cx.session.caller_context().flags),
        sender: cx.session.request_origin(),
        clock: access.clock(),
        earlier: Vec::new(),
        uncommitted: UncommittedWrites::default(),
        shard: (is_replicated && !access.holds_apply_lock()).then_some(queue_id),
        is_loading: match (cx.session.request_origin(), access.read_source()) {
            (RequestOrigin::Server, _) => None,
            // A dataset replacement does not wait for searches that come from another node or read
            // from a follower. These searches must therefore check for themselves whether the data
            // is incomplete.
            (RequestOrigin::Node, _) | (_, ReadSource::Follower) => {
                Some(cx.server().loading.active_flag())
            }
            _ => Some(cx.server().loading.client_rejection_flag()),
        },
        began,
        delays_others: Box::new(move || always_delays || server.jobs.has_waiting_searches()),
        delays_since,
    };
    let sees_uncommitted = cx.data_context().sees_uncommitted_writes();
    match cx.mode {
        CommandMode::Transaction if data.is_sharded() => return Err(IN_SHARDED_TRANSACTION),
        _ if !sees_uncommitted => {}
        CommandMode::Single => call.earlier = cx.data_context().propose_open_batches(),
        CommandMode::Transaction => copy_uncommitted(&mut call, cx, definition)?,
    }
    Ok(call)
}

fn copy_uncommitted(
    call: &mut SearchCall,
    cx: &mut ServerContext<'_, '_>,
    definition: &IndexDefinition,
) -> CommandResult {
    let mut charge = cx.server().data.new_memory_charge(call.sender);
    let schema = &definition.schema;
    let mut has_room = true;
    cx.lock_write_queue().for_each_uncommitted_write(|write| {
        if write.keyspace == ELEMENTS.number || schema.covers_key(write.key) {
            let length =
                if let WriteEffect::Set { value, .. } = write.effect { value.len() } else { 0 };
            has_room =
                has_room && charge.try_charge(write.key.len() + length + ITEM_MEMORY_OVERHEAD);
            has_room.then(|| call.uncommitted.add(write));
        }
    });
    if let Some(newest) = cx.lock_write_queue().newest_uncommitted_batch() {
        cx.call.add_commit_dependency(newest);
    }
    if has_room { Ok(()) } else { Err(NO_MEMORY) }
}
