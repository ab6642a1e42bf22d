//! The resources that the server provides to its cluster node.

use std::sync::Arc;

use aryavarth::KvStore;

use crate::host::Host;
use crate::local_shards::LocalShards;
use crate::options::ClusterOptions;
use crate::view::ViewPublisher;

/// The resources shared by all components of a cluster node.
#[derive(Clone)]
pub struct NodeContext {
    pub options: Arc<ClusterOptions>,
    pub store: KvStore,
    pub shards: Arc<LocalShards>,
    pub views: Arc<ViewPublisher>,
    pub host: Arc<dyn Host>,
}
