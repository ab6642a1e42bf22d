//! Connections to peers, shared by all shards.
//!
//! ```text
//!  shard 1 ┐  votes, heartbeats, transfers ──▶ urgent ──┐
//!  shard 2 ├─ entries ───────────────────────▶ entries ─┼─▶ three connections to each peer
//!  shard 9 ┘  forwarded bytes ───────────────▶ bulk ────┘
//! ```
//!
//! Traffic is split across three connections so that a large value being sent to a slow follower
//! does not delay heartbeats. Snapshots use a fourth connection. Connections are opened lazily from
//! this node's own peer address and are reopened when they break.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_topology::status::UnreachableCause;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{ConnectError, Request, Response, Status};

use crate::error::{Error, Result};
use crate::network::diagnosis::{classify_rejection, classify_status};
use crate::network::link::{ClientFactory, Link, LinkTimeouts};
use crate::network::pipe::{self, MessageStream};
use crate::proto;
use crate::proto::peer_client::PeerClient;
use crate::raft::timing::Timing;
use crate::security::connection::Connector;
use crate::security::identity::{Identity, IdentityHeaders, NO_NODE, NodeId, PeerRejection};
#[cfg(feature = "simulation")]
use crate::simulation::{Connection, SimEndpoint, SimRoute};

/// Maximum message size in bytes, which is enough for one entry containing the largest batch that
/// the engine accepts.
pub(crate) const MAX_MESSAGE_BYTES: usize = (1 << 30) + (64 << 20);
/// The HTTP/2 flow-control window of a stream: how many bytes may be in flight before the receiver
/// consumes them.
pub(crate) const STREAM_WINDOW: u32 = 4 << 20;
pub(crate) const CONNECTION_WINDOW: u32 = 8 << 20;

pub(crate) type Client = PeerClient<InterceptedService<Channel, IdentityInterceptor>>;

/// An interceptor that adds this node's identity to every request sent to a particular peer.
#[derive(Clone)]
pub(crate) struct IdentityInterceptor {
    identity_headers: Arc<IdentityHeaders>,
    to: NodeId,
}

impl Interceptor for IdentityInterceptor {
    fn call(&mut self, mut request: Request<()>) -> std::result::Result<Request<()>, Status> {
        self.identity_headers.attach_identity(request.metadata_mut(), self.to);
        Ok(request)
    }
}

impl IdentityInterceptor {
    pub fn target_node(&self) -> NodeId {
        self.to
    }

    /// Records that the peer has refused a call.
    pub fn record_rejection(&self, refusal: PeerRejection) {
        self.identity_headers.roster.record_rejection(self.to, refusal);
    }

