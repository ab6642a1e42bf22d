//! The identity of a peer.
//!
//! Every request and every answer carries these headers:
//!
//! ```text
//!  aryavarth-protocol      the caller's protocol version
//!  aryavarth-topology       16 hex digits
//!  aryavarth-node          the caller's node id
//!  aryavarth-incarnation   16 hex digits; drawn when a directory joins, so that a wiped disk shows
//!  aryavarth-to            the node the caller means; 0: any node
//! ```
//!
//! So each side knows the other. Otherwise a caller would mistake an empty directory at a known
//! address for the old node.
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

/// The protocol version of this build. Peers with another one are refused, so raising it prevents
/// rolling upgrades. New features use a cluster version instead.
pub const PROTOCOL: u32 = 8;

/// The cluster of a process that is not a node yet.
pub(crate) const NO_CLUSTER: ClusterId = ClusterId(0);

/// As the caller: a process that is not a node yet. As the receiver: any node.
pub(crate) const NO_NODE: NodeId = NodeId(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// Identifies the data directory.
    pub incarnation: Incarnation,
}

/// Why a peer was refused. Sent in a header, so that the refused node can log the cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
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
}

impl Refusal {
    const ALL: [(Refusal, &'static str); 6] = [
        (Refusal::NoIdentity, "no-identity"),
        (Refusal::AnotherProtocol, "protocol-too-new"),
        (Refusal::AnotherCluster, "another-cluster"),
        (Refusal::WrongSecret, "wrong-secret"),
        (Refusal::AnotherIncarnation, "another-incarnation"),
        (Refusal::WrongNode, "not-me"),
    ];
    const HEADER: &'static str = "aryavarth-refusal";

    fn word(self) -> &'static str {
        Refusal::ALL.iter().find(|(refusal, _)| *refusal == self).map_or("", |(_, word)| word)
    }

    /// The answer to a refused peer.
    pub(crate) fn into_status(self) -> Status {
        let mut status = Status::new(Code::PermissionDenied, self.to_string());
        status.metadata_mut().insert(Refusal::HEADER, MetadataValue::from_static(self.word()));
        status
    }

    /// The refusal in the error of a failed handshake, if any.
    pub(crate) fn from_io_error(error: &io::Error) -> Option<Refusal> {
        error.get_ref()?.downcast_ref().copied()
    }

    /// The refusal in the answer to a request, if any.
    pub(crate) fn from_status(status: &Status) -> Option<Refusal> {
        let word = status.metadata().get(Refusal::HEADER)?.to_str().ok()?;
        Refusal::ALL.iter().find(|(_, known)| *known == word).map(|(refusal, _)| *refusal)
    }
}

/// The incarnations of known nodes, and the addresses of nodes that have moved.
/// The first incarnation seen of a node is accepted.
#[derive(Clone, Debug, Default)]
pub struct Roster {
    incarnations: Arc<RwLock<HashMap<NodeId, Incarnation>>>,
    addresses: Arc<RwLock<HashMap<NodeId, String>>>,
    mistaken_for: Arc<OnceLock<(ClusterId, NodeId)>>,
    excluded: Arc<RwLock<BTreeSet<NodeId>>>,
}

impl Roster {
    /// From now on accepts only this incarnation of `node`.
    pub fn expect(&self, node: NodeId, incarnation: Incarnation) {
        let mut known = self.incarnations.write();
        known.insert(node, incarnation);
    }

    /// From now on `node` is reached at `address`, which overrides the configuration of the groups.
    pub fn set_address(&self, node: NodeId, address: String) {
        self.addresses.write().insert(node, address);
    }

    pub fn address(&self, node: NodeId) -> Option<String> {
        self.addresses.read().get(&node).cloned()
    }

    /// From now on no group exchanges messages with these nodes, on any connection.
    pub fn exclude(&self, nodes: impl IntoIterator<Item = NodeId>) {
        self.excluded.write().extend(nodes);
    }

    pub fn is_excluded(&self, node: NodeId) -> bool {
        self.excluded.read().contains(&node)
    }

    pub fn excluded(&self) -> BTreeSet<NodeId> {
        self.excluded.read().clone()
    }

