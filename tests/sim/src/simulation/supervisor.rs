//! The supervisor starts nodes, ends faults on schedule, and handles nodes that have stopped, as
//! follows:
//!
//! ```text
//!  stopped because of corruption   ─▶ restart the node, so that it rejoins as a new node
//!  stopped because it was removed  ─▶ once no shard needs its data, wipe its disk and rejoin
//!  join request takes too long     ─▶ retry through another member
//!  lost, with no replacement node  ─▶ once no shard needs its data, wipe its disk and rejoin
//! ```
//!
//! A lost node that comes back keeps its data for as long as any Raft group may need it.

use std::collections::BTreeMap;
use std::time::Duration;

use aryavarth::disk::sim::CrashPlan;
use aryavarth_node::{NodeError, StartupMode};
use aryavarth_replication::NodeId;
use aryavarth_topology::{NodeState, Topology};
use tokio::time::Instant;

use super::cluster::{Cluster, TICK, TIMEOUT};
use super::machine::{Machine, MachineId, address};
use super::operator::is_awaiting_replacement;
use super::recovery::RecoveryAction;

/// How long a joining machine waits to be admitted through one member before trying another.
const JOIN_RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum delay before a process that has exited is restarted, in milliseconds.
const RESTART_DELAY: u64 = 500;

#[derive(Default)]
pub struct Supervisor {
    /// Whether the cluster has been bootstrapped, so that new machines can join it.
    is_founded: bool,
    /// The time at which each joining machine started waiting for admission.
    joining: BTreeMap<MachineId, Instant>,
    recoveries: Vec<(Instant, RecoveryAction)>,
}

impl Supervisor {
    /// Adds a machine with an empty disk, which joins the cluster or bootstraps it if there is none
    /// yet.
    pub async fn add_machine(
        &mut self,
        cluster: &mut Cluster,
        machine: MachineId,
    ) -> Result<(), String> {
        cluster.add_machine(machine);
        self.joining.insert(machine, Instant::now());
        self.start(cluster, machine).await;
        match cluster.machines[&machine].is_off() {
            false => Ok(()),
            true => Err(format!("machine {machine} does not start")),
        }
    }

    /// Adds machines one at a time, waiting for each to join. The first machine of a run bootstraps
    /// the cluster.
    pub async fn join(&mut self, cluster: &mut Cluster, ids: &[MachineId]) -> Result<(), String> {
        for &machine in ids {
            self.add_machine(cluster, machine).await?;
            self.await_joined(cluster, machine).await?;
            self.is_founded = true;
        }
        Ok(())
    }

    pub async fn await_joined(
        &mut self,
        cluster: &mut Cluster,
        machine: MachineId,
    ) -> Result<(), String> {
        self.await_resolved(cluster, TIMEOUT, |cluster| {
            let is_out = cluster.machines[&machine].node_id().is_none();
            is_out.then(|| format!("machine {machine} is not admitted"))
        })
        .await
    }

    /// Keeps supervising the cluster until the given check reports no problem. Fails if the time
    /// limit (`within`) expires first.
    pub async fn await_resolved(
        &mut self,
        cluster: &mut Cluster,
        within: Duration,
        wrong: impl Fn(&Cluster) -> Option<String>,
    ) -> Result<(), String> {
        let deadline = Instant::now() + within;
        while let Some(why) = wrong(cluster) {
            if Instant::now() > deadline {
                let standing = cluster.status_report();
                return Err(format!("{why}, without any fault: {standing}"));
            }
            tokio::time::sleep(TICK).await;
            cluster.advance_clocks(TICK);
            self.supervise(cluster).await;
            cluster.check_invariants()?;
        }
        Ok(())
    }

    /// Chooses how a machine enters the cluster: by bootstrapping it, or by joining through a
    /// random member, preferably a running one.
    fn start_mode(&self, cluster: &mut Cluster, machine: MachineId) -> StartupMode {
        if !self.is_founded {
            return StartupMode::Found {
                shards: cluster.environment.sharding,
                factor: cluster.factor,
            };
        }
        let others = cluster.machines.keys().copied().filter(|id| *id != machine);
        let others: Vec<MachineId> = others.collect();
        let running = |id: &MachineId| cluster.machines[id].node_id().is_some();
        let there: Vec<MachineId> = others.iter().copied().filter(running).collect();
        let from = if there.is_empty() { others } else { there };
        match from.is_empty() {
            true => StartupMode::Resume,
            false => StartupMode::Join { member: address(*cluster.random.pick(&from)).to_string() },
        }
    }

