//! An idealized cluster in which every step succeeds and only copying data is slow. This isolates
//! the reconciler's work and the effect of the per-node limit on concurrent copies.
//!
//! ```text
//!  next_step ─▶ execute the step (takes `STEP`) ─▶ next_step ─▶ … ─▶ no step is ready
//!       ▲                                                               │ the round ends
//!       └──── wait until a copy completes, for at most 200 ms ◀─────────┘
//! ```
//!
//! Each copy gets a fixed share of a node's bandwidth: the node's rate divided by the copy limit,
//! no matter how many copies are actually running.

#![allow(clippy::disallowed_methods, reason = "it measures, so it needs the clock")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use aryavarth_topology::{
    ClusterId, Error, Incarnation, LeaderCandidates, META_GROUP, MembershipState, NewNode, NodeId,
    NodeSet, NodeState, ObservedCluster, Reachability, ReconcileLimits, ReconcileStep,
    ReplicationFactor, Result, ShardCount, ShardId, ShardObservation, Topology, TopologyChange,
    balance_leaders, desired_placement, next_step,
};

/// The same reconciler limits that the server uses.
pub const LIMITS: ReconcileLimits = ReconcileLimits { copies_per_node: 2 };
/// Simulated duration of one step: committing a Raft log entry and receiving the reply.
const STEP: Duration = Duration::from_millis(10);
/// How often the reconciler polls the cluster.
const ROUND: Duration = Duration::from_millis(200);
/// Simulated time to copy the meta group, which holds very little data.
const META_COPY: Duration = Duration::from_millis(200);

/// The shard size and bandwidth that determine how long a copy takes.
#[derive(Clone, Copy, Debug)]
pub struct ShardCopyParameters {
    pub shard_bytes: u64,
    /// Bytes per second that a node can send or receive.
    pub node_rate: u64,
}

/// Statistics about one run of the reconciler to convergence.
#[derive(Debug, Default)]
pub struct ConvergenceStats {
    pub steps: usize,
    /// Number of steps that appended a change to the meta group's log.
    pub logged: usize,
    pub copies: usize,
    /// Peak number of concurrent copies.
    pub most_copies: usize,
    pub hand_overs: usize,
    /// Number of times that the reconciler was polled and had no step ready to run.
    pub rounds: usize,
    /// Simulated time until convergence.
    pub took: Duration,
    /// Real time spent in `next_step` on this machine.
    pub deciding: Duration,
    pub longest: Duration,
}

pub struct Model {
    topology: Topology,
    observed: ObservedCluster,
    copying: ShardCopyParameters,
    now: Duration,
    /// The simulated time at which each in-flight copy completes.
    arrivals: BTreeMap<(ShardId, NodeId), Duration>,
}

fn new_node(id: NodeId) -> Result<NewNode> {
    let NodeId(number) = id;
    Ok(NewNode {
        id,
        incarnation: Incarnation(number),
        client: format!("node-{number}.example.net:6379").parse()?,
        peer: format!("node-{number}.example.net:16379").parse()?,
        zone: None,
    })
}

impl Model {
    /// Builds a fully converged cluster of `nodes` nodes. Replica placement depends on a cluster's
    /// history, so the cluster is grown from a single node, in at most a hundred steps.
    pub fn new_converged(
        nodes: u64,
        shards: u16,
        factor: u8,
        copying: ShardCopyParameters,
    ) -> Result<Model> {
        let shards = ShardCount::new(shards)?;
        let factor = ReplicationFactor::new(factor)?;
        let mut topology = Topology::bootstrap(ClusterId(1), shards, factor, new_node(NodeId(1))?);
        let others: Vec<_> = (2..=nodes).map(NodeId).collect();
        for joining in others.chunks(others.len().div_ceil(100).max(1)) {
            for &node in joining {
                topology.apply(&TopologyChange::AddNode(new_node(node)?))?;
                topology.apply(&TopologyChange::SetNodeState { node, state: NodeState::Active })?;
            }
            for (shard, voters) in desired_placement(&topology) {
                topology.apply(&TopologyChange::AdoptVoters { shard, voters })?;
            }
        }
        let placement = desired_placement(&topology);
        let choice = |(shard, voters): (&ShardId, &NodeSet)| LeaderCandidates {
            candidates: voters.clone(),
            weight: u64::from(*shard != META_GROUP),
            ..LeaderCandidates::default()
        };
        let leaders = balance_leaders(&placement.iter().map(choice).collect::<Vec<_>>());
        let mut observed = ObservedCluster::default();
        for ((shard, voters), leader) in placement.into_iter().zip(leaders) {
            let observation = ShardObservation {
                leader: leader.unwrap_or(NodeId(1)),
                caught_up: voters.clone(),
                unfit: NodeSet::new(),
                voters,
                learners: NodeSet::new(),
                membership: MembershipState::Stable,
                split_off: BTreeSet::new(),
            };
            observed.shards.insert(shard, observation);
        }
        let all_healthy = topology.nodes().map(|node| (node.id, Reachability::Reachable));
        observed.nodes = all_healthy.collect();
        Ok(Model { topology, observed, copying, now: Duration::ZERO, arrivals: BTreeMap::new() })
    }

