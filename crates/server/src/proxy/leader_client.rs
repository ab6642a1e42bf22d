//! Forwards requests to the leader of their shard, for clients that do not know clusters.
//!
//! ```text
//!  requests ─▶ the known leader ─┬─ replies ─────▶ the client
//!                 ▲              ├─ retry later ─▶ they had no effect: retry at the new leader
//!                 ├──────────────┤
//!                 └── unreachable┤
//!                                └─ no answer ─▶ a read: retry; a write: its outcome is unknown
//! ```

use std::sync::Arc;
use std::time::Duration;

use aryavarth_node::{
    CLIENT_REQUESTS, Member, NodeError, UNDERSTANDS_RETRY, reason_to_retry, retry_later,
};
use aryavarth_replication::{Error, Timeout};
use aryavarth_resp::Protocol;
use aryavarth_topology::{Database, META_GROUP, NodeId, ShardId};
use bytes::Bytes;
use tokio::time::Instant;

use super::peer_replies;
use crate::clients::{Origin, UnblockReply};
use crate::net::{Message, PeerReplies, PeerRequests, WorkerHandle};
use crate::server::Server;

/// How long to look for a leader.
const LEADER_TIMEOUT: Timeout = Timeout::from_secs(3);
/// How long the leader may take to answer.
const ANSWER_TIMEOUT: Timeout = Timeout::from_secs(10);
/// Delay before the next attempt.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Whether a request may be sent twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Harm {
    /// It only reads.
    None,
    /// It may write.
    Twice,
}

/// Requests of one client to one shard.
#[derive(Clone, Debug)]
pub(crate) struct ForwardedRequests {
    pub shard: ShardId,
    /// In the bytes of the protocol.
    pub requests: Vec<u8>,
    pub protocol: Protocol,
    pub database: Database,
    /// The user of the client; `None` for requests of this node itself.
    pub user: Option<Box<[u8]>>,
    pub harm: Harm,
    /// Lines of the replies to skip before the one for the client.
    pub skipped: usize,
}

/// Forwards requests to the leader. Returns its replies, or an error that says what is known.
pub(crate) async fn forward(server: Arc<Server>, forwarded: ForwardedRequests) -> Vec<u8> {
    forward_within(server, forwarded, ANSWER_TIMEOUT).await
}

/// As [`forward`], for a command that may wait until one of its keys is written. Drop the future if
/// the client leaves: the leader then ends the wait.
pub(crate) async fn forward_waiting(server: Arc<Server>, forwarded: ForwardedRequests) -> Vec<u8> {
    // The connection to a leader that has failed ends by itself.
    forward_within(server, forwarded, Timeout::NEVER).await
}

