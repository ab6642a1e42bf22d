//! A model cluster with nodes that can be up, paused or dead, Raft groups that elect leaders and
//! copy data, and a topology log.
//!
//! The model executes each reconciler step as a real cluster would, and panics if a step violates a
//! safety rule.

use std::collections::{BTreeMap, BTreeSet};

use aryavarth_topology::{
    ApplyOutcome, ClusterId, Incarnation, META_GROUP, MembershipState, NewNode, NodeId, NodeSet,
    NodeState, ObservedCluster, Reachability, ReconcileLimits, ReconcileStep, ReplicationFactor,
    ShardCount, ShardId, ShardObservation, Sharding, Topology, TopologyChange, Zone,
    desired_placement, next_step,
};

const LIMITS: ReconcileLimits = ReconcileLimits { copies_per_node: 2 };
/// Number of ticks that it takes to copy a replica.
const COPYING: u8 = 3;

/// Whether a reconciler step is executed once, lost or repeated.
#[derive(Clone, Copy, Debug)]
pub enum StepDelivery {
    Done,
    /// The coordinator crashes before executing the step.
    Lost,
    /// The coordinator crashes after executing the step, and its successor repeats it.
    DoneTwice,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Life {
    Up,
    Paused,
    Dead,
}

#[derive(Clone, Debug)]
struct Group {
    voters: NodeSet,
    /// The new voter set of a membership change that has not committed yet.
    pending: Option<NodeSet>,
    learners: NodeSet,
    /// Learners that are still receiving their initial copy.
    copying: NodeSet,
    /// For each lagging member, the number of ticks until it catches up.
    behind: BTreeMap<NodeId, u8>,
    leader: Option<NodeId>,
    /// Shards that were split off this one.
    split_off: BTreeSet<ShardId>,
}

pub struct ClusterModel {
    topology: Topology,
    lives: BTreeMap<NodeId, Life>,
    groups: BTreeMap<ShardId, Group>,
    /// Shards whose reports are hidden from the reconciler, so that it leaves them alone.
    pub unreported: BTreeSet<ShardId>,
}

fn new_node(id: u64, zone: Option<Zone>) -> NewNode {
    NewNode {
        id: NodeId(id),
        incarnation: Incarnation(id * 7),
        client: format!("node-{id}:6379").parse().unwrap(),
        peer: format!("node-{id}:16379").parse().unwrap(),
        zone,
    }
}

impl ClusterModel {
    pub fn new(shards: u16, replication_factor: u8) -> ClusterModel {
        ClusterModel::found(Sharding::Fixed(ShardCount::new(shards).unwrap()), replication_factor)
    }

    /// Creates a cluster that starts with one shard and splits it as nodes join, up to `max_shards`
    /// shards.
    pub fn with_auto_split(max_shards: u16, replication_factor: u8) -> ClusterModel {
        ClusterModel::found(
            Sharding::Growing(ShardCount::new(max_shards).unwrap()),
            replication_factor,
        )
    }

    fn found(shards: Sharding, factor: u8) -> ClusterModel {
        let factor = ReplicationFactor::new(factor).unwrap();
        let group = || Group {
            voters: NodeSet::from([NodeId(1)]),
            pending: None,
            learners: NodeSet::new(),
            copying: NodeSet::new(),
            behind: BTreeMap::new(),
            leader: Some(NodeId(1)),
            split_off: BTreeSet::new(),
        };
        let topology = Topology::bootstrap(ClusterId(1), shards, factor, new_node(1, None));
        ClusterModel {
            groups: topology.groups().map(|(shard, _)| (shard, group())).collect(),
            topology,
            unreported: BTreeSet::new(),
            lives: BTreeMap::from([(NodeId(1), Life::Up)]),
        }
    }

    pub fn topology(&self) -> &Topology {
        &self.topology
    }

    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.groups[&shard].leader
    }

    fn group(&mut self, shard: ShardId) -> &mut Group {
        self.groups.get_mut(&shard).expect("steps are for groups that there are")
    }

    fn shards(&self) -> Vec<ShardId> {
        self.groups.keys().copied().collect()
    }

    fn pick_group(&self, which: u8) -> ShardId {
        // Pick from the topology instead of `self.groups`, which may contain a newly split group
        // that the topology does not record yet.
        let groups: Vec<_> = self.topology.groups().map(|(shard, _)| shard).collect();
        groups[usize::from(which) % groups.len()]
    }

