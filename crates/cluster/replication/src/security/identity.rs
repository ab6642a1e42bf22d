//! The identity of a peer.
//!
//! Every request and every response carries these headers:
//!
//! ```text
//!  aryavarth-protocol      the sender's protocol version
//!  aryavarth-topology      the cluster id, as 16 hex digits
//!  aryavarth-node          the sender's node id
//!  aryavarth-incarnation   the data directory's random id (16 hex digits); reveals a wiped disk
//!  aryavarth-to            the intended recipient's node id, or 0 for any node
//!  aryavarth-address       the peer address at which the sender listens
//!  aryavarth-voters        the known addresses of the meta group's voters: 1=ADDRESS,2=…
//! ```
//!
//! The incarnation distinguishes a node from an empty directory that has taken its address. The
//! address distinguishes it from a copy of its directory, which has the same cluster id, node id,
//! incarnation and secret. A member is therefore accepted only from the address that the
//! [`PeerRegistry`] has for it, and the layer above decides when that address may change.
//!
//! A node that has just joined is not in every roster yet, so its address proves nothing. It is
//! accepted if it agrees on the addresses of the voters. A node that has joined a cluster started
//! from copied directories reports that cluster's addresses instead, and is refused.
//!
//! The headers need no proof: the peer has proven on the connection that it knows the cluster's
//! secret, see [`handshake`](crate::security::handshake).

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::{Arc, OnceLock};

pub use aryavarth_topology::{ClusterId, Incarnation, NodeId};
use parking_lot::RwLock;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

/// The peer protocol version of this build. Peers with a different version are rejected, so
/// incrementing it prevents rolling upgrades. New features are gated on the cluster version
/// instead.
pub const PROTOCOL_VERSION: u32 = 8;

/// The placeholder cluster id of a process that has not joined a cluster yet.
pub(crate) const NO_CLUSTER: ClusterId = ClusterId(0);

/// A placeholder node id. As a sender, it denotes a process that has not joined yet. As a
/// recipient, it means any node.
pub(crate) const NO_NODE: NodeId = NodeId(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// Identifies the data directory.
    pub incarnation: Incarnation,
}

/// The reason why a peer was rejected. It is sent in a header so that the rejected node can log it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeerRejection {
    #[error("identity missing: only nodes of the cluster may connect to this address")]
    NoIdentity,
    #[error(
        "the nodes have different protocol versions: stop all nodes, and start all with the newer release"
    )]
    AnotherProtocol,
    #[error("the peer belongs to another cluster: check addresses and directories")]
    AnotherCluster,
    #[error(
        "the peer's proof is wrong: the nodes' secrets differ; give all the same `cluster-secret-file`"
    )]
    WrongSecret,
    #[error(
        "this node id is known with another directory: a wiped or copied directory must join again"
    )]
    AnotherIncarnation,
    #[error("this address belongs to another node than the one that was called")]
    WrongNode,
    #[error(
        "the nodes disagree on the address of a member: it has moved without confirmation, or it runs \
         on a copy of a directory"
    )]
    AnotherAddress,
}

impl PeerRejection {
    const ALL: [(PeerRejection, &'static str); 7] = [
        (PeerRejection::NoIdentity, "no-identity"),
        (PeerRejection::AnotherProtocol, "protocol-too-new"),
        (PeerRejection::AnotherCluster, "another-cluster"),
        (PeerRejection::WrongSecret, "wrong-secret"),
        (PeerRejection::AnotherIncarnation, "another-incarnation"),
        (PeerRejection::WrongNode, "not-me"),
        (PeerRejection::AnotherAddress, "another-address"),
    ];
    const HEADER: &'static str = "aryavarth-refusal";

    fn word(self) -> &'static str {
        PeerRejection::ALL.iter().find(|(refusal, _)| *refusal == self).map_or("", |(_, word)| word)
    }

    /// Converts the refusal into the gRPC status that is sent to the rejected peer.
    pub(crate) fn into_status(self) -> Status {
        let mut status = Status::new(Code::PermissionDenied, self.to_string());
        status
            .metadata_mut()
            .insert(PeerRejection::HEADER, MetadataValue::from_static(self.word()));
        status
    }

    /// Extracts the refusal, if any, from the error of a failed handshake.
    pub(crate) fn from_io_error(error: &io::Error) -> Option<PeerRejection> {
        error.get_ref()?.downcast_ref().copied()
    }

