//! A node from start to stop: who it is, and how it becomes a member of a cluster.
//!
//! ```text
//!  no identity file ── Start::Found ──▶ founding ─┐
//!                   ── Start::Join ───▶ joining ──┼──▶ member: groups, heartbeats, reconciler … until it stops
//!                   ── Start::Listed ─▶ joining, or founding after CLUSTER INIT
//!                   ── Start::Resume ─▶ waits for CLUSTER MEET
//! ```
//!
//! What it does as a member begins in `member/mod.rs`.

use std::fmt;
use std::net::SocketAddr;
use std::num::NonZero;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aryavarth::KvStore;
use aryavarth_replication::ProbeListener;
use aryavarth_topology::shared::ProfileGroup;
use aryavarth_topology::{ClusterId, NodeId, ReplicationFactor, Sharding, Topology};
use parking_lot::Mutex;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::{mpsc, oneshot};

use crate::Start;
use crate::context::NodeContext;
use crate::error::NodeError;
use crate::files::identity_file::{IdentityFile, Phase};
use crate::host::Host;
use crate::local_shards::LocalShards;
use crate::member::Member;
use crate::membership::joining::{self, Asked, Contacts};
use crate::membership::waiting::{EndOfWait, InitRequest, Waiter};
use crate::messages::{AdminRequest, WaitingNode};
use crate::options::ClusterOptions;
use crate::recovery::Recovery;
use crate::status::ClusterStatus;
use crate::tasks::begin;
use crate::view::Views;

/// Most threads for replication and other work between nodes.
const MAX_THREADS: usize = 2;

/// A node, which may not belong to a cluster yet.
pub struct ClusterNode {
    context: NodeContext,
    runtime: Mutex<Option<Runtime>>,
    handle: Handle,
    member: OnceLock<Arc<Member>>,
    /// Addresses to ask for admission.
    contacts: Contacts,
    /// Set if the node started without a cluster, and with a list of all nodes.
    listed: OnceLock<Listed>,
    /// Answers at the peer address while the node has neither a cluster nor an address to ask.
    idle_listener: Mutex<Option<ProbeListener>>,
}

/// The nodes that may found a cluster together.
struct Listed {
    nodes: Vec<String>,
    /// To the task that waits for a cluster.
    requests: mpsc::Sender<InitRequest>,
}

impl fmt::Debug for ClusterNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterNode")
            .field("options", &self.context.options)
            .finish_non_exhaustive()
    }
}

/// Half of the CPUs: the other half serves clients. Two threads on one CPU would only
/// wake each other.
fn threads() -> usize {
    let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
    (cpus / 2).clamp(1, MAX_THREADS)
}

/// The threads of a node.
pub fn runtime() -> Result<Runtime, NodeError> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads())
        .thread_name("aryavarth-raft")
        .enable_all()
        .build()
        .map_err(|error| NodeError::System {
            operation: "start the threads for other nodes",
            detail: error.to_string(),
        })
}

impl ClusterNode {
    /// Starts a node. A node that was a member or founds a cluster is one when this returns;
    /// otherwise it keeps trying to join in the background.
    pub fn start(
        runtime: Runtime,
        options: ClusterOptions,
        (store, shards, views): (KvStore, Arc<LocalShards>, Arc<Views>),
        host: Arc<dyn Host>,
        start: Start,
    ) -> Result<Arc<ClusterNode>, NodeError> {
        let context = NodeContext { options: Arc::new(options), store, shards, views, host };
        let handle = runtime.handle().clone();
        let node = ClusterNode::new(context, Some(runtime), handle);
        node.handle.block_on(node.begin(start))?;
        Ok(node)
    }

    /// As [`start`](ClusterNode::start), as part of a task on a simulated host.
    #[cfg(feature = "simulated-cluster")]
    pub async fn start_simulated(
        context: NodeContext,
        start: Start,
    ) -> Result<Arc<ClusterNode>, NodeError> {
        let node = ClusterNode::new(context, None, Handle::current());
        node.begin(start).await?;
        Ok(node)
    }

    fn new(context: NodeContext, runtime: Option<Runtime>, handle: Handle) -> Arc<ClusterNode> {
        Arc::new(ClusterNode {
            context,
            runtime: Mutex::new(runtime),
            handle,
            member: OnceLock::new(),
            contacts: Contacts::default(),
            idle_listener: Mutex::default(),
            listed: OnceLock::new(),
        })
    }