    // --- events ---

    /// Adds a node in one of three zones, or in no zone if `zone` is greater than 2.
    pub fn join(&mut self, zone: u8) {
        if self.lives.len() >= 12 {
            return;
        }
        let id = self.topology.next_node_id();
        let zone = ["a", "b", "c"].get(usize::from(zone)).map(|label| Zone::new(label).unwrap());
        self.apply_change(&TopologyChange::AddNode(new_node(id.0, zone)));
        self.lives.insert(id, Life::Up);
    }

    pub fn set_node_state(&mut self, node_selector: u8, state: NodeState) {
        let node = self.pick(node_selector);
        let _ = self.topology.apply(&TopologyChange::SetNodeState { node, state }); // refused if it can't be
        self.apply_change(&match state {
            NodeState::Draining => TopologyChange::request_removal(node),
            _ => TopologyChange::cancel_removal(node),
        });
    }

    pub fn force_drain(&mut self, node_choice: u8) {
        let node = self.pick(node_choice);
        // The forced drain is rejected if the node is gone.
        if self.topology.apply(&TopologyChange::ForceDrain { node }).is_ok() {
            self.apply_change(&TopologyChange::request_removal(node));
        }
    }

    pub fn pin_leader(&mut self, group_choice: u8, voter_choice: u8) {
        let shard = self.pick_group(group_choice);
        let voters = &self.topology.replicas(shard).unwrap().voters;
        let leader = voters.iter().nth(usize::from(voter_choice) % (voters.len() + 1)).copied();
        self.apply_change(&TopologyChange::PinLeader { shard, leader });
    }

    /// Kills a node permanently, unless that would cost some group its quorum.
    pub fn kill_node(&mut self, node_choice: u8) {
        let node = self.pick(node_choice);
        let before = self.lives.insert(node, Life::Dead);
        if !self.groups.values().all(|group| self.is_alive(group)) {
            self.lives.extend(before.map(|life| (node, life)));
            return;
        }
        self.elect_all();
    }

    pub fn pause(&mut self, node_selector: u8) {
        let node = self.pick(node_selector);
        if self.lives[&node] == Life::Up {
            self.lives.insert(node, Life::Paused);
            self.elect_all();
        }
    }

    pub fn resume(&mut self, node_selector: u8) {
        let node = self.pick(node_selector);
        if self.lives[&node] == Life::Paused {
            self.lives.insert(node, Life::Up);
            for group in self.groups.values_mut() {
                if group.voters.contains(&node) || group.learners.contains(&node) {
                    group.behind.insert(node, 1);
                }
            }
            self.elect_all();
        }
    }

    pub fn resume_all(&mut self) {
        let count = self.topology.nodes().len() as u8;
        (0..count).for_each(|which| self.resume(which));
    }

    /// Makes a group elect a different leader, as a real group may at any time.
    pub fn elect_leader(&mut self, group: u8, voter_selector: u8) {
        let index = self.pick_group(group);
        let able: Vec<_> = self.groups[&index].voters.iter().copied().collect();
        let node = able[usize::from(voter_selector) % able.len()];
        if self.is_up(node) && !self.groups[&index].behind.contains_key(&node) {
            self.group(index).leader = Some(node);
        }
        self.elect_all();
    }

    pub fn apply_change(&mut self, change: &TopologyChange) {
        self.topology.apply(change).unwrap();
    }

    /// Advances time by one tick, which commits pending membership changes and lets lagging
    /// replicas catch up.
    pub fn tick(&mut self) {
        for index in self.shards() {
            if self.groups[&index].leader.is_none() {
                continue;
            }
            if self.groups[&index].pending.as_ref().is_some_and(|voters| self.majority_up(voters)) {
                let group = self.group(index);
                group.voters = group.pending.take().unwrap();
                let voters = &group.voters;
                group
                    .behind
                    .retain(|node, _| voters.contains(node) || group.learners.contains(node));
            }
            let lives = &self.lives;
            let groups = &mut self.groups;
            let behind = groups.get_mut(&index).map(|group| &mut group.behind);
            behind.into_iter().for_each(|behind| {
                behind.retain(|node, ticks| {
                    if lives[node] == Life::Up {
                        *ticks -= 1;
                    }
                    *ticks > 0
                });
            });
            let group = self.group(index);
            group.copying.retain(|node| group.behind.contains_key(node));
        }
        self.elect_all();
        self.check();
    }

