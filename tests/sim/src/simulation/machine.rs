//! A simulated machine, consisting of a disk, a clock and the process that runs its node.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::disk::Disk;
use aryavarth::disk::sim::{CrashPlan, Random, SimDisk};
use aryavarth::{CorruptContent, Durability, Keyspace, KvStore, Options, UnixMillis};
use aryavarth_node::{DataDir, StartupMode};
use aryavarth_replication::simulation::{Host, LatencyRanges, SimNetwork};
use aryavarth_replication::{Group, NodeId, ShardId, Timing};
use aryavarth_server::simulation::{SimServer, SimServerConfig, SimulatedEnvironment};
use aryavarth_settings::{Config, OnCorruption, Reads, Routing, Switch, TimeSpan};
use aryavarth_topology::{Address, ClusterVersion, ELEMENTS, Sharding};
use aryavarth_types::elements::CollectionId;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::client_protocol::host_name;
use super::clients::RunningNode;
use super::copy_checker::ReplicaCountChecker;
use super::network_faults::FaultyNetwork;
use super::raft_checker::RaftChecker;
use super::trace::{Trace, TraceMode};
use super::watched_store::LogReporterFactory;

/// Identifies a simulated machine. This differs from the node ID, which the cluster assigns and
/// which can change over the machine's lifetime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MachineId(pub u64);

impl fmt::Display for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Maps each node to the machine that it runs on. Clones share the same map.
#[derive(Clone, Debug, Default)]
pub struct NodeLocations(Arc<Mutex<BTreeMap<NodeId, MachineId>>>);

impl NodeLocations {
    /// Records that `machine` is running as `node`, either for the first time or again.
    ///
    /// # Errors
    /// Fails if another machine already uses that node ID, or if this machine has since been given
    /// a newer one.
    pub fn record_location(&self, machine: MachineId, node: NodeId) -> Result<(), String> {
        if let Some(newest) = self.latest_node_id(machine).filter(|newest| *newest > node) {
            return Err(format!("machine {machine} is node {node} again, after it was {newest}"));
        }
        let mut nodes = self.0.lock();
        match *nodes.entry(node).or_insert(machine) {
            noted if noted == machine => Ok(()),
            other => Err(format!("machine {machine} is node {node}, as is machine {other}")),
        }
    }

    /// Returns the machine that `node` runs on.
    pub fn machine_for_node(&self, node: NodeId) -> Option<MachineId> {
        self.0.lock().get(&node).copied()
    }

    /// Returns the node ID most recently assigned to `machine`.
    pub fn latest_node_id(&self, machine: MachineId) -> Option<NodeId> {
        let nodes = self.0.lock();
        nodes.iter().rev().find(|(_, on)| **on == machine).map(|(node, _)| *node)
    }
}

/// The network, checkers and configuration shared by all machines in a run.
#[derive(Clone)]
pub struct Environment {
    pub trace: Trace,
    pub raft_checker: RaftChecker,
    pub copy_checker: ReplicaCountChecker,
    pub network: SimNetwork,
    /// The fault model that controls message delivery on `network`.
    pub faulty_network: FaultyNetwork,
    pub node_locations: NodeLocations,
    pub timing: Timing,
    pub sharding: Sharding,
    pub settings: Settings,
}

impl Environment {
    /// Creates the environment for a run, using `random` to choose network faults.
    pub fn new(events: TraceMode, random: Random, sharding: Sharding, settings: Settings) -> Self {
        let trace = Trace::new(events);
        let node_locations = NodeLocations::default();
        let faulty_network = FaultyNetwork::new(random, trace.clone(), node_locations.clone());
        Environment {
            raft_checker: RaftChecker::new(trace.clone(), sharding.max_shards()),
            copy_checker: ReplicaCountChecker::new(trace.clone()),
            trace,
            network: SimNetwork::new(Arc::new(faulty_network.clone())),
            faulty_network,
            node_locations,
            timing: Timing::for_local_tests(),
            sharding,
            settings,
        }
    }
}

