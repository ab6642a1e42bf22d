//! On which nodes replicas should be: a pure function of the topology, the same on every node.
//!
//! ```text
//!  current voters ─▶ keep active nodes ─▶ trim ─▶ fill ─▶ separate zones ─▶ balance ─▶ wanted voters
//! ```
//!
//! **How many.** The replication factor, or the greatest odd number of active nodes below it. Two
//! nodes hold one replica of each group, not two: with two voters the majority is two, so the
//! failure of either node would stop the group. The same holds for three of four. If a node is
//! gone, its groups keep all live copies: its place is kept until another node can take it
//! ([`group_size`]). The meta group does not keep the place of a node that an operator has removed,
//! if it has its required copies without it.
//!
//! **Drains.** A draining node keeps a required copy until an active node can take it, unless the
//! drain is forced. So a node that is lost during a drain costs only its own copies.
//!
//! **Where.** On active nodes, in as many zones as possible. A node without a zone counts as its
//! own zone. Each shard has a replica in the zone for leaders. The bytes on two nodes differ by about
//! one shard at most, if zones allow that. Replicas move only for these reasons.
//!
//! While a cluster is too small for its replication factor, replicas are not balanced: the next
//! node will get a copy of everything anyway.
//!
//! | file | content |
//! |---|---|
//! | `mod.rs` | [`wanted`]: the voters that each group should have |
//! | `leaders.rs` | which node should lead each group |
//! | `weights.rs` | the part of the data and of the load that each shard has |
//! | `width.rs` | how small shards must be for even shares |
//! | `drain.rs` | whether a node can be drained without losing copies |

mod drain;
mod leaders;
#[cfg(test)]
mod tests;
pub(crate) mod weights;
mod width;

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::node::{NodeId, NodeSet, NodeState};
use crate::placement::weights::{Quantity, Weights, ceiling};
use crate::shards::{META_GROUP, ShardId};
use crate::topology::{ReplicationFactor, Topology};

pub use drain::check_drain;
pub use leaders::{LeaderChoice, next_transfer, spread_leaders};
pub use width::wanted_width;

/// The voters that each group should have. Running moves count as done.
pub fn wanted(topology: &Topology) -> BTreeMap<ShardId, NodeSet> {
    let mut plan = Plan::new(topology);
    if plan.nodes.is_empty() {
        return topology.groups().map(|(shard, group)| (shard, group.outcome())).collect();
    }
    plan.trim();
    plan.fill();
    plan.separate_zones();
    while plan.balance_nodes() {}
    let shards = topology.groups().map(|(shard, _)| shard);
    shards.zip(plan.groups.iter().map(|planned| plan.voters(planned))).collect()
}

/// Whether a group still counts on a gone node, because no other could take its place. If it
/// returns, its copy is worth more than a new one.
pub fn keeps_place(topology: &Topology, node: NodeId) -> bool {
    let wanted = wanted(topology);
    let mut groups = topology.groups();
    groups.any(|(shard, group)| group.outcome().contains(&node) && wanted[&shard].contains(&node))
}

/// The number of voters that a group should have, if `active` nodes could hold one, it has `kept`
/// live copies, and `lost` of its voters are not active.
///
/// The greatest odd number that exceeds neither the factor nor the active nodes. If that is less
/// than the live copies, the places of those voters are kept, so that the number stays odd.
pub fn group_size(factor: ReplicationFactor, active: usize, kept: usize, lost: usize) -> usize {
    let factor = usize::from(factor.get());
    let mut size = odd(factor.min(active));
    while size < kept.min(factor) && size + 2 <= factor.min(active + lost) {
        size += 2;
    }
    size
}

fn odd(count: usize) -> usize {
    if count.is_multiple_of(2) { count.saturating_sub(1) } else { count }
}

/// A placement in progress. Nodes and groups are named by their indexes.
struct Plan {
    /// The active nodes, ordered by id.
    nodes: Vec<PlannedNode>,
    groups: Vec<PlannedGroup>,
}

struct PlannedNode {
    id: NodeId,
    /// The first node of its zone.
    zone: usize,
    held: BTreeSet<usize>,
    /// The sum over the groups that it holds.
    weight: u64,
}

struct PlannedGroup {
    /// Active nodes that had a replica.
    before: Vec<usize>,
    /// Voters that stay if the active nodes are too few: draining ones, then gone ones.
    reserves: Vec<NodeId>,
    voters: Vec<usize>,
    size: usize,
    weight: u64,
    /// The zone in which it needs a replica.
    leader_zone: Option<usize>,
    balance: Balance,
}