    /// Checks that a response comes from the peer that was called, and returns that peer's
    /// identity.
    pub fn verify(&self, headers: &MetadataMap) -> std::result::Result<Identity, PeerRejection> {
        let identity = self.identity_headers.verify_headers(headers)?;
        let meant = self.to == NO_NODE || self.to == identity.node;
        if meant { Ok(identity) } else { Err(PeerRejection::WrongNode) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TrafficClass {
    /// The connection carries small, latency-sensitive messages.
    Light,
    /// The connection carries large messages, which can delay keep-alive responses.
    Heavy,
}

impl TrafficClass {
    /// Returns how long to wait for a keep-alive response.
    fn keep_alive(self, timing: Timing) -> Duration {
        match self {
            TrafficClass::Light => 2 * timing.lease_duration(),
            TrafficClass::Heavy => Duration::from_millis(timing.snapshot_idle),
        }
    }
}

#[derive(Clone)]
pub(crate) struct Peers(Arc<Shared>);

struct Shared {
    identity_headers: Arc<IdentityHeaders>,
    timing: Timing,
    from: IpAddr,
    /// Opens TLS connections to peers. This is `None` on a simulated network.
    connector: Option<Connector>,
    peers: Mutex<HashMap<NodeId, Arc<Peer>>>,
    /// The runtime that drives the connections. It is stored because requests are also sent from
    /// threads outside of it.
    runtime: Handle,
    #[cfg(feature = "simulation")]
    sim_endpoint: Option<SimEndpoint>,
}

pub(crate) struct Peer {
    address: String,
    pub urgent: Link,
    pub entries: Link,
    pub bulk: BulkConnection,
    pub snapshots: BulkConnection,
}

/// A connection for snapshots, or for forwarded messages.
pub(crate) enum BulkConnection {
    Real(Box<ReconnectingClient>),
    #[cfg(feature = "simulation")]
    Simulated(SimRoute),
}

/// A connection that can be replaced with a new one if it hangs.
pub(crate) struct ReconnectingClient {
    client: Mutex<Client>,
    dial: ClientFactory,
    /// The time at which the connection was created, or `None` once the peer has responded on it.
    opening_since: Mutex<Option<Instant>>,
}

impl ReconnectingClient {
    fn client(&self) -> Client {
        self.client.lock().clone()
    }
}

impl BulkConnection {
    /// Switches future calls to a new connection after a timeout, because a corrupt frame can make
    /// a connection hang. Calls in flight continue on the old connection. A newly opened connection
    /// is not replaced until its handshake has timed out.
    pub fn reconnect(&self, timing: Timing) {
        match self {
            BulkConnection::Real(renewed) => {
                let mut opening_since = renewed.opening_since.lock();
                if opening_since.is_none_or(|since| since.elapsed() >= timing.handshake_timeout())
                    && let Some(client) = (renewed.dial)()
                {
                    *opening_since = Some(Instant::now());
                    *renewed.client.lock() = client;
                }
            }
            #[cfg(feature = "simulation")]
            BulkConnection::Simulated(_) => {}
        }
    }

    /// Sends a snapshot.
    pub async fn install_snapshot(
        &self,
        parts: mpsc::Receiver<proto::SnapshotPart>,
        within: Duration,
    ) -> std::result::Result<proto::Answer, Status> {
        match self {
            BulkConnection::Real(renewed) => {
                let parts = stream::unfold(parts, |mut parts| async {
                    parts.recv().await.map(|part| (part, parts))
                });
                let mut call = Request::new(parts);
                call.set_timeout(within);
                renewed.client().install_snapshot(call).await.map(Response::into_inner)
            }
            #[cfg(feature = "simulation")]
            BulkConnection::Simulated(bulk) => bulk.install_snapshot(parts).await,
        }
    }

    /// Sends `body` and waits for the response, using `signer` to verify that it comes from the
    /// intended peer.
    pub async fn forward(
        &self,
        body: Bytes,
        signer: &IdentityInterceptor,
    ) -> VerifiedResponse<Bytes> {
        match self {
            BulkConnection::Real(renewed) => {
                let reply = renewed.client().forward(proto::ForwardRequest { body }).await;
                let reply = reply.map_err(Box::new)?;
                *renewed.opening_since.lock() = None;
                Ok(signer.verify(reply.metadata()).map(|_| reply.into_inner().body))
            }
            #[cfg(feature = "simulation")]
            BulkConnection::Simulated(bulk) => {
                Ok(Ok(bulk.forward(body).await.map_err(Box::new)?))
            }
        }
    }

    /// Opens a pipe on a new connection, and returns the peer's messages.
    pub async fn open_pipe(
        &self,
        outgoing: MessageStream,
        signer: &IdentityInterceptor,
    ) -> VerifiedResponse<MessageStream> {
        match self {
            BulkConnection::Real(renewed) => {
                let stopped = || Box::new(Status::unavailable("this node has stopped"));
                let mut client = (renewed.dial)().ok_or_else(stopped)?;
                let opened = client.pipe(pipe::encode_stream(outgoing)).await.map_err(Box::new)?;
                // Keep the client alive inside the stream, because dropping it would close the
                // connection.
                let keep_open = move |_: &Bytes| _ = &client;
                let verified = signer.verify(opened.metadata());
                Ok(verified
                    .map(|_| pipe::decode_stream(opened.into_inner()).inspect(keep_open).boxed()))
            }
            #[cfg(feature = "simulation")]
            BulkConnection::Simulated(bulk) => {
                Ok(Ok(bulk.open_pipe(outgoing).await.map_err(Box::new)?))
            }
        }
    }
}

/// The result of a call to a peer. The outer error means that the call failed, and the inner one
/// that the response did not come from the intended peer.
pub(crate) type VerifiedResponse<T> =
    std::result::Result<std::result::Result<T, PeerRejection>, Box<Status>>;

type HelloResult = std::result::Result<Response<proto::HelloReply>, Box<Status>>;

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peers").field("from", &self.0.from).finish_non_exhaustive()
    }
}

impl Peers {
    pub fn new(
        identity_headers: Arc<IdentityHeaders>,
        timing: Timing,
        from: IpAddr,
        connector: Connector,
    ) -> Peers {
        Peers(Arc::new(Shared {
            identity_headers,
            timing,
            from,
            connector: Some(connector),
            peers: Mutex::default(),
            runtime: Handle::current(),
            #[cfg(feature = "simulation")]
            sim_endpoint: None,
        }))
    }

