//! Checks at every step that no sound copy is dropped while its shard has fewer than it should,
//! except by force. The steps are a change of the voters, and the erasure of a replica.
//!
//! The checker knows which processes run. The nodes learn that later, so a copy counts as missing
//! only after [`GRACE`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::Effect;
use aryavarth_node::reserved::TOPOLOGY;
use aryavarth_replication::entry_log::{NewEntry, Payload};
use aryavarth_replication::simulation::read_voters;
use aryavarth_replication::{EntryId, NodeId, ShardId};
use aryavarth_topology::{META_GROUP, NodeSet, NodeState, Sharding, Topology};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::trace::Trace;

/// The failure detector's timeout, and the delays of a heartbeat and of an order.
pub const GRACE: Duration = Duration::from_secs(8);
/// A replica is sound if it appends an entry within this time after its leader.
const PROMPTLY: Duration = Duration::from_millis(100);

/// Clones share it.
#[derive(Clone, Debug)]
pub struct CopyChecker {
    state: Arc<Mutex<State>>,
    trace: Trace,
}

#[derive(Debug, Default)]
struct State {
    /// The newest one in any log.
    topology: Option<Topology>,
    /// When the factor or the forced drains last changed. Nodes may still act on the old ones.
    rules_changed: Option<Instant>,
    /// Since when nodes have had no process.
    down: BTreeMap<NodeId, Instant>,
    /// When the leaders appended their changes of voters.
    changes: BTreeMap<(ShardId, EntryId), Instant>,
}

impl State {
    /// The topology, unless an operator has forced one of these nodes to drop its copies.
    fn in_force(&self, leaving: &NodeSet) -> Option<&Topology> {
        let is_known = self.rules_changed.is_none_or(|at| at.elapsed() > GRACE);
        self.topology.as_ref().filter(|it| is_known && it.forced_drains().is_disjoint(leaving))
    }

    fn copies(&self, nodes: &NodeSet) -> usize {
        nodes.iter().filter(|it| self.down.get(it).is_none_or(|at| at.elapsed() < GRACE)).count()
    }

    fn note_topology(&mut self, new: Topology) {
        let rules = |it: &Topology| (it.replication_factor(), it.forced_drains());
        match &self.topology {
            Some(old) if old.epoch() > new.epoch() => return,
            Some(old) if rules(old) != rules(&new) => self.rules_changed = Some(Instant::now()),
            _ => {}
        }
        self.topology = Some(new);
    }
}

impl CopyChecker {
    pub fn new(trace: Trace) -> CopyChecker {
        CopyChecker { state: Arc::default(), trace }
    }

    pub fn started(&self, node: NodeId) {
        self.state.lock().down.remove(&node);
    }

    pub fn crashed(&self, node: NodeId) {
        self.state.lock().down.entry(node).or_insert_with(Instant::now);
    }

    pub fn appended(&self, node: NodeId, shard: ShardId, entry: &NewEntry<'_>) {
        match entry.payload {
            Payload::Effects(batch) if shard == META_GROUP => {
                for operation in batch.operations().filter(|it| it.key == TOPOLOGY) {
                    if let Effect::Set { value, .. } = operation.effect
                        && let Ok(topology) = Topology::decode(value)
                    {
                        self.state.lock().note_topology(topology);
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
            && topology.corruption(node).is_none();
        // A group has two voters only while its single copy moves.
        let before = if old.len() == 2 { 1 } else { old.len() };
        let needed = before.min(topology.required_copies(shard).get().into());
        let left = state.copies(new);
        if is_counted && left < needed {
            self.trace.violation(format_args!(
                "shard {shard} drops the sound copy on node {node}, and keeps {left} of {needed}"
            ));
        }
    }

    /// A node has erased a complete replica.
    pub fn erased(&self, node: NodeId, shard: ShardId) {
        let state = self.state.lock();
        let topology = state.in_force(&[node].into());
        let Some(topology) = topology.filter(|_| shard != META_GROUP) else { return };
        let Some(group) = topology.replicas(shard) else { return };
        // It may make way for a shard that was split off it.
        let makes_way = matches!(topology.shards().sharding(), Sharding::Growing(_))
            && topology.groups_of(node).any(|other| other > shard);
        let needed = usize::from(topology.replication_factor().get());
        let left = state.copies(&group.holders().collect());
        if !makes_way && left < needed {
            self.trace.violation(format_args!(
                "node {node} erases its copy of shard {shard}, which has {left} of {needed}"
            ));
        }
    }
}
