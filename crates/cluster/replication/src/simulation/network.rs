//! A simulated network between nodes that replaces gRPC.
//!
//! ```text
//!  link ─▶ SimMessage ─▶ NetworkModel: drop, delay or disconnect ─▶ receiver's inbox ─▶ listener
//!    ▲                                                                                     │
//!    └─────────────────────── response, subject to the same faults ◀───────────────────────┘
//! ```
//!
//! A message that is lost or sent to a suspended machine gets no response. If it carries entries,
//! it fails after a timeout. A message to an address where no node is listening is refused after
//! the usual network delay.
//!
//! When a connection breaks, the sender is notified, but the message may still arrive as a *stale
//! copy*. Such a copy can arrive late, more than once, and after messages sent on the next
//! connection. Its response is dropped.
//!
//! Messages are routed by address, and the receiver checks the sender's identity as it does on a
//! real connection. Two processes can therefore claim to be the same node.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tonic::{Request, Response, Status};

use super::Host;
use crate::entry_log::ShardId;
use crate::error::{self, Error};
use crate::network::link::{QueuedRequest, ResponseCallback};
use crate::network::listener::PeerService;
use crate::network::pipe::MessageStream;
use crate::proto::peer_server::Peer;
use crate::proto::{self, request, snapshot_part};
use crate::runtime;
use crate::security::identity::{IdentityHeaders, Incarnation, NO_NODE, NodeId, PeerRejection};

/// Number of snapshot parts or pipe messages that can be buffered at the receiver.
const PARTS: usize = 4;
/// Timeout of a join request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The connection between two nodes that carries a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Connection {
    /// The connection for votes, heartbeats and leadership transfers.
    Urgent,
    Entries,
    /// The connection for snapshots and forwarded messages.
    Bulk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MessageKind {
    Vote,
    PreVote,
    Append,
    Heartbeat,
    Transfer,
    Answer,
    SnapshotHead,
    SnapshotChunk,
    SnapshotEnd,
    SnapshotReply,
    Forward,
    ForwardReply,
    Piped,
}

#[derive(Clone, Copy, Debug)]
pub struct SimMessage {
    pub from: NodeId,
    pub to: NodeId,
    pub connection: Connection,
    pub kind: MessageKind,
    pub shard: Option<ShardId>,
    /// A checksum of the content.
    pub checksum: u32,
    /// The size of the message content, in bytes.
    pub bytes: usize,
}

/// The simulated fate of a message: whether it is delayed, lost or duplicated.
#[derive(Clone, Debug, Default)]
pub struct DeliveryOutcome {
    /// The delay after which the message arrives, or `None` if it is lost.
    pub arrives: Option<Duration>,
    /// The part of the delay spent queued behind earlier messages on a low-bandwidth link. It does
    /// not count towards the timeout, because a real link only fails if the peer is silent.
    pub queued: Duration,
    /// The delay of each duplicate of the message. These duplicates arrive over an old connection
    /// that has already been closed.
    pub stale_copies: Vec<Duration>,
    /// The delay after which the sender is notified that the connection broke.
    pub breaks: Option<Duration>,
}

/// Decides which simulated messages are delayed, lost or duplicated.
pub trait NetworkModel: Send + Sync + 'static {
    fn delivery(&self, message: &SimMessage) -> DeliveryOutcome;

    /// Returns whether the link that carries this message is still congested. The message's timeout
    /// starts only once the congestion has cleared.
    fn is_narrow(&self, _message: &SimMessage) -> bool {
        false
    }

    /// Called when a message arrives.
    fn arrived(&self, message: &SimMessage);
}

/// A handle to the simulated network. Clones refer to the same network.
#[derive(Clone)]
pub struct SimNetwork(Arc<Shared>);

struct Shared {
    model: Arc<dyn NetworkModel>,
    /// The processes that are listening, by address.
    inboxes: Mutex<BTreeMap<String, Inbox>>,
    /// The node that most recently listened at each address.
    places: Mutex<BTreeMap<String, NodeId>>,
}

/// The receiver of messages to a node.
#[derive(Clone)]
struct Inbox {
    host: Host,
    listener: PeerService,
}

impl fmt::Debug for SimNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimNetwork").finish_non_exhaustive()
    }
}

impl SimNetwork {
    pub fn new(model: Arc<dyn NetworkModel>) -> SimNetwork {
        SimNetwork(Arc::new(Shared { model, inboxes: Mutex::default(), places: Mutex::default() }))
    }

    pub(crate) fn listen(&self, address: String, host: Host, listener: PeerService) {
        self.0.places.lock().insert(address.clone(), listener.identity_headers.identity.node);
        self.0.inboxes.lock().insert(address, Inbox { host, listener });
    }

