//! What the server gives its node.

use std::sync::Arc;

use aryavarth::KvStore;

use crate::host::Host;
use crate::local_shards::LocalShards;
use crate::options::ClusterOptions;
use crate::view::Views;

/// What all parts of a node share.
#[derive(Clone)]
pub struct NodeContext {
    pub options: Arc<ClusterOptions>,
    pub store: KvStore,
    pub shards: Arc<LocalShards>,
    pub views: Arc<Views>,
    pub host: Arc<dyn Host>,
}
