//! Answers the requests of peers.
//!
//! The requests of a stream reach each group in the order in which they were sent: each is passed
//! to its group before the next one is read. Only the answers are awaited in separate tasks.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft_rt::WatchReceiver as _;
use parking_lot::RwLock;
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tonic::{Request, Response, Status, Streaming};

use crate::entry_log::{EntryId, EntryLog, ShardId};
use crate::network::pipe::{self, Messages};
use crate::network::wire;
use crate::proto::{self, answer, peer_server, request};
use crate::raft::apply_gate::Gate;
use crate::raft::group::Group;
use crate::raft::pledge;
use crate::raft::timing::Timing;
use crate::raft::types::{ShardRaft, TypeConfig, Vote, entry_id};
use crate::runtime::{self, Moment};
use crate::security::identity::{Identity, IdentityHeaders, Incarnation, NodeId, Refusal};
use crate::store::NodeStore;

/// Answers that wait for the transport.
const ANSWERS: usize = 256;
/// Maximum length of entries that are decoded before other tasks of the thread continue, in bytes.
const DECODED_INLINE: usize = 256 << 10;

/// The layer above: answers messages that other nodes forward to it, and chooses leaders.
pub trait PeerHandler: Send + Sync + 'static {
    /// Answers `body` from node `from`.
    fn answer(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Bytes>;

    /// Accepts a pipe from another node, and returns the messages for it; `None` refuses it.
    fn accept_pipe(&self, incoming: Messages) -> Option<Messages>;

    /// Answers `body` from a process that is not a node yet.
    fn answer_join_request(
        &self,
        incarnation: Incarnation,
        body: Bytes,
    ) -> BoxFuture<'static, Bytes>;

    /// Called if a leader lacks `entry`, which is committed here.
    fn note_contradiction(&self, shard: ShardId, entry: EntryId);

    /// Chooses the next leader of a group, because this node is about to stop or cannot apply
    /// entries.
    fn successor(&self, group: Group) -> BoxFuture<'static, Option<NodeId>>;
}

/// What requests need of a shard's group.
#[derive(Clone)]
pub(crate) struct GroupParts {
    pub raft: ShardRaft,
    pub log: Arc<dyn EntryLog>,
    pub gate: Arc<Gate>,
    /// After a restart this node must not vote until then, see [`Group::start`].
    pub votes_withheld_until: Option<Moment>,
    /// The newest vote of earlier replicas on this node, see [`pledge`].
    pub promised_vote: Option<Vote>,
    /// The newest entry that was known to be committed when the group was opened.
    pub committed_before: Option<EntryId>,
    /// The vote in the log when the group was opened.
    pub vote_before: Option<Vote>,
}

impl GroupParts {
    /// A committed entry of this node that the sender of a request does not have. A leader has all
    /// committed entries, unless the disks of other nodes were restored to an older state.
    fn contradicted(&self, request: &AppendEntriesRequest<TypeConfig>) -> Option<EntryId> {
        let applied = self.raft.metrics().borrow_watched().last_applied.as_ref().map(entry_id);
        let committed = applied.max(self.committed_before)?;
        if self.has_other_leader(&request.vote) {
            return Some(committed);
        }
        // A deposed leader may have other entries, which are not committed.
        if request.vote.leader_id.term < committed.term.0 {
            return None;
        }
        let entries = request.entries.iter().map(|entry| &entry.log_id);
        let theirs = request.prev_log_id.iter().chain(entries).map(entry_id);
        theirs.take_while(|id| id.index <= committed.index).find_map(|id| {
            if id.index == committed.index {
                return (id != committed).then_some(committed);
            }
            // A purged or corrupt entry cannot be compared.
            let own = self.log.read(id.index.0..id.index.0 + 1, 1).ok()?;
            own.first().map(|own| own.id).filter(|own| own.index == id.index && *own != id)
        })
    }

