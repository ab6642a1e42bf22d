//! Reads from a follower, with a known maximum age that depends on no other clock.
//!
//! ```text
//!  here:    t ─ ask the leader ─▶ entry i ─▶ applied here ─▶ as fresh as at t
//!  leader:          a majority confirms that it leads; everything acknowledged is in i or before
//! ```
//!
//! So a later read here is at most as old as the time since `t`, by the clock of this node.
//!
//! A snapshot that arrives lacks keys that were written while it was made. After it, the leader is
//! asked again.

use std::sync::Arc;

use aryavarth_base::clock;
use aryavarth_replication::{EntryIndex, Node, Timeout};
use aryavarth_topology::ShardId;

use crate::context::NodeContext;
use crate::error::NodeError;
use crate::knowledge::Knowledge;
use crate::messages::{PeerRequest, PeerResponse};
use crate::peers::Peers;
use crate::planted;
use crate::timeouts::PROMPT_TIMEOUT;

/// The request takes one round trip to the leader, and up to two from there to a majority.
const READ_INDEX_TIMEOUT: Timeout = Timeout::from_secs(2);

/// Prepares the replicas of this node for reads.
pub(crate) struct FollowerReads {
    context: NodeContext,
    node: Arc<Node>,
    knowledge: Arc<Knowledge>,
    peers: Arc<Peers>,
}

impl FollowerReads {
    pub(crate) fn new(
        context: &NodeContext,
        node: &Arc<Node>,
        knowledge: &Arc<Knowledge>,
        peers: &Arc<Peers>,
    ) -> FollowerReads {
        FollowerReads {
            context: context.clone(),
            node: Arc::clone(node),
            knowledge: Arc::clone(knowledge),
            peers: Arc::clone(peers),
        }
    }

    /// Brings the replica of a shard up to what its leader has acknowledged by now.
    ///
    /// # Errors
    /// If there is no replica here or no leader, or if it takes too long.
    pub(crate) async fn catch_up(&self, shard: ShardId) -> Result<(), NodeError> {
        let group = self.node.group(shard)?;
        let leader = self.knowledge.leader_of(shard).ok_or(NodeError::NoLeader)?;
        if self.context.shards.of(shard).is_odd() {
            return Err(NodeError::Later("the replica is being repaired".to_owned()));
        }
        let coming_in = || NodeError::Later("a snapshot is coming in".to_owned());
        let snapshots = group.snapshots().ok_or_else(coming_in)?;
        let asked = clock::monotonic();
        let index = match self
            .peers
            .ask(leader, &PeerRequest::ReadIndex(shard.0), READ_INDEX_TIMEOUT)
            .await?
        {
            PeerResponse::Index(index) => EntryIndex(index),
            other => return Err(other.refusal()),
        };
        if !planted::follower_does_not_wait() {
            group.wait_applied(index, self.knowledge.timing().of(PROMPT_TIMEOUT)).await?;
        }
        if group.snapshots() != Some(snapshots) {
            return Err(coming_in());
        }
        self.context.shards.of(shard).note_fresh(asked, snapshots);
        Ok(())
    }
}
