//! The components of a cluster member that are needed to create, split and drop replicas.

use std::sync::Arc;

use aryavarth_replication::{EngineStore, Group, Node};
use aryavarth_topology::META_GROUP;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::base::BaseComponents;
use crate::context::NodeContext;
use crate::corruption::CorruptionReports;
use crate::error::NodeError;
use crate::files::identity_file::{IdentityFile, MembershipPhase, StoreReplicaStatus};
use crate::health::local::LocalHealth;
use crate::knowledge::ClusterStateCache;
use crate::leadership::takeover::LeaderWatcher;
use crate::leadership::time_marks::ExpiryTimeMarks;
use crate::lifetime::ShutdownState;
use crate::meta_group::MetaGroup;
use crate::own_heartbeats::OutgoingHeartbeatState;
use crate::peers::Peers;
use crate::tasks::spawn;

pub(crate) struct ReplicaService {
    pub(super) context: NodeContext,
    pub(super) identity_file: Arc<Mutex<IdentityFile>>,
    pub(super) node: Arc<Node>,
    pub(super) data: EngineStore,
    pub(super) lifetime: Arc<ShutdownState>,
    pub(super) knowledge: Arc<ClusterStateCache>,
    pub(super) peers: Arc<Peers>,
    pub(super) meta: Arc<MetaGroup>,
    pub(super) heartbeats: Arc<OutgoingHeartbeatState>,
    pub(super) health: Arc<LocalHealth>,
    pub(super) corruption: Arc<CorruptionReports>,
    pub(super) clocks: Arc<ExpiryTimeMarks>,
    /// Notified when a shard split has created a replica on this node.
    pub(super) split: Arc<Notify>,
    replica_changes: tokio::sync::Mutex<()>,
}

impl ReplicaService {
    pub(crate) fn new(
        base: &BaseComponents,
        clocks: &Arc<ExpiryTimeMarks>,
        split: &Arc<Notify>,
    ) -> ReplicaService {
        ReplicaService {
            context: base.context.clone(),
            identity_file: Arc::clone(&base.identity_file),
            node: Arc::clone(&base.node),
            data: base.data.clone(),
            lifetime: Arc::clone(&base.lifetime),
            knowledge: Arc::clone(&base.knowledge),
            peers: Arc::clone(&base.peers),
            meta: Arc::clone(&base.meta),
            heartbeats: Arc::clone(&base.heartbeats),
            health: Arc::clone(&base.health),
            corruption: Arc::clone(&base.corruption),
            clocks: Arc::clone(clocks),
            split: Arc::clone(split),
            replica_changes: tokio::sync::Mutex::default(),
        }
    }

    /// Acquires the lock that must be held while creating or dropping a Raft group, or while
    /// promising another node that a local replica will be kept.
    pub(crate) async fn lock_changes(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.replica_changes.lock().await
    }

    /// Starts serving requests for `group`, and spawns a task that watches its leadership.
    pub(crate) fn serve_group(&self, group: &Group) {
        let shard = group.shard();
        self.context.shards.get(shard).set_group(Some(group.clone()));
        let ReplicaService { lifetime, knowledge, meta, health, heartbeats, clocks, .. } = self;
        spawn(
            LeaderWatcher::new(lifetime, knowledge, meta, health, heartbeats, clocks, group).run(),
        );
        if shard == META_GROUP {
            spawn(Arc::clone(meta).follow_topology(group.clone()));
        }
    }

    /// Records in the identity file that the store contains replicas. Call this only once a replica
    /// is durable.
    pub(crate) fn mark_store_has_replicas(&self) -> Result<(), NodeError> {
        let mut identity_file = self.identity_file.lock();
        let MembershipPhase::Member {
            replicas: StoreReplicaStatus::Nothing,
            cluster,
            node,
            shards,
        } = identity_file.phase
        else {
            return Ok(());
        };
        let phase = MembershipPhase::Member {
            cluster,
            node,
            shards,
            replicas: StoreReplicaStatus::Replicas,
        };
        let noted = IdentityFile { phase, ..*identity_file };
        noted.write(&self.context.options.data_dir)?;
        *identity_file = noted;
        Ok(())
    }
}