    async fn begin(self: &Arc<Self>, start: Start) -> Result<(), NodeError> {
        let data_dir = &self.context.options.data_dir;
        let not_now =
            |detail| NodeError::NotNow { directory: data_dir.directory().to_owned(), detail };
        let found = IdentityFile::read(data_dir)?;
        let nobody = found.is_none_or(|identity_file| identity_file.phase == Phase::Joining);
        if nobody && self.context.store.is_replicated() {
            return Err(not_now(
                "it has replicas, but cluster.toml does not name their cluster. If the file was lost, restore it, \
                 or move the directory away and let the node join again. If this is a restored backup, start a new \
                 cluster elsewhere and bring the keys there with `aryavarth export` and `import`",
            ));
        }
        match (found, start) {
            (None, Start::Found { shards, factor }) => {
                self.found(self.begin_founding(shards, factor)?, &[]).await
            }
            (Some(IdentityFile { phase: Phase::Founding { .. }, .. }), Start::Join { .. }) => {
                Err(not_now("it has begun to found a cluster: start it without --join"))
            }
            (Some(identity_file @ IdentityFile { phase: Phase::Founding { .. }, .. }), start) => {
                self.found(identity_file, start.contacts()).await
            }
            (Some(IdentityFile { phase: Phase::Joining, .. }), Start::Found { .. }) => {
                Err(not_now("it has asked to join a cluster: start it with --join, or empty it"))
            }
            (None | Some(IdentityFile { phase: Phase::Joining, .. }), Start::Join { member }) => {
                self.meet(member)
            }
            (None | Some(IdentityFile { phase: Phase::Joining, .. }), Start::Listed { nodes }) => {
                self.wait_among(nodes);
                Ok(())
            }
            (None | Some(IdentityFile { phase: Phase::Joining, .. }), Start::Resume) => {
                tracing::info!("waiting for CLUSTER MEET or a restart with --join");
                let listener = joining::listen_until_met(&self.context.options).await;
                *self.idle_listener.lock() = listener;
                Ok(())
            }
            (Some(IdentityFile { phase: Phase::Replacing { .. }, .. }), _) => {
                Err(NodeError::awaits_replacement(data_dir.directory()))
            }
            (Some(identity_file @ IdentityFile { phase: Phase::Member { .. }, .. }), start) => {
                if matches!(start, Start::Found { .. }) {
                    tracing::warn!(
                        "--init ignored: the directory already belongs to a node. Replace the flag \
                         with the setting `join`, or this node will bootstrap a second cluster if \
                         its disk is ever lost"
                    );
                }
                let member = Member::start(self.context.clone(), identity_file, None).await?;
                self.become_member(member, start.contacts());
                Ok(())
            }
        }
    }

    /// Writes the identity file of a new cluster. From then on, every start continues to found it.
    fn begin_founding(
        &self,
        shards: Sharding,
        factor: ReplicationFactor,
    ) -> Result<IdentityFile, NodeError> {
        let data_dir = &self.context.options.data_dir;
        let cluster = ClusterId(data_dir.draw());
        let identity_file =
            IdentityFile::draw(data_dir, Phase::Founding { cluster, shards, factor });
        identity_file.write(data_dir)?;
        Ok(identity_file)
    }

    async fn found(
        &self,
        identity_file: IdentityFile,
        contacts: &[String],
    ) -> Result<(), NodeError> {
        self.release_peer_address().await;
        let (identity_file, member) = Member::found(self.context.clone(), identity_file).await?;
        identity_file.write(&self.context.options.data_dir)?;
        self.become_member(member, contacts);
        Ok(())
    }

    fn become_member(&self, member: Arc<Member>, contacts: &[String]) {
        member.begin(&contacts.into());
        // Set once: at the start, or by the one task that joins.
        let _ = self.member.set(member);
    }

    /// Joins the cluster that the node with the peer address `member` belongs to, and retries until
    /// it succeeds. Another call adds an address to try.
    ///
    /// # Errors
    /// [`NodeError::NotNow`] if the node already belongs to a cluster.
    pub fn meet(self: &Arc<Self>, member: String) -> Result<(), NodeError> {
        let directory = self.context.options.data_dir.directory().to_owned();
        if self.member.get().is_some() {
            let detail = "it belongs to a cluster already";
            return Err(NodeError::NotNow { directory, detail });
        }
        if self.has_keys() {
            let detail = "its store has keys, which the cluster's would replace: only a node that founds a \
                          cluster keeps its keys (`aryavarth cluster init`); take an empty directory";
            return Err(NodeError::NotNow { directory, detail });
        }
        if self.contacts.add(member) == Asked::First {
            // Without a list of all nodes, no request to found a cluster arrives.
            self.begin_waiting(mpsc::channel(1).1);
        }
        Ok(())
    }

