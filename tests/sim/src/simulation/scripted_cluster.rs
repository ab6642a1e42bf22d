//! A simulated cluster without random faults, driven step by step by golden scripts.
//!
//! It uses the same machines, clocks, disks and network as a randomized [run](super::run), and
//! checks Raft's guarantees in the same way. Simulated time advances only while the test waits for
//! something.
//!
//! The test fails if a task panics, or if a node exits and the test never asks for the reason.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::UnixMillis;
use aryavarth::disk::Disk;
use aryavarth::disk::sim::{CrashPlan, Random, SimDisk};
use aryavarth_node::{AdminRequest, RecoverySummary, StartupMode, recover};
use aryavarth_replication::{Activity, Timing};
use aryavarth_server::simulation::{SimServer, SimulatedClientSocket};
use aryavarth_settings::{OnCorruption, Routing, Switch};
use aryavarth_topology::{ClusterVersion, Mode, ReplicationFactor, Sharding};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Runtime;
use tokio::time::{Instant, timeout};

use super::clients::RunningNode;
use super::disk_corruption::{find_in_segments, tamper_with_values};
use super::machine::{Environment, Machine, MachineId, Process, Settings, address};
use super::network_faults::LinkFaults;
use super::trace::TraceMode;

/// The machine whose node bootstraps the cluster.
const FIRST: MachineId = MachineId(1);
/// How long to wait for a node to be admitted to the cluster.
const TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for a node's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const TICK: Duration = Duration::from_millis(20);

/// The reason why a connection to a node produced no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoReplyReason {
    /// The node has closed the connection.
    Closed,
    /// The node sent nothing before the timeout.
    Silence,
}

pub struct ScriptedCluster {
    /// The runtime is declared first so that it is dropped first, because its tasks use the other
    /// fields.
    runtime: Runtime,
    machines: BTreeMap<MachineId, Machine>,
    /// The machines whose current process has exited and whose exit the test has acknowledged.
    known_ends: Mutex<BTreeSet<MachineId>>,
    clocks: Clocks,
    environment: Environment,
    factor: ReplicationFactor,
    /// The newest cluster version supported by machines that start from now on.
    pub release: ClusterVersion,
    random: Random,
}

/// The clocks of all machines, which advance with simulated time.
#[derive(Clone)]
struct Clocks {
    /// A reference clock that always shows the correct time.
    right: SimDisk,
    machines: Arc<Mutex<BTreeMap<MachineId, SimDisk>>>,
}

impl Clocks {
    fn machines(&self) -> MutexGuard<'_, BTreeMap<MachineId, SimDisk>> {
        self.machines.lock()
    }

    async fn run(self) {
        loop {
            tokio::time::sleep(TICK).await;
            self.right.advance_clocks(TICK);
            self.machines().values().for_each(|disk| disk.advance_clocks(TICK));
        }
    }
}

/// The configuration of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct ClusterPlan {
    /// How the cluster's keyspace is split into shards.
    pub sharding: Sharding,
    /// The desired number of replicas of each shard.
    pub factor: ReplicationFactor,
    /// Whether a node redirects or forwards requests that another node must serve.
    pub routing: Routing,
}

impl ScriptedCluster {
    /// Creates a cluster with no machines.
    ///
    /// # Panics
    /// Panics if the async runtime cannot be created.
    pub fn new(plan: ClusterPlan) -> ScriptedCluster {
        super::watch_panics();
        let runtime = super::paused_runtime();
        let entered = runtime.enter();
        let mut random = Random::new(0);
        let settings = Settings { routing: plan.routing, ..Settings::without_background_work() };
        let environment =
            Environment::new(TraceMode::Hashed, random.fork(), plan.sharding, settings);
        drop(entered);
        let clocks = Clocks { right: SimDisk::new(), machines: Arc::default() };
        runtime.spawn(clocks.clone().run());
        ScriptedCluster {
            runtime,
            machines: BTreeMap::new(),
            known_ends: Mutex::default(),
            clocks,
            environment,
            factor: plan.factor,
            release: ClusterVersion::NEWEST,
            random,
        }
    }

    /// Sets the mode of new machines, and the timeouts of nodes that start from now on.
    pub fn configure(&mut self, mode: Mode, timing: Timing) {
        let replicated = if mode == Mode::Replicated { Switch::Yes } else { Switch::No };
        (self.environment.settings.replicated, self.environment.timing) = (replicated, timing);
    }

    /// Configures nodes that start from now on to scrub all records every `scrub_period` seconds,
    /// and to replace themselves if their store cannot be repaired.
    pub fn enable_repairs(&mut self, scrub_period: u64) {
        self.environment.settings.on_damage = OnCorruption::Replace;
        self.environment.settings.scrub_period = scrub_period;
    }