    /// Starts a machine's node unless it is already running.
    pub async fn start(&mut self, cluster: &mut Cluster, id: MachineId) {
        let way_in = self.start_mode(cluster, id);
        let Some(machine) = cluster.machines.get_mut(&id) else { return };
        let started = machine.start(way_in).await;
        self.handle_start_result(cluster, id, started);
    }

    /// Handles the result of starting a node, and registers the node in the directory once it is
    /// running.
    fn handle_start_result(
        &mut self,
        cluster: &mut Cluster,
        id: MachineId,
        started: Result<(), String>,
    ) {
        match started {
            Ok(()) => {}
            Err(error) if cluster.corrupt.contains_key(&id) => {
                cluster.trace.record(format_args!("m{id} does not start: {error}"));
                self.start_again(cluster, id);
            }
            Err(error) => {
                cluster
                    .trace
                    .record_violation(format_args!("machine {id} does not start: {error}"));
            }
        }
        if let Some(process) = cluster.machines.get(&id).and_then(Machine::process) {
            cluster.directory.add(id, process.running.clone());
        }
    }

    pub fn schedule_recovery(&mut self, delay: Duration, recovery: RecoveryAction) {
        self.recoveries.push((Instant::now() + delay, recovery));
    }

    /// Applies, in chronological order, the recoveries that are due by `until`, or all of them if
    /// `until` is `None`.
    pub async fn apply_due_recoveries(&mut self, cluster: &mut Cluster, until: Option<Instant>) {
        let due = self.recoveries.extract_if(.., |(at, _)| until.is_none_or(|until| *at <= until));
        let mut due: Vec<_> = due.collect();
        due.sort_by_key(|(at, _)| *at);
        for (_, recovery) in due {
            recovery.apply(cluster, self).await;
        }
    }

    /// Performs the recovery actions that are due, and handles nodes that have started, have
    /// stopped, or cannot join.
    pub async fn supervise(&mut self, cluster: &mut Cluster) {
        self.apply_due_recoveries(cluster, Some(Instant::now())).await;
        for id in cluster.machines.keys().copied().collect::<Vec<_>>() {
            let Some(machine) = cluster.machines.get_mut(&id) else { continue };
            let finished = machine.finish_start().await;
            if finished != Ok(false) {
                self.handle_start_result(cluster, id, finished.map(|_| ()));
            }
            let ended = cluster.machines[&id].process();
            let ended = ended.and_then(|process| process.running.server.shutdown_reason());
            if let Some(why) = ended.cloned() {
                cluster.trace.record(format_args!("m{id} ends: {why}"));
                cluster.crash(id, CrashPlan::KillProcess).await;
                self.handle_exit(cluster, id, &why).await;
            }
        }
        self.retry_stalled_joins(cluster).await;
        self.recycle_removed_nodes(cluster).await;
        // A machine whose disk was corrupted may have rejoined under a new node ID. Stop treating
        // it as corrupt once replica placement has converged.
        let locations = &cluster.environment.node_locations;
        let is_same = |id: &MachineId, node: &NodeId| locations.latest_node_id(*id) == Some(*node);
        if cluster.corrupt.iter().any(|(id, node)| !is_same(id, node))
            && cluster.placement_mismatch().is_none()
        {
            cluster.corrupt.retain(|id, node| is_same(id, node));
        }
    }

    /// Schedules a restart of a node that stopped or failed to start because of corruption. Does
    /// nothing unless corrupt nodes are replaced automatically, since a restart would not help
    /// otherwise.
    fn start_again(&mut self, cluster: &mut Cluster, id: MachineId) {
        if cluster.replaces_corrupt_nodes() {
            self.start_soon(cluster, id);
        }
    }

    fn start_soon(&mut self, cluster: &mut Cluster, id: MachineId) {
        let off = cluster.random.millis(10..=RESTART_DELAY);
        self.schedule_recovery(off, RecoveryAction::Start(id));
    }

