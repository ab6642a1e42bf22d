//! Bundles the components of a cluster member that produce or consume heartbeats.

use std::sync::Arc;

use aryavarth_replication::{EngineStore, Node};
use aryavarth_topology::Usages;
use parking_lot::Mutex;

use crate::base::BaseComponents;
use crate::context::NodeContext;
use crate::corruption::CorruptionReports;
use crate::health::local::LocalHealth;
use crate::knowledge::ClusterStateCache;
use crate::leadership::reports::LeaderReports;
use crate::leadership::time_marks::ExpiryTimeMarks;
use crate::lifetime::ShutdownState;
use crate::membership::addresses::PeerAddressValidator;
use crate::meta_group::MetaGroup;
use crate::own_heartbeats::OutgoingHeartbeatState;
use crate::peers::Peers;
use crate::recovery::service::RecoveryService;
use crate::repair::differences::DivergenceTracker;
use crate::repair::rollback::RollbackDetector;
use crate::shared_clock::SharedClock;
use crate::upgrade::finalization::UpgradeFinalizer;

pub(crate) struct HeartbeatService {
    pub(super) context: NodeContext,
    pub(super) node: Arc<Node>,
    pub(super) data: EngineStore,
    pub(super) lifetime: Arc<ShutdownState>,
    pub(super) knowledge: Arc<ClusterStateCache>,
    pub(super) peers: Arc<Peers>,
    pub(super) addresses: Arc<PeerAddressValidator>,
    pub(super) meta: Arc<MetaGroup>,
    pub(super) heartbeats: Arc<OutgoingHeartbeatState>,
    pub(super) shared_clock: Arc<SharedClock>,
    pub(super) health: Arc<LocalHealth>,
    pub(super) corruption: Arc<CorruptionReports>,
    pub(super) usages: Arc<Mutex<Usages>>,
    pub(super) clocks: Arc<ExpiryTimeMarks>,
    pub(super) reports: Arc<LeaderReports>,
    pub(super) differences: Arc<DivergenceTracker>,
    pub(super) rollback: Arc<RollbackDetector>,
    pub(super) finalizer: Arc<UpgradeFinalizer>,
    pub(super) recovery: Arc<RecoveryService>,
}

impl HeartbeatService {
    pub(crate) fn new(
        base: &BaseComponents,
        clocks: &Arc<ExpiryTimeMarks>,
        reports: &Arc<LeaderReports>,
        differences: &Arc<DivergenceTracker>,
        rollback: &Arc<RollbackDetector>,
        finalizer: &Arc<UpgradeFinalizer>,
        recovery: &Arc<RecoveryService>,
    ) -> HeartbeatService {
        HeartbeatService {
            context: base.context.clone(),
            node: Arc::clone(&base.node),
            data: base.data.clone(),
            lifetime: Arc::clone(&base.lifetime),
            knowledge: Arc::clone(&base.knowledge),
            peers: Arc::clone(&base.peers),
            addresses: Arc::clone(&recovery.addresses),
            meta: Arc::clone(&base.meta),
            heartbeats: Arc::clone(&base.heartbeats),
            shared_clock: Arc::clone(&base.shared_clock),
            health: Arc::clone(&base.health),
            corruption: Arc::clone(&base.corruption),
            usages: Arc::clone(&base.usages),
            clocks: Arc::clone(clocks),
            reports: Arc::clone(reports),
            differences: Arc::clone(differences),
            rollback: Arc::clone(rollback),
            finalizer: Arc::clone(finalizer),
            recovery: Arc::clone(recovery),
        }
    }
}
