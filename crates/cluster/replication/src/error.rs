//! The error type for replication. Each variant tells the caller what to do next.

use crate::entry_log::ShardId;
use crate::security::identity::{NodeId, PeerRejection};
use aryavarth_topology::group_name;

pub type Result<T> = std::result::Result<T, Error>;

/// The node that is believed to be the leader of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    pub node: NodeId,
    /// The leader's address, or `None` if this node does not know it.
    pub address: Option<String>,
}

/// The reason why a request to a group or node failed.
///
/// If a proposal returns an error, it has not been written and never will be, unless
/// [`is_outcome_unknown`](Error::is_outcome_unknown) returns true.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Nothing was proposed because this node is not the leader. Retry on the leader, or wait for
    /// an election.
    #[error("this node is not the leader")]
    NotLeader { leader: Option<LeaderHint> },
    /// Nothing was proposed because this leader's lease has expired. Retry later or on another
    /// node.
    #[error("the leader has lost contact with a majority of its voters")]
    QuorumLost,
    /// The entry may or may not have been committed. Read the affected keys before retrying the
    /// write.
    #[error("outcome unknown: {cause}")]
    Unknown { cause: &'static str },
    /// Nothing was proposed because a watched key was modified. Read the keys again before
    /// retrying.
    #[error("a watched key was written")]
    Written,
    /// A majority did not confirm this node's leadership in time. The read can be retried.
    #[error("timeout: no majority confirmed that this node leads")]
    Timeout,
    /// The target did not take over leadership in time, so the old leader starts a new election.
    #[error("leadership transfer to node {node} timed out")]
    TransferTimedOut { node: NodeId },
    /// The store failed, so the group has stopped on this node. Repair the disk and restart the
    /// node.
    #[error("the replica on this node has stopped: {cause}")]
    Fenced { cause: String },
    /// The group has stopped on this node because the disk is full. Reopen it once space is
    /// available.
    #[error("the replica on this node has stopped: disk full")]
    StoppedByFullDisk,
    /// The group was stopped, or the node is shutting down.
    #[error("the replica on this node was stopped")]
    Stopped,
    #[error("this node has no replica of {}", group_name(*.shard))]
    NoSuchShard { shard: ShardId },
    #[error("this node already has a replica of {}", group_name(*.shard))]
    ShardExists { shard: ShardId },
    /// The membership change is invalid, or is not allowed at this time. Read the current members
    /// before retrying.
    #[error("membership change rejected: {cause}")]
    Change { cause: String },
    /// A peer does not accept this node as a member of its cluster.
    #[error("refused by the peer: {0}")]
    Refused(#[from] PeerRejection),
    /// The peer could not be reached. Nothing was sent, so the request is safe to retry.
    #[error("{address} unreachable: {cause}")]
    Unreachable { address: String, cause: String },
    /// The peer did not respond, but may have executed the request. Check the outcome before
    /// retrying.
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
    /// Returns whether the request may have taken effect despite the error.
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            Error::Unknown { .. } => true,
            Error::Store(error) => error.is_outcome_unknown(),
            _ => false,
        }
    }
}
