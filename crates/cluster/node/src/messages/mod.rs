//! The requests and responses that nodes exchange, apart from Raft's own messages. The first byte
//! of a message identifies its format:
//!
//! ```text
//!  'J' then JSON            requests and responses of nodes
//!  'R' then version, bytes  forwarded requests of a client
//!  'P' then JSON, records   comparison and repair of replicas (`repair/messages.rs`)
//! ```
//!
//! The response to forwarded client requests is either their replies, or [`PeerResponse::Later`] if
//! they had no effect and can be retried. The two cannot be confused, because no RESP reply begins
//! with 'J'.
//!
//! To keep releases compatible, fields are only ever added, each with `serde(default)`, and a node
//! rejects requests that it does not recognize. Serialized names never change, which is why some
//! items have a `rename` attribute. Any change that an older node would misinterpret requires a new
//! [`ClusterVersion`].
//!
//! Messages can be delayed, duplicated or lost. A request therefore carries all the state that it
//! depends on: the sender's term, the group's term and membership, and the topology epoch.

pub(crate) mod addresses;
mod base64_field;
pub(crate) mod recovery;

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_replication::Activity;
use aryavarth_topology::shared::ConfigProfile;
use aryavarth_topology::{
    ClusterVersion, MembershipState, NodeId, NodeSet, Reachability, ShardId, ShardObservation,
    Usage,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::certificates::ExpiringCertificate;
use crate::error::NodeError;
use crate::shared_clock::ClockReading;
use crate::status::{HealthSummary, MissingReplicaReason, UnreachableCause};

/// The tag byte that starts every JSON control message between nodes.
const CONTROL: u8 = b'J';
/// The tag byte that starts a message containing forwarded client requests.
pub const CLIENT_REQUESTS: u8 = b'R';

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    /// Asks the cluster to admit a new node.
    Join(JoinCandidate),
    #[serde(rename = "Pulse")]
    Heartbeat(Box<Heartbeat>),
    /// A placement order from the leader of the meta group to the leader of a shard.
    Act(PlacementCommand),
    /// Asks a node to confirm that it has created a Raft group for the shard and will not drop it.
    Prepare {
        shard: u16,
        /// The epoch of a topology that assigns a replica of the shard to the receiving node.
        epoch: u64,
    },
    /// Asks the leader of a shard for the members of its group.
    Members(u16),
    /// Asks the leader of a shard for the index of the last log entry that may have been
    /// acknowledged to a client.
    ReadIndex(u16),
    /// Asks a voter of the meta group for its complete view of the cluster.
    Overview,
    /// Forwards an operator's request to the leader of the meta group.
    Admin(AdminRequest),
    /// Sent by a node with corrupt keys to ask the leader of the meta group for permission to leave
    /// and be replaced.
    MayGo,
    /// Tells the leader of the meta group that a node is staying in the cluster, even though it was
    /// given permission to leave.
    Stays,
    /// Asks whether the receiving node is healthy enough to become a leader.
    Health,
    /// Asks how far the given node's log is known to have been synced. A node sends this about
    /// itself before it starts.
    Progress(u64),
    /// Asks whether a process is still waiting for a cluster. Sent by a process that is about to
    /// bootstrap one.
    Waiting,
    /// Asks for the settings and users that are currently in effect on the receiving node.
    Profile,
    /// Asks a node to mark its data directory so that releases older than this cluster version
    /// refuse to open it.
    RequireVersion(ClusterVersion),
    /// Delivers a committed topology in encoded form. The receiver responds once it has applied the
    /// topology.
    Adopt(Vec<u8>),
    /// One step in the recovery of Raft groups that have lost their quorum.
    Recovery(recovery::RecoveryRequest),
    /// Tells a node to shut down because the cluster was recovered without it.
    Recovered(recovery::RecoveryNotice),
    /// Asks for the metrics and events that the node's console has recorded since the given Unix
    /// timestamp, in seconds.
    Measurements(u64),
    /// Asks a member to accept the sender as a node at a given address.
    Claim(addresses::AddressClaim),
    /// Relays an operator's confirmation that `node` has moved to the address `peer`.
    ConfirmAddress { node: u64, peer: std::net::SocketAddr },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PeerResponse {
    /// The new node was admitted.
    Welcome(JoinAcceptedResponse),
    News(Box<HeartbeatResponse>),
    Done,
    Members(Box<LeaderReport>),
    Index(u64),
    Health(Health),
    Progress(NodeLogProgress),
    Waiting(WaitingNode),
    Profile(ConfigProfile),
    Survivor(Box<recovery::SurvivorReport>),
    /// The peer addresses of additional nodes that must be notified of a recovery.
    Addresses(BTreeSet<String>),
    /// Tells the sender of a heartbeat that the cluster was recovered without it.
    Excluded,
    Measurements(Option<String>),
    Verdict(addresses::ClaimVerdict),
    /// The request was rejected permanently, for the given reason.
    Refused(String),
    /// The request cannot be handled right now, or not by this node, and should be retried.
    Later(String),
}

impl PeerResponse {
    /// Converts a rejection or an unexpected response into an error.
    pub fn into_error(self) -> NodeError {
        match self {
            PeerResponse::Refused(why) => NodeError::Refused(why),
            PeerResponse::Later(why) => NodeError::Later(why),
            _ => NodeError::Refused("unexpected answer from the other node".to_owned()),
        }
    }
}

/// A new node that asks to be admitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinCandidate {
    /// The incarnation number that identifies the joining node's data directory.
    pub incarnation: u64,
    /// The address at which clients reach the joining node.
    pub client: String,
    /// The address at which other nodes reach the joining node.
    pub peer: String,
    /// The failure domain of the joining node.
    pub zone: Option<String>,
    /// The corrupt node that this one replaces.
    pub replaces: Option<ReplacedNode>,
    /// Whether the joining node is already listening at `peer`, so that a member can verify
    /// connectivity.
    pub listens: bool,
    /// Whether the joining node presents the cluster to clients as sharded or as a single
    /// replicated server.
    pub mode: aryavarth_topology::Mode,
    /// The newest cluster version that the joining node's release supports.
    pub newest_version: ClusterVersion,
}

