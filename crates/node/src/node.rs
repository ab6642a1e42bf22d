//! A node from start to stop: who it is, and how it becomes a member of a cluster.
//!
//! ```text
//!  no identity file ── Start::Found ──▶ founding ─┐
//!                   ── Start::Join ───▶ joining ──┼──▶ member: groups, heartbeats, reconciler … until it stops
//!                   ── Start::Resume ─▶ waits for CLUSTER MEET
//! ```
//!
//! What it does as a member begins in `member.rs`.

use std::fmt;
use std::num::NonZero;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use aryavarth::KvStore;
use aryavarth_replication::send_join_request;
use aryavarth_topology::{ClusterId, NodeId};
use parking_lot::Mutex;
use tokio::runtime::{Handle, Runtime};

use crate::error::NodeError;
use crate::member::Member;
use crate::membership::identity_file::{IdentityFile, Phase};
use crate::membership::joining::{Asked, Contacts};
use crate::membership::{joining, saved_topology};
use crate::peers::messages::{PeerRequest, encode};
use crate::tasks::begin;
use crate::{ClusterOptions, Host, LocalShards, Start, Views};

/// Most threads for replication and other work between nodes.
const MAX_THREADS: usize = 2;
/// Timeout when asking another process which node it is.
const GREETING: Duration = Duration::from_millis(500);

/// What all parts of a node share.
#[derive(Clone)]
pub struct NodeContext {
    pub options: Arc<ClusterOptions>,
    pub store: KvStore,
    pub shards: Arc<LocalShards>,
    pub views: Arc<Views>,
    pub host: Arc<dyn Host>,
}

/// A node, which may not belong to a cluster yet.
pub struct ClusterNode {
    context: NodeContext,
    runtime: Mutex<Option<Runtime>>,
    handle: Handle,
    member: OnceLock<Arc<Member>>,
    /// Addresses to ask for admission.
    contacts: Contacts,
}

impl fmt::Debug for ClusterNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterNode")
            .field("options", &self.context.options)
            .finish_non_exhaustive()
    }
}

