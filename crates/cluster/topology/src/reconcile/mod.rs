//! The reconciler, which compares the desired placement with the observed cluster and returns the
//! next step to take.
//!
//! To move a replica, for example, it records the move in the meta group, adds the new node as a
//! learner, waits for it to catch up, swaps the voters, and records the move as finished:
//!
//! ```text
//!  Log(BeginMove) ─▶ AddLearner for each new node ─▶ wait for the learners
//!      ├─ caught up ─▶ TransferLeader (if the leader leaves) ─▶ ChangeVoters ─▶ Log(FinishMove)
//!      └─ a new node failed or left ─▶ RemoveLearner ─▶ Log(AbortMove)
//! ```
//!
//! The reconciler is stateless. Each step is computed only from the [`Topology`] and the
//! [`ObservedCluster`] state, so it can be interrupted at any point and resumed on another node.
//! The caller executes a step, waits for it to succeed or fail, observes the cluster again, and
//! asks for the next one. Steps are idempotent. A shard that is absent from
//! [`ObservedCluster::shards`], for example after a failed step, is left alone.
//!
//! | file | content |
//! |---|---|
//! | `mod.rs` | [`next_step`]: node states, leadership transfers, removal of nodes |
//! | `new_move.rs` | which move begins next |
//! | `running_move.rs` | the steps of one move |
//! | `sound_copies.rs` | whether a move would drop a replica that its group needs |
//! | `split.rs` | when a shard is split, and where |
//! | `invariants.rs` | the assertions that check each step |
//!
//! # Invariants
//! - A group runs at most one move at a time, and that move makes one membership change at a time.
//! - A new voter set always has a reachable majority, and its new members have caught up. A leader
//!   that is about to lose its vote transfers leadership first.
//! - An under-replicated group never drops a healthy replica, unless a drain is forced.
//! - A rebalancing move keeps the voters spread across zones.
//! - No node sends or receives copies for more groups at once than [`ReconcileLimits`] allows.
//! - A node is removed only when neither the topology nor any Raft group still lists it as a
//!   replica.
//! - An unreachable node is marked as gone only if each of its groups has a quorum without it.

mod invariants;
mod new_move;
mod running_move;
mod sound_copies;
mod split;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::node::{Node, NodeId, NodeSet, NodeState, Zone};
use crate::placement::weights::{BalanceMetric, Weights};
use crate::placement::{LeaderCandidates, desired_placement, next_transfer};
use crate::reconcile::running_move::RunningMove;
use crate::shards::{META_GROUP, ShardId};
use crate::topology::{CorruptionState, Replicas, Topology, TopologyChange};

/// A recent, possibly stale, observation of the cluster's nodes and Raft groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObservedCluster {
    /// The reachability of each node. Nodes that are not listed count as unreachable.
    pub nodes: BTreeMap<NodeId, Reachability>,
    /// The state of each group whose leader has reported recently.
    pub shards: BTreeMap<ShardId, ShardObservation>,
    /// Nodes that stopped making progress while receiving a replica. They are temporarily given no
    /// new ones.
    pub stalled: NodeSet,
    /// Replicas that are stopped, unresponsive, corrupt or incomplete, even though their node may
    /// be reachable.
    pub broken: BTreeSet<(ShardId, NodeId)>,
    /// Shards that should be split because they have too much data or load.
    pub outgrown: BTreeSet<ShardId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reachability {
    Reachable,
    /// The node is currently not responding.
    Unreachable,
    /// The node has been offline for so long that its replicas should be rebuilt elsewhere.
    Lost,
}

/// The state of a group, as reported by its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardObservation {
    pub leader: NodeId,
    /// The voters in the group's committed configuration.
    pub voters: NodeSet,
    pub learners: NodeSet,
    /// Members that have replicated all or almost all of the leader's log.
    pub caught_up: NodeSet,
    /// Members that must not become leader.
    pub unfit: NodeSet,
    pub membership: MembershipState,
    /// Shards that were split off this one.
    pub split_off: BTreeSet<ShardId>,
}