async fn forward_within(
    server: Arc<Server>,
    forwarded: ForwardedRequests,
    longest: Timeout,
) -> Vec<u8> {
    let member = server.cluster.as_deref().and_then(|cluster| cluster.member());
    let Some(member) = member.cloned() else {
        return b"-CLUSTERDOWN This node belongs to no cluster yet: start it with --join, or use CLUSTER MEET\r\n".to_vec();
    };
    let body = Bytes::from(encode(&forwarded));
    let mut deadline = Instant::now() + member.timing().of(LEADER_TIMEOUT);
    let mut hint = None;
    while Instant::now() < deadline {
        if let Some(leader) = hint.take().or_else(|| member.leader_of(forwarded.shard)) {
            let asked = Instant::now();
            let answer = ask(&server, &member, leader, &body, longest).await;
            if longest == Timeout::NEVER {
                // The command may have waited there for long.
                deadline += asked.elapsed();
            }
            match answer {
                Answer::Replies(replies) => match last_reply(&replies, forwarded.skipped) {
                    Some(reply) => return with_reason(reply, &replies, forwarded.skipped),
                    // The leader was stopped in the middle of a transaction.
                    None if forwarded.harm == Harm::Twice => return UNANSWERED.to_vec(),
                    None => {}
                },
                Answer::Retry(_) if server.data.shutdown.is_closing() => {
                    return PeerReplies::unread().bytes;
                }
                Answer::Retry(why) => hint = named(&member, &why),
                Answer::Missing if forwarded.harm == Harm::Twice => return UNANSWERED.to_vec(),
                Answer::Missing | Answer::NotReached => {}
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    b"-CLUSTERDOWN No leader of the key's shard answers\r\n".to_vec()
}

/// Sends requests of this node itself to another node. Returns whether it has answered.
pub(crate) async fn send_own(member: &Member, node: NodeId, requests: Vec<u8>) -> bool {
    let (shard, protocol, harm) = (META_GROUP, Protocol::Two, Harm::Twice);
    let own = ForwardedRequests {
        shard,
        requests,
        protocol,
        database: Database::FIRST,
        user: None,
        harm,
        skipped: 0,
    };
    member.peers.pass_on(node, Bytes::from(encode(&own)), ANSWER_TIMEOUT).await.is_ok()
}

/// Asks a node to end the waits of the commands that this node has forwarded. Each gets its reply,
/// whereas a dropped request could lose an element that was just popped.
pub(crate) async fn recall_waiting(member: &Member, node: NodeId) {
    // The caller repeats it.
    let _ = member
        .peers
        .pass_on(node, [&[CLIENT_REQUESTS], RECALL].concat().into(), ANSWER_TIMEOUT)
        .await;
}

/// Sends a user's read without keys to a node of the cluster. `None` if the node does not answer it.
pub(crate) async fn read_at_node(
    server: Arc<Server>,
    node: NodeId,
    (user, database): (Box<[u8]>, Database),
    requests: Vec<u8>,
) -> Option<Bytes> {
    let member = server.cluster.as_deref()?.member()?;
    member.topology()?.nodes().find(|known| known.id == node)?;
    let (shard, protocol, user, harm) = (META_GROUP, Protocol::Two, Some(user), Harm::None);
    let read = ForwardedRequests { shard, requests, protocol, database, user, harm, skipped: 0 };
    match ask(&server, member, node, &encode(&read).into(), ANSWER_TIMEOUT).await {
        Answer::Replies(replies) => Some(replies),
        Answer::Retry(_) | Answer::Missing | Answer::NotReached => None,
    }
}

/// Encodes requests for another node:
///
/// ```text
/// [CLIENT_REQUESTS u8][protocol u8][flags u8][database u16 LE][length u32 LE][user][requests ...]
///                                             with flag 2      with flag 1
/// ```
///
/// The node's own requests have no user, and those about database 0 name no database.
fn encode(forwarded: &ForwardedRequests) -> Vec<u8> {
    let ForwardedRequests { database, user, .. } = forwarded;
    let has_database = *database != Database::FIRST;
    let fields = u8::from(user.is_some()) * HAS_USER + u8::from(has_database) * HAS_DATABASE;
    let (protocol, flags) = (forwarded.protocol.number(), fields | UNDERSTANDS_RETRY);
    let mut body = vec![CLIENT_REQUESTS, protocol.unsigned_abs() as u8, flags];
    if has_database {
        body.extend_from_slice(&database.0.to_le_bytes());
    }
    if let Some(user) = user {
        body.extend_from_slice(&(user.len() as u32).to_le_bytes());
        body.extend_from_slice(user);
    }
    body.extend_from_slice(&forwarded.requests);
    body
}

const HAS_USER: u8 = 1;
const HAS_DATABASE: u8 = 2;
/// The body for [`recall_waiting`]: a protocol, a flag of its own, and no requests.
const RECALL: &[u8] = &[2, 8];

#[derive(Debug, PartialEq, Eq)]
struct Received<'b> {
    protocol: Protocol,
    database: Database,
    user: Option<&'b [u8]>,
    requests: &'b [u8],
    /// Whether the sender understands [`retry_later`].
    understands_retry: bool,
}

/// Decodes the output of [`encode`] without its first byte.
fn decode(body: &[u8]) -> Option<Received<'_>> {
    let (&[version, flags], mut rest) = body.split_first_chunk()?;
    let protocol = if version == 3 { Protocol::Three } else { Protocol::Two };
    let (mut database, mut user) = (Database::FIRST, None);
    if flags & HAS_DATABASE != 0 {
        let (number, after) = rest.split_first_chunk()?;
        (database, rest) = (Database(u16::from_le_bytes(*number)), after);
    }
    if flags & HAS_USER != 0 {
        let (length, after) = rest.split_first_chunk()?;
        let (name, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
        (user, rest) = (Some(name), after);
    }
    let understands_retry = flags & UNDERSTANDS_RETRY != 0;
    Some(Received { protocol, database, user, requests: rest, understands_retry })
}

const UNANSWERED: &[u8] =
    b"-UNKNOWN Outcome unknown: the leader of the key's shard did not answer; read \
                            before doing it again\r\n";

/// The answer of a leader.
enum Answer {
    Replies(Bytes),
    /// The requests had no effect, for this reason: another node leads the shard, or none for now.
    /// Only the leader knows that. The text of a reply does not say it, as a script can return any
    /// error after it has written.
    Retry(String),
    /// No answer: the leader may have executed the requests.
    Missing,
    /// The leader never received them.
    NotReached,
}

async fn ask(
    server: &Arc<Server>,
    member: &Arc<Member>,
    leader: NodeId,
    body: &Bytes,
    longest: Timeout,
) -> Answer {
    let replies = if leader == member.id() {
        Ok(answer_peer_requests(server, leader, &body[1..]).await)
    } else {
        member
            .peers
            .pass_on(leader, body.clone(), longest)
            .await
            .map(|it| peer_replies::count(server, it))
    };
    match replies {
        Ok(replies) if !replies.is_empty() => match reason_to_retry(&replies) {
            Some(why) => Answer::Retry(why),
            None => Answer::Replies(replies),
        },
        Err(NodeError::Replication(Error::Unreachable { .. })) => Answer::NotReached,
        _ => Answer::Missing,
    }
}

/// The reply that follows the skipped lines, or a single error that refuses all requests. `None` if
/// there are fewer replies than requests.
fn last_reply(replies: &[u8], skipped: usize) -> Option<&[u8]> {
    if replies.starts_with(b"-") && after_line(replies).is_some_and(<[u8]>::is_empty) {
        return Some(replies);
    }
    let rest = (0..skipped).try_fold(replies, |rest, _| after_line(rest))?;
    (!rest.is_empty()).then_some(rest)
}

/// The reply for the client. If the leader has refused a queued command, the client has not seen that
/// error, so the reply to `EXEC` names it.
fn with_reason(reply: &[u8], replies: &[u8], skipped: usize) -> Vec<u8> {
    let mut lines = replies.split_inclusive(|byte| *byte == b'\n').take(skipped);
    match lines.find_map(|line| line.strip_prefix(b"-")) {
        Some(error)
            if reply.starts_with(b"-EXECABORT Transaction discarded because of previous") =>
        {
            [b"-EXECABORT Transaction discarded because of: ", error].concat()
        }
        _ => reply.to_vec(),
    }
}

/// What follows the first line; `None` if that has no end.
pub(crate) fn after_line(bytes: &[u8]) -> Option<&[u8]> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    Some(&bytes[end + 1..])
}

/// The node that a `MOVED` among the replies names.
fn named(member: &Member, replies: &str) -> Option<NodeId> {
    let moved = replies.lines().find_map(|line| line.strip_prefix("-MOVED "))?;
    let address = moved.split_once(' ')?.1;
    let topology = member.topology()?;
    topology
        .nodes()
        .find(|node| format!("{}:{}", node.client.host(), node.client.port()) == address)
        .map(|node| node.id)
}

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
    let Received { protocol, database, user, requests, understands_retry } = received;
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
        return response(PeerReplies::unread(), understands_retry);
    };
    worker.send(Message::PeerRequests { requests: peer_requests, from, login, protocol, database });
    let response = replies.await.map(|replies| response(replies, understands_retry));
    peer_replies::count(server, response.unwrap_or_default())
}

