//! Connections to peers, shared by all shards.
//!
//! ```text
//!  shard 1 ┐  votes, heartbeats, transfers ──▶ urgent ──┐
//!  shard 2 ├─ entries ───────────────────────▶ entries ─┼─▶ three connections to each peer
//!  shard 9 ┘  forwarded bytes ───────────────▶ bulk ────┘
//! ```
//!
//! There are three connections, so that a large value on its way to a slow follower does not delay
//! the heartbeats. They are opened from this node's own peer address when first needed, and again
//! when they break. Snapshots have a fourth one.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_topology::status::Cause;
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
use crate::network::diagnosis::{cause_of_refusal, cause_of_status};
use crate::network::link::{Dial, Link, LinkTimeouts};
use crate::network::pipe::{self, Messages};
use crate::proto;
use crate::proto::peer_client::PeerClient;
use crate::raft::timing::Timing;
use crate::security::connection::Connector;
use crate::security::identity::{Identity, IdentityHeaders, NO_NODE, NodeId, Refusal};
#[cfg(feature = "simulation")]
use crate::simulation::{Connection, SimEndpoint, SimRoute};

/// Size of the largest message: one entry with the largest batch that the engine accepts.
pub(crate) const MAX_MESSAGE: usize = (1 << 30) + (64 << 20);
/// Bytes in flight that the receiver has not yet consumed.
pub(crate) const STREAM_WINDOW: u32 = 4 << 20;
pub(crate) const CONNECTION_WINDOW: u32 = 8 << 20;

pub(crate) type Client = PeerClient<InterceptedService<Channel, Signer>>;

/// Adds this node's identity to each request to one peer.
#[derive(Clone)]
pub(crate) struct Signer {
    identity_headers: Arc<IdentityHeaders>,
    to: NodeId,
}

impl Interceptor for Signer {
    fn call(&mut self, mut request: Request<()>) -> std::result::Result<Request<()>, Status> {
        self.identity_headers.sign(request.metadata_mut(), self.to);
        Ok(request)
    }
}

impl Signer {
    pub fn to(&self) -> NodeId {
        self.to
    }

    /// Records that the peer has refused a call.
    pub fn note_refusal(&self, refusal: Refusal) {
        self.identity_headers.roster.note_refusal(self.to, refusal);
    }

