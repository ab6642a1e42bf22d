//! The components of a cluster member that are needed to compare and repair records.

use std::collections::BTreeMap;
use std::sync::Arc;

use aryavarth_replication::{EngineStore, Node};
use aryavarth_topology::ShardId;
use parking_lot::Mutex;

use crate::base::BaseComponents;
use crate::context::NodeContext;
use crate::corruption::CorruptionReports;
use crate::files::identity_file::IdentityFile;
use crate::knowledge::ClusterStateCache;
use crate::leadership::transfer::LeadershipTransfers;
use crate::lifetime::ShutdownState;
use crate::meta_client::MetaClient;
use crate::own_heartbeats::OutgoingHeartbeatState;
use crate::peers::Peers;
use crate::repair::differences::DivergenceTracker;
use crate::repair::sessions::RepairSessions;

pub(crate) struct RepairService {
    pub(super) context: NodeContext,
    pub(super) identity_file: Arc<Mutex<IdentityFile>>,
    pub(super) node: Arc<Node>,
    pub(super) data: EngineStore,
    pub(super) lifetime: Arc<ShutdownState>,
    pub(super) knowledge: Arc<ClusterStateCache>,
    pub(super) peers: Arc<Peers>,
    pub(super) heartbeats: Arc<OutgoingHeartbeatState>,
    pub(super) meta_client: Arc<MetaClient>,
    pub(super) corruption: Arc<CorruptionReports>,
    pub(super) transfers: Arc<LeadershipTransfers>,
    pub(super) differences: Arc<DivergenceTracker>,
    pub(super) sessions: RepairSessions,
    /// One lock per shard, held while this node coordinates a repair of that shard.
    pub(super) turns: Mutex<BTreeMap<ShardId, Arc<tokio::sync::Mutex<()>>>>,
}

impl RepairService {
    pub(crate) fn new(
        base: &BaseComponents,
        transfers: &Arc<LeadershipTransfers>,
        differences: &Arc<DivergenceTracker>,
    ) -> RepairService {
        RepairService {
            context: base.context.clone(),
            identity_file: Arc::clone(&base.identity_file),
            node: Arc::clone(&base.node),
            data: base.data.clone(),
            lifetime: Arc::clone(&base.lifetime),
            knowledge: Arc::clone(&base.knowledge),
            peers: Arc::clone(&base.peers),
            heartbeats: Arc::clone(&base.heartbeats),
            meta_client: Arc::clone(&base.meta_client),
            corruption: Arc::clone(&base.corruption),
            transfers: Arc::clone(transfers),
            differences: Arc::clone(differences),
            sessions: RepairSessions::default(),
            turns: Mutex::default(),
        }
    }
}