    pub fn topology(&self) -> &Topology {
        &self.topology
    }

    /// Returns the number of other nodes that share at least one group with `node`.
    pub fn peer_count(&self, node: u64) -> usize {
        let node = NodeId(node);
        let groups = self.topology.groups().map(|(_, group)| &group.voters);
        let shared: NodeSet =
            groups.filter(|voters| voters.contains(&node)).flatten().copied().collect();
        shared.len().saturating_sub(1)
    }

    pub fn observed_cluster(&self) -> ObservedCluster {
        self.observed.clone()
    }

    /// Marks a node as permanently lost, and elects new leaders for the groups that it led.
    pub fn mark_node_lost(&mut self, node: u64) {
        let node = NodeId(node);
        self.observed.nodes.insert(node, Reachability::Lost);
        let mut led = BTreeMap::<NodeId, usize>::new();
        for observation in self.observed.shards.values() {
            *led.entry(observation.leader).or_default() += 1;
        }
        for observation in self.observed.shards.values_mut() {
            observation.caught_up.remove(&node);
            if observation.leader == node {
                let least = |node: &&NodeId| led.get(*node).copied().unwrap_or(0);
                observation.leader = observation
                    .caught_up
                    .iter()
                    .min_by_key(least)
                    .copied()
                    .unwrap_or(observation.leader);
                *led.entry(observation.leader).or_default() += 1;
            }
        }
    }

    pub fn join(&mut self) -> Result<()> {
        let id = self.topology.next_node_id();
        self.topology.apply(&TopologyChange::AddNode(new_node(id)?))?;
        self.observed.nodes.insert(id, Reachability::Reachable);
        Ok(())
    }

    pub fn set_state(&mut self, node: u64, state: NodeState) -> Result<()> {
        self.topology.apply(&TopologyChange::SetNodeState { node: NodeId(node), state }).map(drop)
    }

    /// Executes reconciler steps and advances simulated time until nothing is left to do or wait
    /// for.
    pub fn converge(&mut self) -> Result<ConvergenceStats> {
        let mut run = ConvergenceStats::default();
        let begun = self.now;
        loop {
            let from = Instant::now();
            let step = next_step(&self.topology, &self.observed, LIMITS);
            let decided = from.elapsed();
            run.deciding += decided;
            run.longest = run.longest.max(decided);
            match step {
                Some(step) => {
                    self.take(step, &mut run)?;
                    self.now += STEP;
                }
                None => {
                    run.rounds += 1;
                    let Some(&next) = self.arrivals.values().min() else { break };
                    // Skip ahead to the next completed copy. The polls in between would find
                    // nothing new, so they are only counted.
                    let idle = next.saturating_sub(self.now);
                    run.rounds += (idle.as_millis() / ROUND.as_millis()) as usize;
                    self.now = self.now.max(next);
                }
            }
            self.arrive();
        }
        run.took = self.now - begun;
        Ok(run)
    }

    fn take(&mut self, step: ReconcileStep, run: &mut ConvergenceStats) -> Result<()> {
        run.steps += 1;
        match step {
            ReconcileStep::Log(change) => {
                run.logged += 1;
                self.topology.apply(&change)?;
            }
            ReconcileStep::AddLearner { shard, node } => {
                run.copies += 1;
                self.observation(shard).learners.insert(node);
                self.arrivals.insert((shard, node), self.now + self.copy_time(shard));
                run.most_copies = run.most_copies.max(self.arrivals.len());
            }
            ReconcileStep::ChangeVoters { shard, voters } => {
                let observation = self.observation(shard);
                observation.learners.retain(|node| !voters.contains(node));
                observation.caught_up.retain(|node| voters.contains(node));
                observation.voters = voters;
            }
            ReconcileStep::RemoveLearner { shard, node } => {
                self.observation(shard).learners.remove(&node);
                self.arrivals.remove(&(shard, node));
            }
            // The model starts with all its shards, so no split should ever be requested.
            ReconcileStep::Split { shard, into } => {
                return Err(Error::ImpossibleSplit { shard, into });
            }
            ReconcileStep::TransferLeader { shard, to } => {
                run.hand_overs += 1;
                self.observation(shard).leader = to;
            }
        }
        Ok(())
    }

    fn copy_time(&self, shard: ShardId) -> Duration {
        if shard == META_GROUP {
            return META_COPY;
        }
        let rate = self.copying.node_rate as f64 / LIMITS.copies_per_node as f64;
        Duration::from_secs_f64(self.copying.shard_bytes as f64 / rate)
    }

    fn arrive(&mut self) {
        let now = self.now;
        let (arrived, coming) =
            std::mem::take(&mut self.arrivals).into_iter().partition(|(_, at)| *at <= now);
        self.arrivals = coming;
        let arrived: BTreeMap<_, _> = arrived;
        for (shard, node) in arrived.into_keys() {
            self.observation(shard).caught_up.insert(node);
        }
    }

    fn observation(&mut self, shard: ShardId) -> &mut ShardObservation {
        self.observed.shards.get_mut(&shard).expect("each group was seen at the start")
    }
}
