//! Decides whether a process at a new address is the node that it claims to be.
//!
//! A copy of a data directory contains everything that its original knows, and usually runs with
//! the same secret. A process therefore cannot prove that it is a relocated node rather than a
//! staging copy of that node. The fact that the original does not respond proves nothing either,
//! because no node responds during a restart. The address is the only thing that cannot be copied.
//!
//! For that reason a node id is bound to a peer address, and the replication layer refuses every
//! connection that uses the id from elsewhere. A process at another address sends an
//! [`AddressClaim`] to the members, and each member changes the binding only on evidence that does
//! not come from the claimant:
//!
//! | evidence | typical case |
//! |---|---|
//! | the topology has this address | the node returns to where it was |
//! | an operator has confirmed the address | `aryavarth cluster set-address` |
//! | the registered host name of the node resolves to it | a pod is recreated with another IP address |
//! | the member's own `join` setting resolves to the address | containers or machines with stable names |
//! | the member has moved too, and has found no node at its old address | the whole cluster restarts elsewhere |
//!
//! Once the voters of the meta group accept the process, its heartbeats arrive, and the reconciler
//! writes the new address to the topology, from which all other nodes learn it.
//!
//! The last row cannot be distinguished from copies that find only each other. Such copies form a
//! cluster of their own, but they cannot harm the original cluster, whose members have not moved
//! and therefore refuse them.
//!
//! # Invariants
//! - The address of a node does not change while its heartbeats still arrive from the old address.
//! - Nothing that a claimant says about itself counts as evidence for a node in the topology.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use aryavarth_replication::{Identity, Node};
use aryavarth_topology::{Address, NodeId, NodeSet, Topology};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::error::NodeError;
use crate::knowledge::{ClusterStateCache, is_removed};
use crate::membership::claims::resolve;
use crate::messages::PeerRequest;
use crate::messages::addresses::{AddressClaim, ClaimVerdict};
use crate::peers::Peers;
use crate::timeouts::{FAILURE_TIMEOUT, QUICK_REQUEST_TIMEOUT};

/// Decides which peer address this member accepts for each of the other nodes. This prevents a
/// process that was started from a copied data directory from impersonating the original node.
pub(crate) struct PeerAddressValidator {
    context: NodeContext,
    identity: Identity,
    node: Arc<Node>,
    knowledge: Arc<ClusterStateCache>,
    state: Mutex<GuardState>,
}

#[derive(Default)]
struct GuardState {
    /// The entries of the `join` setting, or `None` until the member has started.
    contacts: Option<Arc<[String]>>,
    /// Addresses that an operator has confirmed, and that their nodes have not claimed yet.
    confirmed: BTreeMap<NodeId, SocketAddr>,
    /// The recorded addresses of all nodes at startup. Only populated if this member itself started
    /// at a new address.
    old_addresses: BTreeMap<NodeId, String>,
    /// If the whole cluster appears to be moving to new addresses, this holds the nodes whose new
    /// addresses are not known yet.
    awaited: NodeSet,
}

impl PeerAddressValidator {
    pub(crate) fn new(
        context: &NodeContext,
        identity: Identity,
        node: &Arc<Node>,
        knowledge: &Arc<ClusterStateCache>,
    ) -> PeerAddressValidator {
        PeerAddressValidator {
            context: context.clone(),
            identity,
            node: Arc::clone(node),
            knowledge: Arc::clone(knowledge),
            state: Mutex::default(),
        }
    }

    /// Enables the evaluation of address claims. `contacts` are the entries of the `join` setting.
    pub(crate) fn start_evaluating_claims(&self, contacts: &Arc<[String]>) {
        let has_moved = self.local_address_claim().has_moved;
        let topology = self.knowledge.topology();
        let mut state = self.state.lock();
        state.contacts = Some(Arc::clone(contacts));
        // Accept addresses outside the `join` setting only if that setting omits some nodes. If it
        // lists all nodes, it already contains all of their new addresses.
        if let Some(topology) = topology.filter(|it| has_moved && contacts.len() < it.nodes().len())
        {
            state.old_addresses = topology.nodes().map(|it| (it.id, it.peer.to_string())).collect();
            state.awaited = topology.nodes().map(|it| it.id).collect();
        }
    }

    /// Returns the identity and peer address that this node presents to other members.
    pub(crate) fn local_address_claim(&self) -> AddressClaim {
        let topology = self.knowledge.topology();
        AddressClaim::build_address_claim(
            self.identity,
            self.context.options.peer,
            topology.as_deref(),
        )
    }