/// Whether a group's replicas are moved for balance.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Balance {
    Even,
    /// The group has no data, or the cluster is too small for the replication factor.
    Leave,
}

impl Plan {
    fn new(topology: &Topology) -> Plan {
        let mut plan = Plan { nodes: Vec::new(), groups: Vec::new() };
        let mut zones = BTreeMap::new();
        let active = topology.nodes().filter(|node| node.state == NodeState::Active);
        for (index, node) in active.enumerate() {
            let zone = node.zone.as_ref().map_or(index, |zone| *zones.entry(zone).or_insert(index));
            plan.nodes.push(PlannedNode { id: node.id, zone, held: BTreeSet::new(), weight: 0 });
        }
        let leader_zone = topology.leader_zone().and_then(|zone| zones.get(&zone).copied());
        let weights = Weights::recorded(topology, Quantity::Bytes);
        let gone = topology.nodes_in(NodeState::Gone);
        let draining = topology.nodes_in(NodeState::Draining);
        let unforced = &draining - &topology.forced_drains();
        for (index, (shard, group)) in topology.groups().enumerate() {
            let outcome = group.outcome();
            let factor = topology.factor_of(shard);
            let find = |id| plan.nodes.binary_search_by_key(id, |node| node.id).ok();
            let before: Vec<usize> = outcome.iter().filter_map(find).collect();
            let mut gone = &outcome & &gone;
            let required = topology.required_copies(shard);
            if shard == META_GROUP && before.len() >= usize::from(required.get()) {
                // The meta group does not need as many voters. A removed node would stay in its
                // list until another node joins.
                gone.retain(|node| !topology.leaves(*node));
            }
            // The copy on a draining node is live, too, and an active node can take it.
            let live =
                (before.len() + outcome.intersection(&draining).count()).min(plan.nodes.len());
            let lacking = usize::from(required.get()).saturating_sub(plan.nodes.len());
            let sound = before.len() + outcome.intersection(&unforced).count();
            let waiting = outcome.intersection(&unforced).take(lacking);
            let reserves: Vec<NodeId> = waiting.chain(&gone).copied().collect();
            let smallest = group_size(required, plan.nodes.len(), sound, reserves.len());
            let size = group_size(factor, plan.nodes.len(), live, gone.len()).max(smallest);
            assert!(size <= usize::from(factor.get()), "shard {shard} exceeds its factor");
            let stays = shard == META_GROUP || (size == 1 && factor != ReplicationFactor::One);
            plan.groups.push(PlannedGroup {
                before: before.clone(),
                reserves,
                voters: Vec::new(),
                size,
                weight: weights.of(shard),
                leader_zone: leader_zone.filter(|_| !stays),
                balance: if stays { Balance::Leave } else { Balance::Even },
            });
            before.into_iter().for_each(|node| plan.give(index, node));
        }
        plan
    }

    /// Removes replicas from groups with too many.
    fn trim(&mut self) {
        for group in 0..self.groups.len() {
            while self.groups[group].voters.len() > self.groups[group].size
                && let Some(node) = self.worst_voter(group)
            {
                self.take(group, node);
            }
        }
    }

    /// Adds replicas to groups with too few.
    fn fill(&mut self) {
        for group in 0..self.groups.len() {
            while self.groups[group].voters.len() < self.groups[group].size
                && let Some(node) = self.best_addition(group, None)
            {
                self.give(group, node);
            }
        }
    }

    /// Moves replicas that needlessly share a zone, or leave out the zone for leaders.
    fn separate_zones(&mut self) {
        for group in 0..self.groups.len() {
            while let Some(from) = self.worst_voter(group)
                && let now @ 1.. = self.misfit(group, from, Some(from))
                && let Some(to) = self.best_addition(group, Some(from))
                && self.misfit(group, to, Some(from)) < now
            {
                self.take(group, from);
                self.give(group, to);
            }
        }
    }

    fn worst_voter(&self, group: usize) -> Option<usize> {
        let voters = self.groups[group].voters.iter().copied();
        voters.max_by_key(|&node| {
            let is_spare = self.groups[group].leader_zone != Some(self.nodes[node].zone);
            (self.misfit(group, node, Some(node)), is_spare, self.rank(node))
        })
    }

    fn best_addition(&self, group: usize, replaced: Option<usize>) -> Option<usize> {
        let others = (0..self.nodes.len()).filter(|it| !self.groups[group].voters.contains(it));
        others.min_by_key(|&node| (self.misfit(group, node, replaced), self.rank(node)))
    }