    /// Stops the node at `address` from listening.
    pub fn close(&self, address: &str) {
        self.0.inboxes.lock().remove(address);
    }

    /// Simulates [`send_join_request`](crate::send_join_request). If the sender is a running
    /// `node`, the request is subject to the faults of that node's links.
    pub async fn send_join_request(
        &self,
        node: Option<NodeId>,
        stranger: Incarnation,
        address: &str,
        body: Bytes,
    ) -> error::Result<Bytes> {
        let unreachable = |cause: &str| Error::Unreachable {
            address: address.to_owned(),
            cause: cause.to_owned(),
        };
        let to = self.node_at(address).ok_or_else(|| unreachable("connection refused"))?;
        let network = self.clone();
        let route = SimRoute {
            network,
            from: node.unwrap_or(NO_NODE),
            to,
            address: address.into(),
            caller: None,
        };
        let answer = tokio::time::timeout(TIMEOUT, route.send_join_request(stranger, body)).await;
        let answer = answer.map_err(|_| unreachable("timeout"))?;
        answer.map_err(|status| unreachable(status.message()))
    }

    fn node_at(&self, address: &str) -> Option<NodeId> {
        self.0.places.lock().get(address).copied()
    }

    /// Invokes the arrival callback after the given network delay.
    fn deliver(
        &self,
        message: SimMessage,
        journey: Duration,
        arrive: impl FnOnce() + Send + 'static,
    ) {
        let network = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(journey).await;
            network.0.model.arrived(&message);
            arrive();
        });
    }

    /// Transmits the messages that the current host sends through a pipe, and returns the stream on
    /// which they arrive. Once a message is lost, no later message is delivered.
    fn carry(&self, route: SimMessage, mut sent: MessageStream) -> MessageStream {
        let network = self.clone();
        let (arriving, mut arrived) = mpsc::channel(PARTS);
        runtime::spawn(async move {
            while let Some(body) = sent.next().await {
                let checksum = crc32c::crc32c(&body);
                let bytes = body.len();
                if !network.travel(SimMessage { checksum, bytes, ..route }).await {
                    return arriving.closed().await;
                }
                if arriving.send(body).await.is_err() {
                    return;
                }
            }
            // The end of the stream is also a message, so it can be lost too.
            if !network.travel(route).await {
                arriving.closed().await;
            }
        });
        Box::pin(stream::poll_fn(move |context| arrived.poll_recv(context)))
    }

    /// Waits until a message arrives. Returns false if it is lost.
    async fn travel(&self, message: SimMessage) -> bool {
        let Some(journey) = self.0.model.delivery(&message).arrives else { return false };
        tokio::time::sleep(journey).await;
        self.0.model.arrived(&message);
        true
    }
}

/// A node's access to the network.
#[derive(Clone, Debug)]
pub(crate) struct SimEndpoint {
    pub network: SimNetwork,
    pub caller: Arc<IdentityHeaders>,
}

/// The network route from one process to whichever process listens at an address.
#[derive(Clone, Debug)]
pub(crate) struct SimRoute {
    network: SimNetwork,
    from: NodeId,
    to: NodeId,
    address: Arc<str>,
    /// The caller's identity, which the receiver verifies. This is `None` if the listener performs
    /// its own check for the request, or accepts it from any process.
    caller: Option<Arc<IdentityHeaders>>,
}

/// The response callback of an in-flight request. It runs only once, even if the request is
/// delivered twice.
#[derive(Clone, Default)]
struct Waiting(Arc<Mutex<Option<(Host, ResponseCallback)>>>);

impl Waiting {
    fn notify(&self, answer: Option<proto::Answer>) {
        let sender = self.0.lock().take();
        if let Some((host, on_answer)) = sender {
            host.spawn(async move { on_answer(answer) });
        }
    }
}

impl SimEndpoint {
    /// Returns the route to the given node, which is expected at `address`.
    pub fn route_to(&self, to: NodeId, address: &str) -> SimRoute {
        SimRoute {
            network: self.network.clone(),
            from: self.caller.identity.node,
            to,
            address: address.into(),
            caller: Some(Arc::clone(&self.caller)),
        }
    }

    pub async fn fetch_identity(
        &self,
        address: &str,
        asked: Request<proto::HelloRequest>,
    ) -> Result<Response<proto::HelloReply>, Status> {
        let to = self.network.node_at(address).ok_or_else(connection_refused)?;
        let route = SimRoute { caller: None, ..self.route_to(to, address) };
        let padding = asked.get_ref().padding.clone();
        let answer = |listener: PeerService| async move { listener.hello(asked).await };
        route.round_trip(&padding, answer, |_| &[]).await
    }
}