    /// Records that a heartbeat was exchanged with `node`. If that node is still at its old
    /// address, this rules out that the whole cluster has moved to new addresses.
    pub(crate) fn record_contact(&self, node: NodeId) {
        let mut state = self.state.lock();
        if state.awaited.remove(&node)
            && self.node.peer_registry().address(node).as_ref() == state.old_addresses.get(&node)
        {
            state.awaited.clear();
        }
    }

    /// Decides whether to accept a process at the address that it claims. If so, this member
    /// connects to the new address from now on and rejects the old one.
    ///
    /// # Errors
    /// Returns [`NodeError::Later`] if this member cannot evaluate the claim because it is
    /// starting, belongs to another cluster or does not know the node yet. Returns
    /// [`NodeError::Refused`] if the node is registered with a different data directory.
    pub(crate) async fn evaluate_claim(
        &self,
        claim: AddressClaim,
    ) -> Result<ClaimVerdict, NodeError> {
        let node = NodeId(claim.node);
        let topology = self.check_identity(claim)?;
        if node == self.identity.node {
            // Ignore this node's own claim, which a proxy in the `join` setting may have routed
            // back to it.
            if claim.peer != self.context.options.peer {
                self.record_claimant(node, claim.peer);
            }
            return Ok(ClaimVerdict::Duplicate {
                running_at: self.context.options.peer.to_string(),
            });
        }
        // Trust a removed node that claims that its address is unchanged, because the topology no
        // longer has an address to compare with. This is safe because no current member uses the
        // removed node's id.
        let has_stayed = is_removed(&topology, node) && !claim.has_moved;
        let has_evidence = has_stayed || self.has_evidence(&topology, node, claim.peer).await;
        if has_evidence && self.bind(node, claim.peer) {
            return Ok(ClaimVerdict::Accepted(self.local_address_claim()));
        }
        self.record_claimant(node, claim.peer);
        let member = self.context.options.client.to_string();
        Ok(ClaimVerdict::Unconfirmed {
            registered: self.node.peer_registry().address(node),
            member,
        })
    }

    /// Accepts the address claim of a member that was reached through an address in this node's
    /// `join` setting. That address may belong to a proxy or service in front of the member.
    /// Returns `false` if another process is still acting as that member.
    pub(crate) fn accept_contact(&self, claim: AddressClaim) -> bool {
        let node = NodeId(claim.node);
        // A member that has joined while this node was offline is not in the known topology yet.
        let is_new = self.knowledge.topology().is_some_and(|it| node >= it.next_node_id());
        node != self.identity.node
            && (is_new || self.check_identity(claim).is_ok())
            && self.bind(node, claim.peer)
    }

    /// Returns whether this member has independent evidence that `node` is at the address `peer`.
    /// If not, the address is shown to the operator as an unconfirmed claim.
    pub(crate) async fn has_evidence_of_address(
        &self,
        topology: &Topology,
        node: NodeId,
        peer: SocketAddr,
    ) -> bool {
        if self.has_evidence(topology, node, peer).await {
            return true;
        }
        self.record_claimant(node, peer);
        false
    }

    /// Executes `CLUSTER SET-ADDRESS` on this member and on every other member that responds. No
    /// quorum is required, because a majority of the nodes may be waiting for their new addresses
    /// to be confirmed.
    ///
    /// # Errors
    /// Returns [`NodeError::Refused`] if the node is still running at another address, and
    /// [`NodeError::Topology`] if the node has never existed.
    pub(crate) async fn confirm_on_all_members(
        &self,
        peers: &Peers,
        node: NodeId,
        peer: SocketAddr,
    ) -> Result<(), NodeError> {
        let running_at = self.running_at(node).await;
        if let Some(address) = running_at.filter(|address| *address != peer.to_string()) {
            return Err(NodeError::Refused(format!(
                "node {node} is running at {address}, so a process at {peer} can only be a copy of it. To move \
                 the node, stop it first"
            )));
        }
        self.confirm_address(node, peer)?;
        let topology = self.knowledge.topology().ok_or(NodeError::NoCluster)?;
        let request = PeerRequest::ConfirmAddress { node: node.0, peer };
        let others = topology.nodes().filter(|it| ![self.identity.node, node].contains(&it.id));
        // Failures are ignored, because a member that misses the request learns the new address
        // from any peer that it already accepts. If the member has no such peer, its own status
        // reports that a process claims an unconfirmed address.
        join_all(others.map(|other| peers.send_request(other.id, &request, QUICK_REQUEST_TIMEOUT)))
            .await;
        Ok(())
    }