    /// Moves replicas from heavy nodes to light ones. Returns whether it moved any. Each move
    /// lowers the sum of the squared weights, so repeated calls end.
    fn balance_nodes(&mut self) -> bool {
        let mut lightest_first: Vec<usize> = (0..self.nodes.len()).collect();
        lightest_first.sort_by_key(|&node| self.rank(node));
        let mut is_done = vec![false; self.nodes.len()];
        let mut has_moved = false;
        while let Some(&from) = lightest_first.iter().rfind(|&&node| !is_done[node]) {
            let Some((group, to)) = self.relief(from, &lightest_first) else {
                is_done[from] = true;
                continue;
            };
            let heaviest = self.nodes[from].weight;
            self.take(group, from);
            self.give(group, to);
            assert!(self.nodes[to].weight < heaviest, "a move for balance gains nothing");
            lightest_first.sort_by_key(|&node| self.rank(node));
            has_moved = true;
        }
        has_moved
    }

    /// A group of a node, and the lightest node that is still lighter after it has taken the group.
    fn relief(&self, from: usize, lightest_first: &[usize]) -> Option<(usize, usize)> {
        let held = self.nodes[from].held.iter().map(|&group| (group, &self.groups[group]));
        let held = held.filter(|(_, planned)| planned.balance == Balance::Even);
        let smallest = held.clone().map(|(_, planned)| planned.weight).min()?;
        let ceiling = ceiling(self.nodes[from].weight);
        let room = |to: usize| ceiling.saturating_sub(self.nodes[to].weight);
        lightest_first.iter().take_while(|&&to| smallest < room(to)).find_map(|&to| {
            let movable = held.clone().filter(|&(group, planned)| {
                planned.weight < room(to)
                    && !planned.voters.contains(&to)
                    && self.misfit(group, to, Some(from)) <= self.misfit(group, from, Some(from))
            });
            let partners = LazyCell::new(|| self.partners(to));
            let best = movable.min_by_key(|(_, PlannedGroup { before, voters, weight, .. })| {
                // A replica that does not exist yet, or that was on the other node, costs nothing.
                let copies = i8::from(before.contains(&from)) - i8::from(before.contains(&to));
                let gain = (room(to) - weight).min(*weight);
                // With many different partners, a node's load and its repair can be spread widely.
                let shared: usize = voters.iter().map(|&node| partners[node]).sum();
                (copies, Reverse(gain.checked_ilog2()), shared)
            });
            best.map(|(group, _)| (group, to))
        })
    }

    /// How many groups each node shares with this one.
    fn partners(&self, node: usize) -> Vec<usize> {
        let mut shared = vec![0; self.nodes.len()];
        let voters = self.nodes[node].held.iter().flat_map(|&group| &self.groups[group].voters);
        voters.for_each(|&voter| shared[voter] += 1);
        shared
    }

    /// How badly the zone of a node suits a group, instead of the voter `replaced`: 2 for each other
    /// voter in that zone, and 1 if no voter is in the zone for leaders.
    fn misfit(&self, group: usize, node: usize, replaced: Option<usize>) -> usize {
        let planned = &self.groups[group];
        let zone = self.nodes[node].zone;
        let others = planned.voters.iter().filter(|&&other| Some(other) != replaced);
        let count = |zone| others.clone().filter(|&&it| self.nodes[it].zone == zone).count();
        let lacks_leader = planned.leader_zone.is_some_and(|it| it != zone && count(it) == 0);
        2 * count(zone) + usize::from(lacks_leader)
    }

    /// Orders nodes from light to heavy.
    fn rank(&self, node: usize) -> (u64, usize) {
        (self.nodes[node].weight, node)
    }

    fn give(&mut self, group: usize, node: usize) {
        self.groups[group].voters.push(node);
        let is_new = self.nodes[node].held.insert(group);
        assert!(is_new, "a node has two replicas of a group");
        self.nodes[node].weight += self.groups[group].weight;
    }

    fn take(&mut self, group: usize, node: usize) {
        self.groups[group].voters.retain(|&voter| voter != node);
        let was_held = self.nodes[node].held.remove(&group);
        assert!(was_held, "a node loses a replica that it lacks");
        self.nodes[node].weight -= self.groups[group].weight;
    }

    fn voters(&self, planned: &PlannedGroup) -> NodeSet {
        let active = planned.voters.iter().map(|&node| self.nodes[node].id);
        let voters: NodeSet =
            active.chain(planned.reserves.iter().copied()).take(planned.size).collect();
        assert_eq!(voters.len(), planned.size, "a group has too few nodes for its size");
        assert!(!voters.len().is_multiple_of(2), "a group has an even number of voters");
        voters
    }
}
