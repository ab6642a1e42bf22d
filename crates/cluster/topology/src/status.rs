//! The answer of `CLUSTER STATUS`, as JSON. Field names are part of the server's interface.
//!
//! A replicated server answers in this form only to `CLUSTER STATUS GROUPS`, which is meant for programs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

pub use crate::diagnosis::{Cause, Diagnosis};
use crate::shared::SharedStatus;
use crate::{ClusterVersion, Outage, ShardId};

/// Whether the cluster serves, and goes on if a node fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Condition {
    /// Every shard is available and has all copies, and none is behind. So any one node may fail
    /// now, and writes continue within 5 s. Replicas may be moving.
    Ok,
    /// Every shard is available, but copies are missing or behind, or a disk is full.
    AtRisk,
    /// A shard has no leader, or no majority of its copies.
    #[default]
    Down,
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Condition::Ok => "ok",
            Condition::AtRisk => "at risk",
            Condition::Down => "down",
        })
    }
}

/// How the cluster is, in short. All nodes have the same, half a second old at most.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    pub state: Condition,
    /// Shards whose replicas are moving.
    pub moves: usize,
    /// The worst first.
    pub problems: Vec<Problem>,
    /// Unavailable shards.
    pub outages: Vec<ShardOutage>,
    /// Nodes with a copy of data that runs, but cannot replace another one yet.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub behind: BTreeSet<u64>,
    /// The nodes to which other nodes cannot connect, each with the cause.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<Diagnosis>,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.moves {
            0 => write!(f, "{}", self.state),
            1 => write!(f, "{}, 1 move under way", self.state),
            moves => write!(f, "{}, {moves} moves under way", self.state),
        }
    }
}

impl Summary {
    /// Unavailable shards, for clients of Redis Cluster.
    pub fn outages(&self) -> BTreeMap<ShardId, Outage> {
        let outage = |it: &ShardOutage| (ShardId(it.shard), Outage::from(it.reason));
        self.outages.iter().map(outage).collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardOutage {
    /// 0: the meta group.
    pub shard: u16,
    pub reason: OutageReason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OutageReason {
    /// It has no leader, and can elect one.
    NoLeader,
    /// A majority of its copies is missing.
    #[serde(other)]
    NoMajority,
}

impl From<OutageReason> for Outage {
    fn from(why: OutageReason) -> Outage {
        match why {
            OutageReason::NoLeader => Outage::Electing,
            OutageReason::NoMajority => Outage::NoMajority,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    pub what: String,
    /// `None`: nothing to do, or the same as for another problem.
    pub action: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// 16 hexadecimal digits.
    pub cluster: String,
    /// The number of the topology's last change.
    pub epoch: u64,
    #[serde(flatten)]
    pub summary: Summary,
    #[serde(default)]
    pub mode: crate::Mode,
    pub cluster_version: ClusterVersion,
    /// `None` unless a node runs a release with a newer cluster version.
    #[serde(default)]
    pub upgrade: Option<Upgrade>,
    pub replication_factor: u8,
    pub meta_leader: Option<u64>,
    /// The zone that is preferred for leaders.
    pub leader_zone: Option<String>,
    pub nodes: Vec<NodeStatus>,
    /// The meta group comes first.
    pub shards: Vec<ShardStatus>,
    /// `None` in the console, which shows the status without a login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub configuration: Option<SharedStatus>,
}

impl ClusterStatus {
    /// Returns the one group with all keys of a replicated server, or `None` for a sharded cluster.
    pub fn replicated_data(&self) -> Option<&ShardStatus> {
        self.shards.last().filter(|_| self.mode == crate::Mode::Replicated)
    }

    /// Whether every shard is available and has as many copies as the active nodes can hold.
    pub fn is_stable(&self) -> bool {
        let active = self.nodes.iter().filter(|node| node.state == "active").count();
        // Two nodes hold one copy each shard: with two, the loss of either node would stop it.
        let most = if active.is_multiple_of(2) { active.saturating_sub(1) } else { active };
        let is_made =
            |shard: &ShardStatus| shard.copies.live.len() >= shard.copies.wanted.min(most);
        self.summary.state != Condition::Down
            && self.summary.moves == 0
            && self.shards.iter().all(is_made)
    }
}

/// An upgrade that is not finalized.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Upgrade {
    /// The cluster version afterwards.
    pub to: ClusterVersion,
    /// Nodes that run the new release.
    pub upgraded: Vec<u64>,
    /// Those of them that refuse the old release already, because a finalization has begun.
    pub cannot_go_back: Vec<u64>,
    /// Nodes that run the old release.
    pub not_upgraded: Vec<u64>,
    /// Nodes whose release is unknown.
    pub unreachable: Vec<u64>,
    /// Time until the cluster finalizes the upgrade by itself; `None` if it will not.
    pub due_in_seconds: Option<u64>,
}

impl Upgrade {
    /// Why it cannot be finalized, and what to do.
    pub fn obstacle(&self) -> Option<String> {
        let old = named(&self.not_upgraded).map(|nodes| format!("first upgrade {nodes}"));
        old.or(named(&self.unreachable)
            .map(|nodes| format!("first start or replace the unreachable {nodes}")))
    }
}

impl fmt::Display for Upgrade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "upgrade to cluster version {} not finalized: ", self.to)?;
        match named(&self.cannot_go_back) {
            Some(nodes) => write!(f, "a finalization has begun, and {nodes} cannot go back"),
            None => f.write_str("nodes can still go back"),
        }
    }
}

/// Such as `node 1, node 3`. `None` for no nodes.
fn named(nodes: &[u64]) -> Option<String> {
    let names: Vec<String> = nodes.iter().map(|node| format!("node {node}")).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    pub id: u64,
    /// The name for clients of Redis Cluster, 40 hexadecimal digits.
    pub name: String,
    /// The address for clients.
    pub client: String,
    /// The address for other nodes.
    pub peer: String,
    pub zone: Option<String>,
    /// joining, active, draining or gone.
    pub state: String,
    /// reachable, unreachable or lost.
    pub sight: String,
    /// Seconds since the node's last heartbeat, if it is not reachable.
    pub silent_seconds: Option<u64>,
    /// Whether this node answers the request.
    pub myself: bool,
    /// The number of groups with a replica on the node.
    pub shards: usize,
    /// The number of groups that the node leads.
    pub leads: usize,
    /// The sum over the measured shards of which the node is a voter.
    pub data_bytes: Option<u64>,
    /// The sum over the measured shards that the node leads.
    pub commands_per_second: Option<u64>,
    pub keys: Option<u64>,
    pub disk_bytes: Option<u64>,
    pub index_bytes: Option<u64>,
    pub version: Option<String>,
    /// The digest of a reachable node's settings and users. It depends on passwords.
    #[serde(skip)]
    pub profile_digest: Option<u64>,
}

/// The running move of a group.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Moving {
    pub add: Vec<u64>,
    pub remove: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Missing {
    Unreachable,
    DiskFull,
    /// The store of the node is corrupt.
    #[serde(rename = "damaged")]
    Corrupt,
    /// The node was removed, and no other has taken its place.
    Removed,
    /// It receives a snapshot.
    CatchingUp,
    /// It needs too long to receive or to apply the committed entries.
    Behind,
    /// It does not answer the shard's leader, though the node is reachable.
    Silent,
    /// The replica has stopped.
    #[serde(other)]
    Stopped,
}

impl Missing {
    /// Whether the copy votes, but cannot replace another one yet.
    pub fn is_catching_up(self) -> bool {
        matches!(self, Missing::CatchingUp | Missing::Behind)
    }
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Missing::Unreachable => "unreachable",
            Missing::DiskFull => "disk full",
            Missing::Corrupt => "damaged",
            Missing::Removed => "removed",
            Missing::CatchingUp => "catching up",
            Missing::Behind => "behind",
            Missing::Silent => "silent",
            Missing::Stopped => "stopped",
        })
    }
}

