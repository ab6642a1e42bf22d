//! Implements `WATCH` for keys whose shard is led by another node. Between forwarded calls, the
//! leader keeps ("parks") the watch and identifies it by a ticket.
//!
//! ```text
//!  WATCH                          the leader watches the keys and returns a ticket
//!  WATCH + ticket                 the leader adds the keys to the watch and returns a new ticket
//!  MULTI … EXEC + ticket          the leader runs the transaction unless a watched key changed
//!  UNWATCH, DISCARD, disconnect   the leader discards the watch
//! ```
//!
//! # Invariants
//! - The leader issues each ticket and accepts it only once, so a duplicate or delayed call cannot
//!   replace a watch with a newer one.
//! - A transaction does not run if its parked watch is missing. `EXEC` then replies as if a key had
//!   changed.

mod parked;

use std::sync::Arc;

use aryavarth_connections::session::watched_keys::{RemoteWatch, RemoteWatchId};
use aryavarth_node::tasks;
use aryavarth_resp::Reply;
use aryavarth_topology::{Database, NodeId, ShardId};

pub(crate) use self::parked::{SavedWatch, SavedWatches};
use super::client::{ANSWER_TIMEOUT, forward};
use super::requests::{CallPrecondition, ForwardedRequests, RetrySafety, encode};
use crate::server::Server;

/// The reply to a forwarded call that refers to `WATCH` state which this node does not have.
pub(crate) const WATCH_LOST_REPLY: &[u8] = b"-WATCHLOST\r\n";
pub(super) const OK: &[u8] = b"+OK\r\n";

/// The state of a client's existing watch when it sends another `WATCH`.
pub(crate) enum ExistingWatchState {
    Nothing,
    Parked(RemoteWatchId),
    /// The client sent `WATCH` earlier, but the leader is not tracking those keys.
    Lost,
}

/// Forwards `WATCH` to the leader, and stores the ID of the resulting watch in `remote`.
pub(crate) async fn forward_watch(
    server: Arc<Server>,
    shard: ShardId,
    mut forwarded: ForwardedRequests,
    (earlier, remote): (ExistingWatchState, RemoteWatch),
) -> Vec<u8> {
    let earlier = match earlier {
        ExistingWatchState::Nothing => None,
        ExistingWatchState::Parked(ticket) => Some(ticket),
        ExistingWatchState::Lost => return OK.to_vec(),
    };
    forwarded.harm = RetrySafety::None;
    let forwarded =
        forwarded.with_precondition(CallPrecondition::Watches(earlier.map(|ticket| ticket.number)));
    let reply = forward(Arc::clone(&server), shard, forwarded).await;
    if let Some(ticket) = parse_ticket(&reply) {
        remote.set(ticket);
        return OK.to_vec();
    }
    earlier.into_iter().for_each(|ticket| release_remote_watch(&server, ticket));
    if reply == WATCH_LOST_REPLY { OK.to_vec() } else { reply }
}

/// Forwards the transaction of a client that watches keys.
pub(crate) async fn forward_watched_transaction(
    server: Arc<Server>,
    shard: ShardId,
    forwarded: ForwardedRequests,
    ticket: Option<RemoteWatchId>,
) -> Vec<u8> {
    let mut discarded = Vec::new();
    Reply::new(&mut discarded, forwarded.protocol).null_array();
    let Some(ticket) = ticket else { return discarded };
    let forwarded = forwarded.with_precondition(CallPrecondition::Unchanged(ticket.number));
    let reply = forward(Arc::clone(&server), shard, forwarded).await;
    if reply.starts_with(b"-") {
        release_remote_watch(&server, ticket);
    }
    if reply == WATCH_LOST_REPLY { discarded } else { reply }
}

/// Tells another node to discard the `WATCH` state identified by `watch_id`. This is done by
/// forwarding an empty list of requests to that node.
pub(crate) fn release_remote_watch(server: &Server, watch_id: RemoteWatchId) {
    let Some(cluster) = server.cluster.as_deref() else { return };
    let Some(member) = cluster.member().cloned() else { return };
    if watch_id.node == member.id() {
        return drop(server.parked_watches.take(watch_id.number));
    }
    let empty = ForwardedRequests::from_node(Database::FIRST, RetrySafety::None, Vec::new());
    let body = encode(&empty.with_precondition(CallPrecondition::Unchanged(watch_id.number)));
    tasks::spawn_on(&cluster.runtime, async move {
        // If the release fails, the watch eventually expires on its own.
        let _ = member.forward_to(watch_id.node, body.into(), ANSWER_TIMEOUT).await;
    });
}

/// Encodes the reply to a successful forwarded `WATCH`. It contains `watch_id`, with which the
/// forwarding node can later refer to the watch.
pub(super) fn encode_watch_reply(watch_id: RemoteWatchId) -> Vec<u8> {
    format!("+{} {}\r\n", watch_id.node.0, watch_id.number).into_bytes()
}

fn parse_ticket(reply: &[u8]) -> Option<RemoteWatchId> {
    let line = str::from_utf8(reply).ok()?.strip_prefix('+')?.trim_end();
    let (node, number) = line.split_once(' ')?;
    Some(RemoteWatchId { node: NodeId(node.parse().ok()?), number: number.parse().ok()? })
}
