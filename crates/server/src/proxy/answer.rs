//! Runs the requests that another node has forwarded.

use std::sync::Arc;

use aryavarth_cluster::retry_later;
use aryavarth_connections::clients::{Origin, UnblockReply};
use aryavarth_connections::net::{Message, PeerReplies, PeerRequests, WorkerHandle};
use aryavarth_topology::NodeId;
use bytes::Bytes;

use super::peer_replies;
use super::requests::{RECALL, Received, decode};
use crate::server::Server;

/// Executes requests that another node forwarded, on the least busy worker. Returns nothing if that
/// was interrupted.
pub(crate) async fn answer_peer_requests(server: &Arc<Server>, from: NodeId, body: &[u8]) -> Bytes {
    if body == RECALL {
        for client in server.clients.all() {
            if matches!(client.origin, Origin::Node(node) if node == from) {
                server.workers.unblock(&client, UnblockReply::Stopping);
            }
        }
        return Bytes::new();
    }
    let Some(received) = decode(body) else { return Bytes::new() };
    let Received { protocol, database, user, requests } = received;
    let selected = if user.is_none() { database.unstaged() } else { database };
    if server.data.databases.find(i64::from(selected.0)).is_none() {
        return Bytes::from_static(
            b"-ERR DB index is out of range: give all nodes the same setting `databases`\r\n",
        );
    }
    let login = match user {
        None => None,
        Some(user) => match server.acl.login_verified(user) {
            Some(login) => Some(login),
            None => return unknown_user(user),
        },
    };
    let (peer_requests, replies) = PeerRequests::new(requests.to_vec());
    let Some(worker) = WorkerHandle::least_busy(server.workers.all()) else {
        return response(PeerReplies::unread());
    };
    worker.send(Message::PeerRequests { requests: peer_requests, from, login, protocol, database });
    let response = replies.await.map(response);
    peer_replies::count(&server.data.memory, response.unwrap_or_default())
}

/// The response to the node that has forwarded the requests.
fn response(PeerReplies { bytes, may_retry }: PeerReplies) -> Bytes {
    match may_retry {
        true => retry_later(&String::from_utf8_lossy(&bytes)),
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

    use aryavarth_cluster::reason_to_retry;

    use super::*;

    #[test]
    fn only_the_leader_decides_whether_requests_are_sent_again() {
        let error = "-TRYAGAIN Leadership of this shard changed; nothing was written\r\n";
        let answer = |may_retry| response(PeerReplies { bytes: error.into(), may_retry });
        assert_eq!(reason_to_retry(&answer(true)).as_deref(), Some(error));
        assert_eq!(answer(false), error, "a script has returned it");
    }
}