    /// Extracts the refusal, if any, from the gRPC status of a response.
    pub(crate) fn from_status(status: &Status) -> Option<PeerRejection> {
        let word = status.metadata().get(PeerRejection::HEADER)?.to_str().ok()?;
        PeerRejection::ALL.iter().find(|(_, known)| *known == word).map(|(refusal, _)| *refusal)
    }
}

/// The addresses and incarnations (data directory ids) of the nodes that this node communicates
/// with.
///
/// For a node that has not been [registered](PeerRegistry::register_member), the first incarnation
/// seen is accepted.
#[derive(Clone, Debug, Default)]
pub struct PeerRegistry {
    incarnations: Arc<RwLock<HashMap<NodeId, Incarnation>>>,
    addresses: Arc<RwLock<HashMap<NodeId, String>>>,
    /// The registered members, each of which is accepted only from its address in `addresses`.
    members: Arc<RwLock<BTreeSet<NodeId>>>,
    /// The voters of the meta group, whose addresses this node sends along with its identity.
    voters: Arc<RwLock<BTreeSet<NodeId>>>,
    mistaken_for: Arc<OnceLock<(ClusterId, NodeId)>>,
    excluded: Arc<RwLock<BTreeSet<NodeId>>>,
    /// The nodes whose addresses turned out to be in use by a different cluster.
    foreign: Arc<RwLock<BTreeSet<NodeId>>>,
}

impl PeerRegistry {
    /// Registers `node` as a member. From now on, it is accepted only with this incarnation and
    /// only from its [address](PeerRegistry::set_address).
    pub fn register_member(&self, node: NodeId, incarnation: Incarnation) {
        self.incarnations.write().insert(node, incarnation);
        self.members.write().insert(node);
    }

    /// Sets the voters of the meta group. A peer that does not know this node yet checks the
    /// addresses of these voters against the addresses that it has recorded.
    pub fn set_voters(&self, voters: BTreeSet<NodeId>) {
        *self.voters.write() = voters;
    }

    /// Sets the peer address of `node`, which is used both to connect to the node and to validate
    /// its incoming messages. It overrides the address stored in the Raft groups' configurations.
    ///
    /// Any process that listens on this address is trusted as `node`, so the caller must have
    /// verified the identity of that process.
    pub fn set_address(&self, node: NodeId, address: String) {
        self.addresses.write().insert(node, address);
    }

    pub fn address(&self, node: NodeId) -> Option<String> {
        self.addresses.read().get(&node).cloned()
    }

    /// Stops all groups from exchanging messages with these nodes, including over connections that
    /// are already open.
    pub fn exclude(&self, nodes: impl IntoIterator<Item = NodeId>) {
        self.excluded.write().extend(nodes);
    }

    pub fn is_excluded(&self, node: NodeId) -> bool {
        self.excluded.read().contains(&node)
    }

    pub fn excluded_nodes(&self) -> BTreeSet<NodeId> {
        self.excluded.read().clone()
    }

    /// Forgets a node that was removed from the cluster.
    pub fn forget(&self, node: NodeId) {
        self.incarnations.write().remove(&node);
        self.addresses.write().remove(&node);
        self.members.write().remove(&node);
    }

    /// Returns whether `node` is a member whose address is not `address`.
    fn is_elsewhere(&self, node: NodeId, address: &str) -> bool {
        let is_member = self.members.read().contains(&node);
        is_member && self.addresses.read().get(&node).is_some_and(|known| known != address)
    }

    /// Returns the addresses of the voters other than `myself`.
    fn voter_addresses(&self, myself: NodeId) -> Vec<(NodeId, String)> {
        let voters = self.voters.read();
        let others = voters.iter().filter(|voter| **voter != myself);
        others.filter_map(|voter| Some((*voter, self.address(*voter)?))).collect()
    }

    /// If a peer from another cluster has contacted this node's address, returns the cluster ID and
    /// node ID that the peer expected to find there. Such a peer has proven that it knows the
    /// cluster secret.
    pub fn identity_expected_by_peer(&self) -> Option<(ClusterId, NodeId)> {
        self.mistaken_for.get().copied()
    }