/// Whether a Raft group is in the middle of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipState {
    /// The newest configuration is committed.
    Stable,
    Changing,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReconcileStep {
    /// Commit this topology change to the meta group's log.
    Log(TopologyChange),
    /// Add the node to the group as a non-voting learner, so that the leader replicates all data to
    /// it.
    AddLearner {
        shard: ShardId,
        node: NodeId,
    },
    /// Switch the group to these voters using joint consensus, and remove all other members.
    ChangeVoters {
        shard: ShardId,
        voters: NodeSet,
    },
    RemoveLearner {
        shard: ShardId,
        node: NodeId,
    },
    /// Split `shard` in two. `into` is the id of the new shard, and also the number of its first
    /// slot range. The new shard takes over that range and all later ranges of the old shard.
    Split {
        shard: ShardId,
        into: ShardId,
    },
    TransferLeader {
        shard: ShardId,
        to: NodeId,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReconcileLimits {
    /// Maximum number of replica copies that a node may send or receive concurrently. Must be at
    /// least 1.
    pub copies_per_node: usize,
}

impl Default for ReconcileLimits {
    fn default() -> ReconcileLimits {
        ReconcileLimits { copies_per_node: 2 }
    }
}

impl ObservedCluster {
    /// Returns whether the node is a voter or learner in any observed group.
    fn is_member(&self, node: NodeId) -> bool {
        let mut seen = self.shards.values();
        seen.any(|observation| {
            observation.voters.contains(&node) || observation.learners.contains(&node)
        })
    }

    pub fn reachability(&self, node: NodeId) -> Reachability {
        self.nodes.get(&node).copied().unwrap_or(Reachability::Unreachable)
    }

    fn reaches(&self, node: NodeId) -> bool {
        self.reachability(node) == Reachability::Reachable
    }

    /// Returns whether a node can receive a new replica: it is reachable and not stalled.
    fn takes_copies(&self, node: NodeId) -> bool {
        self.reaches(node) && !self.stalled.contains(&node)
    }

    /// Returns whether a majority of `voters` is reachable.
    fn reaches_majority(&self, voters: &NodeSet) -> bool {
        let reached = voters.iter().filter(|&&node| self.reaches(node)).count();
        reached * 2 > voters.len()
    }
}

/// Returns the next step toward the desired placement, or `None` if the cluster has converged or
/// must wait.
pub fn next_step(
    topology: &Topology,
    observed: &ObservedCluster,
    limits: ReconcileLimits,
) -> Option<ReconcileStep> {
    let view = View { topology, observed, limits };
    view.node_state_change()
        .or_else(|| view.running_move())
        .or_else(|| view.correction())
        .or_else(|| view.committed_split_step())
        .or_else(|| view.plan_next_split())
        .or_else(|| view.plan_next_move())
        .or_else(|| view.leader())
        .or_else(|| view.removal())
        .inspect(|step| view.assert_allowed(step))
}

struct View<'v> {
    topology: &'v Topology,
    observed: &'v ObservedCluster,
    limits: ReconcileLimits,
}

impl<'v> View<'v> {
    /// Iterates over the groups whose leader has reported recently.
    fn observed_groups(
        &self,
    ) -> impl Iterator<Item = (ShardId, &'v Replicas, &'v ShardObservation)> + use<'v> {
        let observed = self.observed;
        let groups = self.topology.groups();
        groups.filter_map(|(shard, group)| Some((shard, group, observed.shards.get(&shard)?)))
    }

    /// Iterates over the observed groups that have no membership change in progress.
    fn stable(
        &self,
    ) -> impl Iterator<Item = (ShardId, &'v Replicas, &'v ShardObservation)> + use<'v> {
        self.observed_groups()
            .filter(|(_, _, observation)| observation.membership == MembershipState::Stable)
    }

    fn state(&self, node: NodeId) -> Option<NodeState> {
        self.topology.node(node).map(|node| node.state)
    }

    fn node_state_change(&self) -> Option<ReconcileStep> {
        self.topology.nodes().find_map(|node| {
            let state = match (node.state, self.observed.reachability(node.id)) {
                (NodeState::Gone, Reachability::Reachable)
                    if !self.topology.is_address_reused(node.id) =>
                {
                    NodeState::Active
                }
                (NodeState::Gone, _) => return None,
                (_, Reachability::Lost) if self.is_missed(node) && self.can_spare(node.id) => {
                    NodeState::Gone
                }
                (NodeState::Joining, Reachability::Reachable) => NodeState::Active,
                // The node was declared lost and marked for removal, but it has come back online.
                // Drain it, so that it leaves once other nodes hold its replicas.
                (NodeState::Active, _) if self.topology.is_leaving(node.id) => NodeState::Draining,
                _ => return None,
            };
            Some(ReconcileStep::Log(TopologyChange::SetNodeState { node: node.id, state }))
        })
    }

    /// Returns whether the cluster needs `node`, meaning that its absence leaves replicas missing
    /// or prevents new ones from being created. A node that is not needed may stay offline
    /// indefinitely.
    fn is_missed(&self, node: &Node) -> bool {
        let id = node.id;
        node.state == NodeState::Joining
            || self.topology.groups_on_node(id).next().is_some()
            || self.observed.is_member(id)
            || desired_placement(self.topology).values().any(|voters| voters.contains(&id))
    }

    /// Returns whether every group that includes `node` has a reachable quorum without it.
    ///
    /// If not, the node must not be marked as gone. It may hold the only copy of some entries and
    /// could be unable to rejoin, and a group without a quorum cannot create replacement replicas
    /// anyway.
    fn can_spare(&self, node: NodeId) -> bool {
        let stays = |voter: &&NodeId| {
            **voter != node
                && self.observed.reaches(**voter)
                && self.topology.corruption_state(**voter) != Some(CorruptionState::Goes)
        };
        let noted = self.topology.groups().flat_map(|(_, group)| group.possible_voter_sets());
        let seen = self.observed.shards.values().map(|observation| observation.voters.clone());
        let mut groups = noted.chain(seen).filter(|voters| voters.contains(&node));
        groups.all(|voters| voters.iter().filter(stays).count() * 2 > voters.len())
    }

    fn running_move(&self) -> Option<ReconcileStep> {
        self.stable().find_map(|(shard, group, observation)| {
            let step = group.running.as_ref()?;
            RunningMove { view: self, shard, group, step, observation }.next_step()
        })
    }

    /// Resolves a mismatch between the topology and a group that has no move in progress. The group
    /// is authoritative for voters, and the topology for learners.
    fn correction(&self) -> Option<ReconcileStep> {
        let idle = self.stable().filter(|(_, group, _)| group.running.is_none());
        idle.into_iter().find_map(|(shard, group, observation)| {
            let known = observation.voters.iter().all(|&node| self.state(node).is_some());
            if observation.voters != group.voters && known {
                let voters = observation.voters.clone();
                return Some(ReconcileStep::Log(TopologyChange::AdoptVoters { shard, voters }));
            }
            let stray = observation.learners.first();
            stray.map(|&node| ReconcileStep::RemoveLearner { shard, node })
        })
    }

    /// Returns the next leadership transfer that improves the balance, if any.
    fn leader(&self) -> Option<ReconcileStep> {
        let weights = Weights::from_topology(self.topology, BalanceMetric::Load);
        let zone = self.topology.leader_zone();
        let choices = self.observed_groups().map(|(shard, group, observation)| {
            let mut choice = self.choice(weights.weight_of(shard), group, observation);
            if let Some(zone) = &zone {
                self.prefer(zone, shard, &mut choice);
            }
            (shard, choice)
        });
        let (shards, choices): (Vec<_>, Vec<_>) = choices.unzip();
        let (index, to) = next_transfer(&choices)?;
        Some(ReconcileStep::TransferLeader { shard: shards[index], to })
    }

    /// Removes the leader candidates that are outside `zone`, except for a pinned leader. If no
    /// candidate is in `zone`, all of them are kept.
    fn prefer(&self, zone: &Zone, shard: ShardId, choice: &mut LeaderCandidates) {
        let is_there =
            |id: &NodeId| self.topology.node(*id).is_some_and(|it| it.is_in_zone(Some(zone)));
        if shard == META_GROUP {
            // Do not move the meta group's leadership to the preferred zone. That zone is read from
            // the meta leader's own configuration, so nodes with different settings could pass
            // leadership back and forth forever.
            choice.pinned = choice.pinned.or(choice.current);
        } else if choice.candidates.iter().any(is_there) {
            choice.candidates.retain(|node| is_there(node) || choice.pinned == Some(*node));
        }
    }

    /// Determines a group's leader candidates: the voters that are reachable, caught up and not
    /// leaving.
    fn choice(
        &self,
        weight: u64,
        group: &Replicas,
        observation: &ShardObservation,
    ) -> LeaderCandidates {
        let able = |node: &NodeId| self.may_lead(observation, *node) && self.stays(*node);
        let moving = group.running.is_some() || observation.membership == MembershipState::Changing;
        let candidates = match moving {
            true => NodeSet::from([observation.leader]),
            false => observation
                .voters
                .iter()
                .filter(|node| able(node) || self.keeps_lead(observation, **node))
                .copied()
                .collect(),
        };
        let current = Some(observation.leader);
        LeaderCandidates { candidates, pinned: group.pinned, current, weight }
    }

    /// Returns whether a voter can become leader: it is reachable, caught up and not marked as
    /// unfit.
    fn may_lead(&self, observation: &ShardObservation, node: NodeId) -> bool {
        self.observed.reaches(node)
            && observation.caught_up.contains(&node)
            && !observation.unfit.contains(&node)
    }

    /// Returns whether `node` is the group's current leader and is allowed to remain so.
    fn keeps_lead(&self, observation: &ShardObservation, node: NodeId) -> bool {
        node == observation.leader && !observation.unfit.contains(&node) && self.stays(node)
    }

    /// Returns whether a node is active and free of corruption. A corrupt node makes a poor leader,
    /// because it may be unable to send its data to new replicas.
    fn stays(&self, node: NodeId) -> bool {
        self.state(node) == Some(NodeState::Active)
            && self.topology.corruption_state(node).is_none()
    }

    /// Returns a step that removes a gone or decommissioned node once no group refers to it.
    fn removal(&self) -> Option<ReconcileStep> {
        // Wait until every group has reported, because a silent group might still include the node.
        if self.observed.shards.len() != self.topology.groups().len() {
            return None;
        }
        let leaves = |node: &&Node| match node.state {
            NodeState::Gone => true,
            NodeState::Draining => self.topology.is_leaving(node.id),
            NodeState::Joining | NodeState::Active => false,
        };
        let mut nodes = self.topology.nodes().filter(leaves);
        let empty = nodes.find(|node| {
            self.topology.groups_on_node(node.id).next().is_none()
                && !self.observed.is_member(node.id)
        });
        empty.map(|node| ReconcileStep::Log(TopologyChange::RemoveNode { node: node.id }))
    }
}
