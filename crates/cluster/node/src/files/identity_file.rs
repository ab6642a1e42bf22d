//! The identity file, `cluster.toml`, which records the node that a directory belongs to.
//!
//! ```text
//!  (none) ─ --init ─▶ founding ──────────────────▶ member ─ the store is corrupt ─▶ replacing
//!     └──── --join ─▶ joining ─ admitted with an id ──▲ ◀──── admitted with a new id ────┘
//! ```
//!
//! `CLUSTER INIT` also moves a directory from *joining* to *founding*.
//!
//! A member whose store is corrupt but can still be opened remains a member until the other nodes
//! allow it to leave. A node in the *replacing* phase never acts as the old node again.
//!
//! The file is replaced atomically by writing a temporary file, syncing it and renaming it.
//!
//! # Invariants
//! - The incarnation is on disk before any other node learns of it.
//! - If the file says that the store contains replicas but the store has none, the store has been
//!   lost.

use aryavarth_replication::Identity;
use aryavarth_topology::{ClusterId, Incarnation, NodeId, ReplicationFactor, ShardCount, Sharding};
use serde::{Deserialize, Serialize};

use crate::data_dir::DataDir;
use crate::error::NodeError;

pub const FILE: &str = "cluster.toml";
/// The newest identity file format that this release supports.
const FORMAT: u32 = 2;
/// The identity file format that is written for a cluster with a fixed number of shards.
const FIXED: u32 = 1;
const HEAD: &str =
    "# Who this node is in its cluster. Written by the server; never copy it elsewhere.\n";

/// The contents of the identity file, `cluster.toml`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdentityFile {
    /// A random number that identifies the directory.
    pub incarnation: Incarnation,
    pub phase: MembershipPhase,
}

/// The stage that a data directory has reached in becoming a cluster member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipPhase {
    /// The node is requesting admission to a cluster, or is about to.
    Joining,
    /// The node has started bootstrapping a new cluster but has not finished.
    Founding { cluster: ClusterId, shards: Sharding, factor: ReplicationFactor },
    /// The node is a member of a cluster.
    Member { cluster: ClusterId, node: NodeId, shards: Sharding, replicas: StoreReplicaStatus },
    /// The node was a member whose store became corrupt, and is rejoining as a new node.
    /// `IdentityFile::incarnation` belongs to the new node.
    Replacing {
        cluster: ClusterId,
        shards: Sharding,
        /// The id of the old node.
        former: NodeId,
        /// The incarnation of the old node.
        incarnation: Incarnation,
        /// What the old node's store contained. This is kept in case the replacement is abandoned
        /// and the old node has to continue running.
        replicas: StoreReplicaStatus,
    },
}

/// Whether the store holds replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StoreReplicaStatus {
    /// The store has never contained a replica.
    Nothing,
    /// The store contains replicas, or has in the past.
    Replicas,
    /// The store contains replicas, but the node must be replaced because some corrupt records
    /// cannot be traced to their keys.
    #[serde(rename = "damaged")]
    Corrupt,
}

/// The format number, which every version of the identity file contains.
#[derive(Deserialize)]
struct Numbered {
    format: u32,
}

/// The serialized form of the identity file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SerializedIdentity {
    format: u32,
    phase: String,
    incarnation: String,
    cluster: Option<String>,
    node: Option<u64>,
    shards: Option<u16>,
    /// Whether the cluster started with a single shard and grows by splitting, in which case
    /// `shards` is the maximum count.
    grows: Option<bool>,
    factor: Option<u8>,
    holds: Option<StoreReplicaStatus>,
    former_incarnation: Option<String>,
}

impl MembershipPhase {
    /// Returns the cluster's sharding scheme, or `None` if the node has not joined a cluster yet.
    pub fn sharding(&self) -> Option<Sharding> {
        match self {
            MembershipPhase::Joining => None,
            MembershipPhase::Founding { shards, .. }
            | MembershipPhase::Member { shards, .. }
            | MembershipPhase::Replacing { shards, .. } => Some(*shards),
        }
    }
}