    /// Forgets a node that was removed from the cluster.
    pub fn forget(&self, node: NodeId) {
        self.incarnations.write().remove(&node);
        self.addresses.write().remove(&node);
    }

    /// The node of another cluster that a peer expected at the address of this one, if any. The
    /// peer knows the secret.
    pub fn mistaken_for(&self) -> Option<(ClusterId, NodeId)> {
        self.mistaken_for.get().copied()
    }

    fn admit(&self, node: NodeId, incarnation: Incarnation) -> Result<(), Refusal> {
        let known = self.incarnations.read().get(&node).copied();
        match known {
            Some(known) if known == incarnation => Ok(()),
            Some(_) => Err(Refusal::AnotherIncarnation),
            None => {
                let mut nodes = self.incarnations.write();
                match *nodes.entry(node).or_insert(incarnation) {
                    known if known == incarnation => Ok(()),
                    _ => Err(Refusal::AnotherIncarnation),
                }
            }
        }
    }
}

/// Writes this node's identity to headers, and checks the headers of peers.
#[derive(Clone, Debug)]
pub(crate) struct IdentityHeaders {
    pub identity: Identity,
    pub roster: Roster,
    pub protocol: u32,
}

impl IdentityHeaders {
    /// Adds this node's identity to a message to `to`.
    pub fn sign(&self, headers: &mut MetadataMap, to: NodeId) {
        let claim = Claim { protocol: self.protocol, identity: self.identity, to };
        let mut put = |name: &'static str, value: String| {
            let value = MetadataValue::try_from(value).expect("hex digits and decimals are ASCII");
            headers.insert(name, value);
        };
        put("aryavarth-protocol", claim.protocol.to_string());
        put("aryavarth-topology", claim.identity.cluster.to_string());
        put("aryavarth-node", claim.identity.node.to_string());
        put("aryavarth-incarnation", claim.identity.incarnation.to_string());
        put("aryavarth-to", to.to_string());
    }

    /// The identity of the peer, if it is accepted.
    pub fn check(&self, headers: &MetadataMap) -> Result<Identity, Refusal> {
        let claim = self.claim(headers, ExpectedCluster::Own).inspect_err(|refusal| {
            if *refusal == Refusal::AnotherCluster
                && let Ok(claim) = self.claim(headers, ExpectedCluster::Any)
                && claim.to != NO_NODE
            {
                // Only the first one is kept.
                let _ = self.roster.mistaken_for.set((claim.identity.cluster, claim.to));
            }
        })?;
        if claim.to != NO_NODE && claim.to != self.identity.node {
            return Err(Refusal::WrongNode);
        }
        if claim.identity.node == self.identity.node {
            // Two directories have the same node id, or one is a copy.
            return Err(Refusal::AnotherIncarnation);
        }
        self.roster.admit(claim.identity.node, claim.identity.incarnation)?;
        Ok(claim.identity)
    }

    /// The identity of a process that is not a node yet.
    pub fn check_stranger(&self, headers: &MetadataMap) -> Result<Identity, Refusal> {
        let claim = self.claim(headers, ExpectedCluster::Any)?;
        let stranger = claim.identity.cluster == NO_CLUSTER && claim.identity.node == NO_NODE;
        if stranger { Ok(claim.identity) } else { Err(Refusal::AnotherCluster) }
    }

    /// The identity of the node that answered, of any cluster.
    pub fn check_host(&self, headers: &MetadataMap) -> Result<Identity, Refusal> {
        Ok(self.claim(headers, ExpectedCluster::Any)?.identity)
    }

    /// Reads the headers of a message, and checks protocol version and cluster.
    fn claim(&self, headers: &MetadataMap, expected: ExpectedCluster) -> Result<Claim, Refusal> {
        let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let decimal = |name: &str| text(name).and_then(|text| text.parse::<u64>().ok());
        let hexadecimal =
            |name: &str| text(name).and_then(|text| u64::from_str_radix(text, 16).ok());
        let read = || {
            Some(Claim {
                protocol: u32::try_from(decimal("aryavarth-protocol")?).ok()?,
                identity: Identity {
                    cluster: ClusterId(hexadecimal("aryavarth-topology")?),
                    node: NodeId(decimal("aryavarth-node")?),
                    incarnation: Incarnation(hexadecimal("aryavarth-incarnation")?),
                },
                to: NodeId(decimal("aryavarth-to")?),
            })
        };
        let claim = read().ok_or(Refusal::NoIdentity)?;
        if claim.protocol != self.protocol {
            return Err(Refusal::AnotherProtocol);
        }
        if expected == ExpectedCluster::Own && claim.identity.cluster != self.identity.cluster {
            return Err(Refusal::AnotherCluster);
        }
        Ok(claim)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ExpectedCluster {
    Own,
    Any,
}

/// The content of the headers.
struct Claim {
    protocol: u32,
    identity: Identity,
    to: NodeId,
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
            roster: Roster::default(),
            protocol: PROTOCOL,
        }
    }

    fn call(from: &IdentityHeaders, to: u64, at: &IdentityHeaders) -> Result<Identity, Refusal> {
        let mut headers = MetadataMap::new();
        from.sign(&mut headers, NodeId(to));
        at.check(&headers)
    }

    #[test]
    fn a_member_is_accepted() {
        let (one, two) = (identity_headers(1), identity_headers(2));
        assert_eq!(call(&one, 2, &two), Ok(one.identity));
        assert_eq!(call(&one, 0, &two), Ok(one.identity));
    }

    #[test]
    fn a_refusal_names_the_cause() {
        let at = identity_headers(2);
        assert_eq!(at.check(&MetadataMap::new()), Err(Refusal::NoIdentity));
        assert_eq!(call(&identity_headers(1), 3, &at), Err(Refusal::WrongNode));
        assert_eq!(call(&identity_headers(2), 2, &at), Err(Refusal::AnotherIncarnation));
        let mut newer = identity_headers(1);
        newer.protocol = PROTOCOL + 1;
        assert_eq!(call(&newer, 2, &at), Err(Refusal::AnotherProtocol));
        let older = IdentityHeaders { protocol: PROTOCOL - 1, ..newer };
        assert_eq!(call(&older, 2, &at), Err(Refusal::AnotherProtocol));
        let mut foreign = identity_headers(1);
        foreign.identity.cluster = ClusterId(8);
        assert_eq!(call(&foreign, 0, &at), Err(Refusal::AnotherCluster));
        assert_eq!(at.roster.mistaken_for(), None);
        assert_eq!(call(&foreign, 4, &at), Err(Refusal::AnotherCluster));
        assert_eq!(at.roster.mistaken_for(), Some((ClusterId(8), NodeId(4))));
    }

    #[test]
    fn an_emptied_directory_is_not_accepted_as_the_old_node() {
        let at = identity_headers(2);
        let mut peer = identity_headers(1);
        assert!(call(&peer, 2, &at).is_ok());
        peer.identity.incarnation = Incarnation(5);
        assert_eq!(call(&peer, 2, &at), Err(Refusal::AnotherIncarnation));
        at.roster.expect(NodeId(1), Incarnation(5));
        assert!(call(&peer, 2, &at).is_ok());
    }

    #[test]
    fn a_process_that_is_not_a_node_may_only_ask_to_join() {
        let at = identity_headers(2);
        let mut stranger = identity_headers(9);
        stranger.identity =
            Identity { cluster: NO_CLUSTER, node: NO_NODE, incarnation: Incarnation(5) };
        let mut headers = MetadataMap::new();
        stranger.sign(&mut headers, NO_NODE);
        assert_eq!(at.check_stranger(&headers), Ok(stranger.identity));
        assert_eq!(at.check(&headers), Err(Refusal::AnotherCluster));
        let mut answer = MetadataMap::new();
        at.sign(&mut answer, NO_NODE);
        assert_eq!(stranger.check_host(&answer), Ok(at.identity));
        let mut member = MetadataMap::new();
        identity_headers(1).sign(&mut member, NO_NODE);
        assert_eq!(at.check_stranger(&member), Err(Refusal::AnotherCluster));
    }

    #[test]
    fn refusals_survive_the_wire() {
        for (refusal, _) in Refusal::ALL {
            assert_eq!(Refusal::from_status(&refusal.into_status()), Some(refusal));
        }
    }
}
