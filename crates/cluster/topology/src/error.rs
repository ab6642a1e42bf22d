//! Errors for rejected topology changes and malformed input. Each variant tells the caller what to
//! do next.

use crate::mode::{Mode, group_name};
use crate::node::{Address, NodeId, NodeState};
use crate::shards::{META_GROUP, ShardId};
use crate::version::ClusterVersion;

pub type Result<T> = std::result::Result<T, Error>;

/// The reason why a change was rejected or input could not be decoded. A rejected change has no
/// effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("invalid number of shards {count}: must be between 1 and 1024")]
    ShardCount { count: u16 },
    #[error("invalid replication factor {factor}: must be 1, 3 or 5")]
    ReplicationFactor { factor: u8 },
    #[error("{text:?} is not an address; write host:port, or [host]:port for IPv6")]
    Address { text: String },
    /// A zone, or the name or value of a setting, is malformed.
    #[error("{what} {text:?}: {rule}")]
    Text { what: &'static str, text: String, rule: &'static str },
    #[error("there are {count} settings already; remove one first")]
    TooManySettings { count: usize },
    #[error("the cluster has no node {node}; list its nodes with `aryavarth cluster status`")]
    UnknownNode { node: NodeId },
    #[error("node {node} was removed from the cluster; let it join again with a new directory")]
    NodeRemoved { node: NodeId },
    /// The node id is registered to a different data directory. Either the disk was wiped or
    /// replaced, or two nodes share an id.
    #[error(
        "node {node} has joined with another directory than this; let this one join as a new \
         node, and remove node {node} if its directory is lost"
    )]
    WrongIncarnation { node: NodeId },
    #[error(
        "{address} is the address of node {node}: choose another, or, if that node is gone for good, remove it \
         first (`aryavarth cluster remove {node} --lost`)"
    )]
    AddressTaken { address: Address, node: NodeId },
    #[error("the cluster has {count} nodes, the most it may have")]
    TooManyNodes { count: usize },
    #[error("node {node} is {from}, which can't become {to}")]
    ForbiddenState { node: NodeId, from: NodeState, to: NodeState },
    #[error("node {node} is {state}; drain it before it is removed")]
    NotLeaving { node: NodeId, state: NodeState },
    /// Draining the node would leave a Raft group with fewer replicas.
    #[error(
        "without node {node} {} would have {left} {} instead of {now}: add a node first, or say \
         FORCE (--force); if the node is dead, remove it as LOST (--lost)",
        losing(*.shard), copies(*.left)
    )]
    GivesUpCopies { node: NodeId, shard: ShardId, now: usize, left: usize },
    /// The node still has replicas, or is about to get one.
    #[error("node {node} has a replica of {}; wait until it has moved", group_name(*.shard))]
    NodeInUse { node: NodeId, shard: ShardId },
    #[error("there is no shard {shard}")]
    UnknownShard { shard: ShardId },
    /// The shard to be split does not own the new shard's slots, possibly because the topology has
    /// changed.
    #[error("shard {shard} cannot be split at shard {into}: it does not own those slots")]
    ImpossibleSplit { shard: ShardId, into: ShardId },
    /// Another replica move is already in progress for this shard.
    #[error("another move of {} is running; wait, or abort that move", group_name(*.shard))]
    MoveRunning { shard: ShardId },
    /// The replica move to be finished or aborted is not in progress.
    #[error("this move of {} is not running", group_name(*.shard))]
    NoSuchMove { shard: ShardId },
    #[error("this move of {} is not possible: {reason}", group_name(*.shard))]
    ImpossibleMove { shard: ShardId, reason: &'static str },
    #[error("node {node} has no vote in {}, so it can't lead it", group_name(*.shard))]
    NotAVoter { shard: ShardId, node: NodeId },
    #[error(
        "this release is too old: it has cluster version {release}, and version {cluster} is required. Run the \
         newer release"
    )]
    ReleaseTooOld { release: ClusterVersion, cluster: ClusterVersion },
    #[error(
        "this release is too new: it has cluster version {release}, and the cluster has {cluster}. First \
         upgrade all nodes to a release with version {}, and run `aryavarth cluster finalize`",
        cluster.next()
    )]
    ReleaseTooNew { release: ClusterVersion, cluster: ClusterVersion },
    /// A topology breaks an invariant. This is a bug.
    #[error("invalid topology: {rule}")]
    Invalid { rule: String },
    #[error("{what} has version {found}, written by a newer release; use that release")]
    NewerVersion { what: &'static str, found: u8 },
    /// The encoded data is malformed and should be fetched from another node.
    #[error("{what} can't be read at byte {offset}: {detail}")]
    Malformed { what: &'static str, offset: usize, detail: &'static str },
}

/// Returns the phrase that an error message uses for the group that would lose replicas. For a data
/// shard, this is "each shard", because all data shards lose the same number of replicas.
fn losing(shard: ShardId) -> &'static str {
    let sharded = if shard == META_GROUP { "the meta group" } else { "each shard" };
    Mode::for_current_process().select_by_mode(sharded, "the server")
}

fn copies(count: usize) -> &'static str {
    if count == 1 { "copy" } else { "copies" }
}
