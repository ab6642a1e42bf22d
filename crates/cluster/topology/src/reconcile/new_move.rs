//! Chooses the next replica move toward the desired placement.
//!
//! The desired placement is recomputed after every move, and parts of it may be blocked by a
//! pending split or an unavailable node. A move that only makes sense together with a blocked one
//! would be undone and redone endlessly. While anything is blocked, a move is therefore started
//! only if it is an improvement on its own.

use std::collections::BTreeMap;

use crate::node::{NodeId, NodeSet, NodeState, Zone};
use crate::placement::desired_placement;
use crate::placement::weights::{BalanceMetric, Weights};
use crate::reconcile::sound_copies::MoveSafety;
use crate::reconcile::{ReconcileStep, View};
use crate::shards::ShardId;
use crate::topology::{ReplicaMove, Topology, TopologyChange};

/// The relative amount of data in each shard and on each node. Replica moves that are in progress
/// are counted as complete.
struct Shares {
    shards: Weights,
    nodes: BTreeMap<NodeId, u64>,
}

impl Shares {
    fn of(topology: &Topology) -> Shares {
        let shards = Weights::from_topology(topology, BalanceMetric::Bytes);
        let mut nodes = BTreeMap::new();
        for (shard, group) in topology.groups() {
            for node in group.target_voters() {
                *nodes.entry(node).or_default() += shards.weight_of(shard);
            }
        }
        Shares { shards, nodes }
    }

    fn get_closer(&self, shard: ShardId, from: NodeId, to: NodeId) -> bool {
        let share = |node| self.nodes.get(&node).copied().unwrap_or(0);
        share(to) + self.shards.weight_of(shard) < share(from)
    }
}

