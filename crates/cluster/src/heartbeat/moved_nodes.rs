//! Finds the other nodes again if all have moved, at the address that the operator gave.

use std::sync::Arc;

use aryavarth_topology::NodeId;

use crate::heartbeat::receiver;
use crate::heartbeat::service::HeartbeatService;
use crate::messages::{PeerRequest, PeerResponse};
use crate::timeouts::PROMPT_TIMEOUT;

/// One search for the other nodes.
pub(crate) struct MovedNodeFinder {
    service: Arc<HeartbeatService>,
    /// The peer addresses that the operator gave at the start.
    contacts: Arc<[String]>,
}

impl MovedNodeFinder {
    pub(crate) fn new(
        service: &Arc<HeartbeatService>,
        contacts: &Arc<[String]>,
    ) -> MovedNodeFinder {
        MovedNodeFinder { service: Arc::clone(service), contacts: Arc::clone(contacts) }
    }

    /// Asks the nodes at the operator's addresses where the nodes are.
    pub(crate) async fn run(self) {
        for contact in self.contacts.iter() {
            self.ask_contact_at(contact).await;
        }
    }

    async fn ask_contact_at(&self, contact: &str) {
        let addresses = match tokio::net::lookup_host(contact).await {
            Ok(addresses) => addresses,
            Err(error) => return tracing::debug!(contact, %error, "name not resolved"),
        };
        // The name may belong to several nodes, as that of a Kubernetes service. Each has its own
        // address.
        for address in addresses.map(|address| address.to_string()) {
            match self.service.node.hello(&address).await {
                Ok(there) if there.node != self.service.knowledge.id() => {
                    tracing::info!(node = %there.node, address, "node found at the address given by the operator");
                    self.ask_at(there.node, address).await;
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(address, %error, "no node at this address"),
            }
        }
    }

    /// Asks the node at an address where it and the others are. The address may belong to several
    /// nodes.
    async fn ask_at(&self, node: NodeId, address: String) {
        self.service.node.roster().set_address(node, address);
        match self.service.peers.ask(node, &PeerRequest::Overview, PROMPT_TIMEOUT).await {
            Ok(PeerResponse::News(news)) => receiver::apply_news(&self.service, node, *news),
            _ => {
                if let Some(noted) =
                    self.service.knowledge.topology().as_ref().and_then(|known| known.node(node))
                {
                    self.service.node.roster().set_address(node, noted.peer.to_string());
                }
            }
        }
    }
}