    async fn handle_exit(&mut self, cluster: &mut Cluster, id: MachineId, why: &NodeError) {
        if !cluster.members.contains(&id) {
            // The machine has been replaced, so its exit is expected.
            return;
        }
        if matches!(why, NodeError::DiskFailed(_)) {
            return self.start_soon(cluster, id);
        }
        let text = why.to_string();
        let was_lost = text.contains("was removed from the cluster");
        if cluster.is_node_loss_detection_enabled() && was_lost {
            let may_join = text.contains("empty the directory")
                || text.contains("with a new directory") && awaits_a_node(cluster);
            match may_join && is_dispensable(cluster, id) {
                true => self.wipe_and_join(cluster, id).await,
                // Keep the node's data, which may still be needed if another disk has corruption
                // that the cluster has not detected.
                false => self.start_soon(cluster, id),
            }
        } else if cluster.corrupt.contains_key(&id) && text.contains("corruption hides keys") {
            self.start_again(cluster, id);
        } else {
            cluster.trace.record_violation(format_args!("machine {id} ends: {why}"));
        }
    }

    /// Wipes a machine's disk and makes it join the cluster as a new node.
    async fn wipe_and_join(&mut self, cluster: &mut Cluster, id: MachineId) {
        let Some(machine) = cluster.machines.get_mut(&id) else { return };
        cluster.trace.record(format_args!("m{id} is emptied"));
        machine.wipe_disk();
        self.joining.insert(id, Instant::now());
        self.start(cluster, id).await;
    }

    async fn retry_stalled_joins(&mut self, cluster: &mut Cluster) {
        for (id, since) in self.joining.clone() {
            let machine = cluster.machines.get(&id);
            if machine.is_none_or(|machine| machine.node_id().is_some()) {
                self.joining.remove(&id);
            } else if since.elapsed() > JOIN_RETRY_INTERVAL
                && machine.is_some_and(|it| !it.is_off())
            {
                self.joining.insert(id, Instant::now());
                cluster.crash(id, CrashPlan::LoseUnsynced).await;
                self.start(cluster, id).await;
            }
        }
    }

    /// Wipes the machine of a removed node and adds it back as a new node. This is done only if no
    /// other node can replace the removed one in its Raft groups.
    async fn recycle_removed_nodes(&mut self, cluster: &mut Cluster) {
        if !cluster.is_node_loss_detection_enabled() {
            return;
        }
        let Some(topology) = cluster.directory.newest_topology() else { return };
        for node in topology.nodes_in_state(NodeState::Gone) {
            let Some(id) = cluster.environment.node_locations.machine_for_node(node) else {
                continue;
            };
            let is_here = cluster.machines.get(&id).is_some_and(|it| it.node_id() == Some(node));
            if is_here
                && cluster.members.contains(&id)
                && is_awaiting_replacement(&topology, node)
                && has_quorum_without(cluster, &topology, node)
            {
                cluster.crash(id, CrashPlan::LoseUnsynced).await;
                self.wipe_and_join(cluster, id).await;
            }
        }
    }
}

/// Returns whether the shards cannot reach their replication factor until another node joins.
fn awaits_a_node(cluster: &Cluster) -> bool {
    let lacks_nodes = |topology: &Topology| {
        topology.nodes_in_state(NodeState::Active).len() < usize::from(cluster.factor.get())
            && topology.groups().all(|(_, group)| group.running.is_none())
    };
    cluster.corrupt.is_empty()
        && cluster.directory.newest_topology().is_some_and(|it| lacks_nodes(&it))
}

/// Returns whether the data on a stopped machine is no longer needed.
fn is_dispensable(cluster: &Cluster, id: MachineId) -> bool {
    let known = cluster
        .directory
        .newest_topology()
        .zip(cluster.environment.node_locations.latest_node_id(id));
    known.is_some_and(|(topology, node)| has_quorum_without(cluster, &topology, node))
}

/// Returns whether every Raft group of `node` has a running, uncorrupted quorum without it.
fn has_quorum_without(cluster: &Cluster, topology: &Topology, node: NodeId) -> bool {
    let is_there = |machine: &Machine, voter: NodeId| {
        machine.node_id() == Some(voter) && !cluster.corrupt.contains_key(&machine.id)
    };
    let stays = |voter: &&NodeId| {
        **voter != node && cluster.machines.values().any(|machine| is_there(machine, **voter))
    };
    let mut groups = topology.groups_on_node(node).filter_map(|shard| topology.replicas(shard));
    groups.all(|group| 2 * group.voters.iter().filter(stays).count() > group.voters.len())
}
