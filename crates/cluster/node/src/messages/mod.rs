//! Requests between nodes, and their responses. Raft has its own messages.
//!
//! ```text
//!  'J' then JSON            requests and responses of nodes
//!  'R' then version, bytes  forwarded requests of a client
//!  'P' then JSON, records   comparison and repair of replicas (`repair/messages.rs`)
//! ```
//!
//! The response to forwarded requests is their replies; or [`PeerResponse::Later`], if they had no
//! effect and may be sent again. No reply begins with 'J'.
//!
//! Compatibility: fields are only ever added, each with `serde(default)`. A node refuses a
//! request that it does not know. Names on the wire never change: hence `rename`. What an older node
//! would misunderstand needs a new [`ClusterVersion`].
//!
//! A message may arrive late, twice, or not at all. So a request contains everything it depends on:
//! the term of the sender, the term and the membership of the group, the epoch of the topology.

pub(crate) mod addresses;
mod base64_field;
pub(crate) mod recovery;

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_replication::Activity;
use aryavarth_topology::shared::Profile;
use aryavarth_topology::{
    ClusterVersion, Membership, NodeId, NodeSet, Reachability, ShardId, ShardObservation, Usage,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::certificates::ExpiringCertificate;
use crate::error::NodeError;
use crate::shared_clock::ClockReading;
use crate::status::{Cause, Missing, Summary};

/// The first byte of requests and responses of nodes.
const CONTROL: u8 = b'J';
/// The first byte of forwarded client requests.
pub const CLIENT_REQUESTS: u8 = b'R';

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PeerRequest {
    /// A new node asks to be admitted.
    Join(Applicant),
    #[serde(rename = "Pulse")]
    Heartbeat(Box<Heartbeat>),
    /// The leader of the meta group orders the leader of a shard to do something.
    Act(Order),
    /// Asks whether the node has a group for this shard, and will keep it.
    Prepare {
        shard: u16,
        /// The epoch of a topology in which the node holds a replica.
        epoch: u64,
    },
    /// Asks the leader of a shard for the members of its group.
    Members(u16),
    /// Asks the leader of a shard for the last entry that may have been acknowledged.
    ReadIndex(u16),
    /// Asks a voter of the meta group for all that it knows.
    Overview,
    /// An operator's request, to the leader of the meta group.
    Admin(AdminRequest),
    /// A node with corrupt keys asks whether it may leave and be replaced. To the leader of the
    /// meta group.
    MayGo,
    /// A node that was allowed to leave stays. To the leader of the meta group.
    Stays,
    /// Asks whether the node is fit to lead.
    Health,
    /// Asks how far the log of a node had come. The node itself asks, before it starts.
    Progress(u64),
    /// Asks whether a process still waits for a cluster. A process that is about to found one asks.
    Waiting,
    /// Asks for the settings and users that are in force on the node.
    Profile,
    /// Asks a node to make its directory refuse releases before this cluster version.
    RequireVersion(ClusterVersion),
    /// Gives a node a committed topology, encoded. It answers when the topology is in force.
    Adopt(Vec<u8>),
    /// A step of the recovery of groups without a majority.
    Recovery(recovery::Request),
    /// Ends a node without which the cluster was recovered.
    Recovered(recovery::Notice),
    /// Asks for the measurements and events of the node's console, from this second since 1970 on.
    Measurements(u64),
    /// Asks a member to accept the sender as a node at a given address.
    Claim(addresses::Claim),
    /// Passes on the confirmation of an operator that a node now has this peer address.
    ConfirmAddress { node: u64, peer: std::net::SocketAddr },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PeerResponse {
    /// The new node was admitted.
    Welcome(Welcome),
    News(Box<News>),
    Done,
    Members(Box<LeaderReport>),
    Index(u64),
    Health(Health),
    Progress(Progress),
    Waiting(WaitingNode),
    Profile(Profile),
    Survivor(Box<recovery::Survivor>),
    /// The peer addresses of further nodes that must learn of a recovery.
    Addresses(BTreeSet<String>),
    /// The answer to a heartbeat: the cluster was recovered without its sender.
    Excluded,
    Measurements(Option<String>),
    Verdict(addresses::Verdict),
    /// Refused for good.
    Refused(String),
    /// Not now, or not by this node. Retry.
    Later(String),
}

impl PeerResponse {
    /// The error for a response that is not the expected one.
    pub fn refusal(self) -> NodeError {
        match self {
            PeerResponse::Refused(why) => NodeError::Refused(why),
            PeerResponse::Later(why) => NodeError::Later(why),
            _ => NodeError::Refused("unexpected answer from the other node".to_owned()),
        }
    }
}

/// A new node that asks to be admitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applicant {
    /// The incarnation of its directory.
    pub incarnation: u64,
    /// Its address for clients.
    pub client: String,
    /// Its address for other nodes.
    pub peer: String,
    /// Its failure domain.
    pub zone: Option<String>,
    /// The corrupt node that this one replaces.
    pub replaces: Option<ReplacedNode>,
    /// Whether it accepts connections at `peer` already, so that a member can check that.
    pub listens: bool,
    /// How its clients see the cluster.
    pub mode: aryavarth_topology::Mode,
    /// The cluster version of its release.
    pub newest_version: ClusterVersion,
}

/// A process that belongs to no cluster yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingNode {
    /// The incarnation of its directory.
    pub incarnation: u64,
    /// Its address for clients.
    pub client: String,
    /// The peer addresses of all nodes, as its settings list them.
    pub listed: BTreeSet<String>,
    /// Whether its store has keys of a standalone server.
    pub has_keys: bool,
    /// Whether it is about to found a cluster.
    pub is_founding: bool,
}

