//! The topology: nodes, groups and shared settings, as the meta group stores them and all nodes
//! know them.
//!
//! ```text
//!  Topology ── epoch, cluster id, replication factor, settings
//!     ├── nodes     1: addresses, state, zone    2: …        3: …        4: …
//!     └── groups    0 (meta): voters 1 2 3
//!                   1:        voters 1 2 3   move: + 4 − 2   (4 is a learner until it has caught up)
//!                   2:        voters 2 3 4   pinned to 3
//! ```
//!
//! The leader of the meta group applies one [`Change`] after the other with [`Topology::apply`],
//! and logs the whole resulting topology, so all nodes have the same one. The voters here follow
//! what the Raft groups have committed: the membership in the group itself is authoritative.
//!
//! | file | content |
//! |---|---|
//! | `mod.rs` | the data |
//! | `change.rs` | all changes |
//! | `validate.rs` | the invariants |
//! | `departures.rs` | nodes that an operator wants removed, and corrupt nodes that are replaced |
//!
//! # Invariants
//! Those of [`Topology::validate`]. They hold for every topology that was founded, changed by
//! `apply` or decoded.

mod change;
mod departures;
#[cfg(test)]
mod tests;
mod validate;

use std::collections::BTreeMap;
use std::fmt;

use crate::error::{Error, Result};
use crate::mode::{Mode, REPLICATED_SETTING};
use crate::node::{ClusterId, Node, NodeId, NodeSet, NodeState, Zone};
use crate::shard_map::ShardMap;
use crate::shards::{META_GROUP, ShardId};
use crate::version::{ClusterVersion, VERSION_SETTING};

pub use change::{Applied, Change, NewNode};
pub use departures::Corruption;

pub const MAX_NODES: usize = 1024;
pub const MAX_SETTINGS: usize = 256;
/// In bytes.
pub const MAX_SETTING_NAME: usize = 64;
/// In bytes. The longest value is that of all libraries of functions.
pub const MAX_SETTING_VALUE: usize = 512 << 10;
/// The maximum number of voters after a move.
pub const MAX_VOTERS: usize = 5;

const LEADER_ZONE_SETTING: &str = "leader-zone";

/// Increases by one with each effective change. The first topology has epoch 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u64);

/// The number of replicas of each shard, if there are enough nodes.
///
/// An even number of voters survives no more failures than one voter fewer, so it is odd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ReplicationFactor {
    /// No redundancy.
    One,
    /// Survives the loss of one node.
    Three,
    /// Survives the loss of two nodes.
    Five,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicas {
    /// As far as the meta group knows.
    pub voters: NodeSet,
    /// The running move.
    pub running: Option<Move>,
    /// The leader that an operator chose, as long as it has a vote.
    pub pinned: Option<NodeId>,
}

/// A change of a group's voters. New voters are learners until they have caught up; then all
/// changes take effect at once.
///
/// Growing from one voter to three is one move. So there are never two voters, of which neither may
/// fail.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Move {
    pub add: NodeSet,
    pub remove: NodeSet,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    pub(crate) epoch: Epoch,
    pub(crate) cluster: ClusterId,
    pub(crate) shards: ShardMap,
    pub(crate) factor: ReplicationFactor,
    pub(crate) next_node: NodeId,
    pub(crate) nodes: BTreeMap<NodeId, Node>,
    /// The meta group, and each open shard.
    pub(crate) groups: BTreeMap<ShardId, Replicas>,
    pub(crate) settings: BTreeMap<String, String>,
}

impl ReplicationFactor {
    /// The meta group is small and needed by all.
    pub const META: ReplicationFactor = ReplicationFactor::Five;

    /// # Errors
    /// [`Error::ReplicationFactor`] unless it is 1, 3 or 5.
    pub fn new(factor: u8) -> Result<ReplicationFactor> {
        match factor {
            1 => Ok(ReplicationFactor::One),
            3 => Ok(ReplicationFactor::Three),
            5 => Ok(ReplicationFactor::Five),
            _ => Err(Error::ReplicationFactor { factor }),
        }
    }

    pub fn get(self) -> u8 {
        match self {
            ReplicationFactor::One => 1,
            ReplicationFactor::Three => 3,
            ReplicationFactor::Five => 5,
        }
    }
}

