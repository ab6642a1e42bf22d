//! The gRPC server that handles requests from peers.
//!
//! Requests on a stream reach each group in the order in which they were sent, because each one is
//! passed to its group before the next is read. A response that depends on a write is sent only
//! after that write has been synced.

use std::collections::BTreeMap;
use std::sync::Arc;

use aryavarth_base::blocking::run_blocking_in_place;
use aryavarth_raft::Response;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use parking_lot::RwLock;
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tonic::{Request, Status, Streaming};

use crate::entry_log::{EntryId, ShardId};
use crate::network::pipe::{self, MessageStream};
use crate::network::wire;
use crate::proto::{self, peer_server};
use crate::raft::disk_space::DiskReport;
use crate::raft::group::Group;
use crate::raft::idle::IdleGroups;
use crate::raft::replica::{Replica, Responder};
use crate::raft::timing::Timing;
use crate::runtime;
use crate::security::identity::{Identity, IdentityHeaders, Incarnation, NodeId, PeerRejection};
use crate::store::NodeStore;

/// Maximum number of responses batched into one message.
const MAX_RESPONSES_PER_MESSAGE: usize = 256;
/// Requests up to this many bytes are decoded inline. Larger ones are decoded without blocking the
/// thread's other tasks.
const MAX_INLINE_DECODE_BYTES: usize = 256 << 10;

/// Callbacks into the cluster layer, which handles messages forwarded by other nodes and chooses
/// leaders.
pub trait PeerHandler: Send + Sync + 'static {
    /// Handles a message from another node and returns the response.
    fn answer(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Bytes>;

    /// Accepts a pipe from another node and returns the stream of messages to send back, or `None`
    /// to reject the pipe.
    fn accept_pipe(&self, incoming: MessageStream) -> Option<MessageStream>;

    /// Handles a join request from a process that is not yet a node of the cluster.
    fn answer_join_request(
        &self,
        incarnation: Incarnation,
        body: Bytes,
    ) -> BoxFuture<'static, Bytes>;

    /// Called when a leader's log is missing `entry` although this node has committed it.
    fn note_contradiction(&self, shard: ShardId, entry: EntryId);

    /// Chooses the next leader of a group when this node is about to stop or cannot apply entries.
    fn successor(&self, group: Group) -> BoxFuture<'static, Option<NodeId>>;
}

/// The local replicas that currently receive requests and timer ticks.
#[derive(Clone, Default)]
pub(crate) struct ActiveReplicas(Arc<RwLock<BTreeMap<ShardId, Arc<Replica>>>>);

impl ActiveReplicas {
    pub fn get(&self, shard: ShardId) -> Option<Arc<Replica>> {
        self.0.read().get(&shard).cloned()
    }

    pub fn all(&self) -> Vec<Arc<Replica>> {
        self.0.read().values().cloned().collect()
    }

    pub fn shards(&self) -> Vec<ShardId> {
        self.0.read().keys().copied().collect()
    }

    pub fn count(&self) -> usize {
        self.0.read().len()
    }

    pub fn insert(&self, replica: Arc<Replica>) {
        self.0.write().insert(replica.shard, replica);
    }

    pub fn remove(&self, shard: ShardId) {
        self.0.write().remove(&shard);
    }
}

/// The gRPC service that a node exposes to its peers.
#[derive(Clone)]
pub(crate) struct PeerService {
    pub identity_headers: Arc<IdentityHeaders>,
    pub served: ActiveReplicas,
    pub idle: IdleGroups,
    pub store: Arc<dyn NodeStore>,
    pub peer_handler: Option<Arc<dyn PeerHandler>>,
    pub timing: Timing,
    /// Becomes true when the node stops.
    pub stopping: watch::Receiver<bool>,
}

impl PeerService {
    fn caller<T>(&self, request: &Request<T>) -> Result<Identity, Status> {
        self.identity_headers.verify_headers(request.metadata()).map_err(PeerRejection::into_status)
    }

    /// Builds a response whose headers carry this node's identity.
    fn signed<T>(&self, caller: Identity, body: T) -> tonic::Response<T> {
        let mut response = tonic::Response::new(body);
        self.identity_headers.attach_identity(response.metadata_mut(), caller.node);
        response
    }

    pub fn parse_shard_id(number: u32) -> Option<ShardId> {
        u16::try_from(number).ok().map(ShardId)
    }

    /// Returns the local replica of `shard`, unless the requesting node has been excluded from the
    /// cluster.
    pub fn replica_for(&self, from: NodeId, shard: u32) -> Option<Arc<Replica>> {
        let replica = self.served.get(PeerService::parse_shard_id(shard)?)?;
        (!self.identity_headers.roster.is_excluded(from)).then_some(replica)
    }

