//! Messages for recovering a cluster in which Raft groups have lost their quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The `(term, index)` of a Raft log entry. The log whose last entry compares greater is the more
/// up to date.
pub(crate) type TermAndIndex = (u64, u64);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RecoveryRequest {
    Report,
    /// Asks the receiver to confirm that it cannot reach any of these nodes.
    CheckSilent(BTreeSet<u64>),
    Exclude(BTreeSet<u64>),
    /// Asks the leader of the meta group to record the excluded nodes in the topology, and to
    /// readmit the given nodes.
    RemoveExcluded(Vec<NodeRecord>),
    /// Forces a Raft group to restart on the receiver. If it is the meta group, the given nodes are
    /// also readmitted.
    Force(ForcedRestartCommand, Vec<NodeRecord>),
}

/// An order that makes the receiver the sole member of a Raft group. See `forced::ForcedRestart`
/// for the meaning of the fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForcedRestartCommand {
    pub shard: u16,
    /// The expected last log entry of the replica. The order is rejected if the log has changed.
    pub last: Option<TermAndIndex>,
    pub base: TermAndIndex,
    pub later: BTreeSet<u16>,
    pub heirs: BTreeSet<u16>,
}

/// A surviving node's report of its topology and replicas, from which a recovery is planned.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SurvivorReport {
    pub record: NodeRecord,
    /// The peer addresses of removed nodes that are still running.
    pub removed: BTreeMap<u64, String>,
    /// The surviving node's topology in encoded form.
    pub topology: Vec<u8>,
    pub excluded: BTreeSet<u64>,
    /// Whether corruption makes some of the node's keys unreadable.
    pub is_corrupt: bool,
    pub replicas: BTreeMap<u16, SurvivingReplica>,
    /// The highest Raft term that the node has seen for each shard.
    pub terms: BTreeMap<u16, u64>,
    /// The highest commit index that a leader has reported for each shard.
    pub committed: BTreeMap<u16, u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SurvivingReplica {
    /// The replica's last log entry, or `None` if it has not received its first snapshot.
    pub last: Option<TermAndIndex>,
    /// Set if an installed snapshot has put the replica's data partly ahead of its log. The data
    /// may include the effects of entries up to this index, although the log does not contain them
    /// yet.
    pub horizon: Option<u64>,
    pub voter_sets: Vec<BTreeSet<u64>>,
    pub split_off: BTreeSet<u16>,
}

impl SurvivingReplica {
    pub(crate) fn last_index(&self) -> u64 {
        self.last.map_or(0, |(_, index)| index)
    }
}

/// The identity and addresses of a node, which are needed to readmit it after its removal from the
/// topology.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub struct NodeRecord {
    pub id: u64,
    pub incarnation: u64,
    pub client: String,
    pub peer: String,
    pub zone: Option<String>,
}

/// Notifies a node that its cluster has been recovered, and lists the nodes that were excluded.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecoveryNotice {
    pub cluster: u64,
    pub excluded: BTreeSet<u64>,
    /// The addresses of lost nodes that the sender knows.
    pub addresses: BTreeSet<String>,
    /// The incarnation and peer address of each surviving node, which reveal whether the recovery
    /// was run on copied data directories.
    #[serde(default)]
    pub survivors: BTreeMap<u64, (u64, SocketAddr)>,
    /// Whether the node that ran the recovery had a different address from the one that the cluster
    /// had recorded for it.
    #[serde(default)]
    pub was_run_elsewhere: bool,
}