impl Move {
    /// The voters after the move.
    pub fn outcome(&self, voters: &NodeSet) -> NodeSet {
        voters.difference(&self.remove).chain(&self.add).copied().collect()
    }
}

impl Replicas {
    /// Nodes that are getting a replica.
    pub fn learners(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.running.iter().flat_map(|running| &running.add).copied()
    }

    /// All nodes that have a replica or are getting one.
    pub fn holders(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.voters.iter().copied().chain(self.learners())
    }

    /// All sets of voters that the group may have now: the known one, and during a move its
    /// outcome.
    pub fn electorates(&self) -> impl Iterator<Item = NodeSet> + use<> {
        let outcome = self.running.is_some().then(|| self.outcome());
        std::iter::once(self.voters.clone()).chain(outcome)
    }

    /// The voters after the running move, if any.
    pub fn outcome(&self) -> NodeSet {
        match &self.running {
            Some(running) => running.outcome(&self.voters),
            None => self.voters.clone(),
        }
    }
}

impl Topology {
    /// A new cluster, with all replicas on its first node.
    pub fn found(
        cluster: ClusterId,
        shards: impl Into<ShardMap>,
        factor: ReplicationFactor,
        first: NewNode,
    ) -> Topology {
        let shards = shards.into();
        let node = Node { state: NodeState::Active, ..first.joining() };
        let alone = Replicas { voters: NodeSet::from([node.id]), running: None, pinned: None };
        Topology {
            epoch: Epoch(1),
            cluster,
            shards,
            factor,
            next_node: NodeId(node.id.0.saturating_add(1)),
            nodes: BTreeMap::from([(node.id, node)]),
            groups: shards.groups().map(|group| (group, alone.clone())).collect(),
            settings: BTreeMap::new(),
        }
    }

    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the same topology as that of another cluster.
    #[must_use]
    pub fn with_cluster(self, cluster: ClusterId) -> Topology {
        Topology { cluster, ..self }
    }

    pub fn shards(&self) -> ShardMap {
        self.shards
    }

    pub fn replication_factor(&self) -> ReplicationFactor {
        self.factor
    }

    /// The replication factor of a group. The meta group has its own.
    pub fn factor_of(&self, shard: ShardId) -> ReplicationFactor {
        if shard == META_GROUP { ReplicationFactor::META } else { self.factor }
    }

    /// The copies that a group must keep. The meta group has more if there are nodes for them.
    pub fn required_copies(&self, shard: ShardId) -> ReplicationFactor {
        if shard == META_GROUP { self.factor.max(ReplicationFactor::Three) } else { self.factor }
    }

    pub fn next_node(&self) -> NodeId {
        self.next_node
    }

    pub fn nodes(&self) -> impl ExactSizeIterator<Item = &Node> {
        self.nodes.values()
    }

    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(&id)
    }

    pub fn nodes_in(&self, state: NodeState) -> NodeSet {
        self.nodes().filter(|node| node.state == state).map(|node| node.id).collect()
    }

    /// The meta group, then the shards.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (ShardId, &Replicas)> {
        self.groups.iter().map(|(shard, group)| (*shard, group))
    }

    pub fn replicas(&self, shard: ShardId) -> Option<&Replicas> {
        self.groups.get(&shard)
    }

    /// The groups with a replica on a node, also those that are getting one.
    pub fn groups_of(&self, node: NodeId) -> impl Iterator<Item = ShardId> + '_ {
        self.groups()
            .filter(move |(_, group)| group.holders().any(|holder| holder == node))
            .map(|(shard, _)| shard)
    }

    /// How clients see the cluster.
    pub fn mode(&self) -> Mode {
        match self.settings.contains_key(REPLICATED_SETTING) {
            true => Mode::Replicated,
            false => Mode::Sharded,
        }
    }

    /// The version that decides which features the nodes may use.
    pub fn version(&self) -> ClusterVersion {
        self.settings.get(VERSION_SETTING).and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    /// The zone that is preferred for leaders. Each shard has a replica there.
    pub fn leader_zone(&self) -> Option<Zone> {
        self.settings.get(LEADER_ZONE_SETTING)?.parse().ok()
    }

    /// The settings that all nodes share.
    pub fn settings(&self) -> &BTreeMap<String, String> {
        &self.settings
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for ReplicationFactor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.get())
    }
}
