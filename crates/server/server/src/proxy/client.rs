//! Forwards requests to the leader of their shard, on behalf of clients that are not cluster-aware.
//!
//! ```text
//!  send to the last known leader
//!     ├─ it replies ───────────▶ pass the reply to the client
//!     ├─ it no longer leads ───▶ nothing was executed, so retry on the new leader
//!     ├─ it is unreachable ────▶ nothing was received, so retry
//!     └─ no response arrives ──▶ retry a read; for a write, report an unknown outcome
//! ```

use std::sync::Arc;
use std::time::Duration;

use aryavarth_connections::net::PeerReplies;
use aryavarth_node::{CLIENT_REQUESTS, Member, NodeError, decode_retry_reason};
use aryavarth_replication::{Error, Timeout};
use aryavarth_resp::{ErrorKind, Protocol};
use aryavarth_topology::{Database, NodeId, ShardId};
use bytes::Bytes;
use tokio::time::Instant;

use super::answer::answer_peer_requests;
use super::peer_replies;
use super::replies::{last_reply, with_abort_reason};
use super::requests::{ForwardedRequests, RetrySafety, UNBLOCK_MESSAGE, encode};
use crate::server::Server;

/// How long to look for a leader.
pub(super) const LEADER_TIMEOUT: Timeout = Timeout::from_secs(3);
/// How long the leader may take to answer.
pub(super) const ANSWER_TIMEOUT: Timeout = Timeout::from_secs(10);
/// How long to keep waiting for a leader's answer after another leader has replaced it.
const FORMER_LEADER_TIMEOUT: Timeout = Timeout::from_secs(1);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Delay before the next attempt.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Forwards requests to the shard's leader. Returns its replies, or an error reply that states what
/// is known about the outcome.
pub(crate) async fn forward(
    server: Arc<Server>,
    shard: ShardId,
    forwarded: ForwardedRequests,
) -> Vec<u8> {
    forward_within(server, shard, forwarded, ANSWER_TIMEOUT).await
}

/// Like [`forward`], but for a blocking command that may wait until one of its keys is written.
/// Drop the future if the client disconnects, which makes the leader cancel the wait.
pub(crate) async fn forward_blocking(
    server: Arc<Server>,
    shard: ShardId,
    forwarded: ForwardedRequests,
) -> Vec<u8> {
    // No timeout is needed, because the connection to a failed leader closes on its own.
    forward_within(server, shard, forwarded, Timeout::NEVER).await
}

