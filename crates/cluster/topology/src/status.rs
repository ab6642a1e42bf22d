//! The JSON reply of `CLUSTER STATUS`. Its field names are part of the server's public interface.
//!
//! A replicated server uses this form only for `CLUSTER STATUS GROUPS`, which is intended for
//! programs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

pub use crate::diagnosis::{ConnectionDiagnosis, UnreachableCause};
use crate::shared::SharedConfigStatus;
use crate::{ClusterVersion, Outage, ShardId};

/// The overall health of a cluster: whether it is serving requests, and whether it would survive a
/// node failure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClusterCondition {
    /// Every shard is available and fully replicated, and no replica is lagging. If any one node
    /// failed now, writes would resume within 5 seconds. Replica moves may be in progress.
    Ok,
    /// Every shard is available, but some replicas are missing or lagging, or a disk is full.
    AtRisk,
    /// At least one shard has no leader or has lost its quorum.
    #[default]
    Down,
}

impl fmt::Display for ClusterCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ClusterCondition::Ok => "ok",
            ClusterCondition::AtRisk => "at risk",
            ClusterCondition::Down => "down",
        })
    }
}

/// A summary of the cluster's health. All nodes report the same summary, which is at most half a
/// second old.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthSummary {
    pub state: ClusterCondition,
    /// Number of shards with a replica move in progress.
    pub moves: usize,
    /// The cluster's current problems, most severe first.
    pub problems: Vec<HealthProblem>,
    /// The shards that are currently unavailable, with the reason for each.
    pub outages: Vec<ShardOutage>,
    /// Nodes that have a running data replica which still lags too far behind to take over from
    /// another replica.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub behind: BTreeSet<u64>,
    /// The nodes to which other nodes cannot connect, each with the cause.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unreachable: Vec<ConnectionDiagnosis>,
}

impl fmt::Display for HealthSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.moves {
            0 => write!(f, "{}", self.state),
            1 => write!(f, "{}, 1 move under way", self.state),
            moves => write!(f, "{}, {moves} moves under way", self.state),
        }
    }
}

impl HealthSummary {
    /// Returns the unavailable shards in the form needed for Redis Cluster replies.
    pub fn outages(&self) -> BTreeMap<ShardId, Outage> {
        let outage = |it: &ShardOutage| (ShardId(it.shard), Outage::from(it.reason));
        self.outages.iter().map(outage).collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardOutage {
    /// The shard number, where 0 is the meta group.
    pub shard: u16,
    pub reason: OutageReason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OutageReason {
    /// The shard has no leader, but has enough replicas to elect one.
    NoLeader,
    /// The shard has lost a majority of its replicas.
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
pub struct HealthProblem {
    pub what: String,
    /// What the operator should do. This is `None` if no action is needed, or if the same action is
    /// already listed for another problem.
    pub action: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// The cluster id, as 16 hexadecimal digits.
    pub cluster: String,
    /// The topology epoch, which increases with every change.
    pub epoch: u64,
    #[serde(flatten)]
    pub summary: HealthSummary,
    #[serde(default)]
    pub mode: crate::Mode,
    pub cluster_version: ClusterVersion,
    /// The upgrade in progress, or `None` if no node runs a release with a newer cluster version.
    #[serde(default)]
    pub upgrade: Option<UpgradeStatus>,
    pub replication_factor: u8,
    pub meta_leader: Option<u64>,
    /// The zone that is preferred for leaders.
    pub leader_zone: Option<String>,
    pub nodes: Vec<NodeStatus>,
    /// The status of every Raft group, starting with the meta group.
    pub shards: Vec<ShardStatus>,
    /// The cluster-wide settings and users. Omitted in the web console, which shows the status
    /// without authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub configuration: Option<SharedConfigStatus>,
}

impl ClusterStatus {
    /// Returns the single data group of a replicated server, or `None` for a sharded cluster.
    pub fn replicated_shard_status(&self) -> Option<&ShardStatus> {
        self.shards.last().filter(|_| self.mode == crate::Mode::Replicated)
    }

    /// Returns whether every shard is available and fully replicated, with no move in progress. If
    /// there are too few active nodes for full replication, a shard needs only as many replicas as
    /// those nodes can hold.
    pub fn is_stable(&self) -> bool {
        let active = self.nodes.iter().filter(|node| node.state == "active").count();
        // Shards keep an odd number of replicas. A two-node cluster keeps only one replica per
        // shard, because a shard with two replicas would become unavailable if either node failed.
        let most = if active.is_multiple_of(2) { active.saturating_sub(1) } else { active };
        let is_made =
            |shard: &ShardStatus| shard.copies.live.len() >= shard.copies.wanted.min(most);
        self.summary.state != ClusterCondition::Down
            && self.summary.moves == 0
            && self.shards.iter().all(is_made)
    }
}

/// The progress of a rolling upgrade that has not been finalized.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpgradeStatus {
    /// The cluster version that finalizing the upgrade will enable.
    pub to: ClusterVersion,
    /// Nodes that run the new release.
    pub upgraded: Vec<u64>,
    /// Upgraded nodes that can no longer be downgraded, because finalization has begun.
    pub cannot_go_back: Vec<u64>,
    /// Nodes that run the old release.
    pub not_upgraded: Vec<u64>,
    /// Nodes whose release is unknown because they are unreachable.
    pub unreachable: Vec<u64>,
    /// Seconds until the cluster finalizes the upgrade automatically, or `None` if it will not.
    pub due_in_seconds: Option<u64>,
}

impl UpgradeStatus {
    /// Returns what the operator must do before the upgrade can be finalized, or `None` if nothing
    /// blocks it.
    pub fn finalization_blocker(&self) -> Option<String> {
        let old = named(&self.not_upgraded).map(|nodes| format!("first upgrade {nodes}"));
        old.or(named(&self.unreachable)
            .map(|nodes| format!("first start or replace the unreachable {nodes}")))
    }
}

impl fmt::Display for UpgradeStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "upgrade to cluster version {} not finalized: ", self.to)?;
        match named(&self.cannot_go_back) {
            Some(nodes) => write!(f, "a finalization has begun, and {nodes} cannot go back"),
            None => f.write_str("nodes can still go back"),
        }
    }
}

