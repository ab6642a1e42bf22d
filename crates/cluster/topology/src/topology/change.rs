//! The changes that can be made to a topology. The meta group's leader applies each one and logs
//! the result.
//!
//! ```text
//!  BeginMove ──▶ running ──▶ FinishMove    the group has committed the new voters
//!                   └──────▶ AbortMove     the group keeps its old voters
//!
//!  (the group was split) ──▶ Split         a new group with the same voters owns the upper slots
//! ```
//!
//! # Invariants
//! - Changes are idempotent. Repeating one succeeds without effect, so a caller that missed the
//!   reply can retry.
//! - A rejected change has no effect.
//! - The epoch increases by one with every change that has an effect.

use crate::error::{Error, Result};
use crate::node::{Address, Incarnation, Node, NodeId, NodeSet, NodeState, Zone};
use crate::shards::ShardId;
use crate::topology::validate::check_setting;
use crate::topology::{
    Epoch, LEADER_ZONE_SETTING, MAX_NODES, MAX_SETTINGS, MAX_VOTERS, ReplicaMove, Replicas,
    ReplicationFactor, Topology, departures,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyOutcome {
    Changed,
    Unchanged,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewNode {
    /// The new node's id, which must be at least [`Topology::next_node_id`].
    pub id: NodeId,
    pub incarnation: Incarnation,
    pub client: Address,
    pub peer: Address,
    pub zone: Option<Zone>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopologyChange {
    AddNode(NewNode),
    /// Makes a removed node active again under its old id. Used during cluster recovery.
    ReadmitNode(NewNode),
    SetNodeState {
        node: NodeId,
        state: NodeState,
    },
    /// Drains a node even if groups lose replicas as a result. By forcing a drain, the operator
    /// accepts having only as many replicas as the active nodes can hold. Any drains already in
    /// progress are therefore forced as well.
    ForceDrain {
        node: NodeId,
    },
    /// Permanently removes a node that no longer holds any replicas.
    RemoveNode {
        node: NodeId,
    },
    SetAddresses {
        node: NodeId,
        client: Address,
        peer: Address,
    },
    SetZone {
        node: NodeId,
        zone: Option<Zone>,
    },
    BeginMove {
        shard: ShardId,
        step: ReplicaMove,
    },
    /// Records that the group has committed the move's target voters.
    FinishMove {
        shard: ShardId,
        step: ReplicaMove,
    },
    /// Records that a move was abandoned: the voters are unchanged and the new learners have been
    /// removed.
    AbortMove {
        shard: ShardId,
        step: ReplicaMove,
    },
    /// Updates the topology to match the group's actual voters, for example after a manual
    /// recovery.
    AdoptVoters {
        shard: ShardId,
        voters: NodeSet,
    },
    /// Records a split that the group has committed. `into` is the id of the new shard, which has
    /// the same voters as the old shard and takes over the upper part of its slots.
    Split {
        shard: ShardId,
        into: ShardId,
    },
    /// Pins a group's leadership to a node. `None` returns the choice to the reconciler.
    PinLeader {
        shard: ShardId,
        leader: Option<NodeId>,
    },
    SetReplicationFactor(ReplicationFactor),
    /// Sets a shared setting, or resets it to its default if `value` is `None`.
    SetSetting {
        name: String,
        value: Option<String>,
    },
}

impl TopologyChange {
    /// Returns the group whose replicas or leader this change concerns, if it concerns only one.
    pub fn shard(&self) -> Option<ShardId> {
        match self {
            TopologyChange::BeginMove { shard, .. }
            | TopologyChange::FinishMove { shard, .. }
            | TopologyChange::AbortMove { shard, .. }
            | TopologyChange::AdoptVoters { shard, .. }
            | TopologyChange::Split { shard, .. }
            | TopologyChange::PinLeader { shard, .. } => Some(*shard),
            _ => None,
        }
    }

    pub fn set_leader_zone(zone: Option<&Zone>) -> TopologyChange {
        TopologyChange::SetSetting {
            name: LEADER_ZONE_SETTING.to_owned(),
            value: zone.map(Zone::to_string),
        }
    }
}

impl NewNode {
    pub(super) fn into_joining_node(self) -> Node {
        let NewNode { id, incarnation, client, peer, zone } = self;
        Node { id, incarnation, client, peer, state: NodeState::Joining, zone }
    }
}

impl Topology {
    /// Applies a change, and increments the epoch if it had any effect.
    ///
    /// # Errors
    /// Fails if the change is not valid in the current state, in which case the topology is left
    /// unmodified.
    pub fn apply(&mut self, change: &TopologyChange) -> Result<ApplyOutcome> {
        let applied = match change {
            TopologyChange::AddNode(new) => self.add_node(new),
            TopologyChange::ReadmitNode(old) => self.readmit_node(old),
            TopologyChange::SetNodeState { node, state } => self.set_state(*node, *state),
            TopologyChange::ForceDrain { node } => self.force_drain(*node),
            TopologyChange::RemoveNode { node } => self.remove_node(*node),
            TopologyChange::SetAddresses { node, client, peer } => {
                self.set_addresses(*node, client, peer)
            }
            TopologyChange::SetZone { node, zone } => {
                Ok(set(&mut self.known(*node)?.zone, zone.clone()))
            }
            TopologyChange::BeginMove { shard, step } => self.begin_move(*shard, step),
            TopologyChange::FinishMove { shard, step } => self.finish_move(*shard, step),
            TopologyChange::AbortMove { shard, step } => self.abort_move(*shard, step),
            TopologyChange::AdoptVoters { shard, voters } => self.adopt_voters(*shard, voters),
            TopologyChange::Split { shard, into } => self.split(*shard, *into),
            TopologyChange::PinLeader { shard, leader } => self.pin_leader(*shard, *leader),
            TopologyChange::SetReplicationFactor(factor) => Ok(set(&mut self.factor, *factor)),
            TopologyChange::SetSetting { name, value } => self.set_setting(name, value.as_deref()),
        }?;
        if applied == ApplyOutcome::Changed {
            self.epoch = Epoch(self.epoch.0.saturating_add(1));
            assert_eq!(self.validate(), Ok(()), "a change breaks the topology");
        }
        Ok(applied)
    }

    fn add_node(&mut self, new: &NewNode) -> Result<ApplyOutcome> {
        let node = new.id;
        match self.nodes.get(&node) {
            Some(known) if known.incarnation == new.incarnation => {
                return Ok(ApplyOutcome::Unchanged);
            }
            Some(_) => return Err(Error::WrongIncarnation { node }),
            None if node < self.next_node => return Err(Error::NodeRemoved { node }),
            None => {}
        }
        if self.nodes.len() >= MAX_NODES {
            return Err(Error::TooManyNodes { count: self.nodes.len() });
        }
        // Reject the largest possible id, because `next_node` would overflow.
        let next = node.0.checked_add(1).ok_or(Error::UnknownNode { node })?;
        self.check_addresses(node, &new.client, &new.peer)?;
        self.next_node = NodeId(next);
        self.nodes.insert(node, new.clone().into_joining_node());
        Ok(ApplyOutcome::Changed)
    }

    fn readmit_node(&mut self, old: &NewNode) -> Result<ApplyOutcome> {
        let node = old.id;
        match self.nodes.get(&node).map(|known| known.incarnation) {
            Some(known) if known == old.incarnation => {
                return self.set_state(node, NodeState::Active);
            }
            Some(_) => return Err(Error::WrongIncarnation { node }),
            None if node >= self.next_node => return Err(Error::UnknownNode { node }),
            None => {}
        }
        if self.nodes.len() >= MAX_NODES {
            return Err(Error::TooManyNodes { count: self.nodes.len() });
        }
        self.check_addresses(node, &old.client, &old.peer)?;
        self.nodes
            .insert(node, Node { state: NodeState::Active, ..old.clone().into_joining_node() });
        Ok(ApplyOutcome::Changed)
    }

    fn set_state(&mut self, node: NodeId, to: NodeState) -> Result<ApplyOutcome> {
        let known = self.known(node)?;
        let from = known.state;
        if from != to && !from.can_transition_to(to) {
            return Err(Error::ForbiddenState { node, from, to });
        }
        if from == NodeState::Gone && to != from {
            // Another node may have taken over this node's address while it was gone.
            let client = known.client.clone();
            let peer = known.peer.clone();
            self.check_addresses(node, &client, &peer)?;
        }
        if from == NodeState::Draining && to != from {
            self.end_forced_drain(node)?;
        }
        Ok(set(&mut self.known(node)?.state, to))
    }

    fn force_drain(&mut self, node: NodeId) -> Result<ApplyOutcome> {
        let from = self.known(node)?.state;
        let to = NodeState::Draining;
        if from != to && !from.can_transition_to(to) {
            return Err(Error::ForbiddenState { node, from, to });
        }
        let mut forced = self.nodes_in_state(to);
        forced.insert(node);
        // The list of forced drains contains only nodes that are draining. Whenever this call
        // changes the node's state, it therefore changes the list too, so `applied` accounts for
        // both changes.
        let applied = self.set_force_draining_nodes(&forced)?;
        self.known(node)?.state = to;
        Ok(applied)
    }

    fn remove_node(&mut self, node: NodeId) -> Result<ApplyOutcome> {
        let Some(known) = self.nodes.get(&node) else {
            let was_there = node < self.next_node;
            return if was_there {
                Ok(ApplyOutcome::Unchanged)
            } else {
                Err(Error::UnknownNode { node })
            };
        };
        if known.state == NodeState::Active {
            return Err(Error::NotLeaving { node, state: known.state });
        }
        if let Some(shard) = self.groups_on_node(node).next() {
            return Err(Error::NodeInUse { node, shard });
        }
        self.end_forced_drain(node)?;
        self.nodes.remove(&node);
        self.settings.remove(&departures::leaving_setting_name(node));
        self.settings.remove(&departures::corruption_setting_name(node));
        Ok(ApplyOutcome::Changed)
    }

    fn set_addresses(
        &mut self,
        node: NodeId,
        client: &Address,
        peer: &Address,
    ) -> Result<ApplyOutcome> {
        let before = self.known(node)?.clone();
        let is_there = |other: &&Node| {
            let same_client = other.client == *client;
            let same_peer = other.peer == *peer;
            before.state != NodeState::Gone
                && other.id != node
                && other.state != NodeState::Gone
                && (same_client || before.client == *client)
                && (same_peer || before.peer == *peer)
                && (same_client || same_peer)
        };
        // If another node is registered at the new address, then either the two nodes have swapped
        // addresses or the other node has moved elsewhere. In both cases, assign this node's old
        // address to the other node.
        let other = self.nodes().find(is_there).map(|other| other.id);
        if let Some(other) = other {
            let other = self.known(other)?;
            if other.client == *client {
                other.client = before.client;
            }
            if other.peer == *peer {
                other.peer = before.peer;
            }
        }
        self.check_addresses(node, client, peer)?;
        let known = self.known(node)?;
        let changed = [set(&mut known.client, client.clone()), set(&mut known.peer, peer.clone())];
        let same = changed == [ApplyOutcome::Unchanged; 2];
        Ok(if same { ApplyOutcome::Unchanged } else { ApplyOutcome::Changed })
    }

    fn begin_move(&mut self, shard: ShardId, step: &ReplicaMove) -> Result<ApplyOutcome> {
        let group = self.group(shard)?;
        match &group.running {
            Some(running) if running == step => return Ok(ApplyOutcome::Unchanged),
            Some(_) => return Err(Error::MoveRunning { shard }),
            None => {}
        }
        if is_done(step, group) {
            return Ok(ApplyOutcome::Unchanged);
        }
        self.check_move(shard, step)?;
        self.group(shard)?.running = Some(step.clone());
        Ok(ApplyOutcome::Changed)
    }

    fn check_move(&self, shard: ShardId, step: &ReplicaMove) -> Result<()> {
        let refuse = |reason| Err(Error::ImpossibleMove { shard, reason });
        let voters = &self.replicas(shard).ok_or(Error::UnknownShard { shard })?.voters;
        let is_active = |id| self.node(id).is_some_and(|node| node.state == NodeState::Active);
        let left = step.resulting_voters(voters).len();
        if step.add.is_empty() && step.remove.is_empty() {
            refuse("it adds and removes no node")
        } else if !step.remove.is_subset(voters) {
            refuse("a node to remove is not a voter")
        } else if !step.add.is_disjoint(voters) {
            refuse("a node to add is a voter already")
        } else if !step.add.iter().all(|&id| is_active(id)) {
            refuse("a node to add is not active")
        } else if left > MAX_VOTERS {
            refuse("it would leave more than five voters")
        } else if left.is_multiple_of(2) {
            refuse("it would leave an even number of voters")
        } else {
            Ok(())
        }
    }

    fn finish_move(&mut self, shard: ShardId, step: &ReplicaMove) -> Result<ApplyOutcome> {
        let group = self.group(shard)?;
        match &group.running {
            Some(running) if running == step => group.running = None,
            _ if is_done(step, group) => return Ok(ApplyOutcome::Unchanged),
            _ => return Err(Error::NoSuchMove { shard }),
        }
        set_voters(group, step.resulting_voters(&group.voters));
        Ok(ApplyOutcome::Changed)
    }

    fn abort_move(&mut self, shard: ShardId, step: &ReplicaMove) -> Result<ApplyOutcome> {
        let group = self.group(shard)?;
        match &group.running {
            None if is_done(step, group) => Err(Error::NoSuchMove { shard }),
            None => Ok(ApplyOutcome::Unchanged),
            Some(running) if running == step => {
                group.running = None;
                Ok(ApplyOutcome::Changed)
            }
            Some(_) => Err(Error::NoSuchMove { shard }),
        }
    }

    fn adopt_voters(&mut self, shard: ShardId, voters: &NodeSet) -> Result<ApplyOutcome> {
        if voters.is_empty() {
            return Err(Error::ImpossibleMove { shard, reason: "it would leave no voter" });
        }
        for &node in voters {
            self.known(node)?;
        }
        let group = self.group(shard)?;
        if group.running.is_some() {
            return Err(Error::MoveRunning { shard });
        }
        if group.voters == *voters {
            return Ok(ApplyOutcome::Unchanged);
        }
        set_voters(group, voters.clone());
        Ok(ApplyOutcome::Changed)
    }

    fn split(&mut self, shard: ShardId, into: ShardId) -> Result<ApplyOutcome> {
        let group = self.groups.get(&shard).ok_or(Error::UnknownShard { shard })?;
        if self.groups.contains_key(&into) {
            return Ok(ApplyOutcome::Unchanged);
        }
        let numbers = self.shards.slot_range_ids(shard);
        if !numbers.is_some_and(|mut numbers| numbers.any(|number| number == into)) {
            return Err(Error::ImpossibleSplit { shard, into });
        }
        let group = Replicas { voters: group.voters.clone(), running: None, pinned: None };
        self.shards.add_shard(into);
        self.groups.insert(into, group);
        Ok(ApplyOutcome::Changed)
    }

    fn pin_leader(&mut self, shard: ShardId, leader: Option<NodeId>) -> Result<ApplyOutcome> {
        let group = self.group(shard)?;
        match leader {
            Some(node) if !group.voters.contains(&node) => Err(Error::NotAVoter { shard, node }),
            _ => Ok(set(&mut group.pinned, leader)),
        }
    }

    pub(super) fn set_setting(&mut self, name: &str, value: Option<&str>) -> Result<ApplyOutcome> {
        check_setting(name, value.unwrap_or_default())?;
        if self.settings.get(name).map(String::as_str) == value {
            return Ok(ApplyOutcome::Unchanged);
        }
        let count = self.settings.len();
        match value {
            Some(_) if count >= MAX_SETTINGS && !self.settings.contains_key(name) => {
                return Err(Error::TooManySettings { count });
            }
            Some(value) => self.settings.insert(name.to_owned(), value.to_owned()),
            None => self.settings.remove(name),
        };
        Ok(ApplyOutcome::Changed)
    }

    fn known(&mut self, node: NodeId) -> Result<&mut Node> {
        let was_there = node < self.next_node;
        self.nodes.get_mut(&node).ok_or(match was_there {
            true => Error::NodeRemoved { node },
            false => Error::UnknownNode { node },
        })
    }

    fn group(&mut self, shard: ShardId) -> Result<&mut Replicas> {
        self.groups.get_mut(&shard).ok_or(Error::UnknownShard { shard })
    }

    /// Returns whether `node` is gone and another node has since taken one of its addresses.
    pub fn is_address_reused(&self, node: NodeId) -> bool {
        let node = self.node(node).filter(|node| node.state == NodeState::Gone);
        node.is_some_and(|node| self.check_addresses(node.id, &node.client, &node.peer).is_err())
    }

    fn check_addresses(&self, id: NodeId, client: &Address, peer: &Address) -> Result<()> {
        let others = || self.nodes().filter(|node| node.id != id && node.state != NodeState::Gone);
        for (address, taken) in [
            (client, others().find(|node| node.client == *client)),
            (peer, others().find(|node| node.peer == *peer)),
        ] {
            if let Some(node) = taken {
                return Err(Error::AddressTaken { address: address.clone(), node: node.id });
            }
        }
        Ok(())
    }
}

/// Returns whether the group's voters already reflect this move.
fn is_done(step: &ReplicaMove, group: &Replicas) -> bool {
    let moves = !(step.add.is_empty() && step.remove.is_empty());
    moves && step.add.is_subset(&group.voters) && step.remove.is_disjoint(&group.voters)
}

fn set_voters(group: &mut Replicas, voters: NodeSet) {
    group.pinned = group.pinned.filter(|pinned| voters.contains(pinned));
    group.voters = voters;
}

fn set<T: PartialEq>(place: &mut T, value: T) -> ApplyOutcome {
    if *place == value {
        return ApplyOutcome::Unchanged;
    }
    *place = value;
    ApplyOutcome::Changed
}
