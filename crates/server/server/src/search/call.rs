//! Captures the connection state that a search needs, in particular the writes that it must see.

use std::sync::Arc;

use aryavarth::Effect;
use aryavarth_base::clock;
use aryavarth_indexer::{Call, Definition, Uncommitted};
use aryavarth_keyspace::Sender;
use aryavarth_keyspace::error::{CommandError, CommandResult, NO_MEMORY};
use aryavarth_keyspace::handles::access::Source;
use aryavarth_keyspace::handles::context::Mode;
use aryavarth_keyspace::handles::copies::OVERHEAD;
use aryavarth_topology::ELEMENTS;

use crate::run::ServerContext;

const IN_SHARDED_TRANSACTION: CommandError = CommandError::limit(
    "ERR a search reads all shards, and a transaction or a script only one: send it by itself",
);

/// Builds the context in which a search sees the same writes as an ordinary read would.
pub(crate) fn call_of(
    cx: &mut ServerContext<'_, '_>,
    definition: &Definition,
) -> Result<Call, CommandError> {
    let data = &*cx.server().data;
    let queue_id = cx.call.queue_id;
    let began = clock::monotonic();
    let server = Arc::clone(cx.server());
    let holds_keys = cx.mode == Mode::Transaction;
    // A transaction or script runs in its own turn, so `read_at` is its start.
    let delays_since = if holds_keys { cx.turn.read_at } else { began };
    // A partial search for another node always counts as delaying others, because it occupies one
    // of the few general job threads.
    let always_delays = holds_keys || cx.session.sender() == Sender::Node;
    let access = &cx.turn.access;
    let is_replicated = data.cluster().is_some() && !data.is_sharded();
    let mut call = Call {
        client: Arc::clone(cx.session.caller().flags),
        sender: cx.session.sender(),
        clock: access.clock(),
        earlier: Vec::new(),
        uncommitted: Uncommitted::default(),
        shard: (is_replicated && !access.holds_records_lock()).then_some(queue_id),
        is_loading: match (cx.session.sender(), access.source()) {
            (Sender::Server, _) => None,
            // A dataset replacement does not wait for these searches, so they must check for
            // incomplete data themselves.
            (Sender::Node, _) | (_, Source::Follower) => Some(cx.server().loading.flag()),
            _ => Some(cx.server().loading.refusal_flag()),
        },
        began,
        delays_others: Box::new(move || always_delays || server.jobs.has_waiting_searches()),
        delays_since,
    };
    let sees_uncommitted = cx.data().sees_uncommitted();
    match cx.mode {
        Mode::Transaction if data.is_sharded() => return Err(IN_SHARDED_TRANSACTION),
        _ if !sees_uncommitted => {}
        Mode::Single => call.earlier = cx.data().propose_gathered(),
        Mode::Transaction => copy_uncommitted(&mut call, cx, definition)?,
    }
    Ok(call)
}

fn copy_uncommitted(
    call: &mut Call,
    cx: &mut ServerContext<'_, '_>,
    definition: &Definition,
) -> CommandResult {
    let mut charge = cx.server().data.charge(call.sender);
    let schema = &definition.schema;
    let mut has_room = true;
    cx.queue().each_uncommitted(|write| {
        if write.keyspace == ELEMENTS.number || schema.covers(write.key) {
            let length = if let Effect::Set { value, .. } = write.effect { value.len() } else { 0 };
            has_room = has_room && charge.take(write.key.len() + length + OVERHEAD);
            has_room.then(|| call.uncommitted.add(write));
        }
    });
    if let Some(newest) = cx.queue().newest_uncommitted() {
        cx.call.depend_on(newest);
    }
    if has_room { Ok(()) } else { Err(NO_MEMORY) }
}
