//! The lifecycle of a node: establishing its identity, becoming a cluster member and shutting down.
//!
//! A node without an identity file bootstraps a new cluster, joins an existing one or waits for an
//! operator, depending on how it was started:
//!
//! ```text
//!  no identity file ── StartupMode::Found ──▶ founding ─┐
//!                   ── StartupMode::Join ───▶ joining ──┼──▶ running cluster member
//!                   ── StartupMode::Listed ─▶ joining, or founding after CLUSTER INIT
//!                   ── StartupMode::Resume ─▶ waits for CLUSTER MEET
//! ```
//!
//! The work that a node does once it is a member starts in `member/mod.rs`.

use std::fmt;
use std::net::SocketAddr;
use std::num::NonZero;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aryavarth::KvStore;
use aryavarth_replication::ProbeListener;
use aryavarth_topology::shared::ConfigProfileGroup;
use aryavarth_topology::{ClusterId, NodeId, ReplicationFactor, Sharding, Topology};
use parking_lot::Mutex;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::{mpsc, oneshot};

use crate::StartupMode;
use crate::context::NodeContext;
use crate::error::NodeError;
use crate::files::identity_file::{IdentityFile, MembershipPhase};
use crate::host::Host;
use crate::local_shards::LocalShards;
use crate::member::Member;
use crate::membership::joining::{self, AddContactOutcome, JoinContacts};
use crate::membership::waiting::{InitRequest, MembershipWaitOutcome, MembershipWaiter};
use crate::messages::{AdminRequest, WaitingNode};
use crate::options::ClusterOptions;
use crate::recovery::RecoverySummary;
use crate::status::ClusterStatus;
use crate::tasks::spawn_on;
use crate::view::ViewPublisher;

/// Maximum number of runtime threads for replication and other communication between nodes.
const MAX_THREADS: usize = 2;

/// A node, which may not belong to a cluster yet.
pub struct ClusterNode {
    context: NodeContext,
    runtime: Mutex<Option<Runtime>>,
    handle: Handle,
    member: OnceLock<Arc<Member>>,
    /// The peer addresses to which this node sends join requests.
    contacts: JoinContacts,
    /// The state needed by `CLUSTER INIT`. It is only set if this node belonged to no cluster at
    /// startup and its `join` setting lists all nodes.
    listed: OnceLock<BootstrapCandidates>,
    /// Responds to probes at the peer address while the node has neither a cluster nor a contact
    /// address.
    idle_listener: Mutex<Option<ProbeListener>>,
}

/// The nodes in the `join` list, which can bootstrap a cluster together.
struct BootstrapCandidates {
    nodes: Vec<String>,
    /// Sends `CLUSTER INIT` requests to the task that is waiting for a cluster.
    requests: mpsc::Sender<InitRequest>,
}

impl fmt::Debug for ClusterNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterNode")
            .field("options", &self.context.options)
            .finish_non_exhaustive()
    }
}

/// Returns the number of runtime threads: up to half of the CPUs, leaving the rest to serve
/// clients. Two threads sharing one CPU would only keep waking each other.
fn threads() -> usize {
    let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
    (cpus / 2).clamp(1, MAX_THREADS)
}