    /// Returns the nodes at whose addresses a process from a different cluster has responded since
    /// the last call. These responses are recorded because such a process may exit right
    /// afterwards, before a probe can detect it.
    pub fn take_foreign_cluster_nodes(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut *self.foreign.write())
    }

    /// Records that a call to `node` was refused, for
    /// [`take_foreign_cluster_nodes`](PeerRegistry::take_foreign_cluster_nodes).
    pub(crate) fn record_rejection(&self, node: NodeId, rejection: PeerRejection) {
        if rejection == PeerRejection::AnotherCluster {
            self.foreign.write().insert(node);
        }
    }

    fn admit(&self, node: NodeId, incarnation: Incarnation) -> Result<(), PeerRejection> {
        let known = self.incarnations.read().get(&node).copied();
        match known {
            Some(known) if known == incarnation => Ok(()),
            Some(_) => Err(PeerRejection::AnotherIncarnation),
            None => {
                let mut nodes = self.incarnations.write();
                match *nodes.entry(node).or_insert(incarnation) {
                    known if known == incarnation => Ok(()),
                    _ => Err(PeerRejection::AnotherIncarnation),
                }
            }
        }
    }
}

/// Writes this node's identity to headers, and checks the headers of peers.
#[derive(Clone, Debug)]
pub(crate) struct IdentityHeaders {
    pub identity: Identity,
    /// The peer address of this node, or `None` for a process that is not a node yet.
    pub address: Option<String>,
    pub roster: PeerRegistry,
    pub protocol: u32,
}

impl IdentityHeaders {
    /// Returns the headers of a process that is not a node yet.
    pub fn for_joining_node(incarnation: Incarnation) -> IdentityHeaders {
        IdentityHeaders {
            identity: Identity { cluster: NO_CLUSTER, node: NO_NODE, incarnation },
            address: None,
            roster: PeerRegistry::default(),
            protocol: PROTOCOL_VERSION,
        }
    }

    /// Returns the identity information that this node includes in a message to the given node.
    pub fn identity_claim_for(&self, to: NodeId) -> IdentityClaim {
        IdentityClaim {
            protocol: self.protocol,
            identity: self.identity,
            to,
            address: self.address.clone(),
            voters: self.roster.voter_addresses(self.identity.node),
        }
    }

