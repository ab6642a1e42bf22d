//! Detects new replicas that are making no progress, for example because the leader cannot connect
//! to their node.
//!
//! ```text
//!  the leader's reports show no progress for 30 s ─▶ the replica move is cancelled
//!      ─▶ the destination node is assigned no new replicas for a minute
//! ```
//!
//! Without this, the move would remain pending forever. Because a shard can only have one move at a
//! time, replicas lost in the meantime could not be replaced.

use std::collections::BTreeMap;
use std::time::Duration;

use aryavarth_replication::Timing;
use aryavarth_topology::{NodeId, NodeSet, ShardId, Topology, group_name};
use tokio::time::Instant;

use crate::messages::LeaderReport;
use crate::timeouts::{FAILURE_TIMEOUT, MAJORITY_TIMEOUT};

/// How long a new replica may make no progress before its move is cancelled.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The longer stall timeout that applies while the node still responds to the leader, because it
/// may be syncing a large snapshot.
const BUSY_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a node is excluded from receiving new replicas after a copy to that node has stalled.
const PENALTY: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct StalledReplicaTracker {
    /// The progress of each new replica, and the time at which it last changed.
    watched: BTreeMap<(ShardId, NodeId), (CopyState, Instant)>,
    /// For each node, the shard whose new replica stalled and the time at which this was detected.
    found: BTreeMap<NodeId, (ShardId, Instant)>,
}

/// The state of a new replica that is catching up. A change in any field counts as progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct CopyState {
    is_learner: bool,
    /// The index of the last entry that the new replica has stored.
    matched: u64,
    snapshot_bytes: Option<u64>,
}

impl StalledReplicaTracker {
    /// Checks every new replica for progress since the previous call.
    pub fn check_progress(
        &mut self,
        topology: &Topology,
        led: &BTreeMap<ShardId, (NodeId, &LeaderReport)>,
        timing: Timing,
        now: Instant,
    ) {
        let before = std::mem::take(&mut self.watched);
        for (shard, group) in topology.groups() {
            let added = group.running.iter().flat_map(|step| &step.add);
            // Skip leaderless shards, in which no replica can make progress.
            let Some((_, led)) = led.get(&shard) else { continue };
            for &node in added {
                if led.voters.contains(&node.0) || led.caught_up.contains(&node.0) {
                    self.found.remove(&node);
                    continue;
                }
                let state = CopyState {
                    is_learner: led.learners.contains(&node.0),
                    matched: led.last.unwrap_or(0).saturating_sub(lag(led, node)),
                    snapshot_bytes: led.snapshots.get(&node.0).copied(),
                };
                let known = before.get(&(shard, node)).filter(|(old, _)| *old == state);
                let since = known.map_or(now, |(_, since)| *since);
                self.watched.insert((shard, node), (state, since));
                let is_answering = led.silence_ms.get(&node.0).is_some_and(|silence| {
                    Duration::from_millis(*silence) < timing.scale(FAILURE_TIMEOUT)
                });
                // The timeout for a silent node grows by one second per MiB of snapshot already
                // sent, because that data would have to be copied again if the move were cancelled.
                let worth = Duration::from_secs(state.snapshot_bytes.unwrap_or(0) >> 20);
                let silent = worth.clamp(STALL_TIMEOUT, BUSY_TIMEOUT);
                let timeout = if is_answering { BUSY_TIMEOUT } else { silent };
                let timeout = timeout.max(timing.scale(MAJORITY_TIMEOUT));
                if now.duration_since(since) >= timeout && !self.is_excluded(node, now) {
                    tracing::warn!(
                        "node {node} made no progress with a new copy of {} for {timeout:?}: the \
                         move is cancelled, and the node will not be assigned new replicas for \
                         {PENALTY:?}",
                        group_name(shard)
                    );
                    self.found.insert(node, (shard, now));
                }
            }
        }
        // Keep reporting a stalled replica until a second attempt to create it has had time to
        // fail.
        self.found.retain(|_, (_, at)| now.duration_since(*at) < PENALTY + 2 * STALL_TIMEOUT);
    }

