//! Node identities, addresses, zones and lifecycle states.
//!
//! ```text
//!            first heartbeat      drain
//!  Joining ───────▶ Active ◀──────────────▶ Draining ──▶ removed, once it has no replica
//!     │               │                          │
//!     └───────────────┴──────▶ Gone ◀────────────┘     offline for too long: other nodes take its replicas
//!                               └──▶ removed
//! ```
//!
//! # Invariants
//! - A [`NodeId`] is never reused. A node whose directory was wiped rejoins as a new node.
//! - An [`Incarnation`] is chosen at random when a node joins, and is stored in its data directory.
//!   This detects a different directory that claims the same node id.
//! - Addresses and zones contain no characters that would break a line of `CLUSTER NODES`.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use crate::error::{Error, Result};

/// Identifies a node within a cluster. Ids are assigned in increasing order and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

pub type NodeSet = BTreeSet<NodeId>;

/// A random number that identifies a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

/// A random number that identifies a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NodeState {
    /// The node has been assigned an id but has not sent a heartbeat yet.
    Joining,
    /// The node is a full member and can hold replicas.
    Active,
    /// The node is still running, but its replicas are being moved to other nodes.
    Draining,
    /// The node has been offline for too long, so its replicas are rebuilt elsewhere. It is allowed
    /// to rejoin only while no other node is available to replace it.
    Gone,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub id: NodeId,
    pub incarnation: Incarnation,
    /// The address on which the node accepts client connections.
    pub client: Address,
    /// The address on which the node accepts connections from other nodes.
    pub peer: Address,
    pub state: NodeState,
    /// The node's failure domain. If `None`, the node is treated as a zone of its own.
    pub zone: Option<Zone>,
}

/// A host (IP address or name) and a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address {
    host: String,
    port: u16,
}

/// A failure domain: a group of nodes that tend to fail together, such as a rack, a power circuit
/// or a data center.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Zone(String);

/// The identifier by which Redis Cluster clients know a node, displayed as 40 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeName([u8; 20]);

impl Node {
    /// Returns whether the node is in `zone`. Always returns `false` if `zone` is `None`.
    pub(crate) fn is_in_zone(&self, zone: Option<&Zone>) -> bool {
        zone.is_some() && self.zone.as_ref() == zone
    }
}

impl NodeState {
    /// Returns whether a node may transition from this state to the given one.
    pub fn can_transition_to(self, to: NodeState) -> bool {
        use NodeState::*;
        matches!(
            (self, to),
            (Joining, Active | Draining | Gone)
                | (Active, Draining | Gone)
                | (Draining, Active | Gone)
                | (Gone, Active)
        )
    }
}

impl Address {
    /// Maximum length of a host name in bytes, as limited by DNS.
    pub const MAX_HOST: usize = 253;

    /// Creates an address from a host and a port.
    ///
    /// # Errors
    /// Returns [`Error::Address`] if the host is malformed or the port is 0.
    pub fn new(host: &str, port: u16) -> Result<Address> {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:%".contains(&byte);
        let good = (1..=Self::MAX_HOST).contains(&host.len()) && host.bytes().all(allowed);
        match good && port > 0 {
            true => Ok(Address { host: host.to_owned(), port }),
            false => Err(Error::Address { text: format!("{host}:{port}") }),
        }
    }

    /// Returns the host name or IP address. An IPv6 address is returned without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    pub fn port(&self) -> u16 {
        self.port
    }
}

impl FromStr for Address {
    type Err = Error;