impl SimRoute {
    /// Sends the requests of a link, until its last handle is dropped.
    pub async fn serve(
        self,
        connection: Connection,
        timeout: Duration,
        mut asked: mpsc::UnboundedReceiver<QueuedRequest>,
    ) {
        while let Some(asked) = asked.recv().await {
            self.ask(connection, timeout, asked);
        }
    }

    /// Returns the process at the end of the route, or `None` if no process listens there.
    fn receiver(&self) -> Result<Option<Inbox>, PeerRejection> {
        let inbox = self.network.0.inboxes.lock().get(&*self.address).cloned();
        if let Some((inbox, caller)) = inbox.as_ref().zip(self.caller.as_ref()) {
            inbox.listener.identity_headers.verify_claim(&caller.identity_claim_for(self.to))?;
        }
        Ok(inbox)
    }

    fn ask(&self, connection: Connection, timeout: Duration, asked: QueuedRequest) {
        let QueuedRequest { request, on_answer } = asked;
        let kind = match &request.body {
            Some(request::Body::Vote(_) | request::Body::TransferVote(_)) => MessageKind::Vote,
            Some(request::Body::PreVote(_)) => MessageKind::PreVote,
            Some(request::Body::Append(_)) => MessageKind::Append,
            Some(request::Body::Heartbeat(_) | request::Body::Renewals(_)) => {
                MessageKind::Heartbeat
            }
            Some(request::Body::TakeOver(_)) | None => MessageKind::Transfer,
        };
        let is_shared = matches!(request.body, Some(request::Body::Renewals(_)));
        let shard = PeerService::parse_shard_id(request.shard).filter(|_| !is_shared);
        let checksum = crc32c::crc32c(&request.encode_to_vec());
        let bytes = request.encoded_len();
        let message =
            SimMessage { from: self.from, to: self.to, connection, kind, shard, checksum, bytes };
        let waiting = Waiting(Arc::new(Mutex::new(Host::current().zip(Some(on_answer)))));
        let delivery = self.network.0.model.delivery(&message);
        for journey in delivery.stale_copies {
            let route = self.clone();
            let request = request.clone();
            self.network.deliver(message, journey, move || {
                if let Ok(Some(inbox)) = route.receiver() {
                    let nobody = Waiting::default();
                    inbox.answer(&route.network, message, request, nobody);
                }
            });
        }
        if let Some(journey) = delivery.arrives {
            let route = self.clone();
            let waiting = waiting.clone();
            self.network.deliver(message, journey, move || match route.receiver() {
                Ok(Some(inbox)) => inbox.answer(&route.network, message, request, waiting),
                Ok(None) | Err(_) => waiting.notify(None),
            });
        }
        if let Some(breaks) = delivery.breaks.or((kind == MessageKind::Append).then_some(timeout)) {
            let network = self.network.clone();
            let mut queued = delivery.queued;
            tokio::spawn(async move {
                while !queued.is_zero() && network.0.model.is_narrow(&message) {
                    let step = queued.min(Duration::from_secs(1));
                    tokio::time::sleep(step).await;
                    queued = queued.saturating_sub(step);
                }
                tokio::time::sleep(breaks).await;
                waiting.notify(None);
            });
        }
    }
}

impl Inbox {
    fn answer(
        &self,
        network: &SimNetwork,
        asked: SimMessage,
        request: proto::Request,
        waiting: Waiting,
    ) {
        let network = network.clone();
        let listener = self.listener.clone();
        self.host.spawn(async move {
            let (respond, answer) = oneshot::channel();
            listener.handle_request(request, Box::new(move |answer| _ = respond.send(answer)));
            let Ok(answer) = answer.await else { return };
            let message = SimMessage {
                from: asked.to,
                to: asked.from,
                kind: MessageKind::Answer,
                checksum: crc32c::crc32c(&answer.encode_to_vec()),
                bytes: answer.encoded_len(),
                ..asked
            };
            if let Some(journey) = network.0.model.delivery(&message).arrives {
                let arrive = move || waiting.notify(Some(answer));
                network.deliver(message, journey, arrive);
            }
        });
    }
}

/// The connection for snapshots and forwarded messages.
impl SimRoute {
    fn message(&self, kind: MessageKind, shard: Option<ShardId>, bytes: &[u8]) -> SimMessage {
        let from = self.from;
        let checksum = crc32c::crc32c(bytes);
        SimMessage {
            from,
            to: self.to,
            connection: Connection::Bulk,
            kind,
            shard,
            checksum,
            bytes: bytes.len(),
        }
    }