/// The state reported by a process that does not belong to a cluster yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingNode {
    /// The incarnation number that identifies the waiting node's data directory.
    pub incarnation: u64,
    /// The address at which clients reach the waiting node.
    pub client: String,
    /// The peer addresses in the waiting node's `join` setting.
    pub listed: BTreeSet<String>,
    /// Whether the node's store contains keys that were written while it ran as a standalone
    /// server.
    pub has_keys: bool,
    /// Whether the node is about to bootstrap a cluster.
    pub is_founding: bool,
}

/// A corrupt node that is replaced by a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedNode {
    pub node: u64,
    /// The incarnation number that identifies the corrupt node's data directory.
    pub incarnation: u64,
    pub cluster: u64,
    /// Whether the replacement node uses a different peer address from the one recorded in the
    /// corrupt node's data directory.
    #[serde(default)]
    pub has_moved: bool,
}

/// The response to a successful join request, with the identity and topology that the new node
/// needs to start.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JoinAcceptedResponse {
    pub cluster: u64,
    pub node: u64,
    /// The current cluster topology in encoded form.
    pub topology: Vec<u8>,
}

/// The node-level conditions that determine whether a node is eligible for leadership, regardless
/// of how current its replicas are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// Whether the node is about to shut down.
    pub leaving: bool,
    /// Whether the node's disk is full.
    pub disk_full: bool,
    /// Whether the node's clock disagrees with the clocks of the majority.
    pub clock_wrong: bool,
    /// Whether the node's network is known or suspected to drop large packets.
    pub loses_large_packets: bool,
    pub has_stopped_replicas: bool,
    /// The shards for which the node cannot apply a log entry, or whose local replica has diverged
    /// from the majority.
    pub blocked: BTreeSet<u16>,
    /// The sync latency of the node's log in milliseconds, or 0 if its disk is not slow.
    pub slow_sync_ms: u64,
    /// The activity in which the node is stuck, if it is stalled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stall: Option<Activity>,
    #[serde(skip_serializing_if = "SearchReadiness::is_ready")]
    pub search: SearchReadiness,
}

