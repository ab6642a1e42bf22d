//! Stores and updates the cluster topology.
//!
//! The topology is a single record replicated by the meta group, the Raft group for cluster
//! metadata, and only that group's leader can change it. A node learns of a new topology by
//! applying the log entry or through its heartbeat exchange with other nodes, and then publishes it
//! for routing clients.
//!
//! ```text
//!  topology change, applied from the log ─▶ follow_topology ─┐
//!  topology received in a heartbeat response ────────────────┴─▶ install_topology ─▶ routing
//! ```

use std::sync::Arc;

use aryavarth::{KvStore, WriteBatch};
use aryavarth_replication::{EntryIndex, Error, Group, Node, PeerRegistry, ProposalPrecondition};
use aryavarth_topology::reserved::{FUNCTIONS_SETTING, REPLACEMENT_SETTING, SHARED_SETTING};
use aryavarth_topology::{
    ApplyOutcome, BalanceMetric, META_GROUP, Mode, NodeId, NodeSet, Topology, TopologyChange,
};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::error::NodeError;
use crate::files::saved_topology;
use crate::files::version_file::VersionFile;
use crate::knowledge::{ClusterStateCache, KnownClusterState, is_removed};
use crate::messages::PeerRequest;
use crate::peers::Peers;
use crate::tasks::{join_tasks, spawn};
use crate::timeouts::{FAILURE_TIMEOUT, MAJORITY_TIMEOUT};
use crate::{exclusion, reserved};

/// Keeps this node's copy of the topology up to date, and commits topology changes while this node
/// leads the meta group.
pub(crate) struct MetaGroup {
    context: NodeContext,
    node: Arc<Node>,
    knowledge: Arc<ClusterStateCache>,
    peers: Arc<Peers>,
    pub version_file: VersionFile,
    /// Serializes topology changes. Held from reading the topology until the change has been
    /// applied.
    changing: Arc<tokio::sync::Mutex<()>>,
    /// Wakes the reconciler.
    pub reconcile_now: Notify,
}

impl MetaGroup {
    pub(crate) fn new(
        context: &NodeContext,
        node: &Arc<Node>,
        knowledge: &Arc<ClusterStateCache>,
        peers: &Arc<Peers>,
        version_file: VersionFile,
    ) -> MetaGroup {
        MetaGroup {
            context: context.clone(),
            node: Arc::clone(node),
            knowledge: Arc::clone(knowledge),
            peers: Arc::clone(peers),
            version_file,
            changing: Arc::default(),
            reconcile_now: Notify::new(),
        }
    }

    /// Reloads the topology from the store each time the meta group applies a log entry.
    pub(crate) async fn follow_topology(self: Arc<Self>, group: Group) {
        loop {
            let applied = group.last_applied().map_or(0, |id| id.index.0 + 1);
            match stored_topology(&self.context.store) {
                Ok(Some(topology)) => self.install_topology(topology),
                Ok(None) => {}
                Err(error) => tracing::error!(%error, "failed to read the topology"),
            }
            match group
                .wait_applied(EntryIndex(applied), self.knowledge.timing().scale(MAJORITY_TIMEOUT))
                .await
            {
                Ok(()) | Err(Error::Timeout) => {}
                Err(_) => return,
            }
        }
    }