/// The configuration of the nodes.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Number of Raft log entries retained for followers that fall behind.
    pub log_keep: u32,
    /// Interval in seconds between scrubs, which read all records to detect corruption. Zero
    /// disables scrubbing.
    pub scrub_period: u64,
    /// Whether the nodes run in replicated-server mode.
    pub replicated: Switch,
    /// Whether a node redirects or forwards requests that another node must serve.
    pub routing: Routing,
    /// What a node does about corruption that cannot be repaired.
    pub on_damage: OnCorruption,
    /// Milliseconds of silence after which a node is considered lost. Zero disables the timeout.
    pub lost_after: u64,
    /// Number of zones, to which machines are assigned round-robin. Zero means that no zones are
    /// configured.
    pub zones: u64,
    /// Size of a log segment in bytes, or `None` for the tiny segments used in tests.
    pub segment_size: Option<u64>,
    /// Memory budget for records in bytes, or `None` for no limit.
    pub memory_budget: Option<u64>,
}

impl Settings {
    /// Returns randomly chosen settings.
    pub fn randomized(random: &mut Random) -> Settings {
        let on_damage =
            *random.pick(&[OnCorruption::Stop, OnCorruption::Stop, OnCorruption::Replace]);
        Settings {
            log_keep: *random.pick(&[10, 100, 10_000]),
            // Always enable scrubbing with `OnCorruption::Replace`, because a node can replace
            // itself only after it has detected the corruption.
            scrub_period: *random.pick(match on_damage {
                OnCorruption::Stop => &[0, 1, 4],
                OnCorruption::Replace => &[1, 1, 4],
            }),
            replicated: Switch::No,
            routing: *random.pick(&[Routing::Redirect, Routing::Redirect, Routing::Forward]),
            on_damage,
            lost_after: *random.pick(&[0, 0, 0, 2_500, 4_000]),
            segment_size: None,
            memory_budget: None,
            zones: 0,
        }
    }

    /// Returns settings that disable background work such as scrubbing and replacing lost nodes.
    pub fn without_background_work() -> Settings {
        Settings {
            log_keep: Config::default().raft_log_keep,
            scrub_period: 0,
            replicated: Switch::No,
            routing: Routing::Redirect,
            on_damage: OnCorruption::Stop,
            lost_after: 0,
            segment_size: None,
            memory_budget: None,
            zones: 0,
        }
    }

    fn config(self, machine: MachineId, random: &mut Random) -> Config {
        let mut config = Config::default();
        (config.cluster, config.io_threads) = (Switch::Yes, 1);
        config.reads = *random.pick(&[Reads::Lease, Reads::Lease, Reads::ReadIndex]);
        config.raft_log_keep = self.log_keep;
        config.scrub_period = TimeSpan(Duration::from_secs(self.scrub_period));
        config.on_damage = self.on_damage;
        config.node_lost_after = TimeSpan(Duration::from_millis(self.lost_after));
        config.replicated = self.replicated;
        let zone = machine.0.checked_rem(self.zones);
        config.zone = zone.and_then(|zone| format!("zone-{zone}").parse().ok());
        config.routing = self.routing;
        config
    }
}

/// A simulated machine, which keeps its disk and clock across crashes and restarts of its node.
pub struct Machine {
    /// The ID of this machine, which stays the same across restarts.
    pub id: MachineId,
    /// The release that the machine will run at its next startup, identified by the newest cluster
    /// version that it supports.
    pub release: ClusterVersion,
    /// The timeouts that the node will use at its next startup.
    pub timing: Timing,
    /// The settings that the node will use at its next startup.
    pub settings: Settings,
    environment: Environment,
    random: Random,
    disk: SimDisk,
    /// The reading of the machine's clock when the machine last stopped, and the speed of that
    /// clock, where 1,000,000 means real time.
    clock: (Duration, u32),
    pace: LatencyRanges,
    life: MachineState,
}

enum MachineState {
    Off,
    /// The node is starting up: it is opening its store, asking its peers to replace it, or
    /// bootstrapping a cluster.
    Starts(Starting),
    Runs(Process),
}

struct Starting {
    host: Host,
    alive: Arc<AtomicBool>,
    task: JoinHandle<Result<SimServer, String>>,
}

/// The process of a running node.
pub struct Process {
    /// Handles to the simulated host and to the server that runs on it.
    pub running: RunningNode,
    /// The store that holds the node's records.
    pub store: KvStore,
    alive: Arc<AtomicBool>,
}