/// Whether a node is able to serve searches. The variants are ordered from most to least suitable
/// for a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SearchReadiness {
    /// All search indexes are ready, or none is defined.
    #[default]
    Ready,
    /// An index is still being built, so a search would have to wait.
    Building,
    /// A search would fail, because indexing is disabled, or an index has run out of memory or
    /// failed.
    Unavailable,
}

impl SearchReadiness {
    pub(crate) fn is_ready(&self) -> bool {
        *self == SearchReadiness::Ready
    }
}

/// A node's periodic report of its own state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Heartbeat {
    /// A random id of the sending process, which distinguishes processes that run on copies of the
    /// same data directory.
    pub run: u64,
    /// A sequence number that increases with each heartbeat that the process sends.
    pub number: u64,
    /// Whether the sender is about to shut down, in which case it is assigned no new replicas or
    /// leaderships.
    pub leaving: bool,
    /// The address at which clients reach the sender.
    pub client: String,
    /// The address at which other nodes reach the sender.
    pub peer: String,
    /// The address of the sender's Sentinel port, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sentinel: Option<String>,
    /// The sender's failure domain.
    pub zone: Option<String>,
    /// The software version that the sender is running.
    pub version: String,
    /// The epoch of the sender's topology, or 0 if it has none.
    pub epoch: u64,
    pub digests: Option<ViewDigests>,
    /// Whether the leader of the meta group has recently responded to the sender. If so, other
    /// voters omit the topology from their responses.
    pub reaches_meta_leader: bool,
    /// A report for each Raft group that the sender leads.
    pub led: Vec<LeaderReport>,
    /// If set, `led` is omitted because it is unchanged since the heartbeat with this sequence
    /// number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub led_as_in: Option<u64>,
    /// The shards that the sender should not lead, because it cannot apply a log entry or its
    /// replica has diverged from the majority.
    pub blocked: BTreeSet<u16>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub differences: BTreeMap<u16, ReplicaDivergence>,
    /// Whether the sender has corrupt records for which no replica has provided an intact copy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_corrupt_records: bool,
    /// Whether the sender's disk is full.
    pub disk_full: bool,
    /// The sync latency of the sender's log in milliseconds, or 0 if its disk is not slow.
    pub slow_sync_ms: u64,
    /// The activity in which the sender is stuck, if it is stalled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stall: Option<Activity>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub loses_large_packets: bool,
    #[serde(skip_serializing_if = "SearchReadiness::is_ready")]
    pub search: SearchReadiness,
    /// The nodes from which the sender has not received a heartbeat in time. The sender asks the
    /// receiver to relay their heartbeats. Only voters of the meta group set this field.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub overdue: BTreeSet<u64>,
    /// The nodes in `overdue` that the sender knows to be running, although their heartbeats do not
    /// reach it directly.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub cut_off_from: BTreeSet<u64>,
    /// The nodes for which the sender's connection probes fail, with the cause of each failure.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub probes: BTreeMap<u64, UnreachableCause>,
    /// The fingerprints of the sender's cluster secrets, in the order of its secret file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<u32>,
    /// The sender's TLS certificates that have expired or are overdue for renewal.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<ExpiringCertificate>,
    /// Whether the sender needs another node to relay the cluster summary, because the leader of
    /// the meta group is not responding to it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_summary: bool,
    /// The shards whose replicas have stopped on the sender, with the reason for each.
    pub stopped: BTreeMap<u16, MissingReplicaReason>,
    /// The number of client keys that the sender stores.
    pub keys: u64,
    /// The total size of the sender's files, in bytes.
    pub disk_bytes: u64,
    /// The memory used by the sender's key index, in bytes.
    pub index_bytes: u64,
    pub clock: ClockReading,
    /// The last synced sequence number of the sender's log, or 0 if nothing has been synced since
    /// startup.
    pub synced: u64,
    /// The highest Raft term of the meta group that the sender has seen.
    pub meta_term: u64,
    /// A digest of the sender's settings and users.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile: Option<u64>,
    /// The cluster version to which the sender can upgrade, or `None` if the cluster already uses
    /// it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeOffer>,
    /// The reason why the sender's backup is failing or stale, if it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_problem: Option<String>,
    /// The evidence, if any, that the sender really belongs to another cluster. This applies only
    /// while the sender is the sole member of its own cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub second_cluster: Option<String>,
}

