//! Checks that a healthy replica is never dropped while its shard is under-replicated, unless an
//! operator forces it. The check runs on every change of voters and every deletion of a replica.
//!
//! The checker knows immediately when a process stops, but the nodes only find out later. A replica
//! therefore counts as missing only after [`GRACE`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::WriteEffect;
use aryavarth_node::reserved::TOPOLOGY;
use aryavarth_replication::entry_log::{NewEntry, Payload};
use aryavarth_replication::simulation::read_voters;
use aryavarth_replication::{EntryId, NodeId, ShardId};
use aryavarth_topology::{META_GROUP, NodeSet, NodeState, Sharding, Topology};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::trace::Trace;

/// How long the cluster may take to react to a failure: the failure detector's timeout, plus the
/// delays of one heartbeat and one placement order.
pub const GRACE: Duration = Duration::from_secs(8);
/// A replica counts as healthy if it appends an entry no more than this long after its leader did.
const PROMPTLY: Duration = Duration::from_millis(100);

/// Verifies that the cluster never drops a replica that it still needs. Clones share the same
/// state.
#[derive(Clone, Debug)]
pub struct ReplicaCountChecker {
    state: Arc<Mutex<State>>,
    trace: Trace,
}

#[derive(Debug, Default)]
struct State {
    /// The newest topology that has been appended to any node's log.
    topology: Option<Topology>,
    /// When the replication factor or the set of forced drains last changed. Nodes may act on the
    /// old values for a while.
    rules_changed: Option<Instant>,
    /// The time at which each currently stopped node went down.
    down: BTreeMap<NodeId, Instant>,
    /// The time at which each change of voters was appended by its leader.
    changes: BTreeMap<(ShardId, EntryId), Instant>,
}

impl State {
    /// Returns the topology to check against. Returns `None` if the replication factor or the set
    /// of forced drains changed recently, or if an operator has forced one of the `leaving` nodes
    /// to drain.
    fn in_force(&self, leaving: &NodeSet) -> Option<&Topology> {
        let is_known = self.rules_changed.is_none_or(|at| at.elapsed() > GRACE);
        self.topology
            .as_ref()
            .filter(|it| is_known && it.force_draining_nodes().is_disjoint(leaving))
    }

    fn copies(&self, nodes: &NodeSet) -> usize {
        nodes.iter().filter(|it| self.down.get(it).is_none_or(|at| at.elapsed() < GRACE)).count()
    }

    fn record_topology(&mut self, new: Topology) {
        let rules = |it: &Topology| (it.replication_factor(), it.force_draining_nodes());
        match &self.topology {
            Some(old) if old.epoch() > new.epoch() => return,
            Some(old) if rules(old) != rules(&new) => self.rules_changed = Some(Instant::now()),
            _ => {}
        }
        self.topology = Some(new);
    }
}

impl ReplicaCountChecker {
    pub fn new(trace: Trace) -> ReplicaCountChecker {
        ReplicaCountChecker { state: Arc::default(), trace }
    }

    pub fn on_node_started(&self, node: NodeId) {
        self.state.lock().down.remove(&node);
    }

    pub fn on_node_crashed(&self, node: NodeId) {
        self.state.lock().down.entry(node).or_insert_with(Instant::now);
    }

    pub fn on_entry_appended(&self, node: NodeId, shard: ShardId, entry: &NewEntry<'_>) {
        match entry.payload {
            Payload::Effects(batch) if shard == META_GROUP => {
                for operation in batch.operations().filter(|it| it.key == TOPOLOGY) {
                    if let WriteEffect::Set { value, .. } = operation.effect
                        && let Ok(topology) = Topology::decode(value)
                    {
                        self.state.lock().record_topology(topology);
                    }
                }
            }
            Payload::Config(bytes) => {
                let sets = read_voters(bytes).unwrap_or_default();
                let [old, new] = &sets[..] else { return };
                let begun = *self
                    .state
                    .lock()
                    .changes
                    .entry((shard, entry.id))
                    .or_insert_with(Instant::now);
                if old.contains(&node) && !new.contains(&node) && begun.elapsed() < PROMPTLY {
                    self.check_removal(node, shard, old, new);
                }
            }
            _ => {}
        }
    }

    fn check_removal(&self, node: NodeId, shard: ShardId, old: &NodeSet, new: &NodeSet) {
        let state = self.state.lock();
        let Some(topology) = state.in_force(&(old - new)) else { return };
        let is_counted = topology.node(node).is_some_and(|it| it.state != NodeState::Gone)
            && topology.corruption_state(node).is_none();
        // A group has exactly two voters only while its single replica is being moved to another
        // node, so treat such a group as having one replica.
        let before = if old.len() == 2 { 1 } else { old.len() };
        let needed = before.min(topology.required_replicas(shard).get().into());
        let left = state.copies(new);
        if is_counted && left < needed {
            self.trace.record_violation(format_args!(
                "shard {shard} drops the sound copy on node {node}, and keeps {left} of {needed}"
            ));
        }
    }

    /// Checks that `shard` still has enough replicas after `node` has deleted a complete one.
    pub fn on_replica_deleted(&self, node: NodeId, shard: ShardId) {
        let state = self.state.lock();
        let topology = state.in_force(&[node].into());
        let Some(topology) = topology.filter(|_| shard != META_GROUP) else { return };
        let Some(group) = topology.replicas(shard) else { return };
        // After a split, a node may delete its outdated replica of the parent shard to make room
        // for a replica of the new shard.
        let makes_way = matches!(topology.shards().sharding(), Sharding::Growing(_))
            && topology.groups_on_node(node).any(|other| other > shard);
        let needed = usize::from(topology.replication_factor().get());
        let left = state.copies(&group.replica_nodes().collect());
        if !makes_way && left < needed {
            self.trace.record_violation(format_args!(
                "node {node} erases its copy of shard {shard}, which has {left} of {needed}"
            ));
        }
    }
}
