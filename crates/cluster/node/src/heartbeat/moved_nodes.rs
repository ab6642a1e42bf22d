//! Reconnects a running node with the other members after addresses have changed.
//!
//! Members accept each other only at known addresses, so ordinary requests cannot get through when
//! either side has moved. As long as this node suspects such a move, it sends its [address
//! claim](crate::membership::addresses) to the addresses in its `join` setting, and to the voters
//! that do not accept it yet. A member that is found through `join` reports where the other nodes
//! are.

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth_topology::NodeId;
use parking_lot::Mutex;

use crate::error::NodeError;
use crate::heartbeat::receiver;
use crate::heartbeat::service::HeartbeatService;
use crate::membership::claims;
use crate::messages::addresses::ClaimVerdict;
use crate::messages::{PeerRequest, PeerResponse};
use crate::tasks::spawn;
use crate::timeouts::QUICK_REQUEST_TIMEOUT;

/// A process to which this node announces its identity and current address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    /// An entry of the `join` setting, which may be a name with several addresses.
    Contact(String),
    /// The address of a member that rejected this node's heartbeat because it came from an
    /// unexpected address.
    Member(String),
}

/// Announces a running node's address to other members and acts on their responses.
pub(crate) struct MovedNodeFinder {
    service: Arc<HeartbeatService>,
    /// The peer addresses that the operator configured at startup.
    contacts: Arc<[String]>,
    /// Targets to which an address claim is currently in flight.
    under_way: Mutex<BTreeSet<Target>>,
    /// The addresses of peers whose rejection of this node's address claim has already been logged.
    logged: Mutex<BTreeSet<String>>,
}

impl MovedNodeFinder {
    pub(crate) fn new(
        service: &Arc<HeartbeatService>,
        contacts: &Arc<[String]>,
    ) -> MovedNodeFinder {
        MovedNodeFinder {
            service: Arc::clone(service),
            contacts: Arc::clone(contacts),
            under_way: Mutex::default(),
            logged: Mutex::default(),
        }
    }

    /// Starts looking for other nodes at the `join` addresses if no voter responds or the topology
    /// does not contain this node's current address yet. Returns immediately.
    pub(crate) fn start_discovery_if_needed(self: &Arc<Self>) {
        if self.service.knowledge.is_partitioned_from_voters()
            || self.service.addresses.local_address_claim().has_moved
        {
            self.contacts.iter().for_each(|contact| self.start(Target::Contact(contact.clone())));
        }
    }

    /// Sends an address claim to a member that has rejected this node's address. Returns
    /// immediately.
    pub(crate) fn send_address_claim(self: &Arc<Self>, member: NodeId) {
        if let Some(address) = self.service.node.peer_registry().address(member) {
            self.start(Target::Member(address));
        }
    }

    fn start(self: &Arc<Self>, target: Target) {
        if !self.under_way.lock().insert(target.clone()) {
            return;
        }
        let finder = Arc::clone(self);
        spawn(async move {
            match &target {
                Target::Contact(name) => finder.ask_contact(name).await,
                Target::Member(address) => _ = finder.claim_at(address).await,
            }
            finder.under_way.lock().remove(&target);
        });
    }

    async fn ask_contact(&self, name: &str) {
        let service = &self.service;
        for address in claims::resolve(&service.context.options, name).await {
            if let Some(ClaimVerdict::Accepted(member)) = self.claim_at(&address.to_string()).await
                && service.addresses.accept_contact(member)
                && let member = NodeId(member.node)
                && let Ok(PeerResponse::News(news)) = service
                    .peers
                    .send_request(member, &PeerRequest::Overview, QUICK_REQUEST_TIMEOUT)
                    .await
            {
                receiver::apply_heartbeat_response(service, member, *news);
            }
        }
    }

    /// Sends this node's address claim to `address`, and reports any objection to the operator.
    async fn claim_at(&self, address: &str) -> Option<ClaimVerdict> {
        let context = &self.service.context;
        let node = self.service.knowledge.id();
        let claim = self.service.addresses.local_address_claim();
        let verdict = claims::submit_claim(&context.options, Some(node), claim, address).await?;
        match &verdict {
            ClaimVerdict::Accepted(_) => {}
            // Another process is running with this node's identity, so one of the two is running on
            // a copied directory. Shut down only if the cluster is not responding to this node. If
            // it is responding, the other process may be the copy.
            ClaimVerdict::Duplicate { running_at } if self.service.knowledge.is_partitioned_from_voters() => {
                let running_at = running_at.clone();
                let directory = context.options.data_dir.directory().to_owned();
                context.host.shutdown(NodeError::Copied { node, running_at, directory });
            }
            ClaimVerdict::Duplicate { running_at } => self.warn_once(
                running_at,
                &format!(
                    "another process runs as node {node} at {running_at}, so one of the two directories is a \
                     copy. Stop the copy, and make a separate cluster of it with `aryavarth cluster fork`"
                ),
            ),
            ClaimVerdict::Removed(why) => self.warn_once(address, why),
            ClaimVerdict::Unconfirmed { member, .. } => self.warn_once(
                member,
                &format!(
                    "the member at {member} does not accept node {node} at {}. {}",
                    claim.peer,
                    claim.operator_advice(member)
                ),
            ),
        }
        Some(verdict)
    }

    fn warn_once(&self, about: &str, text: &str) {
        if self.logged.lock().insert(about.to_owned()) {
            tracing::warn!("{text}");
        }
    }
}