/// Announces that a node supports a newer cluster version than the cluster currently uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeOffer {
    pub version: ClusterVersion,
    /// Seconds until the node's `finalize-after` period expires, or `None` if that setting is
    /// disabled.
    pub due_in_seconds: Option<u64>,
    /// Whether the node's data directory is already marked so that older releases refuse to open
    /// it.
    pub is_required: bool,
}

impl Heartbeat {
    /// Extracts the conditions that determine whether the sender is eligible for leadership.
    pub fn health(&self) -> Health {
        Health {
            leaving: self.leaving,
            disk_full: self.disk_full,
            clock_wrong: self.clock.is_skewed(),
            loses_large_packets: self.loses_large_packets,
            has_stopped_replicas: !self.stopped.is_empty(),
            blocked: self.blocked.clone(),
            slow_sync_ms: self.slow_sync_ms,
            stall: self.stall,
            search: self.search,
        }
    }
}

/// The state of a Raft group, as reported by its leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaderReport {
    pub shard: u16,
    pub term: u64,
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    /// The members that have replicated all or nearly all of the leader's log.
    pub caught_up: BTreeSet<u64>,
    /// Whether a membership change is in progress.
    pub changing: bool,
    /// The index of the log entry that established the current membership.
    pub config: Option<u64>,
    /// The index of the last entry in the leader's log.
    pub last: Option<u64>,
    /// The index of the last committed entry.
    pub committed: Option<u64>,
    /// The index of the last entry that the leader has applied.
    pub applied: Option<u64>,
    /// The number of entries in the leader's log.
    pub held: u64,
    /// Shards that were split off this one.
    pub split_off: BTreeSet<u16>,
    /// The size and load of the shard, or `None` until this leader has measured them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<Usage>,
    /// The number of log entries by which each member lags behind the leader.
    pub lag: BTreeMap<u64, u64>,
    /// Milliseconds since each member last responded.
    ///
    /// A member that has never responded is omitted at first. Later, its silence is measured from
    /// the leader's election or from when the member was added. Values that are too small to affect
    /// any decision are reported as 0, so that the report stays the same as long as the group does
    /// not change.
    pub silence_ms: BTreeMap<u64, u64>,
    /// The replication delay of each lagging member, in milliseconds. A member is listed only if it
    /// is too far behind to take the place of another member.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub behind_ms: BTreeMap<u64, u64>,
    /// The members that respond, but lack entries because their disks had no room for them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub deferring: BTreeSet<u64>,
    /// The byte count of each snapshot transfer in progress, keyed by the receiving member.
    pub snapshots: BTreeMap<u64, u64>,
    /// Members that recently failed to take over leadership in time, and are temporarily skipped as
    /// transfer targets.
    pub avoided: BTreeSet<u64>,
}

