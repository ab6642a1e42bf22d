//! The cluster topology: the nodes, Raft groups and shared settings that the meta group stores and
//! distributes to every node.
//!
//! ```text
//!  Topology ── epoch, cluster id, replication factor, settings
//!     ├── nodes     1: addresses, state, zone    2: …        3: …        4: …
//!     └── groups    0 (meta): voters 1 2 3
//!                   1:        voters 1 2 3   move: + 4 − 2   (4 is a learner until it has caught up)
//!                   2:        voters 2 3 4   pinned to 3
//! ```
//!
//! The meta group's leader applies one [`TopologyChange`] at a time with [`Topology::apply`] and
//! logs the complete resulting topology, so all nodes end up with identical copies. The voter lists
//! here only mirror what each Raft group has committed. If the two disagree, the group's own
//! membership is authoritative.
//!
//! | file | content |
//! |---|---|
//! | `mod.rs` | the data model |
//! | `change.rs` | the changes that can be applied |
//! | `validate.rs` | the invariants |
//! | `departures.rs` | nodes that an operator is removing, and corrupt nodes that are being replaced |
//!
//! # Invariants
//! [`Topology::validate`] lists the invariants. They hold for every topology, whether it was newly
//! created, changed by `apply` or decoded.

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

pub use change::{ApplyOutcome, NewNode, TopologyChange};
pub use departures::CorruptionState;

pub const MAX_NODES: usize = 1024;
pub const MAX_SETTINGS: usize = 256;
/// Maximum length of a topology setting's name, in bytes.
pub const MAX_SETTING_NAME: usize = 64;
/// Maximum length of a topology setting's value, in bytes. The largest value is the one that holds
/// all function libraries.
pub const MAX_SETTING_VALUE: usize = 512 << 10;
/// Maximum number of voters that a group may have once a move completes.
pub const MAX_VOTERS: usize = 5;

const LEADER_ZONE_SETTING: &str = "leader-zone";

/// The version of a topology. It starts at 1 and increases by one with every change that has an
/// effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u64);

/// The number of replicas of each shard, provided that there are enough nodes.
///
/// It is always odd, because an even number of voters tolerates no more failures than the next
/// lower odd number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ReplicationFactor {
    /// A single replica, with no redundancy.
    One,
    /// Three replicas, which tolerate the loss of one node.
    Three,
    /// Five replicas, which tolerate the loss of two nodes.
    Five,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicas {
    /// The group's voters as last recorded by the meta group.
    pub voters: NodeSet,
    /// The replica move in progress, if any.
    pub running: Option<ReplicaMove>,
    /// The leader pinned by an operator. The pin is cleared if that node stops being a voter.
    pub pinned: Option<NodeId>,
}

/// A planned change to a group's voters. New nodes join as learners, and once they have caught up,
/// all additions and removals take effect together.
///
/// Growing from one voter to three is a single move. This avoids passing through two voters, where
/// the failure of either would stop the group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaMove {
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
    /// The replicas of the meta group and of every existing shard.
    pub(crate) groups: BTreeMap<ShardId, Replicas>,
    pub(crate) settings: BTreeMap<String, String>,
}

impl ReplicationFactor {
    /// The meta group's replication factor. It uses the maximum, because the group is small and
    /// every node depends on it.
    pub const META: ReplicationFactor = ReplicationFactor::Five;

    /// Converts a number of replicas to a replication factor.
    ///
    /// # Errors
    /// Returns [`Error::ReplicationFactor`] unless `factor` is 1, 3 or 5.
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

impl ReplicaMove {
    /// Returns the voter set that results from applying this move to `voters`.
    pub fn resulting_voters(&self, voters: &NodeSet) -> NodeSet {
        voters.difference(&self.remove).chain(&self.add).copied().collect()
    }
}

impl Replicas {
    /// Iterates over the nodes that are being added by the replica move in progress.
    pub fn learners(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.running.iter().flat_map(|running| &running.add).copied()
    }

