//! Decides which nodes should hold each group's replicas. Placement is a pure function of the
//! topology, so every node computes the same result. It starts from the current voters and adjusts
//! them in stages, which keeps data movement small.
//!
//! ```text
//!  current voters ─▶ keep active nodes ─▶ trim ─▶ fill ─▶ separate zones ─▶ balance ─▶ wanted voters
//! ```
//!
//! **Replica count.** A group has as many replicas as the replication factor or, with too few
//! active nodes, the largest odd number that fits. A two-node cluster therefore stores one replica
//! of each group: two voters need both for a quorum, so losing either would stop the group.
//! Likewise, four nodes store at most three. When a node is gone, its groups keep all their live
//! replicas, and it stays a voter until another node can replace it ([`desired_voter_count`]). The
//! exception is the meta group, which drops a node that an operator has removed if it has enough
//! replicas without it.
//!
//! **Drains.** A draining node keeps each required replica until an active node can take it over,
//! unless the drain is forced. Losing another node during a drain therefore costs only that node's
//! replicas.
//!
//! **Location.** Replicas are placed on active nodes, across as many zones as possible. A node
//! without a zone counts as its own zone. Each shard has a replica in the preferred leader zone.
//! Where zones allow, the amount of data on any two nodes differs by at most about one shard.
//! Replicas move only to satisfy these rules.
//!
//! While a cluster is too small for its replication factor, replicas are not balanced, because the
//! next node to join will receive a copy of everything anyway.
//!
//! | file | content |
//! |---|---|
//! | `mod.rs` | [`desired_placement`]: the voters that each group should have |
//! | `leaders.rs` | which node should lead each group |
//! | `weights.rs` | each shard's share of the data and the load |
//! | `width.rs` | how small shards must be for an even distribution |
//! | `drain.rs` | whether a node can be drained without losing replicas |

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
use crate::placement::weights::{BalanceMetric, Weights, rebalance_threshold};
use crate::shards::{META_GROUP, ShardId};
use crate::topology::{ReplicationFactor, Topology};

pub use drain::check_drain;
pub use leaders::{LeaderCandidates, balance_leaders, next_transfer};
pub use width::max_ranges_per_shard;

/// Computes the desired voters of every Raft group. Moves that are in progress are treated as
/// complete.
pub fn desired_placement(topology: &Topology) -> BTreeMap<ShardId, NodeSet> {
    let mut plan = Plan::new(topology);
    if plan.nodes.is_empty() {
        return topology.groups().map(|(shard, group)| (shard, group.target_voters())).collect();
    }
    plan.trim();
    plan.fill();
    plan.separate_zones();
    while plan.balance_nodes() {}
    let shards = topology.groups().map(|(shard, _)| shard);
    shards.zip(plan.groups.iter().map(|planned| plan.voters(planned))).collect()
}

/// Returns whether the lost `node` is still a voter in some group because no other node can replace
/// it. If the node comes back, reusing its replica is better than creating a new one.
pub fn is_retained_as_voter(topology: &Topology, node: NodeId) -> bool {
    let wanted = desired_placement(topology);
    let mut groups = topology.groups();
    groups.any(|(shard, group)| {
        group.target_voters().contains(&node) && wanted[&shard].contains(&node)
    })
}