/// A corrupt node that is replaced by a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacedNode {
    pub node: u64,
    /// The incarnation of its directory.
    pub incarnation: u64,
    pub cluster: u64,
    /// Whether its directory records another peer address than that of the applicant.
    #[serde(default)]
    pub has_moved: bool,
}

/// What an admitted node needs to start.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Welcome {
    pub cluster: u64,
    pub node: u64,
    /// Encoded.
    pub topology: Vec<u8>,
}

/// What decides whether a node may lead, apart from its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    /// Whether the node is about to stop.
    pub leaving: bool,
    /// Whether its disk is full.
    pub disk_full: bool,
    /// Whether its clock differs from the majority's.
    pub clock_wrong: bool,
    /// Also true while that is in doubt.
    pub loses_large_packets: bool,
    pub has_stopped_replicas: bool,
    /// Shards with an entry that the node cannot apply, or with an odd replica.
    pub blocked: BTreeSet<u16>,
    /// Milliseconds that a sync of its log takes; 0 unless its disk is slow.
    pub slow_sync_ms: u64,
    /// The cause, while the node is stalled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stall: Option<Activity>,
    #[serde(skip_serializing_if = "SearchState::is_ready")]
    pub search: SearchState,
}

/// Whether a node could answer searches. The best state for a leader is first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SearchState {
    /// Also if no index is defined.
    #[default]
    Ready,
    /// A search would wait for an index.
    Building,
    /// A search would fail: indexing is off, or an index lacks memory or has failed.
    Unavailable,
}

impl SearchState {
    pub(crate) fn is_ready(&self) -> bool {
        *self == SearchState::Ready
    }
}

