//! Answers the keyspace's questions about the cluster from the state of this node.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::Term;
use aryavarth_keyspace::{Cluster, RecordsLock};
use aryavarth_node::ClusterHandle;
use aryavarth_replication::Timeout;
use aryavarth_topology::{NodeId, ShardId, ShardMap};

/// How long to wait for a write to commit while its shard has no quorum.
const COMMIT_TIMEOUT: Timeout = Timeout::from_secs(2);

/// Implements the keyspace's [`Cluster`] trait for the node of this server.
pub(crate) struct NodeAdapter(pub Arc<ClusterHandle>);

impl Cluster for NodeAdapter {
    fn node_id(&self) -> Option<NodeId> {
        self.0.views.latest_view().myself
    }

    fn shard_map(&self) -> Option<ShardMap> {
        self.0.shards.slots().shard_map()
    }

    fn has_replica(&self, shard: ShardId) -> bool {
        self.0.shards.get(shard).group().is_some()
    }

    fn leased_term(&self, shard: ShardId) -> Option<Term> {
        self.0.shards.get(shard).lease().map(|lease| lease.term)
    }

    fn is_closed(&self, shard: ShardId) -> bool {
        self.0.shards.get(shard).are_writes_paused()
    }

    fn is_hindered(&self, shard: ShardId) -> bool {
        self.0.shards.get(shard).is_leader_but_not_serving()
    }

    fn is_short_of_space(&self, shard: ShardId) -> bool {
        let local = self.0.shards.get(shard);
        local.lease().is_some() && local.group().is_some_and(|group| !group.has_ample_space())
    }

    fn try_lock_records(&self, shard: ShardId) -> Option<RecordsLock> {
        self.0.shards.get(shard).lock_records()
    }

    fn commit_timeout(&self) -> Duration {
        self.0.timing.scale(COMMIT_TIMEOUT)
    }

    fn note_failed_read(&self, error: &aryavarth::Error) {
        self.0.report_failed_read(error);
    }
}
