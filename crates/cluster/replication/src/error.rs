//! The error of this crate. Each variant shows the caller what to do next.

use crate::entry_log::ShardId;
use crate::security::identity::{NodeId, Refusal};
use aryavarth_topology::group_name;

pub type Result<T> = std::result::Result<T, Error>;

/// The probable leader of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    pub node: NodeId,
    /// `None` if this node does not know it.
    pub address: Option<String>,
}

/// Why a request to a group or node failed.
///
/// A proposal that returned an error was not written and never will be, unless
/// [`is_outcome_unknown`](Error::is_outcome_unknown).
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Nothing was proposed. Ask the leader, or wait for an election.
    #[error("this node is not the leader")]
    NotLeader { leader: Option<Leader> },
    /// Nothing was proposed: this node leads, but its lease has expired. Wait, or ask another node.
    #[error("the leader has lost contact with a majority of its voters")]
    QuorumLost,
    /// The entry may or may not be committed. Read before writing it again.
    #[error("outcome unknown: {cause}")]
    Unknown { cause: &'static str },
    /// Nothing was proposed. Read the keys again.
    #[error("a watched key was written")]
    Written,
    /// Retry the read.
    #[error("timeout: no majority confirmed that this node leads")]
    Timeout,
    /// The old leader campaigns again.
    #[error("leadership transfer to node {node} timed out")]
    TransferTimedOut { node: NodeId },
    /// The store failed, so the group has stopped on this node. Repair the disk and restart the node.
    #[error("the replica on this node has stopped: {cause}")]
    Fenced { cause: String },
    /// The group has stopped on this node. Reopen it once the disk has space.
    #[error("the replica on this node has stopped: disk full")]
    StoppedByFullDisk,
    /// The group was stopped, or the node is shutting down.
    #[error("the replica on this node was stopped")]
    Stopped,
    #[error("this node has no replica of {}", group_name(*.shard))]
    NoSuchShard { shard: ShardId },
    #[error("this node already has a replica of {}", group_name(*.shard))]
    ShardExists { shard: ShardId },
    /// The group's members cannot be changed like this, or not now. Read them again before retrying.
    #[error("membership change rejected: {cause}")]
    Change { cause: String },
    /// A peer does not accept this node as a member of its cluster.
    #[error("refused by the peer: {0}")]
    Refused(#[from] Refusal),
    /// Nothing was sent. Retry.
    #[error("{address} unreachable: {cause}")]
    Unreachable { address: String, cause: String },
    /// The peer may have received and executed the request. Check before repeating it.
    #[error("no answer from {address}: {cause}")]
    Unanswered { address: String, cause: String },
    #[error("cannot listen on {address}: {cause}")]
    Listen { address: String, cause: String },
    #[error("invalid timing: {0}")]
    Timing(String),
    #[error(transparent)]
    Store(#[from] aryavarth::Error),
}

impl Error {
    /// Whether the request may have been executed.
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            Error::Unknown { .. } => true,
            Error::Store(error) => error.is_outcome_unknown(),
            _ => false,
        }
    }
}