    /// Creates a connection pool on a simulated network.
    #[cfg(feature = "simulation")]
    pub fn simulated(
        identity_headers: Arc<IdentityHeaders>,
        timing: Timing,
        sim_endpoint: SimEndpoint,
    ) -> Peers {
        Peers(Arc::new(Shared {
            identity_headers,
            timing,
            from: IpAddr::from([0, 0, 0, 0]),
            connector: None,
            peers: Mutex::default(),
            runtime: Handle::current(),
            sim_endpoint: Some(sim_endpoint),
        }))
    }

    /// Returns the connections to `node`. `address` is used only if the roster does not contain a
    /// newer one.
    ///
    /// # Errors
    /// Fails if the address is malformed or the node has been excluded from the cluster.
    pub fn get(&self, node: NodeId, address: &str) -> Result<Arc<Peer>> {
        if self.0.identity_headers.roster.is_excluded(node) {
            let cause = "the cluster was recovered without this node".to_owned();
            return Err(Error::Unreachable { address: address.to_owned(), cause });
        }
        let moved = self.0.identity_headers.roster.address(node);
        let address = moved.as_deref().unwrap_or(address);
        let mut peers = self.0.peers.lock();
        if let Some(peer) = peers.get(&node).filter(|peer| peer.address == address) {
            return Ok(Arc::clone(peer));
        }
        let peer = Arc::new(self.reach(node, address)?);
        // This replaces any connections to the node's previous address.
        peers.insert(node, Arc::clone(&peer));
        Ok(peer)
    }

    fn reach(&self, node: NodeId, address: &str) -> Result<Peer> {
        let _entered = self.0.runtime.enter();
        #[cfg(feature = "simulation")]
        if let Some(sim_endpoint) = &self.0.sim_endpoint {
            let timeout = self.0.timing.append_timeout();
            let route = sim_endpoint.route_to(node, address);
            let link = |connection| Link::simulated(route.clone(), connection, timeout);
            return Ok(Peer {
                address: address.to_owned(),
                urgent: link(Connection::Urgent),
                entries: link(Connection::Entries),
                bulk: BulkConnection::Simulated(route.clone()),
                snapshots: BulkConnection::Simulated(route),
            });
        }
        let timeouts = LinkTimeouts {
            retry_delay: Duration::from_millis(self.0.timing.heartbeat),
            silence: self.0.timing.append_timeout(),
        };
        let bulk = || -> Result<BulkConnection> {
            let client = Mutex::new(self.client(node, address, TrafficClass::Heavy)?);
            Ok(BulkConnection::Real(Box::new(ReconnectingClient {
                client,
                dial: self.dial(node, address, TrafficClass::Heavy),
                opening_since: Mutex::new(Some(Instant::now())),
            })))
        };
        let link = |load| {
            Link::start(self.dial(node, address, load), self.identity_interceptor(node), timeouts)
        };
        let urgent = link(TrafficClass::Light);
        let entries = link(TrafficClass::Heavy);
        Ok(Peer { address: address.to_owned(), urgent, entries, bulk: bulk()?, snapshots: bulk()? })
    }

    /// Returns a function that creates connections to `node` for as long as this node is running.
    fn dial(&self, node: NodeId, address: &str, load: TrafficClass) -> ClientFactory {
        // Use a weak reference to avoid a cycle, because the links are owned by `Shared`.
        let shared = Arc::downgrade(&self.0);
        let address = address.to_owned();
        Box::new(move || Peers(shared.upgrade()?).client(node, &address, load).ok())
    }

