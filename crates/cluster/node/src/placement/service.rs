//! The components of a cluster member that are needed to issue and execute placement orders.

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth_replication::Node;
use aryavarth_topology::ShardId;
use parking_lot::Mutex;

use crate::base::BaseComponents;
use crate::context::NodeContext;
use crate::knowledge::ClusterStateCache;
use crate::leadership::reports::LeaderReports;
use crate::leadership::transfer::LeadershipTransfers;
use crate::lifetime::ShutdownState;
use crate::meta_group::MetaGroup;
use crate::own_heartbeats::OutgoingHeartbeatState;
use crate::peers::Peers;
use crate::shards::service::ReplicaService;
use crate::upgrade::finalization::UpgradeFinalizer;

pub(crate) struct PlacementService {
    pub(super) context: NodeContext,
    pub(super) node: Arc<Node>,
    pub(super) lifetime: Arc<ShutdownState>,
    pub(super) knowledge: Arc<ClusterStateCache>,
    pub(super) peers: Arc<Peers>,
    pub(super) meta: Arc<MetaGroup>,
    pub(super) heartbeats: Arc<OutgoingHeartbeatState>,
    pub(super) transfers: Arc<LeadershipTransfers>,
    pub(super) reports: Arc<LeaderReports>,
    pub(super) replicas: Arc<ReplicaService>,
    pub(super) finalizer: Arc<UpgradeFinalizer>,
    /// The shards on which this node is currently executing a placement order, such as a membership
    /// change or a leadership transfer.
    pub(super) acting: Mutex<BTreeSet<ShardId>>,
}

impl PlacementService {
    pub(crate) fn new(
        base: &BaseComponents,
        transfers: &Arc<LeadershipTransfers>,
        reports: &Arc<LeaderReports>,
        replicas: &Arc<ReplicaService>,
        finalizer: &Arc<UpgradeFinalizer>,
    ) -> PlacementService {
        PlacementService {
            context: base.context.clone(),
            node: Arc::clone(&base.node),
            lifetime: Arc::clone(&base.lifetime),
            knowledge: Arc::clone(&base.knowledge),
            peers: Arc::clone(&base.peers),
            meta: Arc::clone(&base.meta),
            heartbeats: Arc::clone(&base.heartbeats),
            transfers: Arc::clone(transfers),
            reports: Arc::clone(reports),
            replicas: Arc::clone(replicas),
            finalizer: Arc::clone(finalizer),
            acting: Mutex::default(),
        }
    }
}
