//! The components of a cluster member that are needed to recover from quorum loss.

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth_replication::{EngineStore, Identity, Node, Timeout};

use crate::base::BaseComponents;
use crate::context::NodeContext;
use crate::error::NodeError;
use crate::exclusion;
use crate::knowledge::ClusterStateCache;
use crate::leadership::time_marks::ExpiryTimeMarks;
use crate::lifetime::ShutdownState;
use crate::membership::addresses::PeerAddressValidator;
use crate::meta_client::MetaClient;
use crate::meta_group::MetaGroup;
use crate::peers::Peers;
use crate::shards::service::ReplicaService;

/// A node that does not answer for this long counts as lost.
pub(super) const LOST_NODE_TIMEOUT: Timeout = Timeout::from_secs(5);

pub(crate) struct RecoveryService {
    pub(super) context: NodeContext,
    pub(super) identity: Identity,
    pub(super) node: Arc<Node>,
    pub(super) data: EngineStore,
    pub(super) lifetime: Arc<ShutdownState>,
    pub(super) knowledge: Arc<ClusterStateCache>,
    pub(super) peers: Arc<Peers>,
    pub(crate) addresses: Arc<PeerAddressValidator>,
    pub(super) meta: Arc<MetaGroup>,
    pub(super) meta_client: Arc<MetaClient>,
    pub(super) clocks: Arc<ExpiryTimeMarks>,
    pub(super) replicas: Arc<ReplicaService>,
}

impl RecoveryService {
    pub(crate) fn new(
        base: &BaseComponents,
        addresses: &Arc<PeerAddressValidator>,
        clocks: &Arc<ExpiryTimeMarks>,
        replicas: &Arc<ReplicaService>,
    ) -> RecoveryService {
        RecoveryService {
            context: base.context.clone(),
            identity: base.identity,
            node: Arc::clone(&base.node),
            data: base.data.clone(),
            lifetime: Arc::clone(&base.lifetime),
            knowledge: Arc::clone(&base.knowledge),
            peers: Arc::clone(&base.peers),
            addresses: Arc::clone(addresses),
            meta: Arc::clone(&base.meta),
            meta_client: Arc::clone(&base.meta_client),
            clocks: Arc::clone(clocks),
            replicas: Arc::clone(replicas),
        }
    }

    /// Adds `nodes` to the set of excluded nodes. The change is durable when this returns.
    pub(super) async fn exclude(&self, nodes: BTreeSet<u64>) -> Result<(), NodeError> {
        let _alone = self.replicas.lock_changes().await;
        exclusion::add_excluded_nodes(
            &self.context.options.data_dir,
            self.identity.cluster,
            &self.node,
            nodes,
        )
    }

    /// Shuts this node down permanently, because the cluster was recovered without it.
    pub(crate) async fn shut_down_as_excluded(&self) {
        let _alone = self.replicas.lock_changes().await;
        let data_dir = &self.context.options.data_dir;
        let why =
            exclusion::record_own_exclusion(data_dir, self.identity.cluster, self.knowledge.id());
        self.context.host.shutdown(why);
    }
}