impl LeaderReport {
    /// Returns whether a follower has acknowledged any entry to this leader. This is inferred from
    /// the lag: a follower that has acknowledged nothing is reported as missing all entries from 0
    /// to `last`.
    pub(crate) fn has_acknowledged(&self, node: u64) -> bool {
        self.lag.get(&node).zip(self.last).is_some_and(|(lag, last)| *lag <= last)
    }

    /// Returns whether `other` leads to the same health assessment and placement steps as this
    /// report.
    ///
    /// Log positions advance with every write, but they only matter while a member is catching up.
    /// The usage is ignored because the reconciler samples it at its own interval.
    pub(crate) fn is_equivalent_to(&self, other: &LeaderReport) -> bool {
        // Destructure exhaustively, so that a newly added field cannot be forgotten here.
        let LeaderReport {
            shard,
            term,
            voters,
            learners,
            caught_up,
            changing,
            config,
            last,
            committed: _,
            applied: _,
            held: _,
            split_off,
            usage: _,
            lag,
            silence_ms,
            behind_ms,
            deferring,
            snapshots,
            avoided,
        } = self;
        let are_all_caught_up = voters.is_subset(caught_up) && learners.is_subset(caught_up);
        (are_all_caught_up || *last == other.last && *lag == other.lag)
            && *shard == other.shard
            && *term == other.term
            && *voters == other.voters
            && *learners == other.learners
            && *caught_up == other.caught_up
            && *changing == other.changing
            && *config == other.config
            && *split_off == other.split_off
            && *silence_ms == other.silence_ms
            && *behind_ms == other.behind_ms
            && *deferring == other.deferring
            && *snapshots == other.snapshots
            && *avoided == other.avoided
    }

    /// Converts this report into the form that the reconciler uses to plan its next step.
    pub fn to_shard_observation(&self, leader: NodeId) -> ShardObservation {
        let nodes = |ids: &BTreeSet<u64>| ids.iter().copied().map(NodeId).collect();
        ShardObservation {
            leader,
            voters: nodes(&self.voters),
            learners: nodes(&self.learners),
            caught_up: nodes(&self.caught_up),
            membership: match self.changing {
                true => MembershipState::Changing,
                false => MembershipState::Stable,
            },
            unfit: NodeSet::new(),
            split_off: self.split_off.iter().copied().map(ShardId).collect(),
        }
    }
}

/// The response to a heartbeat, which updates the sender's view of the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HeartbeatResponse {
    /// The encoded topology, included only if it is newer than that of the heartbeat's sender.
    #[serde(with = "base64_field")]
    pub topology: Option<Vec<u8>>,
    /// The known leaders, as `(shard, term, leader)` tuples.
    pub leaders: Vec<(u16, u64, u64)>,
    /// The reachability of each node. Like `leaders`, it is empty if the heartbeat's sender is
    /// already up to date.
    #[serde(rename = "sights")]
    pub node_reachability: Vec<(u64, PeerReachability)>,
    /// The address of the responding node, and any new node addresses that the topology does not
    /// record yet.
    pub places: Vec<(u64, String)>,
    /// The Sentinel address of each node, included for nodes that do not receive heartbeats
    /// themselves.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sentinels: Vec<(u64, String)>,
    /// The latest heartbeat of each node that the requester reported as overdue. A response for
    /// `CLUSTER STATUS` includes the heartbeats of all nodes.
    #[serde(rename = "heard")]
    pub heartbeats: Vec<(u64, Heartbeat)>,
    /// A reading of the responding node's clocks.
    pub clock: ClockReading,
    /// Milliseconds since each node's latest heartbeat was received.
    pub silent_ms: Vec<(u64, u64)>,
    /// How long each shard has been without a leader, in milliseconds. Used by `CLUSTER STATUS`.
    pub leaderless_ms: Vec<(u16, u64)>,
    /// The `(node, shard)` pairs of new replicas that have stopped making progress. Used by
    /// `CLUSTER STATUS`.
    pub stalled: Vec<(u64, u16)>,
    /// The addresses of processes whose claim to a node's identity has not been confirmed yet. Used
    /// by `CLUSTER STATUS`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub claimants: Vec<(u64, String)>,
    /// A summary of the cluster's state. Only set by the leader of the meta group.
    pub summary: Option<HealthSummary>,
    /// The cluster summary as relayed by another voter, for a node that gets no response from the
    /// leader of the meta group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relayed_summary: Option<HealthSummary>,
    /// The sequence number of the heartbeat whose leader reports the responding node has cached.
    /// The heartbeat's sender may omit these reports from later heartbeats until they change.
    pub led_as_in: Option<u64>,
    /// How long the sender may wait before its next heartbeat to the responding node, in
    /// milliseconds.
    pub pause_ms: u16,
    /// If set, the heartbeat's sender must shut down for the given reason.
    pub end: Option<String>,
    /// The sequence number up to which the heartbeat's sender had synced its log before its current
    /// process started.
    pub synced_before: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerReachability {
    Reachable,
    Unreachable,
    /// The node was removed, or has been offline for too long.
    Lost,
}

