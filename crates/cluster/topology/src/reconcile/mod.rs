//! The reconciler: compares the wanted placement with the observed state, and returns the next
//! step.
//!
//! ```text
//!  Log(BeginMove) ─▶ AddLearner … ─▶ (they catch up) ─▶ TransferLeader ─▶ ChangeVoters ─▶ Log(FinishMove)
//!        in the meta group              in the group      if it leaves     all at once
//!                                            │
//!                    a new node died or left └─▶ RemoveLearner … ─▶ Log(AbortMove)
//! ```
//!
//! It has no state: each step is computed from the [`Topology`] and from what was [`Observed`]. So
//! it may be interrupted anywhere, and the reconciler of another node continues. The caller
//! executes a step, waits until it is done or has failed, observes again and asks for the next one.
//! A repeated step has no effect. A shard that is missing in [`Observed::shards`] is left alone,
//! for example after a failed step.
//!
//! | file | content |
//! |---|---|
//! | `mod.rs` | [`next_step`]: node states, leadership transfers, removal of nodes |
//! | `new_move.rs` | which move begins next |
//! | `running_move.rs` | the steps of one move |
//! | `sound_copies.rs` | whether a move would drop a copy that its group needs |
//! | `split.rs` | when a shard is split, and where |
//! | `invariants.rs` | the assertions on each step |
//!
//! # Invariants
//! - A group has one move at a time, and within it one membership change at a time.
//! - Voters change only to a set with a reachable majority, whose new members have caught up. A
//!   leader that will lose its vote transfers leadership first.
//! - A group drops no sound copy while it lacks a required one, unless a drain is forced.
//! - A move for balance keeps the voters spread over the zones.
//! - No node sends or receives copies for more groups than [`Limits`] allow.
//! - A node is removed only when neither the topology nor a group lists it.
//! - An unreachable node is marked as gone only if each of its groups has a majority without it.

mod invariants;
mod new_move;
mod running_move;
mod sound_copies;
mod split;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use crate::node::{Node, NodeId, NodeSet, NodeState, Zone};
use crate::placement::weights::{Quantity, Weights};
use crate::placement::{LeaderChoice, next_transfer, wanted};
use crate::reconcile::running_move::RunningMove;
use crate::shards::{META_GROUP, ShardId};
use crate::topology::{Change, Corruption, Replicas, Topology};

/// The state of the cluster a short time ago.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// A missing node counts as unreachable.
    pub nodes: BTreeMap<NodeId, Reachability>,
    /// Groups with a recent report of their leader.
    pub shards: BTreeMap<ShardId, ShardObservation>,
    /// Nodes that made no progress with a new copy. They get no others for now.
    pub stalled: NodeSet,
    /// Voters whose copy of a shard is stopped, silent, corrupt or incomplete. Their node may answer.
    pub broken: BTreeSet<(ShardId, NodeId)>,
    /// Shards with too much data or load.
    pub outgrown: BTreeSet<ShardId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reachability {
    Reachable,
    /// It does not answer now.
    Unreachable,
    /// It has been offline for too long: other nodes take its replicas.
    Lost,
}

/// The state of a group, as reported by its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardObservation {
    pub leader: NodeId,
    /// The committed voters.
    pub voters: NodeSet,
    pub learners: NodeSet,
    /// Members that have all or almost all entries of the leader.
    pub caught_up: NodeSet,
    /// Members that must not become leader.
    pub unfit: NodeSet,
    pub membership: Membership,
    /// Shards that were split off this one.
    pub split_off: BTreeSet<ShardId>,
}

/// Whether a membership change is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Membership {
    /// The newest configuration is committed.
    Stable,
    Changing,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The meta group logs this change.
    Log(Change),
    /// The leader of the group sends everything to a node without a vote.
    AddLearner {
        shard: ShardId,
        node: NodeId,
    },
    /// The group changes its voters by joint consensus, and removes all other members.
    ChangeVoters {
        shard: ShardId,
        voters: NodeSet,
    },
    RemoveLearner {
        shard: ShardId,
        node: NodeId,
    },
    /// The group splits: `into` owns the slots from its own range on.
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
pub struct Limits {
    /// For how many groups a node may send or receive copies at once. At least 1.
    pub copies_per_node: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { copies_per_node: 2 }
    }
}