    /// Installs `topology` as this node's current topology if it has a newer epoch.
    pub(crate) fn install_topology(&self, topology: Topology) {
        // This node's release may be too old for the cluster. If the node was considered lost when
        // an upgrade was finalized, it never confirmed that it supports the new version.
        let release = self.context.options.newest_version;
        let version = topology.version();
        if release < version {
            let too_old = aryavarth_topology::Error::ReleaseTooOld { release, cluster: version };
            return self.context.host.shutdown(too_old.into());
        }
        if let Err(error) = self.version_file.raise_version(version) {
            tracing::warn!(%error, "failed to write the cluster version");
        }
        self.context.host.adopt(&topology);
        let topology = Arc::new(topology);
        {
            let mut known = self.knowledge.lock();
            if known.topology.as_ref().is_some_and(|known| known.epoch() >= topology.epoch()) {
                return;
            }
            let gone = known.topology.iter().flat_map(|old| old.nodes()).map(|node| node.id);
            let gone: Vec<NodeId> = gone.filter(|id| topology.node(*id).is_none()).collect();
            gone.into_iter().for_each(|id| self.node.peer_registry().forget(id));
            known.last_seen.retain(|node| topology.node(node).is_some());
            match &known.topology {
                // Update only new or moved nodes, because the peer registry may hold an address
                // that is newer than the topology's.
                Some(old) => update_roster(self.node.peer_registry(), &known, old, &topology),
                None => populate_peer_registry(self.node.peer_registry(), &topology),
            }
            known.noted.retain(|node, _| topology.node(*node).is_some());
            for node in topology.nodes() {
                known.noted.entry(node.id).or_insert_with(Instant::now);
            }
            self.context.shards.slots().add_shards(topology.shards().shards());
            known.topology = Some(Arc::clone(&topology));
            self.knowledge.publish(&known);
            // Write while holding the lock, so that an older topology cannot overwrite a newer one.
            saved_topology::write(&self.context.options.data_dir, &topology);
        }
        self.knowledge.epoch.send_replace(topology.epoch().0);
        self.reconcile_now.notify_one();
        // A node in replicated mode cannot serve a sharded cluster. A node in sharded mode may
        // serve a replicated cluster, however, because that is the first step of enabling sharding.
        if (self.context.options.mode, topology.mode()) == (Mode::Replicated, Mode::Sharded) {
            self.context.host.shutdown(NodeError::mode_mismatch(Mode::Sharded));
        }
        let id = self.knowledge.id();
        if !is_removed(&topology, id) {
            return;
        }
        if self.node.groups().iter().all(|group| group.shard() == META_GROUP) {
            let why = format!(
                "node {id} was removed from the cluster: empty the directory and let it join again"
            );
            return self.context.host.shutdown(NodeError::Refused(why));
        }
        // Keep running for now. A heartbeat response will tell this removed node when to shut down.
        tracing::warn!(
            "node {id} is no longer a member. It keeps running only while the cluster has no \
             quorum, so that `aryavarth cluster recover` can use its replicas"
        );
    }

    /// Commits a topology change and waits until it has been applied locally. Fails unless this
    /// node leads the meta group.
    pub(crate) async fn commit_change(&self, change: &TopologyChange) -> Result<(), NodeError> {
        self.commit_change_with(|_| Ok(change.clone())).await.map(drop)
    }

    /// Calls `decide` with the latest topology and commits the change that it returns. Changes are
    /// serialized and tied to the term in which the topology was read, so no update can be lost.
    pub(crate) async fn commit_change_with(
        &self,
        decide: impl FnOnce(&Topology) -> Result<TopologyChange, NodeError>,
    ) -> Result<Topology, NodeError> {
        let changing = Arc::clone(&self.changing).lock_owned().await;
        let group = self.context.shards.get(META_GROUP).group().ok_or(NodeError::NoLeader)?;
        let lease = group.lease().ok_or(NodeError::NoLeader)?;
        // The stored topology is current, because a leader with a lease has applied every
        // acknowledged entry.
        let stored = stored_topology(&self.context.store);
        let is_overwritten = matches!(stored, Err(NodeError::OverwrittenTopology(_)));
        let topology = match is_overwritten {
            true => self.knowledge.topology().map(|known| Topology::clone(&known)),
            false => stored?,
        };
        let mut topology = topology.ok_or(NodeError::NoCluster)?;
        let change = decide(&topology)?;
        if topology.apply(&change)? == ApplyOutcome::Changed || is_overwritten {
            let mut batch = WriteBatch::new();
            batch.set(reserved::TOPOLOGY, topology.encode());
            // Propose in a separate task, which holds the lock until the proposal completes. The
            // next topology change then sees the result of this one, even if the caller is
            // cancelled.
            let proposed = spawn(async move {
                let outcome =
                    group.propose(Arc::new(batch), ProposalPrecondition::Term(lease.term)).await;
                drop(changing);
                outcome
            });
            proposed.await.map_err(|_| NodeError::NoLeader)??;
            match &change {
                // Do not log the value, which contains the source code of users' functions.
                TopologyChange::SetSetting { name, .. } if name == FUNCTIONS_SETTING => {
                    tracing::info!(epoch = topology.epoch().0, "functions changed");
                }
                TopologyChange::SetSetting { name, value } if name == REPLACEMENT_SETTING => {
                    let phase =
                        value.as_ref().and_then(|it| it.split(' ').next()).unwrap_or("ended");
                    tracing::info!(
                        epoch = topology.epoch().0,
                        phase,
                        "data replacement changed phase"
                    );
                }
                // Do not log the value, which contains password hashes.
                TopologyChange::SetSetting { name, .. } if name == SHARED_SETTING => {
                    tracing::info!(epoch = topology.epoch().0, "cluster-wide settings changed");
                }
                TopologyChange::SetSetting { name, .. }
                    if BalanceMetric::ALL.iter().any(|it| it.setting_name() == name) =>
                {
                    tracing::info!(epoch = topology.epoch().0, name, "shard weights changed");
                }
                // Log at debug level, because the change mentions shards, and shards are hidden
                // from the operator in replicated mode. The reconciler logs the same step in terms
                // of leaders and followers.
                _ if topology.mode() == Mode::Replicated && change.shard().is_some() => {
                    tracing::debug!(epoch = topology.epoch().0, ?change, "topology changed");
                }
                _ => tracing::info!(epoch = topology.epoch().0, ?change, "topology changed"),
            }
        }
        self.install_topology(topology.clone());
        Ok(topology)
    }