    /// Records that an operator has confirmed a new address. The address takes effect only when a
    /// process claims to be the node at that address, so that a mistyped address does not lock the
    /// node out.
    ///
    /// # Errors
    /// Returns [`NodeError::Topology`] if the node has never existed.
    pub(crate) fn confirm_address(&self, node: NodeId, peer: SocketAddr) -> Result<(), NodeError> {
        let topology = self.knowledge.topology().ok_or(NodeError::NoCluster)?;
        if node.0 == 0 || node >= topology.next_node_id() {
            return Err(aryavarth_topology::Error::UnknownNode { node }.into());
        }
        self.state.lock().confirmed.insert(node, peer);
        tracing::info!("an operator has confirmed {peer} as the address of node {node}");
        Ok(())
    }

    fn record_claimant(&self, node: NodeId, peer: SocketAddr) {
        let is_new = self.knowledge.lock().claimants.record_claim(node, peer, Instant::now());
        if is_new {
            tracing::warn!(
                "a process at {peer} claims to be node {node}, and is not accepted: it may run on a copy of the \
                 node's directory. See `aryavarth cluster status`"
            );
        }
    }

    /// Returns the currently bound address of `node` if the node responds there.
    async fn running_at(&self, node: NodeId) -> Option<String> {
        if node == self.identity.node {
            return Some(self.context.options.peer.to_string());
        }
        let address = self.node.peer_registry().address(node)?;
        let answering = self.node.fetch_identity(&address).await.ok()?;
        (answering.node == node).then_some(address)
    }

    /// Verifies the cluster id, node id and incarnation of a claim, and returns the topology. A
    /// copied data directory passes this check just as its original does.
    fn check_identity(&self, claim: AddressClaim) -> Result<Arc<Topology>, NodeError> {
        let node = NodeId(claim.node);
        if claim.cluster != self.identity.cluster.0 {
            return Err(NodeError::Later(format!("node {node} is of another cluster")));
        }
        let has_begun = self.state.lock().contacts.is_some();
        let topology = self.knowledge.topology().filter(|it| has_begun && node < it.next_node_id());
        let topology = topology
            .ok_or_else(|| NodeError::Later(format!("node {node} is not known here yet")))?;
        if topology.node(node).is_some_and(|known| known.incarnation.0 != claim.incarnation) {
            let why = format!(
                "the directory claims to be node {node}, but that node has another directory"
            );
            return Err(NodeError::Refused(why));
        }
        Ok(topology)
    }

    /// Returns whether there is evidence, independent of the claim itself, that `node` is at
    /// address `peer`.
    async fn has_evidence(&self, topology: &Topology, node: NodeId, peer: SocketAddr) -> bool {
        let bound = self.node.peer_registry().address(node);
        let registered = topology.node(node);
        let known_addresses = [bound.clone(), registered.map(|it| it.peer.to_string())];
        let contacts = {
            let state = self.state.lock();
            // Check whether we are still waiting to learn this node's new address. That is the case
            // if its recorded address dates from before the cluster moved. Compare with the old
            // addresses of all nodes, because the topology swaps the addresses of two nodes when
            // one takes over the other's address.
            let is_awaited = state.awaited.contains(&node)
                && state.old_addresses.values().any(|old| bound.as_ref() == Some(old));
            if known_addresses.contains(&Some(peer.to_string()))
                || state.confirmed.get(&node) == Some(&peer)
                || is_awaited
            {
                return true;
            }
            state.contacts.clone().unwrap_or_default()
        };
        let host_name =
            registered.and_then(|it| Address::new(it.client.host(), it.peer.port()).ok());
        let host_name = host_name.map(|name| name.to_string());
        self.any_resolves_to(host_name.as_slice(), peer).await
            || self.any_resolves_to(&contacts, peer).await
    }

    /// Returns whether one of these `host:port` names resolves to `peer`.
    async fn any_resolves_to(&self, names: &[String], peer: SocketAddr) -> bool {
        let resolved =
            join_all(names.iter().map(|name| resolve(&self.context.options, name))).await;
        resolved.iter().any(|addresses| addresses.contains(&peer))
    }

    /// Binds `node` to `peer`. Returns false, and changes nothing, while the node is running at
    /// another address.
    fn bind(&self, node: NodeId, peer: SocketAddr) -> bool {
        let address = peer.to_string();
        if self.node.peer_registry().address(node).as_ref() == Some(&address) {
            return true;
        }
        let mut known = self.knowledge.lock();
        if known.last_seen.is_running(node, Instant::now(), known.timing.scale(FAILURE_TIMEOUT)) {
            return false;
        }
        known.claimants.forget(node);
        drop(known);
        tracing::info!("node {node} is accepted at its new address {address}");
        self.node.peer_registry().set_address(node, address);
        let mut state = self.state.lock();
        state.confirmed.remove(&node);
        state.awaited.remove(&node);
        true
    }
}