impl View<'_> {
    /// Returns a step that begins the most urgent move, favoring the group that can tolerate the
    /// fewest further failures.
    pub(super) fn plan_next_move(&self) -> Option<ReconcileStep> {
        let busy = self.copies_in_flight();
        let wanted = desired_placement(self.topology);
        let idle = self.stable().filter(|(_, group, _)| group.running.is_none());
        // Postpone moving a shard that is about to be split, because afterwards only part of it may
        // need to be copied.
        let splits = self.pending_splits();
        let idle = idle.filter(|(shard, ..)| !splits.contains_key(shard));
        let shares = Shares::of(self.topology);
        let nothing_waits = splits.is_empty() && self.is_calm();
        let moves = idle.filter_map(|(shard, group, observation)| {
            let is_useful =
                |step: &ReplicaMove| self.is_useful(shard, &group.voters, step, &shares);
            let step =
                self.move_towards(shard, &group.voters, wanted.get(&shard)?, &busy, &is_useful)?;
            let is_complement = !is_useful(&step);
            if is_complement && !nothing_waits {
                return None;
            }
            let copies = !step.add.is_empty();
            let room = |node| busy.get(&node).copied().unwrap_or(0) < self.limits.copies_per_node;
            if copies && !(room(observation.leader) && step.add.iter().all(|&node| room(node))) {
                return None;
            }
            let reached = group.voters.iter().filter(|&&node| self.observed.reaches(node)).count();
            // Number of further voter failures that the group can survive.
            let spare = reached.saturating_sub(group.voters.len() / 2 + 1);
            Some(((is_complement, spare), shard, step))
        });
        let (_, shard, step) = moves.min_by_key(|(rank, shard, _)| (*rank, *shard))?;
        Some(ReconcileStep::Log(TopologyChange::BeginMove { shard, step }))
    }

    /// Returns whether replicas can be moved freely, meaning that every group can begin a move and
    /// every active node can receive a replica.
    fn is_calm(&self) -> bool {
        let idle = self.stable().filter(|(_, group, _)| group.running.is_none());
        let mut active = self.topology.nodes().filter(|node| node.state == NodeState::Active);
        idle.count() == self.topology.groups().len()
            && self.observed.broken.is_empty()
            && active.all(|node| self.observed.takes_copies(node.id))
    }

    /// Returns whether a move improves the replica count, zone spread or balance on its own,
    /// without further moves.
    fn is_useful(
        &self,
        shard: ShardId,
        voters: &NodeSet,
        step: &ReplicaMove,
        shares: &Shares,
    ) -> bool {
        let Some((&new, &old)) = step.add.first().zip(step.remove.first()) else { return true };
        let zone = self.topology.leader_zone();
        let is_preferred =
            |id: &NodeId| self.topology.node(*id).is_some_and(|it| it.is_in_zone(zone.as_ref()));
        self.state(old) != Some(NodeState::Active)
            || shares.get_closer(shard, old, new)
            || self.crowding(&step.resulting_voters(voters)) < self.crowding(voters)
            || (is_preferred(&new) && !voters.iter().any(is_preferred))
    }

    /// Returns the number of replica copies that each node is currently sending or receiving.
    pub(super) fn copies_in_flight(&self) -> BTreeMap<NodeId, usize> {
        let mut busy = BTreeMap::new();
        for (shard, group) in self.topology.groups() {
            let Some(step) = group.running.as_ref().filter(|step| !step.add.is_empty()) else {
                continue;
            };
            let observation = self.observed.shards.get(&shard);
            // Do not count a move that has finished copying and is only waiting for an unreachable
            // voter. Counting its nodes as busy could hold up repairs for a long time.
            if observation.is_some_and(|observation| step.add.is_subset(&observation.caught_up))
                && self.assess_move_safety(shard, &group.voters, step) == MoveSafety::Waits
            {
                continue;
            }
            let leader = observation.map(|observation| observation.leader);
            let leader = leader.filter(|leader| !step.add.contains(leader));
            for &node in step.add.iter().chain(&leader) {
                *busy.entry(node).or_default() += 1;
            }
        }
        busy
    }

    /// Chooses one move from the current voters toward the desired ones. The move replaces one
    /// voter, grows the group to the next odd size, or removes surplus voters, so the number of
    /// voters stays odd.
    fn move_towards(
        &self,
        shard: ShardId,
        voters: &NodeSet,
        wanted: &NodeSet,
        busy: &BTreeMap<NodeId, usize>,
        is_useful: &dyn Fn(&ReplicaMove) -> bool,
    ) -> Option<ReplicaMove> {
        let load = |node: &NodeId| busy.get(node).copied().unwrap_or(0);
        let mut add: Vec<_> = wanted.difference(voters).copied().collect();
        add.sort_by_key(|node| (load(node), *node));
        let mut remove: Vec<_> = voters.difference(wanted).copied().collect();
        remove.sort_by_key(|&node| (self.worth(node), node));
        if add.is_empty() && remove.is_empty() {
            return None;
        }
        let leaves = |node: &NodeId| self.state(*node) != Some(NodeState::Active);
        let is_blocked = |node: &NodeId| !self.observed.takes_copies(*node);
        let required = usize::from(self.topology.required_replicas(shard).get());
        let needs_substitutes = match voters.len() < wanted.len().min(required) {
            true => add.iter().any(is_blocked),
            false => !add.is_empty() && add.iter().all(is_blocked) && remove.iter().any(leaves),
        };
        if needs_substitutes {
            add.extend(self.substitutes(voters, wanted));
        }
        let reachable = add.iter().copied().filter(|&node| self.observed.takes_copies(node));
        let missing = wanted.len().saturating_sub(voters.len());
        let (added, removed) = match missing {
            0 if add.is_empty() => (0, remove.len()),
            0 => return self.replacement(shard, voters, wanted, reachable, &remove, is_useful),
            _ if missing.is_multiple_of(2) => (2, 0),
            _ => (1, 0),
        };
        let add: NodeSet = reachable.take(added).collect();
        let remove = remove.into_iter().take(removed).collect();
        let step = ReplicaMove { add, remove };
        let complete = step.add.len() == added;
        (complete && self.may_begin(shard, voters, &step)).then_some(step)
    }

    fn may_begin(&self, shard: ShardId, voters: &NodeSet, step: &ReplicaMove) -> bool {
        self.observed.reaches_majority(&step.resulting_voters(voters))
            && self.assess_move_safety(shard, voters, step) == MoveSafety::Safe
    }

    /// Chooses a move that replaces one voter. `add` and `remove` are in order of preference, but
    /// zone spread takes priority: rebalancing must not put a majority in one zone, even
    /// temporarily.
    fn replacement(
        &self,
        shard: ShardId,
        voters: &NodeSet,
        wanted: &NodeSet,
        add: impl Iterator<Item = NodeId>,
        remove: &[NodeId],
        is_useful: &dyn Fn(&ReplicaMove) -> bool,
    ) -> Option<ReplicaMove> {
        let tolerated = self.crowding(voters).max(self.crowding(wanted));
        let pairs = add.flat_map(|new| remove.iter().map(move |&old| (new, old)));
        let moves = pairs.filter_map(|(new, old)| {
            let step = ReplicaMove { add: [new].into(), remove: [old].into() };
            let outcome = step.resulting_voters(voters);
            let crowding = self.crowding(&outcome);
            let is_allowed = crowding <= tolerated || self.state(old) != Some(NodeState::Active);
            (is_allowed && self.may_begin(shard, voters, &step))
                .then(|| ((!is_useful(&step), self.worth(old), crowding), step))
        });
        moves.min_by_key(|(rank, _)| *rank).map(|(_, step)| step)
    }

    /// Counts the pairs of voters that share a zone, ignoring gone nodes.
    fn crowding(&self, voters: &NodeSet) -> usize {
        let nodes = voters.iter().filter_map(|id| self.topology.node(*id));
        let nodes = nodes.filter(|node| node.state != NodeState::Gone);
        let zones: Vec<&Zone> = nodes.filter_map(|node| node.zone.as_ref()).collect();
        (0..zones.len()).map(|at| zones[..at].iter().filter(|it| **it == zones[at]).count()).sum()
    }

    /// Returns alternative nodes for a replica, so that a repair or drain does not have to wait for
    /// an unreachable destination. Nodes with the fewest replicas come first.
    fn substitutes(&self, voters: &NodeSet, wanted: &NodeSet) -> Vec<NodeId> {
        let held = |node: NodeId| {
            self.topology
                .groups()
                .filter(|(_, group)| group.target_voters().contains(&node))
                .count()
        };
        let is_free = |node: &NodeId| !voters.contains(node) && !wanted.contains(node);
        let active = self.topology.nodes().filter(|node| node.state == NodeState::Active);
        let mut nodes: Vec<_> = active.map(|node| node.id).filter(is_free).collect();
        nodes.sort_by_key(|&node| (held(node), node));
        nodes
    }

    /// Ranks how valuable a replica on this node is. The lowest-ranked replica is removed first.
    fn worth(&self, node: NodeId) -> u8 {
        match (self.state(node), self.observed.reaches(node)) {
            (None | Some(NodeState::Gone), _) => 0,
            (_, false) => 1,
            (Some(NodeState::Draining), _) => 2,
            _ => 3,
        }
    }
}