    /// Adds this node's identity to the headers of a message to the given node.
    pub fn attach_identity(&self, headers: &mut MetadataMap, to: NodeId) {
        let claim = self.identity_claim_for(to);
        let mut put = |name: &'static str, value: String| {
            // This conversion fails only on a control character, which can only come from an
            // address reported by a faulty peer.
            if let Ok(value) = MetadataValue::try_from(value) {
                headers.insert(name, value);
            }
        };
        put("aryavarth-protocol", claim.protocol.to_string());
        put("aryavarth-topology", claim.identity.cluster.to_string());
        put("aryavarth-node", claim.identity.node.to_string());
        put("aryavarth-incarnation", claim.identity.incarnation.to_string());
        put("aryavarth-to", to.to_string());
        if let Some(address) = claim.address {
            put("aryavarth-address", address);
            let voters = claim.voters.iter().map(|(voter, address)| format!("{voter}={address}"));
            put("aryavarth-voters", Vec::from_iter(voters).join(","));
        }
    }

    /// Returns the identity of the peer that sent these headers, if it is accepted.
    pub fn verify_headers(&self, headers: &MetadataMap) -> Result<Identity, PeerRejection> {
        self.verify_claim(&self.claim(headers)?)
    }

    /// Validates the identity that a peer presents, and returns it if the peer is accepted.
    pub fn verify_claim(&self, claim: &IdentityClaim) -> Result<Identity, PeerRejection> {
        if claim.identity.cluster != self.identity.cluster {
            if claim.to != NO_NODE {
                // The peer has mistaken this node for a member of its own cluster. Only the first
                // such occurrence is recorded.
                let _ = self.roster.mistaken_for.set((claim.identity.cluster, claim.to));
            }
            return Err(PeerRejection::AnotherCluster);
        }
        if claim.to != NO_NODE && claim.to != self.identity.node {
            return Err(PeerRejection::WrongNode);
        }
        if claim.identity.node == self.identity.node {
            // The peer claims this node's own id, so two data directories share an id or one is a
            // copy of the other.
            return Err(PeerRejection::AnotherIncarnation);
        }
        self.check_address(claim)?;
        self.roster.admit(claim.identity.node, claim.identity.incarnation)?;
        Ok(claim.identity)
    }

    /// Rejects a known member if it claims a different address from the one on record. Rejects an
    /// unknown node if the voter addresses that it reports conflict with those on record.
    fn check_address(&self, claim: &IdentityClaim) -> Result<(), PeerRejection> {
        // Older builds do not send an address.
        let Some(address) = &claim.address else { return Ok(()) };
        let node = claim.identity.node;
        if self.roster.addresses.read().get(&node) == Some(address) {
            return Ok(());
        }
        let mut other_voters =
            claim.voters.iter().filter(|(voter, _)| *voter != self.identity.node);
        if self.roster.is_elsewhere(node, address)
            || other_voters.any(|(voter, address)| self.roster.is_elsewhere(*voter, address))
        {
            return Err(PeerRejection::AnotherAddress);
        }
        Ok(())
    }

    /// Returns the sender's identity after checking that it has not joined any cluster yet.
    pub fn verify_joining_node(&self, headers: &MetadataMap) -> Result<Identity, PeerRejection> {
        let claim = self.claim(headers)?;
        let stranger = claim.identity.cluster == NO_CLUSTER && claim.identity.node == NO_NODE;
        if stranger { Ok(claim.identity) } else { Err(PeerRejection::AnotherCluster) }
    }

    /// Returns the identity of the responding node without checking which cluster it belongs to.
    pub fn verify_responder_identity(
        &self,
        headers: &MetadataMap,
    ) -> Result<Identity, PeerRejection> {
        Ok(self.claim(headers)?.identity)
    }

    /// Reads the headers of a message, and checks the protocol version.
    fn claim(&self, headers: &MetadataMap) -> Result<IdentityClaim, PeerRejection> {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let decimal = |name: &str| text(name).and_then(|text| text.parse::<u64>().ok());
        let hexadecimal =
            |name: &str| text(name).and_then(|text| u64::from_str_radix(text, 16).ok());
        let voter = |entry: &str| {
            let (node, address) = entry.split_once('=')?;
            Some((NodeId(node.parse().ok()?), address.to_owned()))
        };
        let voters = text("aryavarth-voters").unwrap_or_default().split(',');
        let read = || {
            Some(IdentityClaim {
                protocol: u32::try_from(decimal("aryavarth-protocol")?).ok()?,
                identity: Identity {
                    cluster: ClusterId(hexadecimal("aryavarth-topology")?),
                    node: NodeId(decimal("aryavarth-node")?),
                    incarnation: Incarnation(hexadecimal("aryavarth-incarnation")?),
                },
                to: NodeId(decimal("aryavarth-to")?),
                address: text("aryavarth-address").map(str::to_owned),
                voters: voters.filter_map(voter).collect(),
            })
        };
        let claim = read().ok_or(PeerRejection::NoIdentity)?;
        if claim.protocol != self.protocol {
            return Err(PeerRejection::AnotherProtocol);
        }
        Ok(claim)
    }
}

/// The identity information that a peer presents in the headers of a message.
pub(crate) struct IdentityClaim {
    protocol: u32,
    identity: Identity,
    to: NodeId,
    address: Option<String>,
    voters: Vec<(NodeId, String)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity_headers(node: u64) -> IdentityHeaders {
        IdentityHeaders {
            identity: Identity {
                cluster: ClusterId(7),
                node: NodeId(node),
                incarnation: Incarnation(node * 100),
            },
            address: Some(format!("10.0.0.{node}:16379")),
            roster: PeerRegistry::default(),
            protocol: PROTOCOL_VERSION,
        }
    }

    /// Registers nodes 1 to 3 as members and voters in the given node's peer registry, with
    /// addresses in `network`.
    fn add_members(at: &IdentityHeaders, network: &str) {
        for node in 1..=3 {
            at.roster.register_member(NodeId(node), Incarnation(node * 100));
            at.roster.set_address(NodeId(node), format!("{network}.{node}:16379"));
        }
        at.roster.set_voters((1..=3).map(NodeId).collect());
    }

    #[test]
    fn a_member_is_accepted_only_from_its_known_address() {
        let at = identity_headers(2);
        add_members(&at, "10.0.0");
        let original = identity_headers(1);
        let copy = IdentityHeaders { address: Some("10.9.9.1:16379".into()), ..original.clone() };
        assert_eq!(call(&copy, 2, &at), Err(PeerRejection::AnotherAddress));
        assert_eq!(call(&original, 2, &at), Ok(original.identity));
        at.roster.set_address(NodeId(1), "10.9.9.1:16379".into());
        assert_eq!(call(&copy, 2, &at), Ok(original.identity));
        assert_eq!(call(&original, 2, &at), Err(PeerRejection::AnotherAddress));
    }