    fn from_str(text: &str) -> Result<Address> {
        let refuse = || Error::Address { text: text.to_owned() };
        let (host, port) = text.rsplit_once(':').ok_or_else(refuse)?;
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        if bare.is_none() && host.contains(':') {
            return Err(refuse());
        }
        Address::new(bare.unwrap_or(host), port.parse().map_err(|_| refuse())?)
            .map_err(|_| refuse())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl Zone {
    /// Maximum length of a zone label, in bytes.
    pub const MAX_LENGTH: usize = 64;

    /// Creates a zone with the given label.
    ///
    /// # Errors
    /// Returns [`Error::Text`] unless the label consists of 1 to 64 letters, digits, dots, dashes
    /// and underscores.
    pub fn new(label: &str) -> Result<Zone> {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        match (1..=Self::MAX_LENGTH).contains(&label.len()) && label.bytes().all(allowed) {
            true => Ok(Zone(label.to_owned())),
            false => Err(Error::Text {
                what: "zone",
                text: label.to_owned(),
                rule: "1 to 64 letters, digits, dots, dashes and underscores",
            }),
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl NodeName {
    /// Derives a node's name from the cluster and node ids. The name is unique within the cluster.
    pub fn from_ids(cluster: ClusterId, node: NodeId) -> NodeName {
        // `mix` is a bijection, so the first eight bytes alone guarantee uniqueness.
        let first = mix(node.0 ^ mix(cluster.0));
        let second = mix(first ^ cluster.0);
        let third = mix(second ^ node.0);
        let mut name = [0; 20];
        name[..8].copy_from_slice(&first.to_be_bytes());
        name[8..16].copy_from_slice(&second.to_be_bytes());
        name[16..].copy_from_slice(&third.to_be_bytes()[..4]);
        NodeName(name)
    }
}

/// Applies the SplitMix64 finalizer, in which every output bit depends on every input bit.
fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    value ^ (value >> 31)
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for Zone {
    type Err = Error;

    fn from_str(label: &str) -> Result<Zone> {
        Zone::new(label)
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            NodeState::Joining => "joining",
            NodeState::Active => "active",
            NodeState::Draining => "draining",
            NodeState::Gone => "gone",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_as_text() {
        for text in ["127.0.0.1:6379", "node-1.example:65535", "[::1]:6379", "[fe80::1%eth0]:1"] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), text);
        }
        assert_eq!("[::1]:6379".parse::<Address>().unwrap().host(), "::1");
    }

    #[test]
    fn malformed_addresses() {
        for text in
            ["", "host", ":1", "host:", "host:0", "host:65536", "::1:6379", "a b:1", "a,b:1"]
        {
            let refused = text.parse::<Address>();
            assert_eq!(refused, Err(Error::Address { text: text.to_owned() }));
        }
        assert!(Address::new(&"h".repeat(254), 1).is_err());
        assert!(Address::new("host\nmaster", 1).is_err());
    }

    #[test]
    fn zones() {
        assert_eq!(Zone::new("rack-1.b_2").unwrap().as_str(), "rack-1.b_2");
        for label in ["", "rack 1", "rack,1", &"z".repeat(65)] {
            assert!(Zone::new(label).is_err(), "{label:?}");
        }
    }

    /// Clients cache node names, so their derivation must never change.
    #[test]
    fn names_never_change() {
        let name = |cluster, node| NodeName::from_ids(ClusterId(cluster), NodeId(node)).to_string();
        assert_eq!(name(1, 1), "e9fd6049d65af21e7095beebd76575e4e22af074");
        assert_eq!(name(1, 2), "bcd9dbb49673066bb815246f417cade230c9db8f");
    }

    #[test]
    fn names_differ() {
        let mut names = BTreeSet::new();
        for cluster in [0, 1, u64::MAX] {
            for node in 0..1000 {
                assert!(names.insert(NodeName::from_ids(ClusterId(cluster), NodeId(node))));
            }
        }
    }

    #[test]
    fn a_gone_node_may_only_become_active() {
        use NodeState::*;
        for state in [Joining, Active, Draining, Gone] {
            assert_eq!(Gone.can_transition_to(state), state == Active);
            assert!(!state.can_transition_to(Joining));
            assert_eq!(state.can_transition_to(Gone), state != Gone);
        }
        assert!(Draining.can_transition_to(Active) && Active.can_transition_to(Draining));
    }
}
