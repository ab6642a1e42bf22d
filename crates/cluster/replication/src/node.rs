//! Manages the Raft groups of a node and the resources that they share: the sync thread, the
//! listener and the peer connections.

use aryavarth_topology::group_name;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_topology::status::UnreachableCause;
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::transport::Server;

use crate::entry_log::ShardId;
use crate::error::{Error, Result};
use crate::log::syncer::Syncer;
use crate::network::listener::{ActiveReplicas, PeerHandler, PeerService};
use crate::network::peers::{
    CONNECTION_WINDOW, MAX_MESSAGE_BYTES, Peers, STREAM_WINDOW, error_from_status,
};
use crate::network::pipe::MessageStream;
use crate::network::probe::probe;
use crate::network::traffic::TrafficStats;
use crate::proto::peer_server::{Peer, PeerServer};
use crate::raft::group::Group;
use crate::raft::idle::IdlePeriod;
use crate::raft::pledge;
use crate::raft::renewals::LeaseRenewer;
use crate::raft::replica::NodeContext;
use crate::raft::status::Role;
use crate::raft::stepping_down::StallCheck;
use crate::raft::timing::Timing;
use crate::runtime;
use crate::security::acceptor::IncomingConnections;
use crate::security::connection::Connector;
use crate::security::identity::{
    Identity, IdentityHeaders, NodeId, PROTOCOL_VERSION, PeerRegistry,
};
use crate::security::secret::Secret;
use crate::security::tls::Tls;
use crate::store::NodeStore;
use crate::watchdog::Watchdog;

/// Maximum number of concurrent streams per connection. Each client that is blocked on a key via
/// another node occupies one stream.
const MAX_CONCURRENT_STREAMS: u32 = 1 << 16;
/// How long to wait for open connections to close during shutdown.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub identity: Identity,
    /// The cluster's secret.
    pub secret: Secret,
    /// The address on which to listen for peers. It is also the source address of outgoing
    /// connections.
    pub listen: SocketAddr,
    pub timing: Timing,
    /// The TLS configuration, or `None` to use a randomly generated key.
    pub tls: Option<Tls>,
    /// The nodes that are known at startup.
    pub roster: PeerRegistry,
    /// The watchdog to which the node's threads report their progress. The node gives up leadership
    /// for as long as the watchdog detects a stall.
    pub watchdog: Arc<Watchdog>,
}

pub struct Node {
    identity_headers: Arc<IdentityHeaders>,
    context: NodeContext,
    served: ActiveReplicas,
    groups: Mutex<BTreeMap<ShardId, Group>>,
    /// Serializes the creation and removal of groups, so that a shard never has more than one
    /// group.
    changing: tokio::sync::Mutex<()>,
    address: SocketAddr,
    stop: watch::Sender<bool>,
    server: Mutex<Option<JoinHandle<()>>>,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("identity", &self.identity_headers.identity)
            .finish_non_exhaustive()
    }
}