    #[test]
    fn an_unknown_node_is_accepted_only_if_it_agrees_on_the_addresses_of_the_voters() {
        let at = identity_headers(2);
        add_members(&at, "10.0.0");
        let newcomer = identity_headers(4);
        add_members(&newcomer, "10.9.9");
        assert_eq!(call(&newcomer, 2, &at), Err(PeerRejection::AnotherAddress));
        add_members(&newcomer, "10.0.0");
        assert_eq!(call(&newcomer, 2, &at), Ok(newcomer.identity));
    }

    fn call(
        from: &IdentityHeaders,
        to: u64,
        at: &IdentityHeaders,
    ) -> Result<Identity, PeerRejection> {
        let mut headers = MetadataMap::new();
        from.attach_identity(&mut headers, NodeId(to));
        at.verify_headers(&headers)
    }

    #[test]
    fn a_member_is_accepted() {
        let one = identity_headers(1);
        let two = identity_headers(2);
        assert_eq!(call(&one, 2, &two), Ok(one.identity));
        assert_eq!(call(&one, 0, &two), Ok(one.identity));
    }

    #[test]
    fn a_refusal_names_the_cause() {
        let at = identity_headers(2);
        assert_eq!(at.verify_headers(&MetadataMap::new()), Err(PeerRejection::NoIdentity));
        assert_eq!(call(&identity_headers(1), 3, &at), Err(PeerRejection::WrongNode));
        assert_eq!(call(&identity_headers(2), 2, &at), Err(PeerRejection::AnotherIncarnation));
        let mut newer = identity_headers(1);
        newer.protocol = PROTOCOL_VERSION + 1;
        assert_eq!(call(&newer, 2, &at), Err(PeerRejection::AnotherProtocol));
        let older = IdentityHeaders { protocol: PROTOCOL_VERSION - 1, ..newer };
        assert_eq!(call(&older, 2, &at), Err(PeerRejection::AnotherProtocol));
        let mut foreign = identity_headers(1);
        foreign.identity.cluster = ClusterId(8);
        assert_eq!(call(&foreign, 0, &at), Err(PeerRejection::AnotherCluster));
        assert_eq!(at.roster.identity_expected_by_peer(), None);
        assert_eq!(call(&foreign, 4, &at), Err(PeerRejection::AnotherCluster));
        assert_eq!(at.roster.identity_expected_by_peer(), Some((ClusterId(8), NodeId(4))));
    }

    #[test]
    fn an_emptied_directory_is_not_accepted_as_the_old_node() {
        let at = identity_headers(2);
        let mut peer = identity_headers(1);
        assert!(call(&peer, 2, &at).is_ok());
        peer.identity.incarnation = Incarnation(5);
        assert_eq!(call(&peer, 2, &at), Err(PeerRejection::AnotherIncarnation));
        at.roster.register_member(NodeId(1), Incarnation(5));
        assert!(call(&peer, 2, &at).is_ok());
    }

    #[test]
    fn a_process_that_is_not_a_node_may_only_ask_to_join() {
        let at = identity_headers(2);
        let mut stranger = identity_headers(9);
        stranger.identity =
            Identity { cluster: NO_CLUSTER, node: NO_NODE, incarnation: Incarnation(5) };
        let mut headers = MetadataMap::new();
        stranger.attach_identity(&mut headers, NO_NODE);
        assert_eq!(at.verify_joining_node(&headers), Ok(stranger.identity));
        assert_eq!(at.verify_headers(&headers), Err(PeerRejection::AnotherCluster));
        let mut answer = MetadataMap::new();
        at.attach_identity(&mut answer, NO_NODE);
        assert_eq!(stranger.verify_responder_identity(&answer), Ok(at.identity));
        let mut member = MetadataMap::new();
        identity_headers(1).attach_identity(&mut member, NO_NODE);
        assert_eq!(at.verify_joining_node(&member), Err(PeerRejection::AnotherCluster));
    }

    #[test]
    fn refusals_survive_the_wire() {
        for (refusal, _) in PeerRejection::ALL {
            assert_eq!(PeerRejection::from_status(&refusal.into_status()), Some(refusal));
        }
    }
}