/// Builds the Tokio runtime that runs replication and the node's other cluster tasks.
pub fn build_runtime() -> Result<Runtime, NodeError> {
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
    /// Starts a node. If it already belongs to a cluster or bootstraps one, it is a member when
    /// this returns. Otherwise it keeps trying to join in the background.
    pub fn start(
        runtime: Runtime,
        options: ClusterOptions,
        (store, shards, views): (KvStore, Arc<LocalShards>, Arc<ViewPublisher>),
        host: Arc<dyn Host>,
        start: StartupMode,
    ) -> Result<Arc<ClusterNode>, NodeError> {
        let context = NodeContext { options: Arc::new(options), store, shards, views, host };
        let handle = runtime.handle().clone();
        let node = ClusterNode::new(context, Some(runtime), handle);
        node.handle.block_on(node.begin(start))?;
        Ok(node)
    }

    /// Starts a node like [`start`](ClusterNode::start), but from a task on a simulated host.
    #[cfg(feature = "simulated-cluster")]
    pub async fn start_simulated(
        context: NodeContext,
        start: StartupMode,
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
            contacts: JoinContacts::default(),
            idle_listener: Mutex::default(),
            listed: OnceLock::new(),
        })
    }

    async fn begin(self: &Arc<Self>, start: StartupMode) -> Result<(), NodeError> {
        let data_dir = &self.context.options.data_dir;
        let not_now =
            |detail| NodeError::NotNow { directory: data_dir.directory().to_owned(), detail };
        let found = IdentityFile::read(data_dir)?;
        let nobody =
            found.is_none_or(|identity_file| identity_file.phase == MembershipPhase::Joining);
        if nobody && self.context.store.is_replicated() {
            return Err(not_now(
                "it has replicas, but cluster.toml does not name their cluster. If the file was lost, restore it, \
                 or move the directory away and let the node join again. If this is a restored backup, start a new \
                 cluster elsewhere and bring the keys there with `aryavarth export` and `import`",
            ));
        }
        match (found, start) {
            (None, StartupMode::Found { shards, factor }) => {
                self.bootstrap(self.begin_bootstrap(shards, factor)?, &[]).await
            }
            (
                Some(IdentityFile { phase: MembershipPhase::Founding { .. }, .. }),
                StartupMode::Join { .. },
            ) => Err(not_now("it has begun to found a cluster: start it without --join")),
            (
                Some(identity_file @ IdentityFile { phase: MembershipPhase::Founding { .. }, .. }),
                start,
            ) => self.bootstrap(identity_file, start.seed_addresses()).await,
            (
                Some(IdentityFile { phase: MembershipPhase::Joining, .. }),
                StartupMode::Found { .. },
            ) => Err(not_now("it has asked to join a cluster: start it with --join, or empty it")),
            (
                None | Some(IdentityFile { phase: MembershipPhase::Joining, .. }),
                StartupMode::Join { member },
            ) => self.start_joining(member),
            (
                None | Some(IdentityFile { phase: MembershipPhase::Joining, .. }),
                StartupMode::Listed { nodes },
            ) => {
                self.wait_with_join_list(nodes);
                Ok(())
            }
            (
                None | Some(IdentityFile { phase: MembershipPhase::Joining, .. }),
                StartupMode::Resume,
            ) => {
                tracing::info!("waiting for CLUSTER MEET or a restart with --join");
                let listener = joining::listen_without_cluster(&self.context.options).await;
                *self.idle_listener.lock() = listener;
                Ok(())
            }
            (Some(IdentityFile { phase: MembershipPhase::Replacing { .. }, .. }), _) => {
                Err(NodeError::replacement_required(data_dir.directory()))
            }
            (
                Some(identity_file @ IdentityFile { phase: MembershipPhase::Member { .. }, .. }),
                start,
            ) => {
                if matches!(start, StartupMode::Found { .. }) {
                    tracing::warn!(
                        "--init ignored: the directory already belongs to a node. Replace the flag \
                         with the setting `join`, or this node will bootstrap a second cluster if \
                         its disk is ever lost"
                    );
                }
                let member = Member::start(self.context.clone(), identity_file, None).await?;
                self.become_member(member, start.seed_addresses());
                Ok(())
            }
        }
    }

    /// Writes the identity file for a new cluster. Once the file exists, an interrupted bootstrap
    /// resumes at the next startup.
    fn begin_bootstrap(
        &self,
        shards: Sharding,
        factor: ReplicationFactor,
    ) -> Result<IdentityFile, NodeError> {
        let data_dir = &self.context.options.data_dir;
        let cluster = ClusterId(data_dir.random_nonzero());
        let identity_file =
            IdentityFile::generate(data_dir, MembershipPhase::Founding { cluster, shards, factor });
        identity_file.write(data_dir)?;
        Ok(identity_file)
    }

    async fn bootstrap(
        &self,
        identity_file: IdentityFile,
        contacts: &[String],
    ) -> Result<(), NodeError> {
        self.release_peer_address().await;
        let (identity_file, member) =
            Member::bootstrap(self.context.clone(), identity_file).await?;
        identity_file.write(&self.context.options.data_dir)?;
        self.become_member(member, contacts);
        Ok(())
    }

    fn become_member(&self, member: Arc<Member>, contacts: &[String]) {
        member.start_tasks(&contacts.into());
        // The member is set only once, either at startup or by the single task that joins the
        // cluster.
        let _ = self.member.set(member);
    }

    /// Starts joining the cluster of the node at peer address `member`, retrying in the background
    /// until it succeeds. Further calls add more addresses to try.
    ///
    /// # Errors
    /// Returns [`NodeError::NotNow`] if the node already belongs to a cluster or its store contains
    /// keys.
    pub fn start_joining(self: &Arc<Self>, member: String) -> Result<(), NodeError> {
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
        if self.contacts.add(member) == AddContactOutcome::First {
            // Pass a closed channel, because this node will receive no bootstrap requests. They are
            // sent only to nodes that were configured with a list of all nodes.
            self.begin_waiting(mpsc::channel(1).1);
        }
        Ok(())
    }

    /// Stops the idle node's probe listener, so that another listener can bind the peer address.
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

    fn wait_with_join_list(self: &Arc<Self>, nodes: Vec<String>) {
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
        // Setting the list cannot fail, because this runs only once, at startup.
        let _ = self.listed.set(BootstrapCandidates { nodes, requests });
        self.begin_waiting(received);
    }

    fn begin_waiting(self: &Arc<Self>, requests: mpsc::Receiver<InitRequest>) {
        let node = Arc::clone(self);
        spawn_on(&self.handle, async move {
            if let Err(error) = node.join_or_bootstrap(requests).await {
                tracing::error!(%error, "cannot join the cluster");
                node.context.host.shutdown(error);
            }
        });
    }

    async fn join_or_bootstrap(
        &self,
        requests: mpsc::Receiver<InitRequest>,
    ) -> Result<(), NodeError> {
        self.release_peer_address().await;
        let options = &self.context.options;
        let data_dir = &options.data_dir;
        let has_keys = self.has_keys();
        let identity_file =
            joining::retry_while_disk_full(|| match IdentityFile::read(data_dir)? {
                Some(identity_file) => Ok(identity_file),
                None => {
                    let identity_file = IdentityFile::generate(data_dir, MembershipPhase::Joining);
                    // If the directory already contains keys, do not write the identity file yet.
                    // The directory must remain that of a standalone server until the node
                    // bootstraps a cluster.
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
        match MembershipWaiter::new(options, &self.contacts, state).run(requests).await? {
            MembershipWaitOutcome::Admitted(welcome) => {
                let write = || joining::write_membership_files(data_dir, incarnation, &welcome);
                let (identity_file, topology) = joining::retry_while_disk_full(write).await?;
                let member =
                    Member::start(self.context.clone(), identity_file, Some(topology)).await?;
                self.become_member(member, listed);
                Ok(())
            }
            MembershipWaitOutcome::MayFound(InitRequest { shards, factor, outcome }) => {
                let founded =
                    async { self.bootstrap(self.begin_bootstrap(shards, factor)?, listed).await };
                let founded = founded.await;
                // The operator's client may have disconnected, so a send error is ignored.
                let _ = outcome.send(founded.clone());
                founded
            }
        }
    }

    /// Bootstraps a cluster, which the other nodes in the `join` list then join. Blocks the calling
    /// thread, and returns the number of listed nodes.
    ///
    /// # Errors
    /// Returns [`NodeError::Refused`] or [`NodeError::Later`], without changing anything, unless
    /// every listed node confirms that it has no cluster.
    pub fn init(&self, sharding: Sharding, factor: ReplicationFactor) -> Result<usize, NodeError> {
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
            // If the node is no longer waiting, the request is dropped along with its `outcome`
            // sender, and the receiver reports the failure.
            let _ = listed.requests.send(InitRequest { shards: sharding, factor, outcome }).await;
            founded.await.map_err(|_| has_cluster())?
        })?;
        Ok(listed.nodes.len())
    }

    /// Bootstraps a single-node cluster, as [`StartupMode::Found`] does. Blocks the calling thread.
    ///
    /// # Errors
    /// Returns [`NodeError::Refused`] if the node already belongs to a cluster or has been asked to
    /// join one.
    pub fn init_single_node(
        &self,
        shards: Sharding,
        factor: ReplicationFactor,
    ) -> Result<(), NodeError> {
        let options = &self.context.options;
        // Add this node to its own contact list. A non-empty list prevents a later call to this
        // method or to `start_joining` from starting another bootstrap or join.
        if IdentityFile::read(&options.data_dir)?.is_some()
            || self.contacts.add(options.peer.to_string()) != AddContactOutcome::First
        {
            let why = "this node belongs to a cluster, or has asked to join one";
            return Err(NodeError::Refused(why.to_owned()));
        }
        self.handle.block_on(self.bootstrap(self.begin_bootstrap(shards, factor)?, &[]))
    }

    /// Returns whether the node has no cluster yet and can bootstrap one with
    /// [`init`](ClusterNode::init).
    pub fn is_awaiting_init(&self) -> bool {
        self.member.get().is_none() && self.listed.get().is_some()
    }

    /// Returns the cluster member, or an error that tells the operator how to create or join a
    /// cluster.
    fn require_member(&self) -> Result<&Arc<Member>, NodeError> {
        let advice =
            if self.is_awaiting_init() { NodeError::AwaitsInit } else { NodeError::NoCluster };
        self.member.get().ok_or(advice)
    }

    /// Returns this node's state as a cluster member, or `None` if it does not belong to a cluster
    /// yet.
    pub fn member(&self) -> Option<&Arc<Member>> {
        self.member.get()
    }

    /// Returns a handle to the node's Tokio runtime.
    pub fn runtime_handle(&self) -> &Handle {
        &self.handle
    }

    /// Transfers all leaderships to other nodes, so that clients can discover the new leaders while
    /// this node is still responding.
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

    /// Executes an operator's request. Blocks until the request is in the meta group's log or, for
    /// quick operations, until it has completed.
    pub fn execute_admin_request(&self, request: AdminRequest) -> Result<(), NodeError> {
        self.runtime_handle().block_on(self.send_admin_request(request))
    }

    /// Executes an operator's request. This is the asynchronous version of
    /// [`execute_admin_request`](ClusterNode::execute_admin_request).
    pub async fn send_admin_request(&self, request: AdminRequest) -> Result<(), NodeError> {
        self.require_member()?.send_admin_request(request).await
    }

    /// Confirms that `node` has moved to the peer address `peer`, so that the members accept it
    /// there. Blocks the calling thread.
    ///
    /// # Errors
    /// Returns [`NodeError::Refused`] if the node is still running at another address.
    pub fn set_address(&self, node: NodeId, peer: SocketAddr) -> Result<(), NodeError> {
        self.runtime_handle().block_on(self.require_member()?.set_address(node, peer))
    }

    /// Returns the cluster status as seen by the leader of the meta group, or by this node if there
    /// is no leader. Blocks the calling thread.
    pub fn status(&self) -> Result<ClusterStatus, NodeError> {
        self.runtime_handle().block_on(self.collect_status())
    }

    pub(crate) async fn collect_status(&self) -> Result<ClusterStatus, NodeError> {
        self.require_member()?.status().await
    }

    /// Collects the settings and users of every node that `status` lists as reachable. Blocks the
    /// calling thread.
    pub fn collect_config_profiles(&self, status: &ClusterStatus) -> Vec<ConfigProfileGroup> {
        let collect = |member: &Arc<Member>| {
            self.runtime_handle().block_on(member.collect_config_profiles(status))
        };
        self.member().map(collect).unwrap_or_default()
    }

    /// Fetches the topology from the leader of the meta group and applies it locally. Blocks the
    /// calling thread.
    pub fn fetch_latest_topology(&self) -> Result<Arc<Topology>, NodeError> {
        let member = self.require_member()?;
        self.runtime_handle().block_on(member.fetch_topology())
    }
}

/// Plans a recovery from quorum loss, and executes it if `code` matches the plan's confirmation
/// code.
///
/// # Errors
/// Returns [`NodeError::Refused`], without changing anything, if every group has a quorum, if a
/// survivor can reach a lost node, or if the code belongs to a different plan. Other errors explain
/// how to proceed.
pub async fn recover(node: &ClusterNode, code: Option<&str>) -> Result<RecoverySummary, NodeError> {
    node.require_member()?.recover(code).await
}