    /// Passes a request to its group, which calls `respond` once.
    pub fn handle_request(&self, request: proto::Request, respond: Responder) {
        if let Some(proto::request::Body::Renewals(renewals)) = &request.body {
            let renewed = proto::answer::Body::Renewed(self.renew_leases(&request, renewals));
            return respond(proto::Answer { body: Some(renewed), ..self.refusal() });
        }
        let replica = self.replica_for(NodeId(request.from), request.shard);
        let Some(replica) = replica else { return respond(self.refusal()) };
        replica.record_leader_hints(&request);
        let length = request.encoded_len();
        replica.traffic.add_received(length as u64);
        // Decode even a large request on this thread, so that a later request cannot overtake it on
        // the way to the Raft group.
        let request = match length {
            ..=MAX_INLINE_DECODE_BYTES => wire::decode_request(request),
            _ => run_blocking_in_place(|| wire::decode_request(request)),
        };
        match request {
            Ok(request) => replica.receive(request, respond),
            Err(error) => {
                tracing::warn!("rejected a malformed request from a peer: {error}");
                respond(self.refusal());
            }
        }
    }

    fn refusal(&self) -> proto::Answer {
        wire::encode_response(Response::Refused, DiskReport::from_store(&*self.store))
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
            for request in parcel.requests {
                let id = request.id;
                let answers = answers.clone();
                // Send errors can be ignored, because the peer retries the request if the stream
                // has broken.
                let respond = move |answer| _ = answers.send(proto::Answer { id, ..answer });
                self.handle_request(request, Box::new(respond));
            }
        }
    }

    pub async fn handle_forwarded(&self, from: NodeId, body: Bytes) -> Result<Bytes, Status> {
        let Some(peer_handler) = &self.peer_handler else {
            return Err(Status::unimplemented("this node accepts no forwarded messages"));
        };
        Ok(peer_handler.answer(from, body).await)
    }

    /// Accepts a pipe and returns the stream of outgoing messages, which is closed when this node
    /// stops.
    pub fn accept_pipe(&self, incoming: MessageStream) -> Result<MessageStream, Status> {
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

type Answers = mpsc::UnboundedSender<proto::Answer>;

#[tonic::async_trait]
impl peer_server::Peer for PeerService {
    async fn hello(
        &self,
        request: Request<proto::HelloRequest>,
    ) -> Result<tonic::Response<proto::HelloReply>, Status> {
        let caller = self.caller(&request)?;
        Ok(self.signed(caller, proto::HelloReply {}))
    }

    type LinkStream = BoxStream<'static, Result<proto::Answers, Status>>;

    async fn link(
        &self,
        request: Request<Streaming<proto::Parcel>>,
    ) -> Result<tonic::Response<Self::LinkStream>, Status> {
        let caller = self.caller(&request)?;
        // An unbounded channel is safe because the peer limits its in-flight requests.
        let (answers, outgoing) = mpsc::unbounded_channel();
        runtime::spawn(self.clone().serve_link(request.into_inner(), answers));
        let outgoing = stream::unfold(outgoing, |mut outgoing| async {
            let mut answers = Vec::new();
            if outgoing.recv_many(&mut answers, MAX_RESPONSES_PER_MESSAGE).await == 0 {
                return None;
            }
            Some((Ok(proto::Answers { answers }), outgoing))
        });
        Ok(self.signed(caller, Box::pin(outgoing)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<proto::SnapshotPart>>,
    ) -> Result<tonic::Response<proto::Answer>, Status> {
        let caller = self.caller(&request)?;
        let reply = self.receive_snapshot(request.into_inner()).await;
        if let Err(status) = &reply {
            tracing::warn!("snapshot from node {} aborted: {}", caller.node, status.message());
        }
        reply.map(|reply| self.signed(caller, reply))
    }

    async fn forward(
        &self,
        request: Request<proto::ForwardRequest>,
    ) -> Result<tonic::Response<proto::ForwardReply>, Status> {
        let from = self.caller(&request)?;
        let body = self.handle_forwarded(from.node, request.into_inner().body).await?;
        Ok(self.signed(from, proto::ForwardReply { body }))
    }

    type PipeStream = BoxStream<'static, Result<proto::PipeMessage, Status>>;

    async fn pipe(
        &self,
        request: Request<Streaming<proto::PipeMessage>>,
    ) -> Result<tonic::Response<Self::PipeStream>, Status> {
        let caller = self.caller(&request)?;
        let outgoing = self.accept_pipe(pipe::decode_stream(request.into_inner()))?;
        Ok(self.signed(caller, Box::pin(pipe::encode_stream(outgoing).map(Ok))))
    }

    async fn introduce(
        &self,
        request: Request<proto::ForwardRequest>,
    ) -> Result<tonic::Response<proto::ForwardReply>, Status> {
        let stranger = self.identity_headers.verify_joining_node(request.metadata());
        let stranger = stranger.map_err(PeerRejection::into_status)?;
        let body =
            self.answer_join_request(stranger.incarnation, request.into_inner().body).await?;
        Ok(self.signed(stranger, proto::ForwardReply { body }))
    }
}
