//! Hooks that replace the operating system when a node runs on a simulated host.

use std::fmt;
use std::sync::Arc;

use aryavarth_replication::simulation::SimNetwork;
use aryavarth_replication::{EngineStore, Node, NodeConfig, NodeStore, PeerHandler};
use aryavarth_topology::NodeId;

use crate::error::NodeError;

/// Lets a simulation observe the log operations of a node's Raft groups.
pub trait StoreObserver: fmt::Debug + Send + Sync {
    /// Wraps the store of a starting node, so that its operations can be observed.
    ///
    /// # Errors
    /// Returns the reason if the node must not start.
    fn watch(&self, node: NodeId, store: &EngineStore) -> Result<Arc<dyn NodeStore>, String>;
}

/// The simulated network, and the observer of the node's store.
#[derive(Clone, Debug)]
pub struct SimulatedEnvironment {
    pub network: SimNetwork,
    pub watcher: Arc<dyn StoreObserver>,
}

impl SimulatedEnvironment {
    /// Starts a node like [`Node::start`], but on the simulated network and with an observed store.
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