    /// The identity of the peer that answered, if it is the one that was called.
    pub fn verify(&self, headers: &MetadataMap) -> std::result::Result<Identity, Refusal> {
        let identity = self.identity_headers.check(headers)?;
        let meant = self.to == NO_NODE || self.to == identity.node;
        if meant { Ok(identity) } else { Err(Refusal::WrongNode) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// Small messages that must not wait.
    Light,
    /// Large messages, which delay keep-alive answers.
    Heavy,
}

impl Load {
    /// Timeout for a keep-alive answer.
    fn keep_alive(self, timing: Timing) -> Duration {
        match self {
            Load::Light => 2 * timing.lease(),
            Load::Heavy => Duration::from_millis(timing.snapshot_idle),
        }
    }
}

#[derive(Clone)]
pub(crate) struct Peers(Arc<Shared>);

struct Shared {
    identity_headers: Arc<IdentityHeaders>,
    timing: Timing,
    from: IpAddr,
    /// `None` on a simulated network.
    connector: Option<Connector>,
    peers: Mutex<HashMap<NodeId, Arc<Peer>>>,
    /// Runs the connections. Other threads send requests too.
    runtime: Handle,
    #[cfg(feature = "simulation")]
    sim_endpoint: Option<SimEndpoint>,
}

pub(crate) struct Peer {
    address: String,
    pub urgent: Link,
    pub entries: Link,
    pub bulk: Bulk,
    pub snapshots: Bulk,
}

/// A connection for snapshots, or for forwarded messages.
pub(crate) enum Bulk {
    Real(Box<Reconnecting>),
    #[cfg(feature = "simulation")]
    Simulated(SimRoute),
}

/// A connection that can be replaced.
pub(crate) struct Reconnecting {
    client: Mutex<Client>,
    dial: Dial,
    /// When the connection was created; `None` once the peer has answered on it.
    opening_since: Mutex<Option<Instant>>,
}

impl Reconnecting {
    fn client(&self) -> Client {
        self.client.lock().clone()
    }
}

impl Bulk {
    /// Uses a new connection for later calls, because an answer timed out: after a corrupt frame a
    /// connection can hang. Running calls continue on the old one. A new connection is kept until
    /// its handshake is overdue.
    pub fn reconnect(&self, timing: Timing) {
        match self {
            Bulk::Real(renewed) => {
                let mut opening_since = renewed.opening_since.lock();
                if opening_since.is_none_or(|since| since.elapsed() >= timing.handshake())
                    && let Some(client) = (renewed.dial)()
                {
                    *opening_since = Some(Instant::now());
                    *renewed.client.lock() = client;
                }
            }
            #[cfg(feature = "simulation")]
            Bulk::Simulated(_) => {}
        }
    }

    /// Sends a snapshot.
    pub async fn install_snapshot(
        &self,
        parts: mpsc::Receiver<proto::SnapshotPart>,
        within: Duration,
    ) -> std::result::Result<proto::Answer, Status> {
        match self {
            Bulk::Real(renewed) => {
                let parts = stream::unfold(parts, |mut parts| async {
                    parts.recv().await.map(|part| (part, parts))
                });
                let mut call = Request::new(parts);
                call.set_timeout(within);
                renewed.client().install_snapshot(call).await.map(Response::into_inner)
            }
            #[cfg(feature = "simulation")]
            Bulk::Simulated(bulk) => bulk.install_snapshot(parts).await,
        }
    }

    /// Sends bytes and waits for the answer, of which `signer` says whether it is the peer's.
    pub async fn forward(&self, body: Bytes, signer: &Signer) -> Verified<Bytes> {
        match self {
            Bulk::Real(renewed) => {
                let reply = renewed.client().forward(proto::ForwardRequest { body }).await;
                let reply = reply.map_err(Box::new)?;
                *renewed.opening_since.lock() = None;
                Ok(signer.verify(reply.metadata()).map(|_| reply.into_inner().body))
            }
            #[cfg(feature = "simulation")]
            Bulk::Simulated(bulk) => Ok(Ok(bulk.forward(body).await.map_err(Box::new)?)),
        }
    }

    /// Opens a pipe on a new connection, and returns the peer's messages.
    pub async fn open_pipe(&self, outgoing: Messages, signer: &Signer) -> Verified<Messages> {
        match self {
            Bulk::Real(renewed) => {
                let stopped = || Box::new(Status::unavailable("this node has stopped"));
                let mut client = (renewed.dial)().ok_or_else(stopped)?;
                let opened = client.pipe(pipe::encoded(outgoing)).await.map_err(Box::new)?;
                // The connection lasts as long as its client.
                let keep_open = move |_: &Bytes| _ = &client;
                let verified = signer.verify(opened.metadata());
                Ok(verified.map(|_| pipe::decoded(opened.into_inner()).inspect(keep_open).boxed()))
            }
            #[cfg(feature = "simulation")]
            Bulk::Simulated(bulk) => Ok(Ok(bulk.open_pipe(outgoing).await.map_err(Box::new)?)),
        }
    }
}

/// An answer, unless it is not the peer's, or there is none.
pub(crate) type Verified<T> = std::result::Result<std::result::Result<T, Refusal>, Box<Status>>;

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

    /// Peers on a simulated network.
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

    /// The connections to `node`. `address` counts only if the roster has no newer one.
    ///
    /// # Errors
    /// If the address is malformed, or the node is excluded.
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
        // Replaces the connections to an old address.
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
                bulk: Bulk::Simulated(route.clone()),
                snapshots: Bulk::Simulated(route),
            });
        }
        let timeouts = LinkTimeouts {
            retry_delay: Duration::from_millis(self.0.timing.heartbeat),
            silence: self.0.timing.append_timeout(),
        };
        let bulk = || -> Result<Bulk> {
            let client = Mutex::new(self.client(node, address, Load::Heavy)?);
            Ok(Bulk::Real(Box::new(Reconnecting {
                client,
                dial: self.dial(node, address, Load::Heavy),
                opening_since: Mutex::new(Some(Instant::now())),
            })))
        };
        let link = |load| Link::start(self.dial(node, address, load), self.signer(node), timeouts);
        let urgent = link(Load::Light);
        let entries = link(Load::Heavy);
        Ok(Peer { address: address.to_owned(), urgent, entries, bulk: bulk()?, snapshots: bulk()? })
    }

    /// Creates connections to `node` while this node runs.
    fn dial(&self, node: NodeId, address: &str, load: Load) -> Dial {
        // Weak, because the links are part of `Shared`.
        let shared = Arc::downgrade(&self.0);
        let address = address.to_owned();
        Box::new(move || Peers(shared.upgrade()?).client(node, &address, load).ok())
    }

    /// A new connection to the node at `address`.
    ///
    /// # Errors
    /// If the address is malformed.
    pub fn client(&self, node: NodeId, address: &str, load: Load) -> Result<Client> {
        let endpoint = self.endpoint(address, load)?;
        let connector = self.0.connector.clone().ok_or_else(|| Error::Unreachable {
            address: address.to_owned(),
            cause: "not available on a simulated network".to_owned(),
        })?;
        let channel = endpoint.connect_with_connector_lazy(connector);
        let service = InterceptedService::new(channel, self.signer(node));
        Ok(PeerClient::new(service)
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE))
    }

    /// Asks the node at `address` for its identity.
    ///
    /// # Errors
    /// [`Error::Refused`], [`Error::Unreachable`], [`Error::Unanswered`].
    pub async fn hello(&self, address: &str, padding: usize) -> Result<Identity> {
        let hello = proto::HelloRequest { padding: vec![0; padding].into() };
        let reply = self.hello_reply(NO_NODE, address, hello).await?;
        let reply = reply.map_err(|status| failure(address, &status))?;
        Ok(self.signer(NO_NODE).verify(reply.metadata())?)
    }

    /// Calls `node` on a new connection, and returns why that fails, or `None` if it succeeds.
    pub async fn diagnose(&self, node: NodeId, address: &str) -> Option<Cause> {
        match self.hello_reply(node, address, proto::HelloRequest::default()).await {
            Ok(Ok(reply)) => self.signer(node).verify(reply.metadata()).err().map(cause_of_refusal),
            Ok(Err(status)) => Some(cause_of_status(&status)),
            Err(_) => Some(Cause::Unknown),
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
            self.0.identity_headers.sign(asked.metadata_mut(), to);
            return Ok(sim_endpoint.hello(address, asked).await.map_err(Box::new));
        }
        let mut client = self.client(to, address, Load::Light)?;
        Ok(client.hello(hello).await.map_err(Box::new))
    }

    /// Opens connections to peers. `None` on a simulated network.
    pub fn connector(&self) -> Option<Connector> {
        self.0.connector.clone()
    }

    /// Adds this node's identity to requests to `node`, and checks its answers.
    pub fn signer(&self, node: NodeId) -> Signer {
        Signer { identity_headers: Arc::clone(&self.0.identity_headers), to: node }
    }

    fn endpoint(&self, address: &str, load: Load) -> Result<Endpoint> {
        let unusable = |error: tonic::transport::Error| Error::Unreachable {
            address: address.to_owned(),
            cause: error.to_string(),
        };
        let timing = self.0.timing;
        // The connector adds TLS and the local address.
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(unusable)?
            .connect_timeout(timing.handshake())
            // Detects a peer that disappeared without closing the connection.
            .http2_keep_alive_interval(Duration::from_millis(timing.election_max))
            .keep_alive_timeout(load.keep_alive(timing))
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW);
        Ok(endpoint)
    }
}

/// The error for a failed call.
pub(crate) fn failure(address: &str, status: &Status) -> Error {
    let address = address.to_owned();
    let cause = describe(status);
    match Refusal::from_status(status).or_else(|| causes(status).find_map(refused_handshake)) {
        Some(refusal) => Error::Refused(refusal),
        None if causes(status).any(|cause| cause.is::<ConnectError>()) => {
            Error::Unreachable { address, cause }
        }
        None => Error::Unanswered { address, cause },
    }
}

fn refused_handshake(cause: &(dyn std::error::Error + 'static)) -> Option<Refusal> {
    Refusal::from_io_error(cause.downcast_ref()?)
}

/// The text of a status with its causes, which tonic omits.
pub(crate) fn describe(status: &Status) -> String {
    causes(status).fold(status.message().to_owned(), |text, cause| {
        let cause = cause.to_string();
        if text.contains(&cause) { text } else { format!("{text}: {cause}") }
    })
}

pub(crate) fn causes(status: &Status) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(std::error::Error::source(status), |cause| cause.source())
}