    /// Creates a client with a new connection to the node at `address`.
    ///
    /// # Errors
    /// Fails if the address is malformed.
    pub fn client(
        &self,
        node: NodeId,
        address: &str,
        traffic_class: TrafficClass,
    ) -> Result<Client> {
        let endpoint = self.endpoint(address, traffic_class)?;
        let connector = self.0.connector.clone().ok_or_else(|| Error::Unreachable {
            address: address.to_owned(),
            cause: "not available on a simulated network".to_owned(),
        })?;
        let channel = endpoint.connect_with_connector_lazy(connector);
        let service = InterceptedService::new(channel, self.identity_interceptor(node));
        Ok(PeerClient::new(service)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// Asks the node at `address` for its identity.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] if the identity check fails, [`Error::Unreachable`] if no
    /// connection can be made, and [`Error::Unanswered`] if no response arrives.
    pub async fn fetch_identity(&self, address: &str, padding: usize) -> Result<Identity> {
        let hello = proto::HelloRequest { padding: vec![0; padding].into() };
        let reply = self.hello_reply(NO_NODE, address, hello).await?;
        let reply = reply.map_err(|status| error_from_status(address, &status))?;
        Ok(self.identity_interceptor(NO_NODE).verify(reply.metadata())?)
    }

    /// Calls `node` on a new connection. Returns the cause of the failure, or `None` if the call
    /// succeeds.
    pub async fn diagnose(&self, node: NodeId, address: &str) -> Option<UnreachableCause> {
        match self.hello_reply(node, address, proto::HelloRequest::default()).await {
            Ok(Ok(reply)) => self
                .identity_interceptor(node)
                .verify(reply.metadata())
                .err()
                .map(classify_rejection),
            Ok(Err(status)) => Some(classify_status(&status)),
            Err(_) => Some(UnreachableCause::Unknown),
        }
    }

    async fn hello_reply(
        &self,
        to: NodeId,
        address: &str,
        hello: proto::HelloRequest,
    ) -> Result<HelloResult> {
        #[cfg(feature = "simulation")]
        if let Some(sim_endpoint) = &self.0.sim_endpoint {
            let mut asked = Request::new(hello);
            self.0.identity_headers.attach_identity(asked.metadata_mut(), to);
            return Ok(sim_endpoint.fetch_identity(address, asked).await.map_err(Box::new));
        }
        let mut client = self.client(to, address, TrafficClass::Light)?;
        Ok(client.hello(hello).await.map_err(Box::new))
    }

    /// Returns the connector that opens connections to peers, or `None` on a simulated network.
    pub fn connector(&self) -> Option<Connector> {
        self.0.connector.clone()
    }

    /// Returns a signer that adds this node's identity to requests for `node` and verifies the
    /// responses.
    pub fn identity_interceptor(&self, node: NodeId) -> IdentityInterceptor {
        IdentityInterceptor { identity_headers: Arc::clone(&self.0.identity_headers), to: node }
    }

    fn endpoint(&self, address: &str, load: TrafficClass) -> Result<Endpoint> {
        let unusable = |error: tonic::transport::Error| Error::Unreachable {
            address: address.to_owned(),
            cause: error.to_string(),
        };
        let timing = self.0.timing;
        // The scheme is plain HTTP because the connector adds TLS and binds the local address.
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(unusable)?
            .connect_timeout(timing.handshake_timeout())
            // Detects a peer that disappeared without closing the connection.
            .http2_keep_alive_interval(Duration::from_millis(timing.election_max))
            .keep_alive_timeout(load.keep_alive(timing))
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        Ok(endpoint)
    }
}

/// Converts the gRPC status of a failed call into an error.
pub(crate) fn error_from_status(address: &str, status: &Status) -> Error {
    let address = address.to_owned();
    let cause = describe_status(status);
    match PeerRejection::from_status(status)
        .or_else(|| error_chain(status).find_map(refused_handshake))
    {
        Some(refusal) => Error::Refused(refusal),
        None if error_chain(status).any(|cause| cause.is::<ConnectError>()) => {
            Error::Unreachable { address, cause }
        }
        None => Error::Unanswered { address, cause },
    }
}

fn refused_handshake(cause: &(dyn std::error::Error + 'static)) -> Option<PeerRejection> {
    PeerRejection::from_io_error(cause.downcast_ref()?)
}

/// Formats a status together with its chain of causes, which tonic omits.
pub(crate) fn describe_status(status: &Status) -> String {
    error_chain(status).fold(status.message().to_owned(), |text, cause| {
        let cause = cause.to_string();
        if text.contains(&cause) { text } else { format!("{text}: {cause}") }
    })
}

pub(crate) fn error_chain(
    status: &Status,
) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(status), |cause| cause.source())
}