    // --- the reconciler's work ---

    /// Asks the reconciler for its next step and returns that step. `delivery` determines whether
    /// and how the step is executed.
    pub fn step(&mut self, delivery: StepDelivery) -> Option<ReconcileStep> {
        let mut observed = self.observed();
        observed.shards.retain(|shard, _| !self.unreported.contains(shard));
        let step = next_step(&self.topology, &observed, LIMITS)?;
        match delivery {
            StepDelivery::Lost => {}
            StepDelivery::Done => self.take(&step, ApplyOutcome::Changed),
            StepDelivery::DoneTwice => {
                self.take(&step, ApplyOutcome::Changed);
                if matches!(step, ReconcileStep::Log(_)) {
                    self.take(&step, ApplyOutcome::Unchanged);
                }
            }
        }
        self.check();
        Some(step)
    }

    /// Executes steps and advances time until the reconciler has nothing left to do. Returns all
    /// steps taken.
    pub fn converge(&mut self) -> Vec<ReconcileStep> {
        let mut steps = Vec::new();
        let mut quiet = 0;
        let bound = |world: &ClusterModel| 100 + 40 * world.groups.len() * (world.lives.len() + 1);
        while quiet <= 2 * COPYING {
            match self.step(StepDelivery::Done) {
                Some(step) => {
                    steps.push(step);
                    quiet = 0;
                }
                None => {
                    self.tick();
                    quiet += 1;
                }
            }
            assert!(
                steps.len() < bound(self),
                "it does not end: {:?} with {:?}",
                &steps[steps.len() - 12..],
                self.groups
            );
        }
        steps
    }

    /// Executes only the pending node state changes, such as activating new nodes and marking dead
    /// ones as gone.
    pub fn apply_node_state_changes(&mut self) {
        loop {
            match next_step(&self.topology, &self.observed(), LIMITS) {
                Some(step @ ReconcileStep::Log(TopologyChange::SetNodeState { .. })) => {
                    self.take(&step, ApplyOutcome::Changed);
                }
                _ => return,
            }
        }
    }

    fn take(&mut self, step: &ReconcileStep, expected: ApplyOutcome) {
        let has_meta = self.groups[&ShardId(0)].leader.is_some();
        match step {
            ReconcileStep::Log(_) if !has_meta => {}
            ReconcileStep::Log(change) => {
                self.check_change(change);
                assert_eq!(self.topology.apply(change), Ok(expected), "{change:?}");
                assert_eq!(self.topology.validate(), Ok(()));
            }
            ReconcileStep::AddLearner { shard, node } => {
                assert!(self.is_up(*node));
                let group = self.stable_group(*shard);
                assert!(!group.voters.contains(node), "{node} has a vote already");
                assert!(group.learners.insert(*node), "{node} learns already");
                group.behind.insert(*node, COPYING);
                group.copying.insert(*node);
                self.check_copies();
            }
            ReconcileStep::RemoveLearner { shard, node } => {
                let group = self.stable_group(*shard);
                assert!(group.learners.remove(node), "{node} does not learn");
                group.behind.remove(node);
                group.copying.remove(node);
            }
            ReconcileStep::ChangeVoters { shard, voters } => self.change_voters(*shard, voters),
            ReconcileStep::Split { shard, into } => {
                assert!(!self.groups.contains_key(into), "{into} is there already");
                let group = self.stable_group(*shard);
                assert!(group.learners.is_empty() && group.behind.is_empty());
                group.split_off.insert(*into);
                let group = Group { split_off: BTreeSet::new(), ..group.clone() };
                self.groups.insert(*into, group);
            }
            ReconcileStep::TransferLeader { shard, to } => {
                assert!(self.is_up(*to));
                let group = self.stable_group(*shard);
                assert!(group.voters.contains(to) && !group.behind.contains_key(to));
                assert_ne!(group.leader, Some(*to));
                group.leader = Some(*to);
            }
        }
    }