/// Half of the processors: the other half serves clients. Two threads on one processor would only
/// wake each other.
fn threads() -> usize {
    let processors = std::thread::available_parallelism().map_or(1, NonZero::get);
    (processors / 2).clamp(1, MAX_THREADS)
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
        })
    }

    async fn begin(self: &Arc<Self>, start: Start) -> Result<(), NodeError> {
        let home = &self.context.options.home;
        let not_now = |detail| NodeError::NotNow { directory: home.directory().to_owned(), detail };
        let found = IdentityFile::read(home)?;
        let nobody = found.is_none_or(|identity_file| identity_file.phase == Phase::Joining);
        if nobody && self.context.store.is_replicated() {
            return Err(not_now(
                "it has replicas, but cluster.toml does not name their cluster. If the file was lost, restore it, \
                 or empty the directory and let the node join again. If this is a restored backup, start a new \
                 cluster elsewhere and bring the keys there with `aryavarth export` and `import`",
            ));
        }
        match (found, start) {
            (None, Start::Found { shards, factor }) => {
                let cluster = ClusterId(home.draw());
                let identity_file =
                    IdentityFile::draw(home, Phase::Founding { cluster, shards, factor });
                identity_file.write(home)?;
                self.found(identity_file).await
            }
            (Some(IdentityFile { phase: Phase::Founding { .. }, .. }), Start::Join { .. }) => {
                Err(not_now("it has begun to found a cluster: start it without --join"))
            }
            (Some(identity_file @ IdentityFile { phase: Phase::Founding { .. }, .. }), _) => {
                self.found(identity_file).await
            }
            (Some(IdentityFile { phase: Phase::Joining, .. }), Start::Found { .. }) => {
                Err(not_now("it has asked to join a cluster: start it with --join, or empty it"))
            }
            (None | Some(IdentityFile { phase: Phase::Joining, .. }), Start::Join { member }) => {
                self.meet(member)
            }
            (None | Some(IdentityFile { phase: Phase::Joining, .. }), Start::Resume) => {
                tracing::info!("waiting for CLUSTER MEET or a restart with --join");
                Ok(())
            }
            (Some(IdentityFile { phase: Phase::Replacing { .. }, .. }), _) => {
                Err(NodeError::awaits_replacement(home))
            }
            (
                Some(identity_file @ IdentityFile { phase: Phase::Member { node, .. }, .. }),
                start,
            ) => {
                if matches!(start, Start::Found { .. }) {
                    tracing::warn!(
                        "--init ignored: the directory belongs to a node. Remove the flag, or this node founds a \
                         second cluster if its disk is ever lost"
                    );
                }
                self.check_alone(&identity_file, node).await?;
                let contacts = match start {
                    Start::Join { member } => vec![member],
                    _ => Vec::new(),
                };
                let member = Member::start(self.context.clone(), identity_file, None).await?;
                self.settle_in(member, contacts);
                Ok(())
            }
        }
    }

    async fn found(self: &Arc<Self>, identity_file: IdentityFile) -> Result<(), NodeError> {
        let (identity_file, member) = Member::found(self.context.clone(), identity_file).await?;
        identity_file.write(&self.context.options.home)?;
        self.settle_in(member, Vec::new());
        Ok(())
    }

    /// Refuses to start if the same node runs at the address where the cluster expects it.
    async fn check_alone(
        &self,
        identity_file: &IdentityFile,
        node: NodeId,
    ) -> Result<(), NodeError> {
        let options = &self.context.options;
        let noted = saved_topology::read(&options.home);
        let noted =
            noted.and_then(|topology| topology.node(node).map(|node| node.peer.to_string()));
        let Some(noted) = noted.filter(|noted| *noted != options.peer.to_string()) else {
            return Ok(());
        };
        let question = encode(&PeerRequest::Overview);
        match send_join_request(
            joining::join_request(options, identity_file.incarnation, GREETING),
            &noted,
            question,
        )
        .await
        {
            Ok((there, _))
                if (there.node, there.incarnation) == (node, identity_file.incarnation) =>
            {
                Err(NodeError::Refused(format!(
                    "node {node} runs at {noted} already: a directory must not be copied"
                )))
            }
            _ => Ok(()),
        }
    }

    fn settle_in(&self, member: Arc<Member>, contacts: Vec<String>) {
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
        let directory = self.context.options.home.directory().to_owned();
        if self.member.get().is_some() {
            let detail = "it belongs to a cluster already";
            return Err(NodeError::NotNow { directory, detail });
        }
        if self.context.store.keyspaces().iter().any(|keyspace| keyspace.len > 0) {
            let detail = "its store has keys, which the cluster's would replace: only a node that founds a \
                          cluster keeps its keys (--init); take an empty directory";
            return Err(NodeError::NotNow { directory, detail });
        }
        if self.contacts.add(member) == Asked::Already {
            return Ok(());
        }
        let node = Arc::clone(self);
        begin(&self.handle, async move {
            if let Err(error) = node.join().await {
                tracing::error!(%error, "cannot join the cluster");
                node.context.host.end(error);
            }
        });
        Ok(())
    }

    async fn join(self: &Arc<Self>) -> Result<(), NodeError> {
        let options = &self.context.options;
        let home = &options.home;
        let identity_file = joining::once_there_is_room(|| match IdentityFile::read(home)? {
            Some(identity_file) => Ok(identity_file),
            None => {
                let identity_file = IdentityFile::draw(home, Phase::Joining);
                identity_file.write(home)?;
                Ok(identity_file)
            }
        });
        let identity_file = identity_file.await?;
        let welcome =
            joining::ask(options, identity_file.incarnation, None, &self.contacts).await?;
        let settle = || joining::settle(home, identity_file.incarnation, &welcome);
        let (identity_file, topology) = joining::once_there_is_room(settle).await?;
        let member = Member::start(self.context.clone(), identity_file, Some(topology)).await?;
        self.settle_in(member, Vec::new());
        Ok(())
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

    /// Stops at once, as if the process had died.
    #[cfg(test)]
    pub(crate) fn kill(&self) {
        let runtime = self.runtime.lock().take();
        runtime.expect("it was not killed before").shutdown_timeout(Duration::from_secs(10));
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
}
