//! Drives one simulation run, from bootstrapping the cluster to the final checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth::disk::sim::CrashPlan;
use aryavarth_topology::Sharding;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::background_work::BackgroundWork;
use super::clients::{Client, Workload, WorkloadValueType};
use super::cluster::{Cluster, TICK, TIMEOUT};
use super::collections::{self, Collections};
use super::disk_corruption::{await_repaired, replace_corrupt_machines};
use super::history::History;
use super::machine::{Machine, MachineId};
use super::nemesis::Nemesis;
use super::network_faults::NetworkQuality;
use super::operator::Operator;
use super::supervisor::Supervisor;
use super::trace::TraceMode;
use super::transactions::TransactionHistory;

/// The complete state of a simulation run: a cluster with its clients, supervisor and operator.
pub struct ClusterSimulation {
    pub(super) cluster: Cluster,
    pub(super) supervisor: Supervisor,
    pub(super) operator: Operator,
    pub(super) history: History,
    pub(super) background_work: BackgroundWork,
    pub(super) collections: Collections,
    pub(super) transactions: TransactionHistory,
    /// Whether the run ends with a failover test in which followers are slow.
    checks_failover: bool,
    /// Whether the run ends with a test in which a node is down for a long time while a node
    /// replacement is in progress.
    has_second_fault: bool,
    /// Whether the run ends by corrupting all replicas of a shard and checking that they are
    /// repaired.
    checks_repair: bool,
    /// Set to make the clients stop.
    stop: Arc<AtomicBool>,
}

impl ClusterSimulation {
    pub fn new(seed: u64, trace_mode: TraceMode) -> ClusterSimulation {
        let cluster = Cluster::new(seed, trace_mode);
        ClusterSimulation {
            operator: Operator::new(&cluster),
            cluster,
            supervisor: Supervisor::default(),
            history: History::default(),
            background_work: BackgroundWork::new(seed),
            collections: Collections::new(seed),
            transactions: TransactionHistory::new(seed),
            checks_failover: seed % 4 == 3,
            has_second_fault: seed % 8 == 2,
            checks_repair: seed % 4 == 1,
            stop: Arc::default(),
        }
    }

    /// Runs the simulation to completion, or fails with the first violated guarantee.
    pub async fn run(&mut self) -> Result<(), String> {
        let grows = matches!(self.cluster.environment.sharding, Sharding::Growing(_));
        let mut others: Vec<MachineId> = self.cluster.members.iter().copied().collect();
        let first: Vec<MachineId> = others.drain(..1).collect();
        self.supervisor.join(&mut self.cluster, &first).await?;
        if !grows {
            self.supervisor.join(&mut self.cluster, &others).await?;
            self.supervisor
                .await_resolved(&mut self.cluster, TIMEOUT, Cluster::placement_mismatch)
                .await?;
        }
        let clients = self.spawn_clients();
        if grows {
            self.supervisor.join(&mut self.cluster, &others).await?;
            // Start injecting faults while shards are still splitting, but only once every shard is
            // fully replicated.
            self.supervisor
                .await_resolved(&mut self.cluster, TIMEOUT, Cluster::find_under_replicated_group)
                .await?;
        }
        self.inject_faults().await?;
        self.heal().await?;
        let ClusterSimulation { cluster, supervisor, operator, .. } = self;
        match cluster.replaces_corrupt_nodes() {
            true => await_repaired(cluster, supervisor).await?,
            false => replace_corrupt_machines(cluster, supervisor, operator).await?,
        }
        if self.checks_failover {
            self.check_failover().await?;
            self.heal().await?;
        }
        if self.has_second_fault {
            self.fail_during_replacement().await?;
            self.heal().await?;
        }
        self.stop_clients(clients).await?;
        self.run_final_checks().await?;
        if self.checks_repair { self.check_repair().await } else { Ok(()) }
    }

    pub(super) async fn stop_clients(&self, clients: Vec<JoinHandle<()>>) -> Result<(), String> {
        self.stop.store(true, Ordering::SeqCst);
        for client in clients {
            client.await.map_err(|error| format!("a client panicked: {error}"))?;
        }
        Ok(())
    }