impl Observed {
    /// Whether an observed group has the node as a voter or learner.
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

    /// Whether a node can get a new copy.
    fn takes_copies(&self, node: NodeId) -> bool {
        self.reaches(node) && !self.stalled.contains(&node)
    }

    /// Whether a majority of `voters` is reachable.
    fn reaches_majority(&self, voters: &NodeSet) -> bool {
        let reached = voters.iter().filter(|&&node| self.reaches(node)).count();
        reached * 2 > voters.len()
    }
}

/// The next step, if there is one to take now. `None` also while waiting for something.
pub fn next_step(topology: &Topology, observed: &Observed, limits: Limits) -> Option<Step> {
    let view = View { topology, observed, limits };
    view.node_state_change()
        .or_else(|| view.running_move())
        .or_else(|| view.correction())
        .or_else(|| view.noted_split())
        .or_else(|| view.new_split())
        .or_else(|| view.new_move())
        .or_else(|| view.leader())
        .or_else(|| view.removal())
        .inspect(|step| view.assert_allowed(step))
}

struct View<'v> {
    topology: &'v Topology,
    observed: &'v Observed,
    limits: Limits,
}

impl<'v> View<'v> {
    /// Groups with a recent report.
    fn seen(
        &self,
    ) -> impl Iterator<Item = (ShardId, &'v Replicas, &'v ShardObservation)> + use<'v> {
        let observed = self.observed;
        let groups = self.topology.groups();
        groups.filter_map(|(shard, group)| Some((shard, group, observed.shards.get(&shard)?)))
    }

    /// Groups without a running membership change.
    fn stable(
        &self,
    ) -> impl Iterator<Item = (ShardId, &'v Replicas, &'v ShardObservation)> + use<'v> {
        self.seen().filter(|(_, _, observation)| observation.membership == Membership::Stable)
    }

    fn state(&self, node: NodeId) -> Option<NodeState> {
        self.topology.node(node).map(|node| node.state)
    }

    fn node_state_change(&self) -> Option<Step> {
        self.topology.nodes().find_map(|node| {
            let state = match (node.state, self.observed.reachability(node.id)) {
                (NodeState::Gone, Reachability::Reachable)
                    if !self.topology.is_displaced(node.id) =>
                {
                    NodeState::Active
                }
                (NodeState::Gone, _) => return None,
                (_, Reachability::Lost) if self.is_missed(node) && self.can_spare(node.id) => {
                    NodeState::Gone
                }
                (NodeState::Joining, Reachability::Reachable) => NodeState::Active,
                // It was removed as lost, and is back. It leaves once another node has its copies.
                (NodeState::Active, _) if self.topology.leaves(node.id) => NodeState::Draining,
                _ => return None,
            };
            Some(Step::Log(Change::SetNodeState { node: node.id, state }))
        })
    }

    /// Whether replicas must be rebuilt or wait because this node is offline. Any other node may
    /// stay offline for as long as it wants.
    fn is_missed(&self, node: &Node) -> bool {
        let id = node.id;
        node.state == NodeState::Joining
            || self.topology.groups_of(id).next().is_some()
            || self.observed.is_member(id)
            || wanted(self.topology).values().any(|voters| voters.contains(&id))
    }

    /// Whether each group of a node has a reachable majority without it. A node that is marked as
    /// gone may never return, although its disk may have the only copy of some entries. And a group
    /// without a majority cannot create new replicas.
    fn can_spare(&self, node: NodeId) -> bool {
        let stays = |voter: &&NodeId| {
            **voter != node
                && self.observed.reaches(**voter)
                && self.topology.corruption(**voter) != Some(Corruption::Goes)
        };
        let noted = self.topology.groups().flat_map(|(_, group)| group.electorates());
        let seen = self.observed.shards.values().map(|observation| observation.voters.clone());
        let mut groups = noted.chain(seen).filter(|voters| voters.contains(&node));
        groups.all(|voters| voters.iter().filter(stays).count() * 2 > voters.len())
    }

    fn running_move(&self) -> Option<Step> {
        self.stable().find_map(|(shard, group, observation)| {
            let step = group.running.as_ref()?;
            RunningMove { view: self, shard, group, step, observation }.next()
        })
    }

    /// Corrects differences between a group and the topology without a running move: the group is
    /// right about voters, the topology about learners.
    fn correction(&self) -> Option<Step> {
        let idle = self.stable().filter(|(_, group, _)| group.running.is_none());
        idle.into_iter().find_map(|(shard, group, observation)| {
            let known = observation.voters.iter().all(|&node| self.state(node).is_some());
            if observation.voters != group.voters && known {
                let voters = observation.voters.clone();
                return Some(Step::Log(Change::AdoptVoters { shard, voters }));
            }
            let stray = observation.learners.first();
            stray.map(|&node| Step::RemoveLearner { shard, node })
        })
    }

    /// Transfers one leadership, for balance.
    fn leader(&self) -> Option<Step> {
        let weights = Weights::recorded(self.topology, Quantity::Load);
        let zone = self.topology.leader_zone();
        let choices = self.seen().map(|(shard, group, observation)| {
            let mut choice = self.choice(weights.of(shard), group, observation);
            if let Some(zone) = &zone {
                self.prefer(zone, shard, &mut choice);
            }
            (shard, choice)
        });
        let (shards, choices): (Vec<_>, Vec<_>) = choices.unzip();
        let (index, to) = next_transfer(&choices)?;
        Some(Step::TransferLeader { shard: shards[index], to })
    }

    /// Leaves only the candidates in a zone, if there are any, and a pinned one.
    fn prefer(&self, zone: &Zone, shard: ShardId, choice: &mut LeaderChoice) {
        let is_there = |id: &NodeId| self.topology.node(*id).is_some_and(|it| it.is_in(Some(zone)));
        if shard == META_GROUP {
            // Its leader's setting names the zone. Nodes with different ones must not take turns.
            choice.pinned = choice.pinned.or(choice.current);
        } else if choice.candidates.iter().any(is_there) {
            choice.candidates.retain(|node| is_there(node) || choice.pinned == Some(*node));
        }
    }

    /// The possible leaders of a group: reachable nodes that stay and have caught up.
    fn choice(
        &self,
        weight: u64,
        group: &Replicas,
        observation: &ShardObservation,
    ) -> LeaderChoice {
        let able = |node: &NodeId| self.may_lead(observation, *node) && self.stays(*node);
        let moving = group.running.is_some() || observation.membership == Membership::Changing;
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
        LeaderChoice { candidates, pinned: group.pinned, current, weight }
    }

    /// Whether a voter can take over: it is reachable and has almost all entries of the leader.
    fn may_lead(&self, observation: &ShardObservation, node: NodeId) -> bool {
        self.observed.reaches(node)
            && observation.caught_up.contains(&node)
            && !observation.unfit.contains(&node)
    }

    /// Whether a node leads the group and may continue to.
    fn keeps_lead(&self, observation: &ShardObservation, node: NodeId) -> bool {
        node == observation.leader && !observation.unfit.contains(&node) && self.stays(node)
    }

    /// Whether a node is active and not corrupt. A corrupt node might be unable to send copies.
    fn stays(&self, node: NodeId) -> bool {
        self.state(node) == Some(NodeState::Active) && self.topology.corruption(node).is_none()
    }

    /// Removes a node that is gone, or was drained for removal, once nothing lists it any more.
    fn removal(&self) -> Option<Step> {
        // The members of a group without a recent report are unknown.
        if self.observed.shards.len() != self.topology.groups().len() {
            return None;
        }
        let leaves = |node: &&Node| match node.state {
            NodeState::Gone => true,
            NodeState::Draining => self.topology.leaves(node.id),
            NodeState::Joining | NodeState::Active => false,
        };
        let mut nodes = self.topology.nodes().filter(leaves);
        let empty = nodes.find(|node| {
            self.topology.groups_of(node.id).next().is_none() && !self.observed.is_member(node.id)
        });
        empty.map(|node| Step::Log(Change::RemoveNode { node: node.id }))
    }
}