/// The state of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Heartbeat {
    /// A random number for the process: two processes may use copies of one directory.
    pub run: u64,
    /// Increases with each heartbeat of the process.
    pub number: u64,
    /// Whether the node is about to stop. It gets no new replicas or leaderships.
    pub leaving: bool,
    /// Its address for clients.
    pub client: String,
    /// Its address for other nodes.
    pub peer: String,
    /// The address of its Sentinel port.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sentinel: Option<String>,
    /// Its failure domain.
    pub zone: Option<String>,
    /// Its release.
    pub version: String,
    /// The epoch of the topology that it knows; 0 for none.
    pub epoch: u64,
    pub digests: Option<Digests>,
    /// Whether the leader of the meta group has just answered it. Other voters then send no topology.
    pub reaches_meta_leader: bool,
    /// The groups that it leads.
    pub led: Vec<LeaderReport>,
    /// If present, `led` is left out: it is the same as in the heartbeat with this number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub led_as_in: Option<u64>,
    /// Shards that it should not lead: it cannot apply an entry, or its replica is odd.
    pub blocked: BTreeSet<u16>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub differences: BTreeMap<u16, Difference>,
    /// Whether it has corrupt records for which no replica has provided an intact one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_corrupt_records: bool,
    /// Whether its disk is full.
    pub disk_full: bool,
    /// Milliseconds that a sync of its log takes; 0 unless its disk is slow.
    pub slow_sync_ms: u64,
    /// The cause, while the node is stalled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stall: Option<Activity>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub loses_large_packets: bool,
    #[serde(skip_serializing_if = "SearchState::is_ready")]
    pub search: SearchState,
    /// From a voter of the meta group: nodes whose heartbeats it asks for.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub overdue: BTreeSet<u64>,
    /// Those of them that it knows to be running, though their heartbeats do not reach it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub cut_off_from: BTreeSet<u64>,
    /// The nodes to which its probes fail, and why.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub probes: BTreeMap<u64, Cause>,
    /// The fingerprints of its cluster secrets, in the order of their file.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<u32>,
    /// Its certificates that have expired, or are overdue for renewal.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<ExpiringCertificate>,
    /// Whether it asks for the summary, because the leader of the meta group does not answer it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_summary: bool,
    /// Its replicas that have stopped, and why.
    pub stopped: BTreeMap<u16, Missing>,
    /// The number of client keys it holds.
    pub keys: u64,
    /// The size of its files.
    pub disk_bytes: u64,
    /// The memory of its index.
    pub index_bytes: u64,
    pub clock: ClockReading,
    /// The last synced sequence of its log; 0 if nothing was synced since its start.
    pub synced: u64,
    /// The newest term of the meta group that it knows.
    pub meta_term: u64,
    /// The digest of its settings and users.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile: Option<u64>,
    /// `None` if the cluster already has the version of the sender's release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeOffer>,
    /// Why its backup is failing or stale.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_problem: Option<String>,
    /// Why the node, which is alone in its cluster, appears to belong to another cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub second_cluster: Option<String>,
}

/// A cluster version that a node supports, and that its cluster does not have yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeOffer {
    pub version: ClusterVersion,
    /// Time left of the node's `finalize-after`; `None` if that setting is off.
    pub due_in_seconds: Option<u64>,
    /// Whether its directory refuses older releases already.
    pub is_required: bool,
}

impl Heartbeat {
    /// What decides whether the node may lead.
    pub fn health(&self) -> Health {
        Health {
            leaving: self.leaving,
            disk_full: self.disk_full,
            clock_wrong: self.clock.is_wrong(),
            loses_large_packets: self.loses_large_packets,
            has_stopped_replicas: !self.stopped.is_empty(),
            blocked: self.blocked.clone(),
            slow_sync_ms: self.slow_sync_ms,
            stall: self.stall,
            search: self.search,
        }
    }
}

/// A group as its leader reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaderReport {
    pub shard: u16,
    pub term: u64,
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    /// Members that have nearly all entries.
    pub caught_up: BTreeSet<u64>,
    /// Whether the membership is being changed.
    pub changing: bool,
    /// The entry with the current membership.
    pub config: Option<u64>,
    /// The last entry of the leader's log.
    pub last: Option<u64>,
    /// The last committed entry.
    pub committed: Option<u64>,
    /// The last entry that the leader has applied.
    pub applied: Option<u64>,
    /// The number of entries in the leader's log.
    pub held: u64,
    /// Shards that were split off this one.
    pub split_off: BTreeSet<u16>,
    /// `None` until this leader has measured the shard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<Usage>,
    /// By member: entries that it lacks.
    pub lag: BTreeMap<u64, u64>,
    /// By member: milliseconds since it last answered. A member that never answered is absent at
    /// first, and then counts from the election or from its addition. A silence that is too short to
    /// affect any decision is reported as 0, so that the report of an unchanged group stays the same.
    pub silence_ms: BTreeMap<u64, u64>,
    /// By member that is too far behind to replace another one: its delay in milliseconds.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub behind_ms: BTreeMap<u64, u64>,
    /// By member: bytes of the snapshot that is being sent to it.
    pub snapshots: BTreeMap<u64, u64>,
    /// Members that did not take over from this leader in time, and are not asked again yet.
    pub avoided: BTreeSet<u64>,
}

impl LeaderReport {
    /// Whether a follower has acknowledged any entry to this leader. Until then, it lacks all
    /// entries from 0 to `last`.
    pub(crate) fn has_acknowledged(&self, node: u64) -> bool {
        self.lag.get(&node).zip(self.last).is_some_and(|(lag, last)| *lag <= last)
    }