/// Maximum skew between the wall clocks of machines without a clock fault, in milliseconds.
pub const MAX_SKEW: u64 = 600;
/// Number of bytes verified in each scrub step.
const SCRUB_STEP_BYTES: u64 = 1 << 20;
/// How long the simulation waits for a node to start before letting the startup finish in the
/// background.
const STARTUP_WAIT: Duration = Duration::from_millis(100);

/// Maps each key to its value and optional expiry deadline.
pub type Records = BTreeMap<Vec<u8>, (Vec<u8>, Option<UnixMillis>)>;

/// The data directory of a node on its simulated disk.
const HOME: &str = "/node";

/// Returns the path of a node's data directory on its simulated disk.
pub fn data_dir() -> &'static Path {
    Path::new(HOME)
}

/// Returns the address at which peers reach `machine`.
pub fn address(machine: MachineId) -> SocketAddr {
    let number = u8::try_from(machine.0).unwrap_or(u8::MAX);
    SocketAddr::new(IpAddr::from([10, 0, 0, number]), 7)
}

fn options(disk: &SimDisk, settings: Settings) -> Options {
    let sized = settings.segment_size.map(|bytes| Options::tiny_for_tests().segment_size(bytes));
    let budget = settings.memory_budget.unwrap_or(u64::MAX);
    let options = sized.unwrap_or_else(Options::tiny_for_tests).memory_budget(budget);
    options.durability(Durability::Os).disk(Arc::new(disk.clone()))
}

impl Machine {
    /// Creates a machine with an empty disk, whose wall clock reads `now` plus a random skew.
    pub fn new(
        id: MachineId,
        now: UnixMillis,
        environment: Environment,
        mut random: Random,
    ) -> Machine {
        let disk = SimDisk::with_seed(random.u64());
        disk.set_wall_clock(UnixMillis(now.0 + random.below(MAX_SKEW)));
        let clock = (random.millis(0..=1_000_000), 1_000_000);
        let pace = LatencyRanges { sync: 1..=4, work: 0..=5 };
        Machine {
            timing: environment.timing,
            settings: environment.settings,
            id,
            release: ClusterVersion::NEWEST,
            environment,
            random,
            disk,
            clock,
            pace,
            life: MachineState::Off,
        }
    }

    /// Returns the node's process, or `None` if the machine is off or still starting.
    pub fn process(&self) -> Option<&Process> {
        match &self.life {
            MachineState::Runs(process) => Some(process),
            MachineState::Off | MachineState::Starts(_) => None,
        }
    }

    /// Returns whether the machine's node is still starting up.
    pub fn is_starting(&self) -> bool {
        matches!(self.life, MachineState::Starts(_))
    }

    /// Returns whether the machine's node is neither running nor starting.
    pub fn is_off(&self) -> bool {
        matches!(self.life, MachineState::Off)
    }

    /// Returns the Raft group of `shard` if the node is running and hosts a replica of it.
    pub fn raft_group(&self, shard: ShardId) -> Option<Group> {
        self.process()?.running.raft_group(shard)
    }

    /// Returns the machine's node ID if it is running and has joined the cluster.
    pub fn node_id(&self) -> Option<NodeId> {
        self.process()?.running.server.id()
    }

    /// Returns whether this machine leads any of `shards` and is ready to serve it.
    pub fn leads_any_shard(&self, shards: &[ShardId]) -> bool {
        shards.iter().any(|shard| self.raft_group(*shard).is_some_and(|group| group.is_leader()))
    }

    /// Returns the machine's records that are still unexpired at time `as_of`, grouped by shard.
    ///
    /// # Errors
    /// Fails if the node is not running or the records cannot be read.
    pub fn unexpired_records(
        &self,
        as_of: UnixMillis,
    ) -> Result<BTreeMap<ShardId, Records>, String> {
        let process = self.process().ok_or_else(|| format!("machine {} is down", self.id))?;
        let mut records: BTreeMap<ShardId, Records> = BTreeMap::new();
        let elements = process.store.keyspace(ELEMENTS.name, Keyspace::ordered());
        let elements = elements.map_err(|error| error.to_string())?;
        for entry in process.store.iter().chain(elements.iter()) {
            let entry = entry.map_err(|error| error.to_string())?;
            if entry.expires_at.is_none_or(|deadline| deadline > as_of) {
                let shard = process.running.server.shard_for_key(&entry.key).unwrap_or_default();
                if entry.key == aryavarth_replication::split::snapshot_horizon_key(shard) {
                    continue;
                }
                // Convert the expiry time from wall-clock time back to the expiry clock, as it is
                // stored. Its wall-clock value depends on each node's own clock.
                let stored = entry.expires_at.map(|at| process.store.clock().to_expiry_time(at));
                let value = (entry.value, stored);
                records.entry(shard).or_default().insert(entry.key, value);
            }
        }
        Ok(records)
    }