async fn forward_within(
    server: Arc<Server>,
    shard: ShardId,
    forwarded: ForwardedRequests,
    longest: Timeout,
) -> Vec<u8> {
    let member = server.cluster.as_deref().and_then(|cluster| cluster.member());
    let Some(member) = member.cloned() else {
        return b"-CLUSTERDOWN This node belongs to no cluster yet: start it with --join, or use CLUSTER MEET\r\n".to_vec();
    };
    let body = Bytes::from(encode(&forwarded));
    let mut deadline = Instant::now() + member.timing().scale(LEADER_TIMEOUT);
    let mut hint = None;
    while Instant::now() < deadline {
        if let Some(leader) = hint.take().or_else(|| member.leader_of(shard)) {
            let asked = Instant::now();
            let answer = tokio::select! {
                biased;
                answer = send_to_leader(&server, &member, leader, &body, longest) => answer,
                () = await_successor(&member, shard, leader), if longest != Timeout::NEVER => {
                    deadline += asked.elapsed();
                    ForwardOutcome::Missing
                }
            };
            if longest == Timeout::NEVER {
                // Time spent blocked on the leader does not count against the deadline for finding
                // one.
                deadline += asked.elapsed();
            }
            match answer {
                ForwardOutcome::Replies(replies) => match last_reply(&replies, forwarded.skipped) {
                    Some(reply) => return with_abort_reason(reply, &replies, forwarded.skipped),
                    // The final reply is missing, which means that the leader was stopped in the
                    // middle of a transaction.
                    None if forwarded.harm == RetrySafety::Twice => return UNANSWERED.to_vec(),
                    None => {}
                },
                ForwardOutcome::Retry(_) if server.data.shutdown_signal().is_closing() => {
                    return PeerReplies::retryable_error().bytes;
                }
                ForwardOutcome::Retry(why) => hint = redirect_target(&member, &why),
                ForwardOutcome::Missing if forwarded.harm == RetrySafety::Twice => {
                    return UNANSWERED.to_vec();
                }
                ForwardOutcome::Missing | ForwardOutcome::NotReached => {}
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    b"-CLUSTERDOWN No leader of the key's shard answers\r\n".to_vec()
}

/// Waits until shortly after another node has replaced `leader`. A frozen leader keeps its
/// connections open, so its failure has to be detected this way.
async fn await_successor(member: &Member, shard: ShardId, leader: NodeId) {
    // Remember which leader this node currently knows. If this node has not learned of the latest
    // election yet, that is the previous leader, which must not be mistaken for a new one.
    let earlier = member.leader_of(shard);
    let mut unreplaced = Instant::now();
    while unreplaced.elapsed() < member.timing().scale(FORMER_LEADER_TIMEOUT) {
        tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
        if member.leader_of(shard).is_none_or(|known| known == leader || Some(known) == earlier) {
            unreplaced = Instant::now();
        }
    }
}

/// Sends this node's own internal requests to another node, and returns whether that node answered.
pub(super) async fn send_internal_requests(
    member: &Member,
    node: NodeId,
    requests: Vec<u8>,
) -> bool {
    let own = ForwardedRequests::from_node(Database::FIRST, RetrySafety::Twice, requests);
    member.forward_to(node, Bytes::from(encode(&own)), ANSWER_TIMEOUT).await.is_ok()
}

/// Asks a node to unblock all commands that this node has forwarded to it. Each command still gets
/// its reply, whereas dropping the request could lose an element that was just popped.
pub(crate) async fn unblock_forwarded_commands(member: &Member, node: NodeId) {
    // Failures are ignored because the caller retries.
    let _ = member
        .forward_to(node, [&[CLIENT_REQUESTS], UNBLOCK_MESSAGE].concat().into(), ANSWER_TIMEOUT)
        .await;
}

/// Runs a keyless read on the given node on behalf of a user. Returns `None` if the node does not
/// answer.
pub(crate) async fn read_at_node(
    server: Arc<Server>,
    node: NodeId,
    (user, database): (Box<[u8]>, Database),
    requests: Vec<u8>,
) -> Option<Bytes> {
    let member = server.cluster.as_deref()?.member()?;
    member.topology()?.nodes().find(|known| known.id == node)?;
    let read =
        ForwardedRequests::from_client(&user, Protocol::Two, database, RetrySafety::None, requests);
    match send_to_leader(&server, member, node, &encode(&read).into(), ANSWER_TIMEOUT).await {
        ForwardOutcome::Replies(replies) => Some(replies),
        ForwardOutcome::Retry(_) | ForwardOutcome::Missing | ForwardOutcome::NotReached => None,
    }
}

const UNANSWERED: &[u8] =
    b"-UNKNOWN Outcome unknown: the leader of the key's shard did not answer; read \
                            before doing it again\r\n";

/// The outcome of sending requests to a leader.
pub(super) enum ForwardOutcome {
    Replies(Bytes),
    /// The requests had no effect and can be retried, because the receiving node does not lead the
    /// shard.
    ///
    /// The receiver signals this explicitly. It cannot be inferred from an error reply, because a
    /// script can write and then return any error text.
    Retry(String),
    /// No answer arrived, so the leader may or may not have executed the requests.
    Missing,
    /// The leader never received the requests.
    NotReached,
}

pub(super) async fn send_to_leader(
    server: &Arc<Server>,
    member: &Arc<Member>,
    leader: NodeId,
    body: &Bytes,
    longest: Timeout,
) -> ForwardOutcome {
    let replies = if leader == member.id() {
        Ok(answer_peer_requests(server, leader, &body[1..]).await)
    } else {
        member
            .forward_to(leader, body.clone(), longest)
            .await
            .map(|it| peer_replies::track_memory(server.data.client_memory(), it))
    };
    match replies {
        Ok(replies) if !replies.is_empty() => match decode_retry_reason(&replies) {
            Some(why) => ForwardOutcome::Retry(why),
            None => ForwardOutcome::Replies(replies),
        },
        Err(NodeError::Replication(Error::Unreachable { .. })) => ForwardOutcome::NotReached,
        _ => ForwardOutcome::Missing,
    }
}

/// Returns the node that a `MOVED` error in `replies` redirects to.
fn redirect_target(member: &Member, replies: &str) -> Option<NodeId> {
    let moved = replies
        .lines()
        .find(|line| ErrorKind::from_reply(line.as_bytes()) == Some(ErrorKind::Moved))?;
    let address = moved.splitn(3, ' ').nth(2)?;
    let topology = member.topology()?;
    topology
        .nodes()
        .find(|node| format!("{}:{}", node.client.host(), node.client.port()) == address)
        .map(|node| node.id)
}
