//! Shuts down nodes that a recovery declared lost, but that were only partitioned.
//!
//! Such nodes may have removed the survivors from their own topology during the partition, and
//! would then never contact them again. The survivors therefore keep sending a notice to the lost
//! nodes' addresses.
//!
//! ```text
//!  surviving node ── notice ──▶ lost node
//!      ├─ if the lost node knows further addresses, it reports them and awaits the next notice
//!      └─ otherwise, it records its exclusion on disk and shuts down
//! ```
//!
//! # Invariants
//! - If two parts of a cluster have each recovered without the other, exactly one of them shuts
//!   down.
//! - Recovering copied directories does not shut down the original cluster, because a node obeys a
//!   notice only if it [accepts](crate::membership::addresses) the survivors at the addresses that
//!   the notice lists.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use aryavarth_replication::{Error, Identity, Timeout};
use aryavarth_topology::{MAX_VOTERS, Node, NodeId, NodeState, Topology};
use bytes::Bytes;
use futures_util::future::join_all;

use crate::error::NodeError;
use crate::exclusion;
use crate::knowledge::is_meta_voter;
use crate::membership::joining;
use crate::messages::recovery::RecoveryNotice;
use crate::messages::{AdminRequest, PeerRequest, PeerResponse, decode, encode};
use crate::recovery::service::{LOST_NODE_TIMEOUT, RecoveryService};

/// Interval at which the recovery notice is resent to each address.
const INTERVAL: Timeout = Timeout::from_secs(2);

/// Returns the nodes in `topology` that have not been excluded from the cluster.
fn members(topology: &Topology) -> impl Iterator<Item = &Node> {
    let excluded = exclusion::excluded_nodes(topology);
    topology.nodes().filter(move |node| !excluded.contains(&node.id))
}

fn addresses_of_members(topology: &Topology) -> BTreeSet<String> {
    members(topology).map(|node| node.peer.to_string()).collect()
}

/// Returns whether a recovery notice was sent by the cluster's real surviving nodes, rather than by
/// nodes running on copies of their data directories.
async fn is_authentic(
    service: &RecoveryService,
    topology: &Topology,
    notice: &RecoveryNotice,
) -> bool {
    let mut knows_a_survivor = false;
    for (&node, &(incarnation, peer)) in &notice.survivors {
        // Compare incarnations, because both sides of a partitioned cluster may have assigned the
        // same id to a new node.
        if topology.node(NodeId(node)).is_some_and(|known| known.incarnation.0 == incarnation) {
            if !service.addresses.has_evidence_of_address(topology, NodeId(node), peer).await {
                return false;
            }
            knows_a_survivor = true;
        }
    }
    // If none of the surviving nodes is still in our topology, their addresses cannot be verified.
    // Trust the notice in that case, unless the recovery was run at an address unknown to the
    // cluster.
    knows_a_survivor || !notice.was_run_elsewhere
}

pub(crate) async fn handle_recovery_notice(
    service: &RecoveryService,
    notice: &RecoveryNotice,
) -> Result<PeerResponse, NodeError> {
    let topology = service.knowledge.topology().ok_or(NodeError::NoCluster)?;
    let id = service.knowledge.id();
    if notice.cluster != topology.cluster_id().0
        || !exclusion::must_shut_down(id, &topology, &notice.excluded)
    {
        return Ok(PeerResponse::Done);
    }
    if !is_authentic(service, &topology, notice).await {
        return Ok(PeerResponse::Done);
    }
    let unknown = &addresses_of_members(&topology) - &notice.addresses;
    if !unknown.is_empty() {
        return Ok(PeerResponse::Addresses(unknown));
    }
    service.shut_down_as_excluded().await;
    Ok(PeerResponse::Done)
}

/// The background task that notifies lost nodes that the cluster was recovered without them.
pub(crate) struct FencingTask {
    service: Arc<RecoveryService>,
    /// The peer addresses of lost nodes, either recorded in the topology or reported by other lost
    /// nodes.
    addresses: BTreeSet<String>,
    /// The peer addresses that the operator configured. If one of them is a host name, it may
    /// resolve to the new address of a lost node that has moved.
    contacts: VecDeque<String>,
}

impl FencingTask {
    pub(crate) fn new(service: &Arc<RecoveryService>, contacts: &[String]) -> FencingTask {
        let contacts = contacts.iter().cloned().collect();
        FencingTask { service: Arc::clone(service), addresses: BTreeSet::new(), contacts }
    }