/// Returns how many voters a group should have. `active` is the number of eligible nodes, `kept` is
/// the number of live replicas, and `lost` is the number of voters on inactive nodes.
///
/// The result is normally the largest odd number that exceeds neither the replication factor nor
/// the number of eligible nodes. If that would discard live replicas, some inactive voters are
/// retained instead, so that the size stays odd.
pub fn desired_voter_count(
    factor: ReplicationFactor,
    active: usize,
    kept: usize,
    lost: usize,
) -> usize {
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

/// Working state for computing a placement. Nodes and groups are identified by their indexes.
struct Plan {
    /// The active nodes, ordered by id.
    nodes: Vec<PlannedNode>,
    groups: Vec<PlannedGroup>,
}

struct PlannedNode {
    id: NodeId,
    /// Identifies the node's zone by the index of the first node in that zone.
    zone: usize,
    held: BTreeSet<usize>,
    /// Total weight of the groups that have a replica on this node.
    weight: u64,
}

struct PlannedGroup {
    /// The active nodes that held a replica before planning began.
    before: Vec<usize>,
    /// Voters on inactive nodes, which are retained if there are too few active nodes. Draining
    /// nodes are listed before nodes that are gone.
    reserves: Vec<NodeId>,
    voters: Vec<usize>,
    size: usize,
    weight: u64,
    /// The preferred leader zone, in which this group needs a replica.
    leader_zone: Option<usize>,
    balance: Balance,
}

/// Whether a group's replicas may be moved to balance data across nodes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Balance {
    Even,
    /// Do not rebalance, because the group holds no data or the cluster is too small for the
    /// replication factor.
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
        let weights = Weights::from_topology(topology, BalanceMetric::Bytes);
        let gone = topology.nodes_in_state(NodeState::Gone);
        let draining = topology.nodes_in_state(NodeState::Draining);
        let unforced = &draining - &topology.force_draining_nodes();
        for (index, (shard, group)) in topology.groups().enumerate() {
            let outcome = group.target_voters();
            let factor = topology.shard_replication_factor(shard);
            let find = |id| plan.nodes.binary_search_by_key(id, |node| node.id).ok();
            let before: Vec<usize> = outcome.iter().filter_map(find).collect();
            let mut gone = &outcome & &gone;
            let required = topology.required_replicas(shard);
            if shard == META_GROUP && before.len() >= usize::from(required.get()) {
                // Drop the removed nodes from the meta group, because it has enough voters without
                // them. Otherwise they would remain voters until another node joins.
                gone.retain(|node| !topology.is_leaving(*node));
            }
            // A replica on a draining node also counts as live, provided that an active node can
            // take it over.
            let live =
                (before.len() + outcome.intersection(&draining).count()).min(plan.nodes.len());
            let lacking = usize::from(required.get()).saturating_sub(plan.nodes.len());
            let sound = before.len() + outcome.intersection(&unforced).count();
            let waiting = outcome.intersection(&unforced).take(lacking);
            let reserves: Vec<NodeId> = waiting.chain(&gone).copied().collect();
            let smallest = desired_voter_count(required, plan.nodes.len(), sound, reserves.len());
            let size =
                desired_voter_count(factor, plan.nodes.len(), live, gone.len()).max(smallest);
            assert!(size <= usize::from(factor.get()), "shard {shard} exceeds its factor");
            let stays = shard == META_GROUP || (size == 1 && factor != ReplicationFactor::One);
            plan.groups.push(PlannedGroup {
                before: before.clone(),
                reserves,
                voters: Vec::new(),
                size,
                weight: weights.weight_of(shard),
                leader_zone: leader_zone.filter(|_| !stays),
                balance: if stays { Balance::Leave } else { Balance::Even },
            });
            before.into_iter().for_each(|node| plan.give(index, node));
        }
        plan
    }

    /// Removes surplus replicas from over-replicated groups.
    fn trim(&mut self) {
        for group in 0..self.groups.len() {
            while self.groups[group].voters.len() > self.groups[group].size
                && let Some(node) = self.worst_voter(group)
            {
                self.take(group, node);
            }
        }
    }

    /// Adds replicas to under-replicated groups.
    fn fill(&mut self) {
        for group in 0..self.groups.len() {
            while self.groups[group].voters.len() < self.groups[group].size
                && let Some(node) = self.best_addition(group, None)
            {
                self.give(group, node);
            }
        }
    }

    /// Moves replicas so that each group spans as many zones as possible and includes the preferred
    /// leader zone.
    fn separate_zones(&mut self) {
        for group in 0..self.groups.len() {
            while let Some(from) = self.worst_voter(group)
                && let now @ 1.. = self.zone_penalty(group, from, Some(from))
                && let Some(to) = self.best_addition(group, Some(from))
                && self.zone_penalty(group, to, Some(from)) < now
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
            (self.zone_penalty(group, node, Some(node)), is_spare, self.rank(node))
        })
    }

    fn best_addition(&self, group: usize, replaced: Option<usize>) -> Option<usize> {
        let others = (0..self.nodes.len()).filter(|it| !self.groups[group].voters.contains(it));
        others.min_by_key(|&node| (self.zone_penalty(group, node, replaced), self.rank(node)))
    }

    /// Moves replicas from heavily loaded nodes to lighter ones, and returns whether any moved.
    /// Every move lowers the sum of the squared node weights, so repeated calls terminate.
    fn balance_nodes(&mut self) -> bool {
        let mut lightest_first: Vec<usize> = (0..self.nodes.len()).collect();
        lightest_first.sort_by_key(|&node| self.rank(node));
        let mut is_done = vec![false; self.nodes.len()];
        let mut has_moved = false;
        while let Some(&from) = lightest_first.iter().rfind(|&&node| !is_done[node]) {
            let Some((group, to)) = self.find_rebalancing_move(from, &lightest_first) else {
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

    /// Chooses a replica to move off the given node, and a node to receive it. The least loaded
    /// node is preferred. After the move, the recipient must still have less load than the source
    /// has now.
    fn find_rebalancing_move(
        &self,
        from: usize,
        lightest_first: &[usize],
    ) -> Option<(usize, usize)> {
        let held = self.nodes[from].held.iter().map(|&group| (group, &self.groups[group]));
        let held = held.filter(|(_, planned)| planned.balance == Balance::Even);
        let smallest = held.clone().map(|(_, planned)| planned.weight).min()?;
        let ceiling = rebalance_threshold(self.nodes[from].weight);
        let room = |to: usize| ceiling.saturating_sub(self.nodes[to].weight);
        lightest_first.iter().take_while(|&&to| smallest < room(to)).find_map(|&to| {
            let movable = held.clone().filter(|&(group, planned)| {
                planned.weight < room(to)
                    && !planned.voters.contains(&to)
                    && self.zone_penalty(group, to, Some(from))
                        <= self.zone_penalty(group, from, Some(from))
            });
            let partners = LazyCell::new(|| self.partners(to));
            let best = movable.min_by_key(|(_, PlannedGroup { before, voters, weight, .. })| {
                // Prefer moves that require no extra copying. That is the case if the replica has
                // not been created yet, or if the move returns it to a node that already has its
                // data.
                let copies = i8::from(before.contains(&from)) - i8::from(before.contains(&to));
                let gain = (room(to) - weight).min(*weight);
                // Prefer to move a group whose voters have few groups in common with the
                // destination node. This spreads each node's load and repair work over many peers.
                let shared: usize = voters.iter().map(|&node| partners[node]).sum();
                (copies, Reverse(gain.checked_ilog2()), shared)
            });
            best.map(|(group, _)| (group, to))
        })
    }

    /// Returns, for each node, the number of groups that it shares with `node`.
    fn partners(&self, node: usize) -> Vec<usize> {
        let mut shared = vec![0; self.nodes.len()];
        let voters = self.nodes[node].held.iter().flat_map(|&group| &self.groups[group].voters);
        voters.for_each(|&voter| shared[voter] += 1);
        shared
    }

    /// Returns the zone penalty for using `node` in a group in place of the voter `replaced`: 2 for
    /// each other voter in the same zone, plus 1 if no voter would be in the preferred leader zone.
    fn zone_penalty(&self, group: usize, node: usize, replaced: Option<usize>) -> usize {
        let planned = &self.groups[group];
        let zone = self.nodes[node].zone;
        let others = planned.voters.iter().filter(|&&other| Some(other) != replaced);
        let count = |zone| others.clone().filter(|&&it| self.nodes[it].zone == zone).count();
        let lacks_leader = planned.leader_zone.is_some_and(|it| it != zone && count(it) == 0);
        2 * count(zone) + usize::from(lacks_leader)
    }

    /// Returns a sort key that orders nodes from lightest to heaviest.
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