    fn back(&self, kind: MessageKind, shard: Option<ShardId>, bytes: &[u8]) -> SimMessage {
        SimMessage { from: self.to, to: self.from, ..self.message(kind, shard, bytes) }
    }

    /// Runs `work` on the remote node and returns a channel that receives the result.
    async fn run_remotely<T: Send + 'static, F>(
        &self,
        work: impl FnOnce(PeerService) -> F,
    ) -> Result<oneshot::Receiver<T>, Status>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let inbox =
            self.receiver().map_err(PeerRejection::into_status)?.ok_or_else(connection_refused)?;
        let (done, outcome) = oneshot::channel();
        let work = work(inbox.listener);
        inbox.host.spawn(async move {
            // Ignore send errors, because the caller may have stopped waiting.
            let _ = done.send(work.await);
        });
        Ok(outcome)
    }

    pub async fn install_snapshot(
        &self,
        mut parts: mpsc::Receiver<proto::SnapshotPart>,
    ) -> Result<proto::Answer, Status> {
        let lost = || Status::unavailable("the stream broke");
        let (arriving, arrived) = mpsc::channel(PARTS);
        let mut arrived = Some(arrived);
        let mut outcome = None;
        let mut shard = None;
        while let Some(part) = parts.recv().await {
            let kind = match &part.part {
                Some(snapshot_part::Part::Piece(_)) => MessageKind::SnapshotChunk,
                Some(snapshot_part::Part::End(_)) => MessageKind::SnapshotEnd,
                Some(snapshot_part::Part::Head(_)) | None => MessageKind::SnapshotHead,
            };
            if let Some(snapshot_part::Part::Head(head)) = &part.part {
                shard = u16::try_from(head.shard).ok().map(ShardId);
            }
            let message = self.message(kind, shard, &part.encode_to_vec());
            if !self.network.travel(message).await {
                // The receiver sees a broken stream.
                return Err(lost());
            }
            if let Some(arrived) = arrived.take() {
                let arrived = stream::unfold(arrived, |mut arrived| async {
                    arrived.recv().await.map(|part| (Ok(part), arrived))
                });
                let receive = |listener: PeerService| async move {
                    listener.receive_snapshot(Box::pin(arrived)).await
                };
                outcome = Some(self.run_remotely(receive).await?);
            }
            if arriving.send(part).await.is_err() {
                break;
            }
        }
        drop(arriving);
        let reply = outcome.ok_or_else(lost)?.await.map_err(|_| lost())??;
        let message = self.back(MessageKind::SnapshotReply, shard, &reply.encode_to_vec());
        if self.network.travel(message).await { Ok(reply) } else { Err(lost()) }
    }

    pub async fn forward(&self, body: Bytes) -> Result<Bytes, Status> {
        let from = self.from;
        let said = body.clone();
        let answer =
            |listener: PeerService| async move { listener.handle_forwarded(from, body).await };
        self.round_trip(&said, answer, Bytes::as_ref).await
    }

    pub async fn open_pipe(&self, outgoing: MessageStream) -> Result<MessageStream, Status> {
        let network = self.network.clone();
        let forth = self.message(MessageKind::Piped, None, &[]);
        let back = self.back(MessageKind::Piped, None, &[]);
        let arriving = network.carry(forth, outgoing);
        let accept = |listener: PeerService| async move {
            Ok(network.carry(back, listener.accept_pipe(arriving)?))
        };
        self.round_trip(&[], accept, |_| &[]).await
    }

    async fn send_join_request(&self, stranger: Incarnation, body: Bytes) -> Result<Bytes, Status> {
        let said = body.clone();
        let answer = move |listener: PeerService| async move {
            listener.answer_join_request(stranger, body).await
        };
        self.round_trip(&said, answer, Bytes::as_ref).await
    }

    /// Sends a request and waits for the response. If either is lost, this never completes.
    async fn round_trip<T: Send + 'static, F>(
        &self,
        said: &[u8],
        answer: impl FnOnce(PeerService) -> F,
        bytes: fn(&T) -> &[u8],
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>> + Send + 'static,
    {
        let lost = || Status::unavailable("the connection broke");
        if !self.network.travel(self.message(MessageKind::Forward, None, said)).await {
            return std::future::pending().await;
        }
        let answer = self.run_remotely(answer).await?.await.map_err(|_| lost())??;
        let message = self.back(MessageKind::ForwardReply, None, bytes(&answer));
        if self.network.travel(message).await {
            return Ok(answer);
        }
        std::future::pending().await
    }
}

fn connection_refused() -> Status {
    let mut status = Status::unavailable("connection refused");
    status.set_source(Arc::new(std::io::Error::from(std::io::ErrorKind::ConnectionRefused)));
    status
}