/// The response to the node that has forwarded the requests.
fn response(PeerReplies { bytes, may_retry }: PeerReplies, understands_retry: bool) -> Bytes {
    match may_retry && understands_retry {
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
    use super::*;

    #[test]
    fn the_user_and_the_database_of_a_client_go_with_its_requests() {
        let mut forwarded = ForwardedRequests {
            shard: ShardId(1),
            requests: b"PING\r\n".to_vec(),
            protocol: Protocol::Three,
            database: Database::FIRST,
            user: Some(b"ann"[..].into()),
            harm: Harm::Twice,
            skipped: 0,
        };
        let body = encode(&forwarded);
        let received = |database, user| {
            let (protocol, requests) = (Protocol::Three, &b"PING\r\n"[..]);
            Some(Received { protocol, database, user, requests, understands_retry: true })
        };
        assert_eq!(decode(&body[1..]), received(Database::FIRST, Some(b"ann")));
        assert_eq!(decode(&body[1..9]), None, "the user's name is cut off");
        forwarded.database = Database(7);
        assert_eq!(decode(&encode(&forwarded)[1..]), received(Database(7), Some(b"ann")));
        forwarded.user = None;
        assert_eq!(decode(&encode(&forwarded)[1..]), received(Database(7), None));
    }

    #[test]
    fn the_reply_of_a_transaction_stands_behind_those_of_its_commands() {
        let replies = b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n:2\r\n";
        assert_eq!(last_reply(replies, 3), Some(&b"*2\r\n:1\r\n:2\r\n"[..]));
        assert_eq!(last_reply(b"+OK\r\n", 0), Some(&b"+OK\r\n"[..]));
        assert_eq!(last_reply(b"+OK\r\n", 1), None, "it was stopped meanwhile");
        assert_eq!(last_reply(b"+OK\r\n", 2), None);
        assert_eq!(last_reply(b"-NOPERM\r\n", 3), Some(&b"-NOPERM\r\n"[..]));
        assert_eq!(last_reply(b"-NOPERM\r\n+QUEUED\r\n", 3), None);
    }

    #[test]
    fn a_discarded_transaction_names_the_error_of_its_command() {
        let aborted = b"-EXECABORT Transaction discarded because of previous errors.\r\n";
        let replies = [&b"+OK\r\n-OOM no memory\r\n"[..], aborted].concat();
        let expected = b"-EXECABORT Transaction discarded because of: OOM no memory\r\n";
        assert_eq!(with_reason(aborted, &replies, 2), expected);
        assert_eq!(with_reason(b"*0\r\n", b"+OK\r\n*0\r\n", 1), b"*0\r\n");
    }

    #[test]
    fn only_the_leader_decides_whether_requests_are_sent_again() {
        let error = "-TRYAGAIN Leadership of this shard changed; nothing was written\r\n";
        let answer = |may_retry, understands_retry| {
            response(PeerReplies { bytes: error.into(), may_retry }, understands_retry)
        };
        assert_eq!(reason_to_retry(&answer(true, true)).as_deref(), Some(error));
        assert_eq!(answer(false, true), error, "a script has returned it");
        assert_eq!(answer(true, false), error, "an earlier build expects replies");
    }
}