impl From<Reachability> for PeerReachability {
    fn from(reachability: Reachability) -> PeerReachability {
        match reachability {
            Reachability::Reachable => PeerReachability::Reachable,
            Reachability::Unreachable => PeerReachability::Unreachable,
            Reachability::Lost => PeerReachability::Lost,
        }
    }
}

impl From<PeerReachability> for Reachability {
    fn from(reachability: PeerReachability) -> Reachability {
        match reachability {
            PeerReachability::Reachable => Reachability::Reachable,
            PeerReachability::Unreachable => Reachability::Unreachable,
            PeerReachability::Lost => Reachability::Lost,
        }
    }
}

/// An instruction from the leader of the meta group to the leader of a shard. It is rejected if the
/// state on which it was based has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementCommand {
    /// The Raft term of the meta group leader that issued the order.
    pub meta_term: u64,
    /// The epoch of the topology on which this placement command is based.
    pub epoch: u64,
    /// The Raft term that the shard's leader is expected to be in.
    pub term: u64,
    /// The expected log index of the shard's current membership entry.
    pub config: Option<u64>,
    pub action: PlacementAction,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlacementAction {
    /// Adds a learner to the group.
    AddLearner { shard: u16, node: u64, address: String },
    /// Changes the voters of the group.
    ChangeVoters { shard: u16, voters: BTreeSet<u64> },
    /// Removes a learner from the group.
    RemoveLearner { shard: u16, node: u64 },
    /// Moves some slots of the shard to a new one.
    Split {
        shard: u16,
        /// The shard that the split creates.
        into: u16,
    },
    /// Transfers the leadership of the shard.
    Transfer { shard: u16, to: u64 },
}

impl PlacementAction {
    /// Returns the shard whose leader must execute this action.
    pub fn shard(&self) -> ShardId {
        match self {
            PlacementAction::AddLearner { shard, .. }
            | PlacementAction::ChangeVoters { shard, .. }
            | PlacementAction::RemoveLearner { shard, .. }
            | PlacementAction::Split { shard, .. }
            | PlacementAction::Transfer { shard, .. } => ShardId(*shard),
        }
    }
}