    fn change_voters(&mut self, shard: ShardId, voters: &NodeSet) {
        assert!(self.majority_up(voters), "{voters:?} could not commit");
        self.check_sound_copies(shard, voters);
        let group = self.stable_group(shard);
        let leader = group.leader.unwrap();
        assert!(voters.contains(&leader), "the leader of {shard} takes its own vote");
        for node in voters.difference(&group.voters) {
            assert!(group.learners.contains(node) && !group.behind.contains_key(node));
        }
        assert_ne!(*voters, group.voters);
        // An even number of voters is allowed only temporarily, while a group's sole voter is being
        // replaced.
        let replaces_the_only_one = group.voters.len() == 1 && voters.is_superset(&group.voters);
        assert!(voters.len() % 2 == 1 || replaces_the_only_one, "{voters:?}");
        group.learners.retain(|node| !voters.contains(node));
        group.pending = Some(voters.clone());
    }

    /// Returns a group for modification, asserting that it has a leader and no pending membership
    /// change.
    fn stable_group(&mut self, shard: ShardId) -> &mut Group {
        let group = self.group(shard);
        assert!(
            group.leader.is_some() && group.pending.is_none(),
            "two changes of {shard} at once"
        );
        group
    }

    fn observed(&self) -> ObservedCluster {
        let observation = |(&node, &life): (&NodeId, &Life)| {
            let observation = match life {
                Life::Up => Reachability::Reachable,
                Life::Paused => Reachability::Unreachable,
                Life::Dead => Reachability::Lost,
            };
            (node, observation)
        };
        let shard = |(shard, group): (&ShardId, &Group)| {
            let members = group.voters.union(&group.learners);
            let observation = ShardObservation {
                leader: group.leader?,
                voters: group.voters.clone(),
                learners: group.learners.clone(),
                caught_up: members
                    .filter(|node| !group.behind.contains_key(node))
                    .copied()
                    .collect(),
                unfit: NodeSet::new(),
                membership: match group.pending {
                    Some(_) => MembershipState::Changing,
                    None => MembershipState::Stable,
                },
                split_off: group.split_off.clone(),
            };
            Some((*shard, observation))
        };
        ObservedCluster {
            nodes: self.lives.iter().map(observation).collect(),
            shards: self.groups.iter().filter_map(shard).collect(),
            ..ObservedCluster::default()
        }
    }

    // --- rules ---

    fn check_change(&self, change: &TopologyChange) {
        match change {
            TopologyChange::RemoveNode { node } => {
                let lists = |group: &Group| {
                    group.voters.contains(node)
                        || group.learners.contains(node)
                        || group.pending.as_ref().is_some_and(|voters| voters.contains(node))
                };
                // Ignore leaderless groups, because the reconciler could not observe their members.
                let mut seen = self.groups.values().filter(|group| group.leader.is_some());
                assert!(!seen.any(lists), "{node} is removed while a group lists it");
            }
            TopologyChange::AdoptVoters { .. } => {
                panic!("topology and group have come apart: {change:?}")
            }
            _ => {}
        }
    }

    /// Asserts that every group still has a majority of its voters alive.
    fn check(&self) {
        for (shard, group) in &self.groups {
            assert!(self.is_alive(group), "shard {shard} has lost its majority: {group:?}");
        }
    }

    /// Asserts that a group never becomes under-replicated by dropping a healthy replica, unless
    /// that replica's node is being drained by force.
    fn check_sound_copies(&self, shard: ShardId, voters: &NodeSet) {
        let dropped = &self.groups[&shard].voters - voters;
        if !dropped.is_disjoint(&self.topology.force_draining_nodes()) {
            return;
        }
        let before = self.topology.replicas(shard).unwrap().voters.len();
        let needed = before.min(self.topology.required_replicas(shard).get().into());
        for lives in [&[Life::Up][..], &[Life::Up, Life::Paused]] {
            let sound = |nodes: &NodeSet| {
                nodes.iter().filter(|node| lives.contains(&self.lives[node])).count()
            };
            assert!(
                sound(&dropped) == 0 || sound(voters) >= needed,
                "shard {shard} drops {dropped:?}, and keeps {voters:?} of {:?}",
                self.lives
            );
        }
    }

    /// Asserts that no node exceeds the limit on concurrent incoming copies.
    fn check_copies(&self) {
        for node in self.lives.keys() {
            let copying = self.groups.values().filter(|group| group.copying.contains(node)).count();
            assert!(copying <= LIMITS.copies_per_node, "{node} receives {copying} copies");
        }
    }

    /// Asserts that there are at least as many shards as active nodes, unless the maximum shard
    /// count has been reached. This applies only if there are enough nodes for the replication
    /// factor. Every node in the model has its own host.
    pub fn assert_enough_shards(&self) {
        let active = self.topology.nodes_in_state(NodeState::Active).len();
        let copies = usize::from(self.topology.replication_factor().get());
        let shards = self.topology.shards();
        let least =
            if active < copies { 1 } else { active.min(usize::from(shards.max_shards().get())) };
        assert!(shards.count() >= least, "{active} nodes: {shards:?}");
    }

