//! The requests and responses of a recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The term and the index of an entry. Of two logs, the one with the greater last entry is newer.
pub(crate) type Entry = (u64, u64);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    Report,
    /// Refused if one of these nodes answers.
    CheckSilent(BTreeSet<u64>),
    Exclude(BTreeSet<u64>),
    /// The leader of the meta group writes the excluded nodes to the topology, and readmits these.
    RemoveExcluded(Vec<NodeRecord>),
    /// A recovered meta group readmits these nodes.
    Force(Force, Vec<NodeRecord>),
}

/// Makes the receiver the only member of a group. `forced::Restart` describes the fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Force {
    pub shard: u16,
    /// The order is void unless this is still the last entry of the replica.
    pub last: Option<Entry>,
    pub base: Entry,
    pub later: BTreeSet<u16>,
    pub heirs: BTreeSet<u16>,
}

/// What a node has.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Survivor {
    pub record: NodeRecord,
    /// The peer addresses of removed nodes that run.
    pub removed: BTreeMap<u64, String>,
    /// Encoded.
    pub topology: Vec<u8>,
    pub excluded: BTreeSet<u64>,
    /// Whether corruption hides some of its keys.
    pub is_corrupt: bool,
    pub replicas: BTreeMap<u16, Replica>,
    /// By shard: the latest term that the node knows.
    pub terms: BTreeMap<u16, u64>,
    /// By shard: the last entry that a leader has reported as committed.
    pub committed: BTreeMap<u16, u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Replica {
    /// `None` if it has not received its first snapshot.
    pub last: Option<Entry>,
    /// A snapshot has brought some effects of the entries up to this index, which the log lacks.
    pub horizon: Option<u64>,
    pub voter_sets: Vec<BTreeSet<u64>>,
    pub split_off: BTreeSet<u16>,
}

impl Replica {
    pub(crate) fn last_index(&self) -> u64 {
        self.last.map_or(0, |(_, index)| index)
    }
}

/// What the topology has forgotten of a removed node.
#[derive(Clone, Debug, Default, Hash, Serialize, Deserialize)]
pub struct NodeRecord {
    pub id: u64,
    pub incarnation: u64,
    pub client: String,
    pub peer: String,
    pub zone: Option<String>,
}

/// Says that a cluster was recovered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Notice {
    pub cluster: u64,
    pub excluded: BTreeSet<u64>,
    /// The addresses of lost nodes that the sender knows.
    pub addresses: BTreeSet<String>,
    /// The incarnation and the peer address of each node that continues. They reveal whether the
    /// recovery was run on copies of directories.
    #[serde(default)]
    pub survivors: BTreeMap<u64, (u64, SocketAddr)>,
    /// Whether the recovery was run at an address that the cluster had not recorded.
    #[serde(default)]
    pub was_run_elsewhere: bool,
}
