//! Errors that prevent a node from starting, joining a cluster or continuing to run. Each message
//! tells the operator what to do.

use std::path::{Path, PathBuf};

use aryavarth_topology::{Mode, NodeId, ShardId, group_name};

#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The identity file or the version file cannot be read or written, or is invalid.
    #[error("{path}: {detail}")]
    IdentityFile { path: PathBuf, detail: String },
    /// A setting is missing or invalid.
    #[error("`{setting}`: {detail}")]
    Setting { setting: &'static str, detail: String },
    /// The store has lost the node's replicas, so the node must not continue under its old id.
    #[error(
        "node {node} had replicas, and the store in {directory} has none: its log was lost. Remove the node from \
         its cluster (`aryavarth cluster remove {node} --lost`), and let it join again with a new directory"
    )]
    LostStore { node: NodeId, directory: PathBuf },
    /// The disk was rolled back and the node has lost writes that it acknowledged, so it must not
    /// continue under its old id.
    #[error(
        "the disk of node {node} was rolled back: its log ends at {end}, but other nodes know that it was synced \
         up to {synced}. Writes that the node acknowledged are missing. With `on-damage = \"replace\"` its next \
         start makes it a new node, which the others fill; or move the directory away and let it join again. If \
         all nodes were restored from snapshots, stop them and run `aryavarth cluster fork` on their directories"
    )]
    RolledBack {
        node: NodeId,
        /// The last sequence number in the log.
        end: u64,
        /// The last sequence number that other nodes know to have been synced.
        synced: u64,
    },
    /// Another process is running as the same node, so one of the two directories is a copy.
    #[error(
        "node {node} runs at {running_at} already, in another process: {directory} was copied from it. To make a \
         separate cluster of copies, run `aryavarth cluster fork {directory}`, naming all copies in one command. To \
         add a node, let it join with an empty directory"
    )]
    Copied { node: NodeId, running_at: String, directory: PathBuf },
    /// The leader of a shard lacks entries that are committed on this node.
    #[error(
        "node {node} has writes that its cluster has lost: entry {index} of {} is committed here, and \
         the leader lacks it. The disk of another node was probably restored to an older state. To see \
         these writes, run `aryavarth --dir {directory} export FILE.jsonl`; then move the directory away, remove \
         the node (`aryavarth cluster remove {node} --lost`), and let it join again with an empty directory",
        group_name(*.shard)
    )]
    Contradicted { node: NodeId, shard: ShardId, index: u64, directory: PathBuf },
    /// The directory belongs to a node of a cluster.
    #[error(
        "{directory} belongs to a node of a cluster: start it with `serve --cluster` or `--replicated`, or talk to the node \
         that runs (--addr). If it is a backup, bring its keys elsewhere with `aryavarth export` and `import`"
    )]
    OfCluster { directory: PathBuf },
    /// The directory's current state does not allow it to bootstrap or join a cluster.
    #[error("{directory}: {detail}")]
    NotNow { directory: PathBuf, detail: &'static str },
    /// A cluster member rejected the request. The message explains why and what to do.
    #[error("{0}")]
    Refused(String),
    /// The operation is temporarily impossible and should be retried.
    #[error("{0}; try again")]
    Later(String),
    /// The cluster topology does not allow the operation.
    #[error(transparent)]
    Topology(#[from] aryavarth_topology::Error),
    /// The reserved key that stores the topology has been overwritten. The node can still be
    /// started, and then uses the last valid topology.
    #[error(
        "the reserved key \\0aryavarth\\0topology was overwritten: {0}. The last valid topology is used, and is \
         stored again with the next change of the cluster"
    )]
    OverwrittenTopology(aryavarth_topology::Error),
    #[error(transparent)]
    Replication(#[from] aryavarth_replication::Error),
    /// The disk has failed, and its contents are uncertain until the node restarts.
    #[error(
        "the disk failed, and the node stopped so that others take over: {0}. Start it again; if the disk \
         fails once more, replace it"
    )]
    DiskFailed(aryavarth::Error),
    #[error(transparent)]
    Store(#[from] aryavarth::Error),
    /// The leader of the meta group cannot be reached. Try again.
    #[error(
        "the cluster has no leader: less than a majority of the {} can be reached",
        Mode::for_current_process().select_by_mode("meta group", "nodes")
    )]
    NoLeader,
    /// The node has not joined a cluster yet.
    #[error("this node belongs to no cluster yet: let it join one")]
    NoCluster,
    /// The node was configured with a list of all nodes, but none of them has admitted it to a
    /// cluster yet.
    #[error(
        "this node belongs to no cluster yet: it waits for the nodes of `join`. For a new cluster, run \
         `aryavarth cluster init` once. If a cluster exists, ask one of its members for `cluster status`"
    )]
    AwaitsInit,
    /// A call to the operating system failed.
    #[error("cannot {operation}: {detail}")]
    System { operation: &'static str, detail: String },
}

impl NodeError {
    /// Returns the error for a node that was started in a different mode from its cluster.
    pub(crate) fn mode_mismatch(cluster_mode: Mode) -> NodeError {
        let why = match cluster_mode {
            Mode::Sharded => {
                "the cluster is sharded: start this node with --cluster, not --replicated"
            }
            Mode::Replicated => {
                "the cluster is a replicated server: start this node with --replicated"
            }
        };
        NodeError::Refused(why.to_owned())
    }

    /// Returns the error to report when a corrupt store must be replaced but the settings do not
    /// allow replacing it.
    pub(crate) fn replacement_required(directory: &Path) -> NodeError {
        NodeError::NotNow {
            directory: directory.to_owned(),
            detail: "the store is corrupt and waits to be replaced: start the node with `on-damage` set to \
                     `replace`",
        }
    }

    /// Returns whether the stored topology is corrupt or has been overwritten, so that another copy
    /// is needed.
    pub(crate) fn is_topology_lost(&self) -> bool {
        match self {
            NodeError::Store(error) => error.is_corruption() || error.is_unreadable(),
            NodeError::OverwrittenTopology(_) => true,
            _ => false,
        }
    }

    /// Returns whether startup was rejected by the cluster or because of the state of the data
    /// directory. In that case, the operator must start the node differently.
    pub fn is_startup_rejection(&self) -> bool {
        use aryavarth_replication::Error;
        use aryavarth_topology::Error::{ReleaseTooNew, ReleaseTooOld};
        matches!(
            self,
            NodeError::Refused(_)
                | NodeError::LostStore { .. }
                | NodeError::RolledBack { .. }
                | NodeError::Copied { .. }
                | NodeError::Contradicted { .. }
                | NodeError::OfCluster { .. }
                | NodeError::NotNow { .. }
                | NodeError::Topology(ReleaseTooOld { .. } | ReleaseTooNew { .. })
                | NodeError::Replication(Error::Refused(_))
        )
    }
}
