//! Builds this node's status reports for the groups that it leads.

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth::KvStore;
use aryavarth_replication::{Error, Group, MemberRole, Node, SnapshotProgress, Timing, split};
use aryavarth_topology::{NodeId, ShardId, Usages};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::base::BaseComponents;
use crate::context::NodeContext;
use crate::error::NodeError;
use crate::knowledge::ClusterStateCache;
use crate::leadership::fitness::{MAX_LAG, MAX_SILENCE};
use crate::leadership::transfer::LeadershipTransfers;
use crate::messages::LeaderReport;
use crate::timeouts::FAILURE_TIMEOUT;

pub(crate) struct LeaderReports {
    context: NodeContext,
    node: Arc<Node>,
    knowledge: Arc<ClusterStateCache>,
    usages: Arc<Mutex<Usages>>,
    transfers: Arc<LeadershipTransfers>,
}

impl LeaderReports {
    pub(crate) fn new(
        base: &BaseComponents,
        transfers: &Arc<LeadershipTransfers>,
    ) -> LeaderReports {
        LeaderReports {
            context: base.context.clone(),
            node: Arc::clone(&base.node),
            knowledge: Arc::clone(&base.knowledge),
            usages: Arc::clone(&base.usages),
            transfers: Arc::clone(transfers),
        }
    }

    /// Returns the report for `group`, or `None` if this node is not its leader.
    pub(crate) fn report_for_group(&self, group: &Group) -> Option<LeaderReport> {
        let mut led = led(group, &self.context.store, self.knowledge.timing())?;
        led.usage = self.usages.lock().get(&group.shard()).copied();
        led.avoided = self.nodes_in_backoff().into_iter().map(|node| node.0).collect();
        Some(led)
    }

    /// Returns the report for `shard`, or an error if this node is not its leader.
    pub(crate) fn for_shard(&self, shard: ShardId) -> Result<LeaderReport, NodeError> {
        let group = self.node.group(shard)?;
        self.report_for_group(&group).ok_or(Error::NotLeader { leader: None }.into())
    }

    /// Returns the nodes to which this node will not currently transfer leadership.
    pub(crate) fn nodes_in_backoff(&self) -> BTreeSet<NodeId> {
        self.transfers.fitness.failed_transfers.nodes_in_backoff(Instant::now())
    }
}

fn led(group: &Group, store: &KvStore, timing: Timing) -> Option<LeaderReport> {
    group.lease()?;
    let status = group.status();
    let mut led = LeaderReport {
        shard: group.shard().0,
        term: status.leadership.term.0,
        changing: status.changing,
        config: status.config.map(|id| id.index.0),
        last: status.last.map(|last| last.0),
        committed: status.committed.map(|id| id.index.0),
        applied: status.applied.map(|id| id.index.0),
        held: status.retained_entries(),
        // If the splits cannot be read now, the next heartbeat will report them.
        split_off: split::child_shards(store, group.shard())
            .map(|shards| shards.iter().map(|shard| shard.0).collect())
            .unwrap_or_default(),
        ..LeaderReport::default()
    };
    for member in &status.members {
        let node = member.node.0;
        match member.role {
            MemberRole::Voter => led.voters.insert(node),
            MemberRole::Learner => led.learners.insert(node),
        };
        if member.node == group.node() {
            led.caught_up.insert(node);
            continue;
        }
        let behind = status.member_lag(member);
        led.lag.insert(node, behind);
        led.behind_ms.extend(member.behind.map(|delay| (node, delay.as_millis() as u64)));
        if let Some(silent) = member.silent_for {
            let is_notable = silent > timing.scale(MAX_SILENCE);
            led.silence_ms.insert(node, if is_notable { silent.as_millis() as u64 } else { 0 });
        }
        // Check that the replica itself responds. A node with a full disk still responds to cluster
        // heartbeats even though its replicas are stopped.
        let answers =
            member.silent_for.is_some_and(|silent| silent < timing.scale(FAILURE_TIMEOUT));
        if member.is_deferring {
            led.deferring.insert(node);
        } else if member.matched.is_some() && behind <= MAX_LAG && answers {
            led.caught_up.insert(node);
        }
        if let Some(SnapshotProgress { bytes, .. }) = member.snapshot {
            led.snapshots.insert(node, bytes);
        }
    }
    Some(led)
}