    pub(super) fn spawn_clients(&mut self) -> Vec<JoinHandle<()>> {
        let cluster = &mut self.cluster;
        let habits = Workload {
            shards: cluster.environment.sharding.max_shards(),
            subjects: *cluster.random.pick(&[2, 4, 8]),
            rest: *cluster.random.pick(&[10, 40, 120]),
            reads: *cluster.random.pick(&[300, 500]),
            expiring: *cluster.random.pick(&[0, 150, 300]),
            following: *cluster.random.pick(&[0, 300, 600]),
            content: WorkloadValueType::Strings,
        };
        let clients = 4 + cluster.random.below(6);
        let client = |number, habits: &Workload, random| Client {
            number,
            habits: habits.clone(),
            directory: cluster.directory.clone(),
            history: self.history.clone(),
            queues: self.collections.queues.clone(),
            streams: self.collections.streams.clone(),
            trace: cluster.trace.clone(),
            random,
            connections: BTreeMap::new(),
            stop: Arc::clone(&self.stop),
        };
        let mut sent = Vec::new();
        for number in 0..clients {
            sent.push(tokio::spawn(client(number, &habits, cluster.random.fork()).run()));
        }
        let habits = Workload { content: WorkloadValueType::Collections, ..habits };
        if let Some(random) = &mut self.collections.random {
            for number in clients..clients + collections::CLIENTS {
                sent.push(tokio::spawn(client(number, &habits, random.fork()).run()));
            }
        }
        for (number, random) in (sent.len() as u64..).zip(self.transactions.client_rngs()) {
            sent.push(tokio::spawn(self.transactions.clone().run(client(number, &habits, random))));
        }
        sent
    }

    /// Injects random faults for 6 to 14 seconds of simulated time.
    async fn inject_faults(&mut self) -> Result<(), String> {
        let end = Instant::now() + self.cluster.random.millis(6_000..=14_000);
        let mut nemesis = Nemesis::begin(&mut self.cluster);
        while Instant::now() < end {
            self.tick().await;
            nemesis
                .inject_if_due(&mut self.cluster, &mut self.supervisor, &mut self.operator)
                .await;
            self.cluster.check_invariants()?;
        }
        Ok(())
    }

    /// Advances simulated time by one tick and lets the supervisor and the operator act.
    pub(super) async fn tick(&mut self) {
        let ClusterSimulation { cluster, supervisor, operator, background_work, .. } = self;
        tokio::time::sleep(TICK).await;
        cluster.advance_clocks(TICK);
        supervisor.supervise(cluster).await;
        operator.finish_replacements(cluster).await;
        background_work.tick(cluster);
    }

    /// Ends all injected faults and restarts the machines that are down.
    async fn heal(&mut self) -> Result<(), String> {
        let ClusterSimulation { cluster, supervisor, .. } = self;
        cluster.trace.record(format_args!("healing"));
        cluster.environment.faulty_network.set_quality(NetworkQuality::healthy());
        cluster.environment.faulty_network.set_disconnected_links(BTreeSet::new());
        supervisor.apply_due_recoveries(cluster, None).await;
        for id in cluster.machines.keys().copied().collect::<Vec<_>>() {
            // Restart nodes whose store is fenced after a failure, because only reopening the store
            // clears that state.
            let fenced = |machine: &Machine| {
                machine
                    .process()
                    .is_some_and(|process| process.running.server.store_error().is_some())
            };
            if fenced(&cluster.machines[&id]) {
                cluster.crash(id, CrashPlan::LoseUnsynced).await;
            }
            supervisor.start(cluster, id).await;
        }
        supervisor.await_resolved(cluster, TIMEOUT, starting).await
    }
}

/// Describes a machine that has not finished starting even though its disk is intact, if there is
/// one.
fn starting(cluster: &Cluster) -> Option<String> {
    let mut intact = cluster.machines.values().filter(|it| !cluster.corrupt.contains_key(&it.id));
    intact.find(|it| it.is_starting()).map(|it| format!("machine {} does not start", it.id))
}