impl IdentityFile {
    /// Reads the identity file, if there is one.
    ///
    /// # Errors
    /// Returns [`NodeError::IdentityFile`] if the file is unreadable or invalid.
    pub fn read(data_dir: &DataDir) -> Result<Option<IdentityFile>, NodeError> {
        let path = || data_dir.directory().join(FILE);
        let wrong = |detail: String| NodeError::IdentityFile { path: path(), detail };
        let Some(bytes) = data_dir.read(FILE)? else { return Ok(None) };
        let text = String::from_utf8(bytes).map_err(|error| wrong(error.to_string()))?;
        let Numbered { format } =
            toml::from_str(&text).map_err(|error| wrong(error.to_string()))?;
        if format > FORMAT {
            return Err(wrong(format!(
                "format {format} was written by a newer release: use that release"
            )));
        }
        let written: SerializedIdentity =
            toml::from_str(&text).map_err(|error| wrong(error.to_string()))?;
        written.identity_file().map(Some).ok_or_else(|| {
            wrong(
                "it contradicts itself: restore it, or move the directory away and join again"
                    .into(),
            )
        })
    }

    /// Replaces the identity file durably. On an error, the old one is still there.
    pub fn write(&self, data_dir: &DataDir) -> Result<(), NodeError> {
        let text = toml::to_string(&SerializedIdentity::of(self)).map_err(|error| {
            NodeError::IdentityFile {
                path: data_dir.directory().join(FILE),
                detail: error.to_string(),
            }
        })?;
        data_dir.replace(FILE, [HEAD, &text].concat().as_bytes())
    }

    /// Returns the identity of the cluster node that owns this data directory, or `None` if the
    /// node has not become a member yet. While the node is being replaced, this returns its old
    /// identity.
    pub(crate) fn identity(&self) -> Option<Identity> {
        match self.phase {
            MembershipPhase::Joining | MembershipPhase::Founding { .. } => None,
            MembershipPhase::Member { cluster, node, .. } => {
                Some(Identity { cluster, node, incarnation: self.incarnation })
            }
            MembershipPhase::Replacing { cluster, former, incarnation, .. } => {
                Some(Identity { cluster, node: former, incarnation })
            }
        }
    }

    /// Creates a new identity with a random incarnation.
    pub fn generate(data_dir: &DataDir, phase: MembershipPhase) -> IdentityFile {
        IdentityFile { incarnation: Incarnation(data_dir.random_nonzero()), phase }
    }
}

impl SerializedIdentity {
    fn of(identity_file: &IdentityFile) -> SerializedIdentity {
        let mut written = SerializedIdentity {
            format: FIXED,
            phase: "joining".to_owned(),
            incarnation: identity_file.incarnation.to_string(),
            cluster: None,
            node: None,
            shards: None,
            grows: None,
            factor: None,
            holds: None,
            former_incarnation: None,
        };
        match identity_file.phase {
            MembershipPhase::Joining => {}
            MembershipPhase::Founding { cluster, shards, factor } => {
                written.phase = "founding".to_owned();
                written.cluster = Some(cluster.to_string());
                written.set_sharding(shards);
                written.factor = Some(factor.get());
            }
            MembershipPhase::Member { cluster, node, shards, replicas } => {
                written.phase = "member".to_owned();
                written.cluster = Some(cluster.to_string());
                written.node = Some(node.0);
                written.set_sharding(shards);
                written.holds = Some(replicas);
            }
            MembershipPhase::Replacing { cluster, shards, former, incarnation, replicas } => {
                written.phase = "replacing".to_owned();
                written.cluster = Some(cluster.to_string());
                written.node = Some(former.0);
                written.set_sharding(shards);
                written.former_incarnation = Some(incarnation.to_string());
                written.holds = Some(replicas);
            }
        }
        written
    }

    fn set_sharding(&mut self, sharding: Sharding) {
        self.shards = Some(sharding.max_shards().get());
        if let Sharding::Growing(_) = sharding {
            self.format = FORMAT;
            self.grows = Some(true);
        }
    }

    fn sharding(&self) -> Option<Sharding> {
        let most = ShardCount::new(self.shards?).ok()?;
        Some(match self.grows {
            Some(true) => Sharding::Growing(most),
            _ => Sharding::Fixed(most),
        })
    }