    /// Sends the current topology to all other nodes, and waits for the reachable ones to respond.
    /// A node that misses it receives it in its next heartbeat response.
    pub async fn broadcast_topology(&self) {
        let Some(topology) = self.knowledge.topology() else { return };
        let request = Arc::new(PeerRequest::Adopt(topology.encode()));
        let mut awaited = Vec::new();
        for node in topology.nodes().map(|node| node.id).filter(|node| *node != self.knowledge.id())
        {
            let peers = Arc::clone(&self.peers);
            let request = Arc::clone(&request);
            let sent =
                spawn(async move { peers.send_request(node, &request, FAILURE_TIMEOUT).await });
            if self.knowledge.lock().is_reachable(node) {
                awaited.push(sent);
            }
        }
        join_tasks(awaited).await;
    }

    /// Returns whether this node's topology is known to include every change committed before the
    /// node started.
    pub fn check_topology_current(&self) -> bool {
        // The stored topology is current if this node holds the leader lease, because it has then
        // applied every acknowledged entry.
        if self.is_local_leader()
            && let Ok(Some(topology)) = stored_topology(&self.context.store)
        {
            self.install_topology(topology);
            return true;
        }
        let has_leader_answered = self.knowledge.lock().summarized.is_some();
        has_leader_answered || self.knowledge.is_single_node()
    }

    pub(crate) fn is_local_leader(&self) -> bool {
        self.context.shards.get(META_GROUP).lease().is_some()
    }

    /// Decodes a topology received from another node, and installs it if it is newer.
    pub(crate) fn install_if_newer(&self, encoded: &[u8]) -> Result<(), NodeError> {
        self.install_topology(Topology::decode(encoded)?);
        Ok(())
    }
}

/// Registers every node of `topology` in `registry`, with its incarnation and peer address.
pub(crate) fn populate_peer_registry(registry: &PeerRegistry, topology: &Topology) {
    registry.exclude(exclusion::excluded_nodes(topology));
    registry.set_voters(meta_voters(topology));
    for node in topology.nodes() {
        registry.register_member(node.id, node.incarnation);
        registry.set_address(node.id, node.peer.to_string());
    }
}

/// Updates the peer registry after a topology change, setting the addresses of nodes that are new
/// or have moved.
fn update_roster(roster: &PeerRegistry, known: &KnownClusterState, old: &Topology, new: &Topology) {
    roster.exclude(exclusion::excluded_nodes(new));
    roster.set_voters(meta_voters(new));
    for node in new.nodes() {
        roster.register_member(node.id, node.incarnation);
        // When node A takes over node B's address, the topology temporarily gives B the old address
        // of A. That placeholder must not cause B's connections to be rejected.
        let is_running_at_its_address = || {
            let timeout = known.timing.scale(FAILURE_TIMEOUT);
            let heartbeat = known.last_seen.recent_heartbeat(node.id, Instant::now(), timeout);
            heartbeat.is_some_and(|it| roster.address(node.id).as_ref() == Some(&it.peer))
        };
        if old.node(node.id).is_none_or(|old| old.peer != node.peer) && !is_running_at_its_address()
        {
            roster.set_address(node.id, node.peer.to_string());
        }
    }
}

/// Returns the voters of the meta group.
pub(crate) fn meta_voters(topology: &Topology) -> NodeSet {
    topology.replicas(META_GROUP).map(|group| group.voters.clone()).unwrap_or_default()
}

/// Reads the topology record from the store, or returns `None` if there is none.
pub(crate) fn stored_topology(store: &KvStore) -> Result<Option<Topology>, NodeError> {
    use aryavarth_topology::Error;
    let record = store.get(reserved::TOPOLOGY)?;
    let decoded = record.map(|bytes| Topology::decode(&bytes)).transpose();
    decoded.map_err(|error| match error {
        Error::Malformed { .. } | Error::Invalid { .. } => NodeError::OverwrittenTopology(error),
        error => error.into(),
    })
}
