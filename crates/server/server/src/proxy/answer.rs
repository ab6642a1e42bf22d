//! Runs the requests that another node has forwarded.

use std::sync::Arc;

use aryavarth_connections::clients::{ConnectionOrigin, UnblockReply};
use aryavarth_connections::net::handle::PeerSessionState;
use aryavarth_connections::net::{PeerReplies, PeerRequests, WorkerHandle, WorkerMessage};
use aryavarth_connections::session::Session;
use aryavarth_connections::session::watched_keys::RemoteWatchId;
use aryavarth_node::encode_retry_response;
use aryavarth_topology::NodeId;
use bytes::Bytes;
use tokio::sync::oneshot;

use super::keyspace::shards::verify_leadership;
use super::peer_replies;
use super::requests::{CallPrecondition, ReceivedRequests, UNBLOCK_MESSAGE, decode};
use super::watch::{self, SavedWatch, SavedWatches};
use crate::server::Server;

/// Takes requests that another node has forwarded, and executes them on the least busy worker.
/// Returns an empty response if execution was interrupted.
pub(crate) async fn answer_peer_requests(server: &Arc<Server>, from: NodeId, body: &[u8]) -> Bytes {
    if body == UNBLOCK_MESSAGE {
        for client in server.clients.all() {
            if matches!(*client.origin(), ConnectionOrigin::Node(node) if node == from) {
                server.workers.unblock_client(&client, UnblockReply::Stopping);
            }
        }
        return Bytes::new();
    }
    let Some(received) = decode(body) else { return Bytes::new() };
    let ReceivedRequests { protocol, database, user, condition, requests } = received;
    let selected = if user.is_none() { database.unstaged() } else { database };
    if server.data.databases().find(i64::from(selected.0)).is_none() {
        return Bytes::from_static(
            b"-ERR DB index is out of range: give all nodes the same setting `databases`\r\n",
        );
    }
    let login = match user {
        None => None,
        Some(user) => match server.acl.login_preauthenticated(user) {
            Some(login) => Some(login),
            None => return unknown_user(user),
        },
    };
    let run = |state| {
        let (requests, replies) = PeerRequests::new(requests.to_vec());
        // If no worker is available, `requests` is dropped, which tells the receiver of the replies
        // that the requests were never read.
        if let Some(worker) = WorkerHandle::least_busy(server.workers.all()) {
            worker.send(WorkerMessage::PeerRequests {
                requests,
                from,
                login,
                protocol,
                database,
                state,
            });
        }
        replies
    };
    let response = run_under(server, condition, run).await;
    peer_replies::track_memory(server.data.client_memory(), response.unwrap_or_default())
}

/// Runs forwarded requests if their precondition holds. Returns `None` if they were interrupted.
async fn run_under(
    server: &Server,
    condition: Option<CallPrecondition>,
    run: impl FnOnce(PeerSessionState) -> oneshot::Receiver<PeerReplies>,
) -> Option<Bytes> {
    let plain = PeerSessionState::default();
    let replies = match condition {
        None => run(plain).await.ok()?,
        Some(CallPrecondition::Unchanged(number)) => {
            run(PeerSessionState { resumed_watch: Some(number), ..plain }).await.ok()?
        }
        Some(CallPrecondition::Watches(resumed_watch)) => {
            let node = server.cluster.as_deref()?.member()?.id();
            let number = server.parked_watches.next_watch_id();
            let replies = run(PeerSessionState { resumed_watch, parking: Some(number), ..plain })
                .await
                .ok()?;
            if replies.bytes == watch::OK {
                return Some(watch::encode_watch_reply(RemoteWatchId { node, number }).into());
            }
            drop(server.parked_watches.take(number));
            replies
        }
        Some(CallPrecondition::Leads(shards)) => {
            let cluster = server.cluster.as_deref()?;
            let not_led =
                || Some(encode_retry_response("this node does not lead all these shards"));
            let Some((scope, terms)) = verify_leadership(cluster, &shards) else {
                return not_led();
            };
            let replies =
                run(PeerSessionState { scope: Some(Box::new(scope)), ..plain }).await.ok()?;
            if verify_leadership(cluster, &shards).is_none_or(|(_, now)| now != terms) {
                return not_led();
            }
            replies
        }
    };
    Some(response(replies))
}

/// The state of a call that another node has forwarded to this one. It includes any `WATCH` state
/// that an earlier call saved for it.
pub(crate) struct IncomingPeerCall {
    state: PeerSessionState,
    watch: Option<SavedWatch>,
}

impl IncomingPeerCall {
    /// Accepts a forwarded call, and takes over the `WATCH` state that an earlier call saved for
    /// it. Returns `None` if that state has been lost.
    pub fn accept(
        saved_watches: &SavedWatches,
        state: PeerSessionState,
    ) -> Option<IncomingPeerCall> {
        let watch = match state.resumed_watch {
            Some(number) => Some(saved_watches.take(number)?),
            None => None,
        };
        Some(IncomingPeerCall { state, watch })
    }

    pub fn configure_session(self, session: &mut Session) {
        if let Some(scope) = self.state.scope {
            session.client().flags().restrict_scope(*scope);
        }
        if let Some(watch) = self.watch {
            watch.resume(session);
        }
        if let Some(number) = self.state.parking {
            session.save_watch_on_close(number);
        }
    }
}

/// Builds the response for the node that forwarded the requests.
fn response(PeerReplies { bytes, may_retry }: PeerReplies) -> Bytes {
    match may_retry {
        true => encode_retry_response(&String::from_utf8_lossy(&bytes)),
        false => bytes.into(),
    }
}

fn unknown_user(user: &[u8]) -> Bytes {
    let user = user.escape_ascii();
    let error = format!(
        "-NOPERM The node that leads the key's shard has no user '{user}': give all nodes the same users\r\n"
    );
    Bytes::from(error)
}

#[cfg(test)]
mod tests {

    use aryavarth_node::decode_retry_reason;

    use super::*;

    #[test]
    fn only_the_leader_decides_whether_requests_are_sent_again() {
        let error = "-TRYAGAIN Leadership changed; nothing was written\r\n";
        let answer = |may_retry| response(PeerReplies { bytes: error.into(), may_retry });
        assert_eq!(decode_retry_reason(&answer(true)).as_deref(), Some(error));
        assert_eq!(answer(false), error, "a script has returned it");
    }
}