    /// Returns the key of an element whose collection has been deleted, if the store still contains
    /// one.
    ///
    /// # Errors
    /// Fails if the node is not running or the records cannot be read.
    pub fn find_orphaned_element(&self) -> Result<Option<Vec<u8>>, String> {
        let process = self.process().ok_or_else(|| format!("machine {} is down", self.id))?;
        let elements = process.store.keyspace(ELEMENTS.name, Keyspace::ordered());
        let elements = elements.map_err(|error| error.to_string())?;
        let mut roots = HashSet::new();
        for entry in process.store.iter() {
            let entry = entry.map_err(|error| error.to_string())?;
            roots.extend(CollectionId::from_record(entry.tag, &entry.value));
        }
        for entry in elements.iter() {
            let key = entry.map_err(|error| error.to_string())?.key;
            if CollectionId::from_element_key(&key).is_some_and(|id| !roots.contains(&id)) {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Returns whether any data that the store needs, now or at its next startup, is corrupt.
    pub fn is_corrupt(&self) -> bool {
        let Some(process) = self.process() else { return true };
        let look = || -> aryavarth::Result<bool> {
            let mut scrub = process.store.begin_scrub()?;
            let mut is_corrupt = false;
            while scrub.remaining_bytes() > 0 {
                process.store.scrub(&mut scrub, SCRUB_STEP_BYTES, |place| {
                    let is_quarantined =
                        process.store.is_quarantined(&place.error).unwrap_or(false);
                    is_corrupt |= place.content != CorruptContent::Unused || !is_quarantined;
                })?;
            }
            Ok(is_corrupt)
        };
        process.running.host.enter(look).unwrap_or(true)
    }

    /// Returns the machine's simulated disk.
    pub fn disk(&self) -> &SimDisk {
        &self.disk
    }

    /// Sets the rate of the machine's clock in millionths, where 1,000,000 is normal speed.
    pub fn set_clock_rate(&mut self, rate_ppm: u32) {
        self.clock.1 = rate_ppm;
        if let Some(process) = self.process()
            && process.running.host.is_running()
        {
            process.running.host.set_clock_rate(rate_ppm);
        }
    }

    /// Sets the latency of the machine's disk.
    pub fn set_disk_latency(&mut self, latencies: LatencyRanges) {
        self.pace = latencies.clone();
        if let Some(process) = self.process() {
            process.running.host.set_latencies(latencies);
        }
    }

    /// Sets how long the current process takes to apply each write in a log entry.
    pub fn set_apply_latency(&self, time: Duration) {
        if let Some(process) = self.process() {
            process.running.host.set_apply_latency(time);
        }
    }

    /// Makes one activity of the node's process hang, or lets it continue if `activity` is `None`.
    pub fn set_frozen_activity(&self, activity: Option<aryavarth_replication::Activity>) {
        if let Some(process) = self.process() {
            process.running.host.freeze_activity(activity);
        }
    }

    /// Suspends the node's process, if it is running.
    pub fn pause(&self) {
        if let Some(process) = self.process() {
            process.running.host.pause();
        }
    }

    /// Resumes the node's process after `pause`.
    pub fn resume(&self) {
        if let Some(process) = self.process() {
            process.running.host.resume(self.clock.1);
        }
    }

    /// Crashes the machine, even if it is still starting up. `plan` determines which writes survive
    /// on disk.
    pub async fn crash(&mut self, plan: CrashPlan) {
        let (host, alive, rest) = match std::mem::replace(&mut self.life, MachineState::Off) {
            MachineState::Off => return,
            MachineState::Starts(Starting { host, alive, task }) => {
                (host, alive, (Some(task), None))
            }
            MachineState::Runs(process) => {
                let alive = Arc::clone(&process.alive);
                (process.running.host.clone(), alive, (None, Some(process)))
            }
        };
        self.environment.trace.record(format_args!("m{} crashes: {plan:?}", self.id));
        alive.store(false, Ordering::SeqCst);
        if let Some(node) = self.environment.node_locations.latest_node_id(self.id) {
            self.environment.copy_checker.on_node_crashed(node);
        }
        self.disk = self.disk.crashed_image(plan);
        self.clock.0 = host.now();
        self.environment.network.close(&address(self.id).to_string());
        host.kill();
        drop(rest);
        // Yield to the runtime, which only drops the killed tasks when they are next scheduled.
        for _ in 0..3 {
            tokio::task::yield_now().await;
        }
    }

    /// Replaces the disk with an empty one. The machine must be off.
    pub fn wipe_disk(&mut self) {
        let wall = Disk::wall_clock(&self.disk);
        self.disk = SimDisk::with_seed(self.random.u64());
        self.disk.set_wall_clock(wall);
    }

    /// Replaces the disk with an earlier image. The machine must be off.
    pub fn restore_disk_image(&mut self, image: SimDisk) {
        image.set_wall_clock(Disk::wall_clock(&self.disk));
        self.disk = image;
    }

    /// Starts the node from the current contents of the disk. Startup may still be in progress when
    /// this returns.
    ///
    /// # Errors
    /// Returns the node's error message if it fails to start.
    pub async fn start(&mut self, start: StartupMode) -> Result<(), String> {
        if !self.is_off() {
            return Ok(());
        }
        self.environment.trace.record(format_args!("m{} starts", self.id));
        // The clock runs while the machine is off.
        self.clock.0 += Duration::from_millis(1);
        let seed = self.random.u64();
        let host = Host::new(seed, self.clock.0, self.clock.1, self.pace.clone());
        let alive = Arc::new(AtomicBool::new(true));
        let setup = self.setup(start, &alive);
        let mut task = host.spawn(async move {
            let started = SimServer::start(setup).await;
            started.map_err(|error| error.to_string())
        });
        let ended = tokio::time::timeout(STARTUP_WAIT, &mut task).await;
        let starting = Starting { host, alive, task };
        match ended {
            Ok(ended) => self.started(starting, ended.map_err(|error| error.to_string())).await,
            Err(_) => {
                self.life = MachineState::Starts(starting);
                Ok(())
            }
        }
    }

    /// Collects the result of a background startup if it has finished, and returns whether it had.
    ///
    /// # Errors
    /// Returns the node's error message if it failed to start.
    pub async fn finish_start(&mut self) -> Result<bool, String> {
        match std::mem::replace(&mut self.life, MachineState::Off) {
            MachineState::Starts(mut starting) if starting.task.is_finished() => {
                let ended = (&mut starting.task).await.map_err(|error| error.to_string());
                self.started(starting, ended).await?;
                Ok(true)
            }
            life => {
                self.life = life;
                Ok(false)
            }
        }
    }

    async fn started(
        &mut self,
        starting: Starting,
        ended: Result<Result<SimServer, String>, String>,
    ) -> Result<(), String> {
        match ended.flatten() {
            Ok(server) => {
                let Starting { host, alive, task: _ } = starting;
                let store = server.store().clone();
                let server = Arc::new(server);
                let running = RunningNode { host, server };
                self.life = MachineState::Runs(Process { running, store, alive });
                Ok(())
            }
            Err(error) => {
                // A process exits if its startup fails.
                self.life = MachineState::Starts(starting);
                self.crash(CrashPlan::KillProcess).await;
                Err(error)
            }
        }
    }

    fn setup(&mut self, start: StartupMode, alive: &Arc<AtomicBool>) -> SimServerConfig {
        let watcher = LogReporterFactory {
            disk: self.disk.clone(),
            raft_checker: self.environment.raft_checker.clone(),
            copy_checker: self.environment.copy_checker.clone(),
            alive: Arc::clone(alive),
            machine: self.id,
            node_locations: self.environment.node_locations.clone(),
        };
        SimServerConfig {
            data_dir: DataDir::with_disk(Arc::new(self.disk.clone()), HOME),
            config: self.settings.config(self.id, &mut self.random),
            store: options(&self.disk, self.settings),
            peer: address(self.id),
            client: Address::new(&host_name(self.id), 1).expect("a name without odd letters"),
            timing: self.timing,
            newest_version: self.release,
            start,
            simulated: SimulatedEnvironment {
                network: self.environment.network.clone(),
                watcher: Arc::new(watcher),
            },
        }
    }
}