    /// Stops the listener of an idle node, so that its successor can bind the peer address.
    async fn release_peer_address(&self) {
        let listener = self.idle_listener.lock().take();
        if let Some(listener) = listener {
            listener.stop().await;
        }
    }

    /// Returns the options with which the node was started.
    pub fn options(&self) -> &ClusterOptions {
        &self.context.options
    }

    fn has_keys(&self) -> bool {
        self.context.store.keyspaces().iter().any(|keyspace| keyspace.len > 0)
    }

    fn wait_among(self: &Arc<Self>, nodes: Vec<String>) {
        let client = &self.context.options.client;
        match self.has_keys() {
            true => tracing::warn!(
                "waiting to found a cluster: this node contains keys, so it cannot join an \
                 existing one. Once all nodes listed in `join` are running, run `aryavarth cluster \
                 init --addr {client}`"
            ),
            false => tracing::info!(
                "waiting for a cluster: this node will join as soon as a node listed in `join` \
                 belongs to one. For a new cluster, start all nodes and run `aryavarth cluster \
                 init --addr {client}` once"
            ),
        }
        nodes.iter().for_each(|node| _ = self.contacts.add(node.clone()));
        let (requests, received) = mpsc::channel(1);
        // Set once, at the start.
        let _ = self.listed.set(Listed { nodes, requests });
        self.begin_waiting(received);
    }

    fn begin_waiting(self: &Arc<Self>, requests: mpsc::Receiver<InitRequest>) {
        let node = Arc::clone(self);
        begin(&self.handle, async move {
            if let Err(error) = node.join_or_found(requests).await {
                tracing::error!(%error, "cannot join the cluster");
                node.context.host.shutdown(error);
            }
        });
    }

    async fn join_or_found(&self, requests: mpsc::Receiver<InitRequest>) -> Result<(), NodeError> {
        self.release_peer_address().await;
        let options = &self.context.options;
        let data_dir = &options.data_dir;
        let has_keys = self.has_keys();
        let identity_file = joining::once_there_is_room(|| match IdentityFile::read(data_dir)? {
            Some(identity_file) => Ok(identity_file),
            None => {
                let identity_file = IdentityFile::draw(data_dir, Phase::Joining);
                // A directory with keys stays that of a standalone server until it founds a cluster.
                if !has_keys {
                    identity_file.write(data_dir)?;
                }
                Ok(identity_file)
            }
        });
        let incarnation = identity_file.await?.incarnation;
        let listed = self.listed.get().map_or(&[][..], |listed| &listed.nodes);
        let state = WaitingNode {
            incarnation: incarnation.0,
            client: options.client.to_string(),
            listed: listed.iter().cloned().collect(),
            has_keys,
            is_founding: false,
        };
        match Waiter::new(options, &self.contacts, state).run(requests).await? {
            EndOfWait::Admitted(welcome) => {
                let write = || joining::write_files(data_dir, incarnation, &welcome);
                let (identity_file, topology) = joining::once_there_is_room(write).await?;
                let member =
                    Member::start(self.context.clone(), identity_file, Some(topology)).await?;
                self.become_member(member, listed);
                Ok(())
            }
            EndOfWait::MayFound(InitRequest { shards, factor, outcome }) => {
                let founded =
                    async { self.found(self.begin_founding(shards, factor)?, listed).await };
                let founded = founded.await;
                // The operator may be gone.
                let _ = outcome.send(founded.clone());
                founded
            }
        }
    }

    /// Founds a cluster, which the other listed nodes then join. Returns the number of listed nodes.
    /// Blocks.
    ///
    /// # Errors
    /// [`NodeError::Refused`] or [`NodeError::Later`] unless all listed nodes confirm that they have
    /// no cluster. Nothing has changed then.
    pub fn init(&self, shards: Sharding, factor: ReplicationFactor) -> Result<usize, NodeError> {
        let refusal = |why: &str| NodeError::Refused(why.to_owned());
        let has_cluster =
            || refusal("this node belongs to a cluster already: no second one is founded");
        if self.member.get().is_some() {
            return Err(has_cluster());
        }
        let listed = self.listed.get().ok_or_else(|| {
            refusal("start all nodes with the same `join`, which lists the peer address of each")
        })?;
        let (outcome, founded) = oneshot::channel();
        self.handle.block_on(async {
            // If the node no longer waits, the request is dropped with its sender.
            let _ = listed.requests.send(InitRequest { shards, factor, outcome }).await;
            founded.await.map_err(|_| has_cluster())?
        })?;
        Ok(listed.nodes.len())
    }