    /// Replaces the current set of network link faults.
    pub fn set_faults(&self, faults: LinkFaults) {
        self.environment.faulty_network.set_faults(faults);
    }

    /// Calls `inspect_server` with the machine's server, or returns `None` if the server is not
    /// running.
    pub fn inspect<T>(
        &self,
        id: MachineId,
        inspect_server: impl FnOnce(&SimServer) -> T,
    ) -> Option<T> {
        let _entered = self.runtime.enter();
        let running = &self.process(id).ok()?.running;
        Some(running.host.enter(|| inspect_server(&running.server)))
    }

    /// Starts a machine's node and waits until it is a cluster member. A machine that ran before
    /// reuses its disk. A new one gets an empty disk and joins the cluster, or bootstraps it if it
    /// is the first machine.
    ///
    /// # Errors
    /// Fails if the node does not start or is not admitted to the cluster.
    pub fn start(&mut self, id: MachineId) -> Result<(), String> {
        self.start_without_waiting(id)?;
        self.await_joined(id)
    }

    /// Starts a machine's node like [`start`](ScriptedCluster::start), but does not wait for it to
    /// become a member.
    ///
    /// # Errors
    /// Returns the node's error message if it fails to start.
    pub fn start_without_waiting(&mut self, id: MachineId) -> Result<(), String> {
        let running = self.machines.values().find(|machine| machine.process().is_some());
        let contact =
            running.filter(|_| !self.machines.contains_key(&id)).map_or(FIRST, |it| it.id);
        let way_in = match id {
            FIRST => StartupMode::Found { shards: self.environment.sharding, factor: self.factor },
            _ => StartupMode::Join { member: address(contact).to_string() },
        };
        let environment = self.environment.clone();
        let random = &mut self.random;
        let now = self.clocks.right.wall_clock();
        let new = || {
            let machine = Machine::new(id, now, environment, random.fork());
            machine.disk().set_wall_clock(now);
            machine
        };
        let machine = self.machines.entry(id).or_insert_with(new);
        (machine.release, machine.timing) = (self.release, self.environment.timing);
        machine.settings = self.environment.settings;
        self.clocks.machines().insert(id, machine.disk().clone());
        self.runtime.block_on(machine.start(way_in))
    }

    fn await_joined(&mut self, id: MachineId) -> Result<(), String> {
        for _ in 0..TIMEOUT.as_millis() / TICK.as_millis() {
            let machine = self.machines.get_mut(&id).ok_or("there is no such machine")?;
            self.runtime.block_on(machine.finish_start())?;
            if let Some(why) = self.exit_reason(id) {
                self.crash(id, CrashPlan::KillProcess);
                return Err(why);
            }
            if self.machines[&id].node_id().is_some() {
                return Ok(());
            }
            self.wait(TICK);
        }
        Err(format!("machine {id} is not admitted"))
    }

    fn process(&self, id: MachineId) -> Result<&Process, String> {
        let process = self.machines.get(&id).and_then(Machine::process);
        process.ok_or_else(|| format!("machine {id} does not run"))
    }

    /// Crashes a node. `plan` determines which writes survive on its disk.
    pub fn crash(&mut self, machine: MachineId, plan: CrashPlan) {
        self.assert_no_unexpected_exit(machine);
        let Some(machine) = self.machines.get_mut(&machine) else { return };
        self.runtime.block_on(machine.crash(plan));
        self.clocks.machines().insert(machine.id, machine.disk().clone());
    }

    /// Replaces the disk of a stopped machine with an earlier image. This disables the Raft safety
    /// checks, because the node forgets votes and log entries.
    pub fn restore_disk_image(&mut self, machine: MachineId, image: SimDisk) {
        self.environment.raft_checker.disable();
        if let Some(machine) = self.machines.get_mut(&machine) {
            machine.restore_disk_image(image);
        }
    }

    /// Silently corrupts a node's data, bypassing the Raft log and keeping checksums valid. Every
    /// key whose value is `old` is set to `new`, or deleted if `new` is `None`. If no key has that
    /// value, a key named `old` is inserted instead.
    pub fn tamper_with_values(
        &self,
        machine: MachineId,
        old: &str,
        new: Option<&str>,
    ) -> Result<(), String> {
        let process = self.process(machine)?;
        let forged = process.running.host.enter(|| tamper_with_values(&process.store, old, new));
        forged.map_err(|error| error.to_string())
    }

    /// Calls `harm` with the file and offset of each occurrence of `bytes` in the machine's log,
    /// and returns the number of occurrences.
    pub fn corrupt_matching_bytes(
        &self,
        machine: MachineId,
        bytes: &[u8],
        harm: impl Fn(&Path, u64),
    ) -> usize {
        let Some(disk) = self.disk(machine) else { return 0 };
        let places = find_in_segments(disk, bytes);
        places.iter().for_each(|(path, offset)| harm(path, *offset));
        places.len()
    }