    fn identity_file(&self) -> Option<IdentityFile> {
        let number = |text: &str| u64::from_str_radix(text, 16).ok();
        let cluster = || Some(ClusterId(number(self.cluster.as_deref()?)?));
        let node = || Some(NodeId(self.node.filter(|node| *node > 0)?));
        let phase = match self.phase.as_str() {
            "joining" => MembershipPhase::Joining,
            "founding" => MembershipPhase::Founding {
                cluster: cluster()?,
                shards: self.sharding()?,
                factor: ReplicationFactor::new(self.factor?).ok()?,
            },
            "member" => MembershipPhase::Member {
                cluster: cluster()?,
                node: node()?,
                shards: self.sharding()?,
                replicas: self.holds?,
            },
            "replacing" => MembershipPhase::Replacing {
                cluster: cluster()?,
                shards: self.sharding()?,
                former: node()?,
                incarnation: Incarnation(number(self.former_incarnation.as_deref()?)?),
                replicas: self.holds?,
            },
            _ => return None,
        };
        Some(IdentityFile { incarnation: Incarnation(number(&self.incarnation)?), phase })
    }
}

/// Checks that a standalone server is not being started on the directory of a cluster node.
///
/// # Errors
/// Returns [`NodeError::OfCluster`] if the directory belongs to a cluster node.
pub fn reject_cluster_directory(
    data_dir: &DataDir,
    store: &aryavarth::KvStore,
) -> Result<(), NodeError> {
    let is_node = IdentityFile::read(data_dir)?.is_some() || !store.replicated_shards().is_empty();
    match is_node {
        true => Err(NodeError::OfCluster { directory: data_dir.directory().to_owned() }),
        false => Ok(()),
    }
}

/// Returns whether the identity file marks the store as corrupt, which means that the node must be
/// replaced.
pub(crate) fn is_corrupt(identity_file: &IdentityFile) -> bool {
    matches!(
        identity_file.phase,
        MembershipPhase::Member { replicas: StoreReplicaStatus::Corrupt, .. }
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aryavarth::disk::sim::SimDisk;

    use super::*;

    fn data_dir() -> DataDir {
        let data_dir = DataDir::with_disk(Arc::new(SimDisk::new()), "/node");
        data_dir.disk().create_directory(data_dir.directory()).unwrap();
        data_dir
    }

    fn identity_files() -> [IdentityFile; 7] {
        let incarnation = Incarnation(0xfeed);
        let cluster = ClusterId(7);
        let shards = Sharding::DEFAULT;
        let fixed = Sharding::Fixed(ShardCount::new(16).unwrap());
        let member =
            |replicas| MembershipPhase::Member { cluster, node: NodeId(3), shards, replicas };
        [
            MembershipPhase::Joining,
            MembershipPhase::Founding { cluster, shards, factor: ReplicationFactor::Five },
            MembershipPhase::Founding { cluster, shards: fixed, factor: ReplicationFactor::Five },
            member(StoreReplicaStatus::Nothing),
            member(StoreReplicaStatus::Replicas),
            member(StoreReplicaStatus::Corrupt),
            MembershipPhase::Replacing {
                cluster,
                shards,
                former: NodeId(3),
                incarnation: Incarnation(0xfade),
                replicas: StoreReplicaStatus::Replicas,
            },
        ]
        .map(|phase| IdentityFile { incarnation, phase })
    }

    #[test]
    fn identity_files_are_read_back() {
        let data_dir = data_dir();
        assert_eq!(IdentityFile::read(&data_dir).unwrap(), None);
        for identity_file in identity_files() {
            identity_file.write(&data_dir).unwrap();
            assert_eq!(IdentityFile::read(&data_dir).unwrap(), Some(identity_file));
        }
    }

    #[test]
    fn malformed_identity_files_are_refused_with_the_cause() {
        let data_dir = data_dir();
        for (text, why) in [
            ("format = 3\nphase = \"joining\"\nfuture = 1", "newer release"),
            ("format = 1\nphase = \"member\"\nincarnation = \"1\"", "contradicts itself"),
            ("format = 1\nphase = \"retired\"\nincarnation = \"1\"", "contradicts itself"),
            (
                "format = 1\nphase = \"replacing\"\nincarnation = \"1\"\ncluster = \"7\"\nnode = 3\n\
                 shards = 16\nformer_incarnation = \"2\"",
                "move the directory away and join again",
            ),
            ("garbage", "expected"),
        ] {
            data_dir.replace(FILE, text.as_bytes()).unwrap();
            let error = IdentityFile::read(&data_dir).unwrap_err().to_string();
            assert!(error.contains(why) && error.contains(FILE), "{error}");
        }
    }
}