impl Node {
    /// Starts listening for peers and opens the Raft group of every shard in the store.
    ///
    /// # Errors
    /// Returns [`Error::Listen`] if the listener cannot be started and [`Error::Timing`] if the
    /// timing settings are invalid. Also fails if a group cannot be opened.
    pub fn start(
        config: NodeConfig,
        store: Arc<dyn NodeStore>,
        peer_handler: Option<Arc<dyn PeerHandler>>,
    ) -> BoxFuture<'static, Result<Node>> {
        Box::pin(async move {
            let identity_headers = identity_headers(&config)?;
            let unusable = |error: &dyn fmt::Display| Error::Listen {
                address: config.listen.to_string(),
                cause: error.to_string(),
            };
            let tls = Tls::configured_or_ephemeral(config.tls.clone())
                .map_err(|error| unusable(&error))?;
            let from = config.listen.ip();
            let connector = Connector::new(from, tls.clone(), config.secret.clone(), config.timing);
            let peers = Peers::new(Arc::clone(&identity_headers), config.timing, from, connector);
            let socket =
                TcpListener::bind(config.listen).await.map_err(|error| unusable(&error))?;
            let address = socket.local_addr().map_err(|error| unusable(&error))?;
            let syncer = syncer(&store, &config.watchdog).map_err(|error| unusable(&error))?;
            let context = NodeContext::new(&config, store, syncer, peers, peer_handler);
            let node = Node::new(identity_headers, context, address);
            let incoming = IncomingConnections::new(socket, tls, config.secret, config.timing);
            let server = serve(incoming, node.listener(), node.stop.subscribe());
            *node.server.lock() = Some(server);
            node.open_all()?;
            Ok(node)
        })
    }

    /// Starts a node like [`Node::start`], but on a simulated network and the current
    /// [`Host`](crate::simulation::Host).
    ///
    /// # Panics
    /// Panics if there is no current host.
    #[cfg(feature = "simulation")]
    pub fn start_simulated<'a>(
        config: NodeConfig,
        store: Arc<dyn NodeStore>,
        peer_handler: Option<Arc<dyn PeerHandler>>,
        network: &'a crate::simulation::SimNetwork,
    ) -> BoxFuture<'a, Result<Node>> {
        Box::pin(async move {
            use crate::simulation::{Host, SimEndpoint};

            let host = Host::current().expect("a simulated node is started on its machine");
            let identity_headers = identity_headers(&config)?;
            let timing = config.timing;
            let sim_endpoint =
                SimEndpoint { network: network.clone(), caller: Arc::clone(&identity_headers) };
            let peers = Peers::simulated(Arc::clone(&identity_headers), timing, sim_endpoint);
            let syncer = syncer(&store, &config.watchdog).map_err(|error| Error::Listen {
                address: config.listen.to_string(),
                cause: error.to_string(),
            })?;
            let context = NodeContext::new(&config, store, syncer, peers, peer_handler);
            let node = Node::new(identity_headers, context, config.listen);
            network.listen(config.listen.to_string(), host, node.listener());
            node.open_all()?;
            Ok(node)
        })
    }

    fn new(
        identity_headers: Arc<IdentityHeaders>,
        context: NodeContext,
        address: SocketAddr,
    ) -> Node {
        let served = ActiveReplicas::default();
        let stop = watch::Sender::new(false);
        runtime::spawn(context.ticker.clone().run(
            LeaseRenewer::new(&context, &served),
            StallCheck::new(&context, &served),
            stop.subscribe(),
        ));
        Node {
            identity_headers,
            context,
            served,
            groups: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            address,
            stop,
            server: Mutex::default(),
        }
    }

    fn listener(&self) -> PeerService {
        PeerService {
            identity_headers: Arc::clone(&self.identity_headers),
            served: self.served.clone(),
            idle: self.context.idle.clone(),
            store: Arc::clone(&self.context.store),
            peer_handler: self.context.peer_handler.clone(),
            timing: self.context.timing,
            stopping: self.stop.subscribe(),
        }
    }

    fn open_all(&self) -> Result<()> {
        for shard in self.context.store.shards() {
            self.open(shard)?;
        }
        Ok(())
    }

    pub fn identity(&self) -> Identity {
        self.identity_headers.identity
    }

    /// Returns the replication traffic since the previous call.
    pub fn take_traffic_stats(&self) -> TrafficStats {
        self.context.traffic.take()
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn peer_registry(&self) -> &PeerRegistry {
        &self.identity_headers.roster
    }

    /// Returns the failure that has stopped this node from accepting writes, if any.
    pub fn storage_failure(&self) -> Option<aryavarth::Error> {
        self.context.syncer.failure().cloned().or_else(|| self.context.store.failure())
    }

    /// Returns the Raft group of `shard`.
    ///
    /// # Errors
    /// Returns [`Error::NoSuchShard`] if this node has no replica of the shard.
    pub fn group(&self, shard: ShardId) -> Result<Group> {
        let groups = self.groups.lock();
        groups.get(&shard).cloned().ok_or(Error::NoSuchShard { shard })
    }

    /// Returns all Raft groups on this node, ordered by shard.
    pub fn groups(&self) -> Vec<Group> {
        let groups = self.groups.lock();
        groups.values().cloned().collect()
    }

    pub fn group_count(&self) -> usize {
        self.served.count()
    }

    /// Returns a token if all Raft groups are idle, and `None` otherwise. If two calls return the
    /// same token, no group changed state between them.
    pub fn idle_period(&self) -> Option<IdlePeriod> {
        self.context.idle.idle_period(self.group_count())
    }

    /// Creates an empty replica of `shard`. It becomes a member of a group through
    /// [`Group::initialize`] or [`Group::add_learner`].
    ///
    /// # Errors
    /// Returns [`Error::ShardExists`] if the replica already exists, and propagates errors from the
    /// store.
    pub fn create_group(&self, shard: ShardId) -> BoxFuture<'_, Result<Group>> {
        Box::pin(async move {
            let _changing = self.changing.lock().await;
            if self.group(shard).is_ok() {
                return Err(Error::ShardExists { shard });
            }
            self.open(shard)
        })
    }

    /// Stops a group until it is [reopened](Node::reopen_group). Returns once the group has stopped
    /// writing to the store.
    ///
    /// # Errors
    /// Returns [`Error::NoSuchShard`] if this node has no replica of the shard.
    pub async fn stop_group(&self, shard: ShardId) -> Result<()> {
        let group = self.group(shard)?;
        group.replica().stop().await;
        group.replica().gate.wait_installed().await;
        Ok(())
    }

    /// Restarts a group that has stopped, for example because the disk was full.
    ///
    /// # Errors
    /// Returns [`Error::NoSuchShard`] if there is no such group and [`Error::ShardExists`] if it is
    /// still running. Errors from the store are propagated.
    pub async fn reopen_group(&self, shard: ShardId) -> Result<Group> {
        let _changing = self.changing.lock().await;
        let group = self.group(shard)?;
        if group.watch_leadership().borrow().role != Role::Stopped {
            return Err(Error::ShardExists { shard });
        }
        self.stop_group(shard).await?;
        // Check that the store can sync, because otherwise the reopened group would stop again
        // immediately.
        self.context.syncer.sync().await?;
        self.open(shard)
    }

    fn open(&self, shard: ShardId) -> Result<Group> {
        let group = Group::start(shard, &self.context)?;
        self.served.insert(Arc::clone(group.replica()));
        let mut groups = self.groups.lock();
        groups.insert(shard, group.clone());
        Ok(group)
    }

    /// Stops the group of a shard and deletes its log. The replica must no longer be a member of
    /// the group.
    ///
    /// # Errors
    /// Returns [`Error::NoSuchShard`] if there is no such group, and propagates errors from the
    /// store.
    pub fn remove_group(&self, shard: ShardId) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let _changing = self.changing.lock().await;
            let group = self.group(shard)?;
            self.served.remove(shard);
            group.replica().stop().await;
            pledge::carry_forward_vote(group.replica().log.as_ref())?;
            group.replica().log.forget()?;
            // Unregister the group last, so that the removal can be retried if the disk is full.
            self.groups.lock().remove(&shard);
            Ok(self.context.syncer.sync().await?)
        })
    }

    /// Asks the node at `address` for its identity.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] if the identity check fails, [`Error::Unreachable`] if no
    /// connection can be made, and [`Error::Unanswered`] if no response arrives.
    pub fn fetch_identity<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Identity>> {
        self.fetch_identity_with_padding(address, 0)
    }

    /// Sends a [`fetch_identity`](Node::fetch_identity) with `padding` extra bytes. It uses a
    /// dedicated connection, so that a lost packet does not delay other requests.
    pub fn fetch_identity_with_padding<'a>(
        &'a self,
        address: &'a str,
        padding: usize,
    ) -> BoxFuture<'a, Result<Identity>> {
        Box::pin(async move {
            let asked = self.context.peers.fetch_identity(address, padding);
            let timeout = self.context.timing.handshake_timeout();
            let reply = tokio::time::timeout(timeout, asked).await;
            reply.map_err(|_| timed_out(address))?
        })
    }

    /// Checks that the process at `address` accepts connections from this node.
    ///
    /// # Errors
    /// Returns [`Error::Unreachable`] if the connection fails and [`Error::Unanswered`] if it times
    /// out.
    pub fn probe<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Some(connector) = self.context.peers.connector() else { return Ok(()) };
            let timeout = self.context.timing.handshake_timeout();
            let probed = tokio::time::timeout(timeout, probe(connector, address)).await;
            probed.map_err(|_| timed_out(address))?
        })
    }

    /// Calls `node` at `address` on a new connection, so that the certificates, the secret and the
    /// identity are all checked. Returns the cause of the failure, or `None` if the node responds
    /// in time.
    pub fn diagnose_connection<'a>(
        &'a self,
        node: NodeId,
        address: &'a str,
        within: Duration,
    ) -> BoxFuture<'a, Option<UnreachableCause>> {
        Box::pin(async move {
            let diagnosed =
                tokio::time::timeout(within, self.context.peers.diagnose(node, address));
            diagnosed.await.unwrap_or(Some(UnreachableCause::NoAnswer))
        })
    }

    /// Sends `body` to another node's [`PeerHandler`] and waits for the response.
    ///
    /// # Errors
    /// [`Error::Refused`] and [`Error::Unreachable`] mean that nothing was sent. After
    /// [`Error::Unanswered`], `body` may have been delivered.
    pub fn forward<'a>(
        &'a self,
        node: NodeId,
        address: &'a str,
        body: Bytes,
        within: Duration,
    ) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move {
            let peer = self.context.peers.get(node, address)?;
            let signer = self.context.peers.identity_interceptor(node);
            let asked = peer.bulk.forward(body, &signer);
            let reply = tokio::time::timeout(within, asked).await.map_err(|_| {
                peer.bulk.reconnect(self.context.timing);
                timed_out(address)
            })?;
            let reply = reply.map_err(|status| error_from_status(address, &status));
            if let Err(Error::Refused(refusal)) = &reply {
                signer.record_rejection(*refusal);
            }
            Ok(reply??)
        })
    }

    /// Opens a pipe to another node's [`PeerHandler`], which receives `outgoing`. Returns the
    /// stream of messages from that node.
    ///
    /// # Errors
    /// Fails for the same reasons as [`forward`](Node::forward), or if the handler rejects the
    /// pipe.
    pub fn open_pipe<'a>(
        &'a self,
        node: NodeId,
        address: &'a str,
        outgoing: MessageStream,
        within: Duration,
    ) -> BoxFuture<'a, Result<MessageStream>> {
        Box::pin(async move {
            let peer = self.context.peers.get(node, address)?;
            let signer = self.context.peers.identity_interceptor(node);
            let opened = tokio::time::timeout(within, peer.bulk.open_pipe(outgoing, &signer)).await;
            let opened = opened.map_err(|_| timed_out(address))?;
            Ok(opened.map_err(|status| error_from_status(address, &status))??)
        })
    }

    /// Transfers leadership of the shards that this node leads, stops all groups, and stops
    /// listening.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let groups = self.groups();
            let handed_over = join_all(groups.iter().map(Group::step_down)).await;
            for (group, outcome) in groups.iter().zip(handed_over) {
                if let Err(error) = outcome {
                    tracing::warn!(
                        "{}: leadership not transferred before shutdown: {error}",
                        group_name(group.shard())
                    );
                }
            }
            join_all(groups.iter().map(|group| group.replica().stop())).await;
            // Ignore send errors, because all receivers may already have been dropped.
            let _ = self.stop.send(true);
            let server = self.server.lock().take();
            if let Some(mut server) = server
                && tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut server).await.is_err()
            {
                server.abort();
            }
        })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        for replica in self.served.all() {
            self.served.remove(replica.shard);
            replica.halt(Error::Stopped);
        }
        let _ = self.stop.send(true);
        if let Some(server) = self.server.get_mut().take() {
            server.abort();
        }
    }
}