    /// Whether this node knew another leader of the same term before its restart. A voter has then
    /// forgotten its vote, and entries of that term with the same id may differ.
    pub fn has_other_leader(&self, theirs: &Vote) -> bool {
        self.vote_before.is_some_and(|ours| {
            ours.committed
                && theirs.committed
                && ours.leader_id.term == theirs.leader_id.term
                && ours.leader_id != theirs.leader_id
        })
    }

    /// The vote with which to reject an outdated leader that an earlier replica on this node would
    /// have rejected. Otherwise that leader could reach a majority of an outdated configuration.
    pub fn newer_promised_vote(&self, theirs: &Vote) -> Option<Vote> {
        self.promised_vote
            .filter(|promised_vote| theirs.leader_id.term < promised_vote.leader_id.term)
    }
}

#[derive(Clone, Default)]
pub(crate) struct ServedGroups(Arc<RwLock<HashMap<ShardId, GroupParts>>>);

impl ServedGroups {
    pub fn get(&self, shard: ShardId) -> Option<GroupParts> {
        self.0.read().get(&shard).cloned()
    }

    pub fn insert(&self, shard: ShardId, group: GroupParts) {
        self.0.write().insert(shard, group);
    }

    pub fn remove(&self, shard: ShardId) {
        self.0.write().remove(&shard);
    }
}

/// The gRPC service.
#[derive(Clone)]
pub(crate) struct Listener {
    pub identity_headers: Arc<IdentityHeaders>,
    pub served: ServedGroups,
    pub store: Arc<dyn NodeStore>,
    pub peer_handler: Option<Arc<dyn PeerHandler>>,
    pub timing: Timing,
    /// Becomes true when the node stops.
    pub stopping: watch::Receiver<bool>,
}

type Answering = Pin<Box<dyn Future<Output = answer::Body> + Send>>;

fn unavailable(why: impl ToString) -> answer::Body {
    answer::Body::Unavailable(why.to_string())
}

impl Listener {
    fn caller<T>(&self, request: &Request<T>) -> Result<Identity, Status> {
        self.identity_headers.check(request.metadata()).map_err(Refusal::into_status)
    }

    /// Adds this node's identity to an answer.
    fn signed<T>(&self, caller: Identity, body: T) -> Response<T> {
        let mut response = Response::new(body);
        self.identity_headers.sign(response.metadata_mut(), caller.node);
        response
    }

    pub fn shard(number: u32) -> Option<ShardId> {
        u16::try_from(number).ok().map(ShardId)
    }

    /// Answers a request. Nothing happens before the first poll.
    pub fn answer(&self, request: proto::Request) -> Answering {
        let Some(group) = Listener::shard(request.shard).and_then(|shard| self.served.get(shard))
        else {
            return Box::pin(std::future::ready(unavailable("no replica of this shard here")));
        };
        let Some(body) = request.body else {
            return Box::pin(std::future::ready(unavailable(
                "unknown request: the peer runs a newer release",
            )));
        };
        let store = Arc::clone(&self.store);
        let (shard, handler) = (Listener::shard(request.shard), self.peer_handler.clone());
        Box::pin(async move {
            match body {
                request::Body::Append(request) => {
                    append(&group, &*store, request, |entry| {
                        handler.zip(shard).into_iter().for_each(|(handler, shard)| {
                            handler.note_contradiction(shard, entry);
                        });
                    })
                    .await
                }
                request::Body::Vote(request) => vote(&group, request, VoteKind::Real).await,
                request::Body::PreVote(request) => vote(&group, request, VoteKind::Trial).await,
                request::Body::Transfer(request) => transfer(&group, request).await,
            }
        })
    }