    /// Founds a cluster of this node alone, as [`Start::Found`] does. Blocks.
    ///
    /// # Errors
    /// [`NodeError::Refused`] if the node has a cluster, or has been asked to join one.
    pub fn init_alone(&self, shards: Sharding, factor: ReplicationFactor) -> Result<(), NodeError> {
        let options = &self.context.options;
        // With a contact, neither a second call nor `meet` begins anything.
        if IdentityFile::read(&options.data_dir)?.is_some()
            || self.contacts.add(options.peer.to_string()) != Asked::First
        {
            let why = "this node belongs to a cluster, or has asked to join one";
            return Err(NodeError::Refused(why.to_owned()));
        }
        self.handle.block_on(self.found(self.begin_founding(shards, factor)?, &[]))
    }

    /// Whether the node has no cluster, and [`init`](ClusterNode::init) may found one.
    pub fn awaits_init(&self) -> bool {
        self.member.get().is_none() && self.listed.get().is_some()
    }

    /// The member, or an error that says how the node gets a cluster.
    fn member_or_advice(&self) -> Result<&Arc<Member>, NodeError> {
        let advice = if self.awaits_init() { NodeError::AwaitsInit } else { NodeError::NoCluster };
        self.member.get().ok_or(advice)
    }

    /// `None` until the node belongs to a cluster.
    pub fn member(&self) -> Option<&Arc<Member>> {
        self.member.get()
    }

    /// The threads of the node.
    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Transfers all leaderships to other nodes. Clients find the new leaders while this node still
    /// answers them.
    pub fn transfer_leaderships(&self) {
        if let Some(member) = self.member.get() {
            self.handle.block_on(member.transfer_all_leaderships());
        }
    }

    /// Stops all groups, and closes the connections to other nodes.
    pub fn stop(&self) {
        if let Some(member) = self.member.get() {
            self.handle.block_on(member.stop());
        }
        let runtime = self.runtime.lock().take();
        if let Some(runtime) = runtime {
            runtime.shutdown_timeout(Duration::from_secs(2));
        }
    }

    /// Executes an operator's request. Returns when it is in the log of the meta group, or when it
    /// is done if that is quick. Blocks.
    pub fn request(&self, request: AdminRequest) -> Result<(), NodeError> {
        self.handle().block_on(self.send_admin_request(request))
    }

    /// As [`request`](ClusterNode::request), without blocking.
    pub async fn send_admin_request(&self, request: AdminRequest) -> Result<(), NodeError> {
        self.member_or_advice()?.send_admin_request(request).await
    }

    /// Confirms that `node` has moved to the peer address `peer`, so that the members accept a
    /// process that claims to be the node from there. Blocks.
    ///
    /// # Errors
    /// [`NodeError::Refused`] if the node is still running at another address.
    pub fn set_address(&self, node: NodeId, peer: SocketAddr) -> Result<(), NodeError> {
        self.handle().block_on(self.member_or_advice()?.set_address(node, peer))
    }

    /// The state of the cluster, from the leader of the meta group; if there is none, as this node
    /// knows it. Blocks.
    pub fn status(&self) -> Result<ClusterStatus, NodeError> {
        self.handle().block_on(self.collect_status())
    }

    pub(crate) async fn collect_status(&self) -> Result<ClusterStatus, NodeError> {
        self.member_or_advice()?.status().await
    }

    /// The settings and users of the reachable nodes of a status. Blocks.
    pub fn profiles(&self, status: &ClusterStatus) -> Vec<ProfileGroup> {
        let collect = |member: &Arc<Member>| self.handle().block_on(member.profiles(status));
        self.member().map(collect).unwrap_or_default()
    }

    /// The topology that the leader of the meta group knows. This node adopts it. Blocks.
    pub fn newest_topology(&self) -> Result<Arc<Topology>, NodeError> {
        let member = self.member_or_advice()?;
        self.handle().block_on(member.fetch_topology())
    }
}

/// Plans a recovery, and executes it if `code` is that of the plan.
///
/// # Errors
/// [`NodeError::Refused`] if all groups have a majority, if a survivor reaches a lost node, or if the
/// code is that of another plan. Nothing has changed then. Other errors say how to continue.
pub async fn recover(node: &ClusterNode, code: Option<&str>) -> Result<Recovery, NodeError> {
    node.member_or_advice()?.recover(code).await
}