    /// Returns whether `other` leads to the same health assessment and placement steps as this report.
    ///
    /// Log positions advance with every write, but they only matter while a member is catching up.
    /// The usage is ignored because the reconciler samples it at its own interval.
    pub(crate) fn is_equivalent_to(&self, other: &LeaderReport) -> bool {
        // All fields are named, so that a new one cannot be forgotten here.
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
            && *snapshots == other.snapshots
            && *avoided == other.avoided
    }

    /// As the reconciler needs it.
    pub fn observation(&self, leader: NodeId) -> ShardObservation {
        let nodes = |ids: &BTreeSet<u64>| ids.iter().copied().map(NodeId).collect();
        ShardObservation {
            leader,
            voters: nodes(&self.voters),
            learners: nodes(&self.learners),
            caught_up: nodes(&self.caught_up),
            membership: match self.changing {
                true => Membership::Changing,
                false => Membership::Stable,
            },
            unfit: NodeSet::new(),
            split_off: self.split_off.iter().copied().map(ShardId).collect(),
        }
    }
}

/// What a node learns from the answer to its heartbeat.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct News {
    /// Encoded, if it is newer than the one the sender knows.
    #[serde(with = "base64_field")]
    pub topology: Option<Vec<u8>>,
    /// Shard, term, leader.
    pub leaders: Vec<(u16, u64, u64)>,
    /// Which nodes answer. This and the leaders are empty if the sender knows the same.
    #[serde(rename = "sights")]
    pub node_reachability: Vec<(u64, PeerReachability)>,
    /// The addresses of the answering node, and of nodes that moved and are not in the topology
    /// yet.
    pub places: Vec<(u64, String)>,
    /// The addresses of the Sentinel ports, for nodes that receive no heartbeats.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sentinels: Vec<(u64, String)>,
    /// The last heartbeats: of all nodes for `CLUSTER STATUS`, otherwise of the overdue ones.
    #[serde(rename = "heard")]
    pub heartbeats: Vec<(u64, Heartbeat)>,
    /// The clocks of the answering node.
    pub clock: ClockReading,
    /// By node: milliseconds since that heartbeat.
    pub silent_ms: Vec<(u64, u64)>,
    /// By shard: milliseconds without a leader, for `CLUSTER STATUS`.
    pub leaderless_ms: Vec<(u16, u64)>,
    /// Nodes whose new copy of a shard made no progress, for `CLUSTER STATUS`.
    pub stalled: Vec<(u64, u16)>,
    /// The addresses of processes that claim to be a node and await confirmation, for `CLUSTER STATUS`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub claimants: Vec<(u64, String)>,
    /// The state of the cluster, from the leader of the meta group.
    pub summary: Option<Summary>,
    /// The same from another voter, for a node that the leader does not answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relayed_summary: Option<Summary>,
    /// The heartbeat whose reports of groups the answering node has, without changes.
    pub led_as_in: Option<u64>,
    /// Milliseconds for which the answering node needs no further heartbeat.
    pub pause_ms: u16,
    /// Why the sender must end, if it must.
    pub end: Option<String>,
    /// How far the sender's log was synced before its process started.
    pub synced_before: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PeerReachability {
    Reachable,
    Unreachable,
    /// Removed, or offline for too long.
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

/// What the leader of the meta group wants the leader of a shard to do. An order is void if
/// anything has changed since.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// The term of the leader of the meta group.
    pub meta_term: u64,
    /// The epoch of its topology.
    pub epoch: u64,
    /// The term of the shard's leader.
    pub term: u64,
    /// The entry with the membership of the shard's group.
    pub config: Option<u64>,
    pub action: Action,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Adds a learner to the group.
    AddLearner { shard: u16, node: u64, address: String },
    /// Changes the voters of the group.
    ChangeVoters { shard: u16, voters: BTreeSet<u64> },
    /// Removes a learner from the group.
    RemoveLearner { shard: u16, node: u64 },
    /// Moves some slots of the shard to a new one.
    Split {
        shard: u16,
        /// The new shard.
        into: u16,
    },
    /// Transfers the leadership of the shard.
    Transfer { shard: u16, to: u64 },
}