fn timed_out(address: &str) -> Error {
    Error::Unanswered { address: address.to_owned(), cause: "timeout".to_owned() }
}

fn identity_headers(config: &NodeConfig) -> Result<Arc<IdentityHeaders>> {
    config.timing.validate()?;
    Ok(Arc::new(IdentityHeaders {
        identity: config.identity,
        address: Some(config.listen.to_string()),
        roster: config.roster.clone(),
        protocol: PROTOCOL_VERSION,
    }))
}

fn syncer(store: &Arc<dyn NodeStore>, watchdog: &Arc<Watchdog>) -> std::io::Result<Syncer> {
    let store = Arc::clone(store);
    Syncer::start(watchdog, move || store.sync())
}

pub(crate) fn serve(
    incoming: IncomingConnections,
    listener: impl Peer,
    mut stopping: watch::Receiver<bool>,
) -> JoinHandle<()> {
    let mut server = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS);
    let service = PeerServer::new(listener)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let router = server.add_service(service);
    let stopped = async move {
        // An error means that the node has been dropped, which should also stop the server.
        let _ = stopping.wait_for(|stopping| *stopping).await;
    };
    let serving = router.serve_with_incoming_shutdown(incoming, stopped);
    tokio::spawn(async move {
        if let Err(error) = serving.await {
            tracing::error!("peer listener failed: {error}");
        }
    })
}