/// A copy that a shard should have but that is not live.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingCopy {
    pub node: u64,
    pub reason: Missing,
    /// How long it has been missing, or how far it is behind, if known.
    pub seconds: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Copies {
    pub wanted: usize,
    /// Nodes whose copies answer, vote, and are not behind.
    pub live: Vec<u64>,
    pub missing: Vec<MissingCopy>,
    /// Nodes whose loss would stop the shard now.
    pub stops_without: Vec<u64>,
}

/// A group. Fields that only its leader knows are empty without a recent report.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardStatus {
    /// 0: the meta group.
    pub shard: u16,
    /// As `first-last`.
    pub slots: Option<String>,
    /// The size of the live records in one replica, estimated from a sample.
    pub data_bytes: Option<u64>,
    /// The commands that the leader ran in the last seconds.
    pub commands_per_second: Option<u64>,
    pub leader: Option<u64>,
    pub term: Option<u64>,
    pub copies: Copies,
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    pub moving: Moving,
    /// The leader that an operator chose.
    pub pinned: Option<u64>,
    /// The last entry of the leader's log.
    pub last: Option<u64>,
    pub committed: Option<u64>,
    pub applied: Option<u64>,
    /// By member: the number of entries that it lacks.
    pub lag: BTreeMap<u64, u64>,
    /// The number of entries in the leader's log.
    pub log_held: Option<u64>,
    /// By receiver: bytes of the snapshot that is being sent.
    pub snapshot_bytes: BTreeMap<u64, u64>,
}

impl ShardStatus {
    /// Returns the role of a node in this group.
    pub fn role_of(&self, node: u64) -> NodeRole {
        match self.leader == Some(node) {
            true => NodeRole::Leader,
            false if self.voters.contains(&node) => NodeRole::Follower,
            false if self.learners.contains(&node) => NodeRole::Copying,
            false => NodeRole::NoCopy,
        }
    }
}

/// The role of a node in a replicated server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum NodeRole {
    Leader,
    Follower,
    /// The node receives its first copy of the data, and does not vote yet.
    Copying,
    /// The node only passes its clients on to the leader.
    NoCopy,
}

impl fmt::Display for NodeRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            NodeRole::Leader => "leader",
            NodeRole::Follower => "follower",
            NodeRole::Copying => "copying",
            NodeRole::NoCopy => "no copy",
        })
    }
}