impl Action {
    /// The shard whose leader executes it.
    pub fn shard(&self) -> ShardId {
        match self {
            Action::AddLearner { shard, .. }
            | Action::ChangeVoters { shard, .. }
            | Action::RemoveLearner { shard, .. }
            | Action::Split { shard, .. }
            | Action::Transfer { shard, .. } => ShardId(*shard),
        }
    }
}

/// What an operator asks for. An older release refuses requests that it does not know, so a new
/// request has a new name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdminRequest {
    /// Moves all replicas off a node. Refused if shards would have fewer copies.
    Drain(u64),
    /// As `Drain`, even if shards have fewer copies then.
    DrainForced(u64),
    /// Ends a drain: the node may hold replicas again.
    Undrain(u64),
    /// Drains a node, and then removes it. Refused if shards would have fewer copies.
    Remove(u64),
    /// As `Remove`, even if shards have fewer copies then.
    RemoveForced(u64),
    /// Removes a node that is offline for good.
    RemoveLost(u64),
    /// Transfers the leadership of one shard, or of all shards with a replica on the node.
    Transfer { shard: Option<u16>, to: u64 },
    /// Transfers the leadership of a shard from this node to any fit voter, and releases its pin.
    Failover { shard: u16, from: u64 },
    /// Lets the reconciler choose the leaders again.
    Rebalance,
    /// Sets the number of copies of each shard.
    ReplicationFactor(u8),
    /// Makes a replicated server a sharded cluster.
    EnableSharding,
    /// Gives the cluster the version of the release that all its nodes run.
    Finalize,
    /// Replaces a setting of the topology, if it still has the old value.
    SetSetting { name: String, old: Option<String>, new: Option<String> },
}

/// Encodes a request or a response.
pub fn encode<T: Serialize>(message: &T) -> Bytes {
    let mut bytes = vec![CONTROL];
    // JSON can encode all messages: their maps have numbers or strings as keys.
    if serde_json::to_writer(&mut bytes, message).is_err() {
        bytes.truncate(1);
    }
    bytes.into()
}

/// Decodes a request or a response; `None` if it is unknown.
pub fn decode<T: for<'de> Deserialize<'de>>(bytes: &[u8]) -> Option<T> {
    let (CONTROL, json) = bytes.split_first().map(|(tag, json)| (*tag, json))? else {
        return None;
    };
    serde_json::from_slice(json).ok()
}

/// The response to forwarded client requests that had no effect and may be sent again.
pub fn retry_later(why: &str) -> Bytes {
    encode(&PeerResponse::Later(why.to_owned()))
}

/// Why forwarded client requests had no effect and may be sent again; `None` if `response` consists
/// of their replies.
pub fn reason_to_retry(response: &[u8]) -> Option<String> {
    match decode(response) {
        Some(PeerResponse::Later(why)) => Some(why),
        _ => None,
    }
}

/// Hashes of what a node knows. The answer to its heartbeat leaves out what is the same.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Digests {
    /// Of the terms of all groups, which determine their leaders.
    pub leaders: u64,
    pub reachability: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Difference {
    /// A record of this node's replica differed from that of a majority, or was corrected at a start.
    Odd,
    /// The replicas differ in a record, and no majority has the same.
    Disputed,
}

/// What other nodes know of a node's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// Up to where the log was synced.
    pub synced: u64,
    /// Whether a process of the node is running.
    pub is_running: bool,
    /// Whether the node has the only replica of a shard.
    pub is_alone: bool,
    /// The cluster that was recovered without the node, if any, and all nodes that it excludes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub excluded_from: Option<(u64, BTreeSet<u64>)>,
}

/// The text of an error, without the advice to retry: the kind of the response says that, and only
/// the last node on the way adds it for people.
pub(crate) fn reason(error: &NodeError) -> String {
    match error {
        NodeError::Later(why) => why.clone(),
        error => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_reply_of_a_client_request_is_a_reason_to_retry() {
        assert_eq!(reason_to_retry(&retry_later("starting")).as_deref(), Some("starting"));
        for reply in ["-TRYAGAIN starting\r\n", "+J\r\n", "$13\r\nJ{\"Later\":\"x\"}\r\n", ""] {
            assert_eq!(reason_to_retry(reply.as_bytes()), None, "{reply}");
        }
    }
}