    /// Iterates over all nodes that hold a replica or are receiving one.
    pub fn replica_nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.voters.iter().copied().chain(self.learners())
    }

    /// Iterates over the voter sets that the group may currently have: the recorded one and, during
    /// a move, the target set.
    pub fn possible_voter_sets(&self) -> impl Iterator<Item = NodeSet> + use<> {
        let outcome = self.running.is_some().then(|| self.target_voters());
        std::iter::once(self.voters.clone()).chain(outcome)
    }

    /// Returns the voters that the group will have once its current move, if any, completes.
    pub fn target_voters(&self) -> NodeSet {
        match &self.running {
            Some(running) => running.resulting_voters(&self.voters),
            None => self.voters.clone(),
        }
    }
}

impl Topology {
    /// Creates the topology of a new cluster, with all replicas on its first node.
    pub fn bootstrap(
        cluster: ClusterId,
        shards: impl Into<ShardMap>,
        factor: ReplicationFactor,
        first: NewNode,
    ) -> Topology {
        let shards = shards.into();
        let node = Node { state: NodeState::Active, ..first.into_joining_node() };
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

    pub fn cluster_id(&self) -> ClusterId {
        self.cluster
    }

    /// Returns this topology with a different cluster id.
    #[must_use]
    pub fn with_cluster_id(self, cluster: ClusterId) -> Topology {
        Topology { cluster, ..self }
    }

    pub fn shards(&self) -> ShardMap {
        self.shards
    }

    pub fn replication_factor(&self) -> ReplicationFactor {
        self.factor
    }

    /// Returns a group's replication factor. The meta group's is independent of the configured one.
    pub fn shard_replication_factor(&self, shard: ShardId) -> ReplicationFactor {
        if shard == META_GROUP { ReplicationFactor::META } else { self.factor }
    }

    /// Returns the number of replicas that a group is required to keep. The meta group grows beyond
    /// this if there are enough nodes.
    pub fn required_replicas(&self, shard: ShardId) -> ReplicationFactor {
        if shard == META_GROUP { self.factor.max(ReplicationFactor::Three) } else { self.factor }
    }

    pub fn next_node_id(&self) -> NodeId {
        self.next_node
    }

    pub fn nodes(&self) -> impl ExactSizeIterator<Item = &Node> {
        self.nodes.values()
    }

    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(&id)
    }

    pub fn nodes_in_state(&self, state: NodeState) -> NodeSet {
        self.nodes().filter(|node| node.state == state).map(|node| node.id).collect()
    }

    /// Iterates over all Raft groups: the meta group first, then the data shards.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (ShardId, &Replicas)> {
        self.groups.iter().map(|(shard, group)| (*shard, group))
    }

    pub fn replicas(&self, shard: ShardId) -> Option<&Replicas> {
        self.groups.get(&shard)
    }

    /// Iterates over the groups for which `node` holds or is receiving a replica.
    pub fn groups_on_node(&self, node: NodeId) -> impl Iterator<Item = ShardId> + '_ {
        self.groups()
            .filter(move |(_, group)| group.replica_nodes().any(|holder| holder == node))
            .map(|(shard, _)| shard)
    }

    /// Returns whether the cluster appears to clients as sharded or as a single replicated server.
    pub fn mode(&self) -> Mode {
        match self.settings.contains_key(REPLICATED_SETTING) {
            true => Mode::Replicated,
            false => Mode::Sharded,
        }
    }

    /// Returns the cluster version, which determines the features that nodes may use.
    pub fn version(&self) -> ClusterVersion {
        self.settings.get(VERSION_SETTING).and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    /// Returns the zone in which leaders are preferred, if any. Every shard keeps a replica there.
    pub fn leader_zone(&self) -> Option<Zone> {
        self.settings.get(LEADER_ZONE_SETTING)?.parse().ok()
    }

    /// Returns the settings that are shared by all nodes.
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