/// An administrative request from an operator. New behavior needs a new variant, so that older
/// releases reject it as unknown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRequest {
    /// Moves all replicas off a node. Rejected if any shard would be left with fewer replicas.
    Drain(u64),
    /// Moves all replicas off a node, even if that leaves shards with fewer replicas.
    DrainForced(u64),
    /// Cancels a drain, so that the node can hold replicas again.
    Undrain(u64),
    /// Drains a node and then removes it. Rejected if any shard would be left with fewer replicas.
    Remove(u64),
    /// Drains a node and then removes it, even if that leaves shards with fewer replicas.
    RemoveForced(u64),
    /// Removes a node that is permanently offline.
    RemoveLost(u64),
    /// Transfers the leadership of a shard to the given node. If `shard` is `None`, this applies to
    /// every shard that has a replica on that node.
    Transfer { shard: Option<u16>, to: u64 },
    /// Transfers the leadership of a shard from the given node to any eligible voter, and unpins
    /// the leader.
    Failover { shard: u16, from: u64 },
    /// Unpins all leaders, so that the reconciler can balance them again.
    Rebalance,
    /// Sets the number of replicas of each shard.
    ReplicationFactor(u8),
    /// Converts a replicated server into a sharded cluster.
    EnableSharding,
    /// Finalizes an upgrade by raising the cluster version to that of the release that all nodes
    /// run.
    Finalize,
    /// Atomically replaces a setting in the topology, provided that its current value is `old`.
    SetSetting { name: String, old: Option<String>, new: Option<String> },
}

/// Encodes a request or a response.
pub fn encode<T: Serialize>(message: &T) -> Bytes {
    let mut bytes = vec![CONTROL];
    // Serialization cannot fail in practice, because all maps in messages have numeric or string
    // keys.
    if serde_json::to_writer(&mut bytes, message).is_err() {
        bytes.truncate(1);
    }
    bytes.into()
}

/// Decodes a request or a response. Returns `None` if the message is malformed or unrecognized.
pub fn decode<T: for<'de> Deserialize<'de>>(bytes: &[u8]) -> Option<T> {
    let (CONTROL, json) = bytes.split_first().map(|(tag, json)| (*tag, json))? else {
        return None;
    };
    serde_json::from_slice(json).ok()
}

/// Builds a response stating that forwarded client requests had no effect and can be retried.
pub fn encode_retry_response(reason: &str) -> Bytes {
    encode(&PeerResponse::Later(reason.to_owned()))
}

/// Returns the reason if `response` says that the forwarded client requests had no effect and can
/// be retried, or `None` if it contains their replies.
pub fn decode_retry_reason(response: &[u8]) -> Option<String> {
    match decode(response) {
        Some(PeerResponse::Later(why)) => Some(why),
        _ => None,
    }
}

/// Hashes of a node's view of the cluster, which let the response to its heartbeat omit unchanged
/// information.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ViewDigests {
    /// A hash of the terms of all Raft groups. This is enough to detect leader changes, because
    /// each term has at most one leader.
    pub leaders: u64,
    pub reachability: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaDivergence {
    /// A record in this node's replica differed from the majority's version, or was corrected at
    /// startup.
    Odd,
    /// The replicas disagree on a record, and no version has a majority.
    Disputed,
}

/// The state of a node and its log, as last seen by another node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeLogProgress {
    /// The sequence number up to which the node's log is known to have been synced.
    pub synced: u64,
    /// Whether a process is currently running as this node.
    pub is_running: bool,
    /// Whether the node has the only replica of a shard.
    pub is_alone: bool,
    /// Set if the node was excluded when the cluster was recovered. Holds the cluster id and the
    /// ids of all excluded nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub excluded_from: Option<(u64, BTreeSet<u64>)>,
}

/// Returns the message of an error without the advice to retry. The response variant already
/// indicates that the request can be retried, and only the node that replies to the user appends
/// the advice.
pub(crate) fn message_without_retry_hint(error: &NodeError) -> String {
    match error {
        NodeError::Later(why) => why.clone(),
        error => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_reply_is_never_mistaken_for_a_retry_response() {
        assert_eq!(
            decode_retry_reason(&encode_retry_response("starting")).as_deref(),
            Some("starting")
        );
        for reply in ["-TRYAGAIN starting\r\n", "+J\r\n", "$13\r\nJ{\"Later\":\"x\"}\r\n", ""] {
            assert_eq!(decode_retry_reason(reply.as_bytes()), None, "{reply}");
        }
    }
}