    async fn serve_link(self, mut parcels: Streaming<proto::Parcel>, answers: Answers) {
        let mut stopping = self.stopping.clone();
        loop {
            let parcel = tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                parcel = parcels.message() => parcel,
            };
            let Ok(Some(parcel)) = parcel else { return };
            let mut ready = Vec::new();
            for request in parcel.requests {
                let id = request.id;
                let mut answering = self.answer(request);
                // The first poll passes the request to its group. Unconstrained, because a task
                // that has used up its budget would do nothing, and the next request would overtake
                // this one.
                let now = tokio::task::unconstrained(poll_once(&mut answering)).await;
                match now {
                    Some(body) => ready.push(proto::Answer { id, body: Some(body) }),
                    None => {
                        let answers = answers.clone();
                        runtime::spawn(async move {
                            let body = Some(answering.await);
                            // If the stream broke, the peer sends the request again.
                            let _ = answers.send(vec![proto::Answer { id, body }]).await;
                        });
                    }
                }
            }
            if !ready.is_empty() && answers.send(ready).await.is_err() {
                return;
            }
        }
    }

    pub async fn answer_forwarded(&self, from: NodeId, body: Bytes) -> Result<Bytes, Status> {
        let Some(peer_handler) = &self.peer_handler else {
            return Err(Status::unimplemented("this node accepts no forwarded messages"));
        };
        Ok(peer_handler.answer(from, body).await)
    }

    /// Returns the messages for the other node. They end when this node stops.
    pub fn accept_pipe(&self, incoming: Messages) -> Result<Messages, Status> {
        let outgoing = self.peer_handler.as_ref().and_then(|it| it.accept_pipe(incoming));
        let outgoing = outgoing.ok_or_else(|| Status::unavailable("this node accepts no pipe"))?;
        let mut stopping = self.stopping.clone();
        let stopped = async move { _ = stopping.wait_for(|stopping| *stopping).await };
        Ok(Box::pin(outgoing.take_until(stopped)))
    }

    pub async fn answer_join_request(
        &self,
        stranger: Incarnation,
        body: Bytes,
    ) -> Result<Bytes, Status> {
        let Some(peer_handler) = &self.peer_handler else {
            return Err(Status::unimplemented("this node accepts no join requests"));
        };
        Ok(peer_handler.answer_join_request(stranger, body).await)
    }
}

async fn poll_once(answering: &mut Answering) -> Option<answer::Body> {
    tokio::select! {
        biased;
        body = answering => Some(body),
        () = std::future::ready(()) => None,
    }
}