    pub fn assert_converged(&self) {
        let placement = desired_placement(&self.topology);
        let active = self.topology.nodes_in_state(NodeState::Active);
        for (shard, group) in self.topology.groups() {
            let wanted = &placement[&shard];
            let actual = &self.groups[&shard];
            assert_eq!(group.running, None, "shard {shard}");
            assert_eq!(&group.voters, wanted, "shard {shard}");
            assert_eq!(&actual.voters, wanted, "shard {shard}");
            assert!(actual.learners.is_empty() && actual.pending.is_none(), "shard {shard}");
            let pinned = group.pinned.filter(|node| active.contains(node));
            assert!(pinned.is_none() || actual.leader == pinned, "shard {shard} is pinned");
        }
        for node in self.topology.nodes() {
            let holds = self.topology.groups_on_node(node.id).next().is_some();
            match node.state {
                // A dead node may remain listed as active if it holds no replicas.
                NodeState::Active => assert!(self.lives[&node.id] == Life::Up || !holds),
                NodeState::Joining => panic!("{node:?} was not welcomed"),
                NodeState::Draining => {
                    let is_needed = |shard| {
                        active.len() < usize::from(self.topology.required_replicas(shard).get())
                    };
                    let waits = holds
                        && self.topology.groups_on_node(node.id).all(is_needed)
                        && !self.topology.force_draining_nodes().contains(&node.id);
                    assert!(active.is_empty() || waits, "{node:?} was not emptied");
                }
                NodeState::Gone => assert!(holds, "{node:?} was not removed"),
            }
        }
    }

    /// Returns the difference between the most and the fewest shards led by any node.
    pub fn leader_imbalance(&self) -> usize {
        let shards = || self.groups.iter().filter(|(shard, _)| **shard != META_GROUP);
        let led = |node| shards().filter(|(_, group)| group.leader == Some(node)).count();
        let led: Vec<_> = self.topology.nodes().map(|node| led(node.id)).collect();
        led.iter().max().unwrap() - led.iter().min().unwrap()
    }

    pub fn desired_replica_count(&self) -> usize {
        let placement = desired_placement(&self.topology);
        let groups = self.topology.groups();
        groups.map(|(shard, group)| (&placement[&shard] - &group.voters).len()).sum()
    }

    pub fn misplaced_group_count(&self) -> usize {
        let placement = desired_placement(&self.topology);
        let groups = self.topology.groups();
        groups.filter(|(shard, group)| group.voters != placement[shard]).count()
    }

    // --- elections ---

    fn pick(&self, which: u8) -> NodeId {
        let nodes: Vec<_> = self.topology.nodes().map(|node| node.id).collect();
        nodes[usize::from(which) % nodes.len()]
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.lives[&node] == Life::Up
    }

    fn majority_up(&self, voters: &NodeSet) -> bool {
        voters.iter().filter(|node| self.is_up(**node)).count() * 2 > voters.len()
    }

    /// Returns whether the group would have a quorum if all paused nodes resumed.
    fn is_alive(&self, group: &Group) -> bool {
        [Some(&group.voters), group.pending.as_ref()].into_iter().flatten().all(|voters| {
            voters.iter().filter(|node| self.lives[node] != Life::Dead).count() * 2 > voters.len()
        })
    }

    /// Elects a new leader in every group that has lost its leader and still has a quorum.
    fn elect_all(&mut self) {
        for index in self.shards() {
            let group = &self.groups[&index];
            let sets = [Some(&group.voters), group.pending.as_ref()];
            let decides = sets.into_iter().flatten().all(|voters| self.majority_up(voters));
            let able = |node: &NodeId| decides && self.is_up(*node) && group.voters.contains(node);
            let leader = group.leader.filter(able).or_else(|| {
                // Prefer an up-to-date voter. A live majority always contains one.
                let mut voters: Vec<_> = group.voters.iter().copied().filter(able).collect();
                voters.sort_by_key(|node| group.behind.contains_key(node));
                voters.first().copied()
            });
            let group = self.group(index);
            group.leader = leader;
            leader.map(|node| group.behind.remove(&node));
        }
    }
}