    /// Sets a machine's wall clock `skew_millis` milliseconds ahead of the correct time, or behind
    /// it if the value is negative.
    pub fn set_clock_skew(&self, machine: MachineId, skew_millis: i64) {
        let right = self.clocks.right.wall_clock().0;
        if let Some(machine) = self.machines.get(&machine) {
            machine.disk().set_wall_clock(UnixMillis(right.saturating_add_signed(skew_millis)));
        }
    }

    /// Sets how long a node takes to apply each write in a log entry, to simulate a slow disk.
    pub fn set_apply_latency(&self, machine: MachineId, time: Duration) {
        self.machines[&machine].set_apply_latency(time);
    }

    /// Shuts a node down gracefully, as `SIGTERM` would. `advance_time` is called repeatedly until
    /// the shutdown completes and must advance simulated time.
    pub fn stop_gracefully(&mut self, machine: MachineId, advance_time: impl Fn(&ScriptedCluster)) {
        let Ok(process) = self.process(machine) else { return };
        let RunningNode { host, server } = process.running.clone();
        let entered = self.runtime.enter();
        let stopping = host.spawn(async move { server.transfer_leaderships().await });
        drop(entered);
        while !stopping.is_finished() {
            advance_time(self);
        }
        self.crash(machine, CrashPlan::KillProcess);
    }

    /// Makes a node's disk or one of its threads hang, or lets it continue if `activity` is `None`.
    pub fn set_frozen_activity(&self, machine: MachineId, activity: Option<Activity>) {
        self.machines[&machine].set_frozen_activity(activity);
    }

    /// Suspends a node.
    pub fn pause(&self, machine: MachineId) {
        let _entered = self.runtime.enter();
        self.machines.get(&machine).into_iter().for_each(Machine::pause);
    }

    /// Resumes a node.
    pub fn resume(&self, machine: MachineId) {
        let _entered = self.runtime.enter();
        self.machines.get(&machine).into_iter().for_each(Machine::resume);
    }

    /// Fills a machine's disk completely until it is [freed](ScriptedCluster::remove_disk_limit).
    pub fn fill_disk(&self, machine: MachineId) {
        self.machines.get(&machine).into_iter().for_each(|machine| machine.disk().fill());
    }

    /// Removes the capacity limit from a machine's disk.
    pub fn remove_disk_limit(&self, machine: MachineId) {
        let machine = self.machines.get(&machine).into_iter();
        machine.for_each(|machine| machine.disk().set_capacity(u64::MAX));
    }

    /// Compacts a node's store, which real nodes do automatically in the background.
    ///
    /// # Errors
    /// Fails if the node is not running or the compaction fails.
    pub fn compact(&self, machine: MachineId) -> Result<(), String> {
        let process = self.process(machine)?;
        let compacted = process.running.host.enter(|| process.store.compact());
        compacted.map(drop).map_err(|error| error.to_string())
    }

    /// Partitions the network so that machines on different `sides` cannot reach each other.
    pub fn partition(&self, sides: &[BTreeSet<MachineId>]) {
        let apart = |from: &MachineId, to: &MachineId| {
            sides.iter().any(|side| side.contains(from))
                && sides.iter().any(|side| side.contains(to) && !side.contains(from))
        };
        let all = || self.machines.keys().copied();
        let pairs = all().flat_map(|from| all().map(move |to| (from, to)));
        let cut = pairs.filter(|(from, to)| apart(from, to)).collect();
        self.environment.faulty_network.set_disconnected_links(cut);
    }

    /// Returns the current simulated time.
    pub fn now(&self) -> Instant {
        let _entered = self.runtime.enter();
        Instant::now()
    }

    /// Runs the simulation for `duration` and asserts that no guarantee was violated.
    pub fn wait(&self, duration: Duration) {
        self.runtime.block_on(async { tokio::time::sleep(duration).await });
        assert_eq!(self.first_violation(), None);
    }

    /// Opens a client connection to a node, or returns `None` if the node is not running.
    pub fn connect(&self, machine: MachineId) -> Option<SimulatedClientSocket> {
        let _entered = self.runtime.enter();
        Some(self.process(machine).ok()?.running.server.connect())
    }

    /// Waits for the next bytes to arrive on a client connection.
    ///
    /// # Errors
    /// Fails if the connection is closed or nothing arrives before the timeout.
    pub fn receive(&self, socket: &SimulatedClientSocket) -> Result<Vec<u8>, NoReplyReason> {
        match self.runtime.block_on(async { timeout(REPLY_TIMEOUT, socket.receive()).await }) {
            Ok(Some(bytes)) => Ok(bytes),
            Ok(None) => Err(NoReplyReason::Closed),
            Err(_) => Err(NoReplyReason::Silence),
        }
    }

