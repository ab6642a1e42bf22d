//! The foundational components of a cluster member, from which the higher-level ones are built.

use std::sync::Arc;

use aryavarth_replication::{EngineStore, Identity, Node};
use aryavarth_topology::Usages;
use parking_lot::Mutex;

use crate::context::NodeContext;
use crate::corruption::CorruptionReports;
use crate::files::identity_file::IdentityFile;
use crate::health::local::LocalHealth;
use crate::knowledge::ClusterStateCache;
use crate::lifetime::ShutdownState;
use crate::meta_client::MetaClient;
use crate::meta_group::MetaGroup;
use crate::own_heartbeats::OutgoingHeartbeatState;
use crate::peers::Peers;
use crate::shared_clock::SharedClock;

/// The foundational components of a cluster member. This bundle is only passed to constructors,
/// each of which keeps just the components that it needs.
pub(crate) struct BaseComponents {
    pub context: NodeContext,
    pub identity: Identity,
    pub identity_file: Arc<Mutex<IdentityFile>>,
    pub node: Arc<Node>,
    /// The storage interface that the Raft groups use to access this node's store.
    pub data: EngineStore,
    pub lifetime: Arc<ShutdownState>,
    pub knowledge: Arc<ClusterStateCache>,
    pub peers: Arc<Peers>,
    pub meta: Arc<MetaGroup>,
    pub heartbeats: Arc<OutgoingHeartbeatState>,
    pub meta_client: Arc<MetaClient>,
    pub shared_clock: Arc<SharedClock>,
    pub health: Arc<LocalHealth>,
    pub corruption: Arc<CorruptionReports>,
    /// The size and the load of the shards that this node leads.
    pub usages: Arc<Mutex<Usages>>,
}