    fn is_excluded(&self, node: NodeId, now: Instant) -> bool {
        self.found.get(&node).is_some_and(|(_, at)| now.duration_since(*at) < PENALTY)
    }

    /// Returns the nodes that must not be assigned new replicas at this time.
    pub fn excluded_nodes(&self, now: Instant) -> NodeSet {
        self.found.keys().copied().filter(|node| self.is_excluded(*node, now)).collect()
    }

    /// Returns the nodes that stalled during their most recent attempt to receive a replica, each
    /// with the shard of that replica.
    pub fn stalled_nodes(&self) -> BTreeMap<NodeId, ShardId> {
        self.found.iter().map(|(node, (shard, _))| (*node, *shard)).collect()
    }
}

fn lag(led: &LeaderReport, node: NodeId) -> u64 {
    led.lag.get(&node.0).copied().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use aryavarth_topology::{
        ClusterId, Incarnation, NewNode, NodeState, ReplicaMove, ReplicationFactor, ShardCount,
        TopologyChange,
    };

    use super::*;

    const SHARD: ShardId = ShardId(1);
    const NEW: NodeId = NodeId(2);

    fn newcomer(id: u64) -> NewNode {
        let address = |port: u64| format!("10.0.0.{id}:{port}").parse().unwrap();
        let client = address(6379);
        let peer = address(16379);
        NewNode { id: NodeId(id), incarnation: Incarnation(id), client, peer, zone: None }
    }

    /// Returns a topology in which a new node is receiving its first replica.
    fn moving() -> Topology {
        let shards = ShardCount::new(1).unwrap();
        let factor = ReplicationFactor::Three;
        let mut topology = Topology::bootstrap(ClusterId(7), shards, factor, newcomer(1));
        let step = ReplicaMove { add: NodeSet::from([NEW]), remove: NodeSet::from([NodeId(1)]) };
        for change in [
            TopologyChange::AddNode(newcomer(2)),
            TopologyChange::SetNodeState { node: NEW, state: NodeState::Active },
            TopologyChange::BeginMove { shard: SHARD, step },
        ] {
            topology.apply(&change).unwrap();
        }
        topology
    }

    #[test]
    fn a_copy_without_progress_excludes_its_node_for_a_while() {
        let topology = moving();
        let begun = Instant::now();
        let mut copies = StalledReplicaTracker::default();
        let mut look = |seconds: u64, report: &LeaderReport| {
            let now = begun + Duration::from_secs(seconds);
            copies.check_progress(
                &topology,
                &BTreeMap::from([(SHARD, (NodeId(1), report))]),
                Timing::default(),
                now,
            );
            (
                copies.excluded_nodes(now).contains(&NEW),
                copies.stalled_nodes().get(&NEW) == Some(&SHARD),
            )
        };
        let silent = LeaderReport { last: Some(9), ..LeaderReport::default() };
        let sending = LeaderReport { snapshots: BTreeMap::from([(2, 1 << 20)]), ..silent.clone() };
        assert_eq!(look(0, &silent), (false, false));
        assert_eq!(look(29, &silent), (false, false));
        assert_eq!(look(31, &sending), (false, false), "it has made progress");
        assert_eq!(look(60, &sending), (false, false));
        assert_eq!(look(61, &sending), (true, true));
        assert_eq!(look(100, &silent), (true, true));
        // Once its penalty period has ended, the node may try to copy the shard again, but the
        // stall is still reported.
        assert_eq!(look(122, &silent), (false, true));
        assert_eq!(look(131, &silent), (true, true));
        let done = LeaderReport { caught_up: [2].into(), ..silent.clone() };
        assert_eq!(look(132, &done), (false, false));
        // A node that responds may just be busy, so it gets the longer timeout.
        let busy = LeaderReport { silence_ms: BTreeMap::from([(2, 10)]), ..silent };
        assert_eq!((look(200, &busy), look(499, &busy)), ((false, false), (false, false)));
        assert_eq!(look(500, &busy), (true, true));
    }
}
