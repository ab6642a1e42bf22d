//! What a node on a simulated host uses instead of the operating system.

use std::fmt;
use std::sync::Arc;

use aryavarth_replication::simulation::SimNetwork;
use aryavarth_replication::{EngineStore, Node, NodeConfig, NodeStore, PeerHandler};
use aryavarth_topology::NodeId;

use crate::error::NodeError;

/// Observes what the groups of a node do to their logs.
pub trait Watcher: fmt::Debug + Send + Sync {
    /// Wraps the store of a node that starts.
    ///
    /// # Errors
    /// Why the node must not start.
    fn watch(&self, node: NodeId, store: &EngineStore) -> Result<Arc<dyn NodeStore>, String>;
}

/// The simulated network, and the observer of the node's store.
#[derive(Clone, Debug)]
pub struct Simulated {
    pub network: SimNetwork,
    pub watcher: Arc<dyn Watcher>,
}

impl Simulated {
    /// As [`Node::start`].
    pub(crate) async fn start(
        &self,
        config: NodeConfig,
        store: &EngineStore,
        forwarded: Option<Arc<dyn PeerHandler>>,
    ) -> Result<Node, NodeError> {
        let watched = self.watcher.watch(config.identity.node, store);
        let watched = watched.map_err(NodeError::Refused)?;
        Ok(Node::start_simulated(config, watched, forwarded, &self.network).await?)
    }
}