async fn append(
    group: &GroupParts,
    store: &dyn NodeStore,
    request: proto::AppendRequest,
    note_contradiction: impl FnOnce(EntryId),
) -> answer::Body {
    let answer = |response| answer::Body::Append(wire::append_answer(response, store.fullness()));
    // On this thread: a later request must not reach the group before this one.
    let length: usize = request.entries.iter().map(proto::Entry::encoded_len).sum();
    let request = match length {
        ..=DECODED_INLINE => wire::to_append_request(request),
        _ => runtime::in_place(|| wire::to_append_request(request)),
    };
    let request = match request {
        Ok(request) => request,
        Err(error) => {
            tracing::warn!("malformed log entries from a peer refused: {error}");
            return unavailable(error);
        }
    };
    if let Some(vote) = group.newer_promised_vote(&request.vote) {
        return answer(AppendEntriesResponse::HigherVote(vote));
    }
    if let Some(entry) = group.contradicted(&request) {
        note_contradiction(entry);
        return unavailable("the leader lacks entries that are committed here");
    }
    match group.raft.append_entries(request).await {
        Ok(response) => answer(response),
        Err(error) => unavailable(error),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum VoteKind {
    Real,
    Trial,
}

async fn vote(group: &GroupParts, request: proto::VoteRequest, kind: VoteKind) -> answer::Body {
    let request = match wire::to_vote_request(request) {
        Ok(request) => request,
        Err(error) => return unavailable(error),
    };
    if !request.leadership_transfer
        && let Some(until) = group.votes_withheld_until
        && Moment::now() < until
    {
        return unavailable("restarted recently: the lease of the last leader may still be valid");
    }
    if group.log.state().pledge.is_some_and(|pledge| pledge::forbids(&pledge, &request)) {
        return unavailable("an earlier replica on this node has voted otherwise");
    }
    let response = match kind {
        VoteKind::Real => group.raft.vote(request).await,
        VoteKind::Trial => group.raft.pre_vote(request).await,
    };
    match response {
        Ok(response) => answer::Body::Vote(wire::vote_answer(&response)),
        Err(error) => unavailable(error),
    }
}

async fn transfer(group: &GroupParts, request: proto::TransferRequest) -> answer::Body {
    let request = match wire::to_transfer_request(request) {
        Ok(request) => request,
        Err(error) => return unavailable(error),
    };
    match group.raft.handle_transfer_leader(request).await {
        Ok(response) => answer::Body::Transfer(wire::transfer_answer(response)),
        Err(error) => unavailable(error),
    }
}

type Answers = mpsc::Sender<Vec<proto::Answer>>;

#[tonic::async_trait]
impl peer_server::Peer for Listener {
    async fn hello(
        &self,
        request: Request<proto::HelloRequest>,
    ) -> Result<Response<proto::HelloReply>, Status> {
        let caller = self.caller(&request)?;
        Ok(self.signed(caller, proto::HelloReply {}))
    }

    type LinkStream = BoxStream<'static, Result<proto::Answers, Status>>;

    async fn link(
        &self,
        request: Request<Streaming<proto::Parcel>>,
    ) -> Result<Response<Self::LinkStream>, Status> {
        let caller = self.caller(&request)?;
        let (answers, outgoing) = mpsc::channel(ANSWERS);
        runtime::spawn(self.clone().serve_link(request.into_inner(), answers));
        let outgoing = stream::unfold(outgoing, |mut outgoing| async {
            let mut together: Vec<Vec<proto::Answer>> = Vec::new();
            if outgoing.recv_many(&mut together, ANSWERS).await == 0 {
                return None;
            }
            let answers = together.into_iter().flatten().collect();
            Some((Ok(proto::Answers { answers }), outgoing))
        });
        Ok(self.signed(caller, Box::pin(outgoing)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<proto::SnapshotPart>>,
    ) -> Result<Response<proto::SnapshotReply>, Status> {
        let caller = self.caller(&request)?;
        let reply = self.receive(request.into_inner()).await;
        if let Err(status) = &reply {
            tracing::warn!("snapshot from node {} aborted: {}", caller.node, status.message());
        }
        reply.map(|reply| self.signed(caller, reply))
    }

    async fn forward(
        &self,
        request: Request<proto::ForwardRequest>,
    ) -> Result<Response<proto::ForwardReply>, Status> {
        let from = self.caller(&request)?;
        let body = self.answer_forwarded(from.node, request.into_inner().body).await?;
        Ok(self.signed(from, proto::ForwardReply { body }))
    }

    type PipeStream = BoxStream<'static, Result<proto::PipeMessage, Status>>;

    async fn pipe(
        &self,
        request: Request<Streaming<proto::PipeMessage>>,
    ) -> Result<Response<Self::PipeStream>, Status> {
        let caller = self.caller(&request)?;
        let outgoing = self.accept_pipe(pipe::decoded(request.into_inner()))?;
        Ok(self.signed(caller, Box::pin(pipe::encoded(outgoing).map(Ok))))
    }

    async fn introduce(
        &self,
        request: Request<proto::ForwardRequest>,
    ) -> Result<Response<proto::ForwardReply>, Status> {
        let stranger = self.identity_headers.check_stranger(request.metadata());
        let stranger = stranger.map_err(Refusal::into_status)?;
        let body =
            self.answer_join_request(stranger.incarnation, request.into_inner().body).await?;
        Ok(self.signed(stranger, proto::ForwardReply { body }))
    }
}