/// Formats node ids as a list such as `node 1, node 3`. Returns `None` if there are none.
fn named(nodes: &[u64]) -> Option<String> {
    let names: Vec<String> = nodes.iter().map(|node| format!("node {node}")).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    pub id: u64,
    /// The node's name as seen by Redis Cluster clients, in 40 hexadecimal digits.
    pub name: String,
    /// The address on which the node accepts client connections.
    pub client: String,
    /// The address on which the node accepts connections from other nodes.
    pub peer: String,
    pub zone: Option<String>,
    /// The node's lifecycle state: `joining`, `active`, `draining` or `gone`.
    pub state: String,
    /// The node's reachability: `reachable`, `unreachable` or `lost`.
    pub sight: String,
    /// Seconds since the node's last heartbeat, if it is not reachable.
    pub silent_seconds: Option<u64>,
    /// Whether this is the node that produced the status reply.
    pub myself: bool,
    /// The number of groups with a replica on the node.
    pub shards: usize,
    /// The number of groups that the node leads.
    pub leads: usize,
    /// Total size in bytes of the shards for which the node is a voter, counting only shards that
    /// have been measured.
    pub data_bytes: Option<u64>,
    /// Total command rate of the shards that the node leads, counting only shards that have been
    /// measured.
    pub commands_per_second: Option<u64>,
    pub keys: Option<u64>,
    pub disk_bytes: Option<u64>,
    pub index_bytes: Option<u64>,
    pub version: Option<String>,
    /// A digest of a reachable node's settings and users. It is never serialized, because it is
    /// derived from passwords.
    #[serde(skip)]
    pub profile_digest: Option<u64>,
}

/// The nodes that a group's current replica move is adding and removing.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MoveStatus {
    pub add: Vec<u64>,
    pub remove: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MissingReplicaReason {
    Unreachable,
    DiskFull,
    /// The node's store is corrupt.
    #[serde(rename = "damaged")]
    Corrupt,
    /// The node was removed and has not been replaced yet.
    Removed,
    /// The replica is receiving a snapshot.
    CatchingUp,
    /// The replica is taking too long to receive or apply committed entries.
    Behind,
    /// The replica is not responding to the shard's leader, although its node is reachable.
    Silent,
    /// The replica has stopped.
    #[serde(other)]
    Stopped,
}

impl MissingReplicaReason {
    /// Returns whether the replica is a voter that is still too far behind to take over from
    /// another replica.
    pub fn is_catching_up(self) -> bool {
        matches!(self, MissingReplicaReason::CatchingUp | MissingReplicaReason::Behind)
    }
}

impl fmt::Display for MissingReplicaReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MissingReplicaReason::Unreachable => "unreachable",
            MissingReplicaReason::DiskFull => "disk full",
            MissingReplicaReason::Corrupt => "damaged",
            MissingReplicaReason::Removed => "removed",
            MissingReplicaReason::CatchingUp => "catching up",
            MissingReplicaReason::Behind => "behind",
            MissingReplicaReason::Silent => "silent",
            MissingReplicaReason::Stopped => "stopped",
        })
    }
}

/// A replica that a shard should have but that is not currently healthy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingReplica {
    pub node: u64,
    pub reason: MissingReplicaReason,
    /// How long the replica has been missing, or how far it lags behind, in seconds. `None` if this
    /// is unknown.
    pub seconds: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReplicaSummary {
    pub wanted: usize,
    /// Nodes whose replicas are responsive, voting and caught up.
    pub live: Vec<u64>,
    pub missing: Vec<MissingReplica>,
    /// Nodes whose failure would make the shard unavailable right now.
    pub stops_without: Vec<u64>,
}

/// The status of one Raft group. Fields that only its leader knows are empty if it has not reported
/// recently.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardStatus {
    /// The shard number, where 0 is the meta group.
    pub shard: u16,
    /// The shard's slot range, formatted as `first-last`.
    pub slots: Option<String>,
    /// The size of the live records in one replica, estimated from a sample.
    pub data_bytes: Option<u64>,
    /// The rate at which the leader executed commands over the last few seconds.
    pub commands_per_second: Option<u64>,
    pub leader: Option<u64>,
    pub term: Option<u64>,
    pub copies: ReplicaSummary,
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    pub moving: MoveStatus,
    /// The node that an operator has pinned as leader, if any.
    pub pinned: Option<u64>,
    /// Index of the last entry in the leader's log.
    pub last: Option<u64>,
    pub committed: Option<u64>,
    pub applied: Option<u64>,
    /// For each member, the number of log entries by which it trails the leader.
    pub lag: BTreeMap<u64, u64>,
    /// The number of entries in the leader's log.
    pub log_held: Option<u64>,
    /// For each node that is receiving a snapshot, the number of bytes sent so far.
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
    /// The node is receiving its initial copy of the data and does not vote yet.
    Copying,
    /// The node holds no replica and only forwards its clients to the leader.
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