    pub(crate) async fn run(mut self) {
        while !self.service.lifetime.is_stopping() {
            self.service
                .lifetime
                .sleep_unless_stopping(self.service.knowledge.timing().scale(INTERVAL))
                .await;
            let Some(topology) = self.service.knowledge.topology() else { continue };
            let logged = exclusion::excluded_addresses(&topology);
            if logged.is_empty() || !self.is_sender(&topology) {
                continue;
            }
            self.addresses.extend(logged.iter().cloned());
            let further = self.notify_all(&topology).await;
            self.addresses.extend(further);
            if self.addresses != logged {
                // Persist the new addresses before sending the next recovery notice, because that
                // notice shuts down the nodes that reported the addresses.
                self.persist_addresses(&topology).await;
                self.notify_all(&topology).await;
            }
        }
    }

    /// Returns whether this node is responsible for sending recovery notices. Normally the meta
    /// group's voters send them, but in a small cluster every node does. A recovered meta group has
    /// only one voter, which could fail while the other surviving nodes keep serving.
    fn is_sender(&self, topology: &Topology) -> bool {
        topology.nodes_in_state(NodeState::Active).len() <= MAX_VOTERS
            || is_meta_voter(&self.service.knowledge.lock(), self.service.knowledge.id())
    }

    /// Sends the recovery notice to all lost nodes, and returns any additional addresses that they
    /// report.
    async fn notify_all(&mut self, topology: &Topology) -> BTreeSet<String> {
        let located = |node: &Node| {
            // The topology may not have the address of this node yet.
            let peer = match node.id == self.service.knowledge.id() {
                true => self.service.context.options.peer,
                false => node.peer.to_string().parse().ok()?,
            };
            Some((node.id.0, (node.incarnation.0, peer)))
        };
        let notice = encode(&PeerRequest::Recovered(RecoveryNotice {
            survivors: members(topology).filter_map(located).collect(),
            was_run_elsewhere: topology.settings().contains_key(exclusion::ELSEWHERE_SETTING),
            cluster: topology.cluster_id().0,
            excluded: exclusion::raw_node_ids(&exclusion::excluded_nodes(topology)),
            addresses: self.addresses.clone(),
        }));
        let mut targets = self.addresses.clone();
        // Try only one of the configured contact addresses per round. Most of them belong to
        // current members, and reaching a single lost node is enough because it reports the
        // addresses of all the others.
        if let Some(contact) = self.contacts.pop_front() {
            targets.insert(contact.clone());
            self.contacts.push_back(contact);
        }
        let targets = &targets - &addresses_of_members(topology);
        let timeout = self.service.knowledge.timing().scale(LOST_NODE_TIMEOUT);
        let sent =
            targets.iter().map(|to| tokio::time::timeout(timeout, self.send(to, notice.clone())));
        let answers = join_all(sent).await;
        let mut further = BTreeSet::new();
        for answer in answers.into_iter().flatten().flatten() {
            if let Some(PeerResponse::Addresses(named)) = decode(&answer) {
                tracing::warn!(
                    "a node that the recovery declared lost is still running: shutting it down"
                );
                further.extend(named);
            }
        }
        further
    }

    /// Stores the addresses of lost nodes in the topology. Failures are ignored, because the next
    /// round retries.
    async fn persist_addresses(&self, topology: &Topology) {
        let name = exclusion::ADDRESSES_SETTING.to_owned();
        let old = topology.settings().get(&name).cloned();
        let new = Some(Vec::from_iter(self.addresses.clone()).join(" "));
        let request = PeerRequest::Admin(AdminRequest::SetSetting { name, old, new });
        let timeout = self.service.knowledge.timing().scale(INTERVAL);
        let _ =
            tokio::time::timeout(timeout, self.service.meta_client.send_to_leader(request)).await;
    }

    /// Sends a recovery notice over a connection that does not claim cluster membership, because
    /// regular connections between members cannot reach an excluded node.
    async fn send(&self, address: &str, notice: Bytes) -> Result<Bytes, Error> {
        let options = &self.service.context.options;
        let Identity { node, incarnation, .. } = self.service.identity;
        joining::send_as_nonmember_from(options, Some(node), incarnation, address, notice).await
    }
}
