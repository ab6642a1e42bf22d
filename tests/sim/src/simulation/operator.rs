//! A simulated operator who replaces a node with a new one while faults are being injected.
//!
//! ```text
//!  1. A new machine joins the cluster.
//!  2. The operator retries `cluster remove` until a node accepts it, adding `--lost` if the old
//!     node is powered off.
//!  3. The old node loses its replicas and is removed, or it is marked as gone.
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::disk::sim::CrashPlan;
use aryavarth_node::AdminRequest;
use aryavarth_replication::NodeId;
use aryavarth_topology::{Node, NodeState, Topology};
use tokio::time::Instant;

use super::clients::{NodeRegistry, RunningNode};
use super::cluster::{Cluster, PLACEMENT_TIMEOUT, TICK};
use super::machine::{MachineId, address};
use super::supervisor::Supervisor;
use super::trace::Trace;

/// How long the operator waits for the reply to one admin request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(6);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A machine replacement in progress. `from` is the old machine and `to` is the new one.
#[derive(Clone)]
struct Replacement {
    from: MachineId,
    to: MachineId,
    done: Arc<AtomicBool>,
}

impl Replacement {
    /// Keeps requesting the removal of the old node, regardless of faults, until the replacement is
    /// complete.
    async fn run(self, directory: NodeRegistry, trace: Trace) {
        while !self.is_done(&directory) {
            for machine in directory.machines() {
                let Some(running) = directory.get(machine) else { continue };
                // If this node rejects the request, retry it on the next one.
                if self.ask(running, &directory).await {
                    break;
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        trace.record(format_args!("machine {} is replaced by {}", self.from, self.to));
        self.done.store(true, Ordering::SeqCst);
    }

    async fn ask(&self, running: RunningNode, directory: &NodeRegistry) -> bool {
        let Some(known) = directory.newest_topology() else { return false };
        let mut there = nodes_on(&known, self.from);
        let Some(from) = there.find(|node| node.state != NodeState::Gone) else { return true };
        let request = match directory.get(self.from) {
            Some(_) => AdminRequest::Remove(from.id.0),
            None => AdminRequest::RemoveLost(from.id.0),
        };
        let RunningNode { host, server } = running;
        let asked = host.spawn(async move { server.request(request).await.is_ok() });
        matches!(tokio::time::timeout(ANSWER_TIMEOUT, asked).await, Ok(Ok(true)))
    }

    fn is_done(&self, directory: &NodeRegistry) -> bool {
        let newest = directory.newest_topology();
        newest.is_some_and(|known| {
            let is_out = |node: &Node| {
                node.state == NodeState::Gone && is_awaiting_replacement(&known, node.id)
            };
            nodes_on(&known, self.from).all(is_out)
                && nodes_on(&known, self.to).any(|node| node.state == NodeState::Active)
        })
    }
}

pub struct Operator {
    /// The highest machine ID assigned so far.
    newest: u64,
    replacing: Vec<Replacement>,
}

impl Operator {
    pub fn new(cluster: &Cluster) -> Operator {
        Operator { newest: cluster.members.len() as u64, replacing: Vec::new() }
    }

    /// Starts replacing one of the machines with a new one, unless a replacement is already in
    /// progress.
    pub async fn replace(&mut self, cluster: &mut Cluster, supervisor: &mut Supervisor) {
        if self.is_replacing_node() {
            return;
        }
        let leaves = |id: &MachineId| match cluster.corrupt.contains_key(id) {
            // Skip a node with a corrupt store if it is configured to rejoin automatically.
            true => !cluster.replaces_corrupt_nodes(),
            // A machine that has not joined the cluster yet cannot be removed from it.
            false => {
                cluster.machines[id].node_id().is_some()
                    || !cluster.is_node_loss_detection_enabled()
            }
        };
        let mut members: Vec<MachineId> = cluster.members.iter().copied().filter(leaves).collect();
        if let Some(corrupt) = members.iter().find(|id| cluster.corrupt.contains_key(id)).copied() {
            members = vec![corrupt];
        }
        if !members.is_empty() {
            let from = *cluster.random.pick(&members);
            self.replace_machine(cluster, supervisor, from).await;
        }
    }

    pub fn is_replacing_node(&self) -> bool {
        !self.replacing.is_empty()
    }

    /// Starts replacing the given machine with a new one.
    pub async fn replace_machine(
        &mut self,
        cluster: &mut Cluster,
        supervisor: &mut Supervisor,
        from: MachineId,
    ) {
        self.newest += 1;
        let to = MachineId(self.newest);
        if let Err(error) = supervisor.add_machine(cluster, to).await {
            return cluster.trace.record_violation(format_args!("{error}"));
        }
        cluster.members.remove(&from);
        cluster.members.insert(to);
        let replacement = Replacement { from, to, done: Arc::default() };
        tokio::spawn(replacement.clone().run(cluster.directory.clone(), cluster.trace.clone()));
        self.replacing.push(replacement);
    }

    /// Turns off machines that were replaced.
    pub async fn finish_replacements(&mut self, cluster: &mut Cluster) {
        let done = self.replacing.extract_if(.., |it| it.done.load(Ordering::SeqCst));
        for Replacement { from: machine, .. } in done.collect::<Vec<_>>() {
            cluster.crash(machine, CrashPlan::LoseUnsynced).await;
            cluster.machines.remove(&machine);
            cluster.corrupt.remove(&machine);
        }
    }

    /// Waits until all replacements in progress have completed.
    pub async fn await_replacements(
        &mut self,
        cluster: &mut Cluster,
        supervisor: &mut Supervisor,
    ) -> Result<(), String> {
        let deadline = Instant::now() + PLACEMENT_TIMEOUT;
        while self.is_replacing_node() {
            if Instant::now() > deadline {
                return Err(format!(
                    "a node is not replaced though all is well: {}",
                    cluster.status_report()
                ));
            }
            tokio::time::sleep(TICK).await;
            supervisor.supervise(cluster).await;
            self.finish_replacements(cluster).await;
            cluster.check_invariants()?;
        }
        Ok(())
    }
}

/// Returns the nodes in `topology` that run, or used to run, on `machine`.
fn nodes_on(topology: &Topology, machine: MachineId) -> impl Iterator<Item = &Node> {
    let address = address(machine).to_string();
    topology.nodes().filter(move |node| node.peer.to_string() == address)
}

/// Returns whether `removed_node` is merely waiting for a replacement. This is the case if
/// none of the Raft groups that still list it has another node available to take its place.
pub fn is_awaiting_replacement(topology: &Topology, removed_node: NodeId) -> bool {
    let active = topology.nodes_in_state(NodeState::Active);
    topology.groups_on_node(removed_node).filter_map(|shard| topology.replicas(shard)).all(
        |group| group.running.is_none() && active.iter().all(|node| group.voters.contains(node)),
    )
}
