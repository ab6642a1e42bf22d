//! Follower reads with bounded staleness, which do not depend on any other node's clock.
//!
//! At time `t`, the follower asks the leader for a read index, and then waits until it has applied
//! that entry:
//!
//! ```text
//!  follower:  ask at time t ─┐                      ┌─▶ apply up to i ─▶ up to date as of t
//!  leader:                   └─▶ confirm leadership ┘ index i covers all acknowledged writes
//! ```
//!
//! The staleness of any later read is therefore at most the time since `t`, as measured by the
//! follower's own clock.
//!
//! An incoming snapshot may lack keys that were written while it was being created, so the follower
//! asks the leader again after installing one.

use std::sync::Arc;

use aryavarth_base::clock;
use aryavarth_replication::{EntryIndex, Node, Timeout};
use aryavarth_topology::ShardId;

use crate::context::NodeContext;
use crate::error::NodeError;
use crate::knowledge::ClusterStateCache;
use crate::messages::{PeerRequest, PeerResponse};
use crate::peers::Peers;
use crate::planted;
use crate::timeouts::QUICK_REQUEST_TIMEOUT;

/// Timeout for a read index request, which takes one round trip to the leader and up to two round
/// trips between the leader and a quorum.
const READ_INDEX_TIMEOUT: Timeout = Timeout::from_secs(2);

/// Brings this node's follower replicas up to date so that they can serve reads.
pub(crate) struct FollowerReads {
    context: NodeContext,
    node: Arc<Node>,
    knowledge: Arc<ClusterStateCache>,
    peers: Arc<Peers>,
}

impl FollowerReads {
    pub(crate) fn new(
        context: &NodeContext,
        node: &Arc<Node>,
        knowledge: &Arc<ClusterStateCache>,
        peers: &Arc<Peers>,
    ) -> FollowerReads {
        FollowerReads {
            context: context.clone(),
            node: Arc::clone(node),
            knowledge: Arc::clone(knowledge),
            peers: Arc::clone(peers),
        }
    }

    /// Waits until the local replica of `shard` has applied every write that its leader has
    /// acknowledged so far.
    ///
    /// # Errors
    /// Fails if this node has no usable replica, the shard has no leader, or the wait times out.
    pub(crate) async fn catch_up(&self, shard: ShardId) -> Result<(), NodeError> {
        let group = self.node.group(shard)?;
        let leader = self.knowledge.leader_of(shard).ok_or(NodeError::NoLeader)?;
        if self.context.shards.get(shard).is_divergent() {
            return Err(NodeError::Later("the replica is being repaired".to_owned()));
        }
        let coming_in = || NodeError::Later("a snapshot is coming in".to_owned());
        let snapshots = group.snapshot_count().ok_or_else(coming_in)?;
        let asked = clock::monotonic_now();
        let index = match self
            .peers
            .send_request(leader, &PeerRequest::ReadIndex(shard.0), READ_INDEX_TIMEOUT)
            .await?
        {
            PeerResponse::Index(index) => EntryIndex(index),
            other => return Err(other.into_error()),
        };
        if !planted::follower_does_not_wait() {
            group.wait_applied(index, self.knowledge.timing().scale(QUICK_REQUEST_TIMEOUT)).await?;
        }
        if group.snapshot_count() != Some(snapshots) {
            return Err(coming_in());
        }
        self.context.shards.get(shard).record_caught_up(asked, snapshots);
        Ok(())
    }
}