    /// Sends an admin request to the node on `machine`.
    ///
    /// # Errors
    /// Fails if the node is not running, rejects the request or does not reply in time.
    pub fn send_admin_request(
        &self,
        machine: MachineId,
        request: AdminRequest,
    ) -> Result<(), String> {
        let RunningNode { host, server } = self.process(machine)?.running.clone();
        self.runtime.block_on(async {
            let asked = host.spawn(async move { server.request(request).await });
            match timeout(REPLY_TIMEOUT, asked).await {
                Ok(Ok(outcome)) => outcome.map_err(|refusal| refusal.to_string()),
                Ok(Err(ended)) => Err(ended.to_string()),
                Err(_) => Err("no answer".to_owned()),
            }
        })
    }

    /// Asks a node for a recovery plan, or confirms the plan if `confirmation_code` is given.
    ///
    /// # Errors
    /// Fails if the node is not running or rejects the recovery.
    pub fn recover(
        &self,
        machine: MachineId,
        confirmation_code: Option<String>,
    ) -> Result<RecoverySummary, String> {
        let RunningNode { host, server } = self.process(machine)?.running.clone();
        let node = server.node().cloned().ok_or("the node has not started")?;
        if confirmation_code.is_some() {
            self.environment.raft_checker.disable();
        }
        let asked = async {
            host.spawn(async move { recover(&node, confirmation_code.as_deref()).await }).await
        };
        let outcome = self.runtime.block_on(asked).map_err(|ended| ended.to_string())?;
        outcome.map_err(|refusal| refusal.to_string())
    }

    /// Returns a machine's disk, or `None` if the machine has never been started.
    pub fn disk(&self, machine: MachineId) -> Option<&SimDisk> {
        self.machines.get(&machine).map(Machine::disk)
    }

    /// Formats the topology with one line for each node's state and one for each shard's replicas
    /// and leader. The meta group is listed before the other shards.
    pub fn topology_table(&self) -> String {
        let servers = || self.machines.values().filter_map(|machine| machine.process());
        let known = servers().filter_map(|process| process.running.server.topology());
        let Some(topology) = known.max_by_key(|topology| topology.epoch()) else {
            return "no cluster\n".to_owned();
        };
        let nodes = topology.nodes().map(|node| format!("node {} {:?}\n", node.id, node.state));
        let shards = topology.groups().map(|(shard, group)| {
            let on: Vec<_> = group.voters.iter().map(ToString::to_string).collect();
            let leads = |machine: &&Machine| machine.leads_any_shard(&[shard]);
            let leader = self.machines.values().find(leads).and_then(Machine::node_id);
            let leader = leader.map(|node| node.to_string());
            let leader = leader.unwrap_or_else(|| "nobody".to_owned());
            let moves = if group.running.is_some() { ", and moves" } else { "" };
            format!("shard {shard} on {}, led by {leader}{moves}\n", on.join(" "))
        });
        nodes.chain(shards).collect::<String>().to_lowercase()
    }

    /// Formats the cluster version known to each running node, one per line.
    pub fn format_versions(&self) -> String {
        let line = |machine: &Machine| {
            let version = machine.process()?.running.server.topology()?.version();
            Some(format!("machine {} knows version {version}\n", machine.id))
        };
        self.machines.values().filter_map(line).collect()
    }

    /// Returns the first violated guarantee or task panic, if there has been one.
    pub fn first_violation(&self) -> Option<String> {
        if let Some(panic) = super::TASK_PANIC.take() {
            let _entered = self.runtime.enter();
            self.environment.trace.record_violation(format_args!("a task {panic}"));
        }
        self.environment.trace.first_violation()
    }

    /// Returns the reason why a node has requested its process to exit, if it has, and marks that
    /// exit as expected.
    pub fn exit_reason(&self, machine: MachineId) -> Option<String> {
        let why = self.shutdown_reason(machine)?;
        self.known_ends.lock().insert(machine);
        Some(why)
    }

    fn shutdown_reason(&self, machine: MachineId) -> Option<String> {
        self.process(machine).ok()?.running.server.shutdown_reason().map(ToString::to_string)
    }

    /// Called before a machine's process is discarded. Panics if the process has exited without the
    /// test noticing. An exit after a disk failure is accepted, because the test injected that
    /// failure.
    fn assert_no_unexpected_exit(&self, machine: MachineId) {
        let is_known = self.known_ends.lock().remove(&machine)
            || self.disk(machine).is_some_and(SimDisk::is_crashed);
        if let Some(why) = self.shutdown_reason(machine) {
            assert!(is_known, "machine {machine} ended unasked; expect it with `!ended`: {why}");
        }
    }
}

impl Drop for ScriptedCluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            assert_eq!(self.first_violation(), None);
            self.machines.keys().for_each(|machine| self.assert_no_unexpected_exit(*machine));
        }
    }
}
