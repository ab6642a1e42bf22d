//! A machine: disk, clock, and the process of its node.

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
use aryavarth_node::{DataDir, Start};
use aryavarth_replication::simulation::{Host, Pace, SimNetwork};
use aryavarth_replication::{Group, NodeId, ShardId, Timing};
use aryavarth_server::simulation::{Setup, SimServer, Simulated};
use aryavarth_settings::{Config, OnCorruption, Reads, Routing, Span, Switch};
use aryavarth_topology::{Address, ClusterVersion, ELEMENTS, Sharding};
use aryavarth_types::elements::CollectionId;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::client_protocol::host_name;
use super::clients::Running;
use super::copy_checker::CopyChecker;
use super::network_faults::FaultyNetwork;
use super::raft_checker::RaftChecker;
use super::trace::{Events, Trace};
use super::watched_store::LogWatcher;

/// A machine. The cluster decides which node it is, and that can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MachineId(pub u64);

impl fmt::Display for MachineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The machine of each node. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct NodeLocations(Arc<Mutex<BTreeMap<NodeId, MachineId>>>);

impl NodeLocations {
    /// A machine becomes a node, or goes on as it.
    ///
    /// # Errors
    /// If another one is that node, or this one has become another node since.
    pub fn note(&self, machine: MachineId, node: NodeId) -> Result<(), String> {
        if let Some(newest) = self.newest(machine).filter(|newest| *newest > node) {
            return Err(format!("machine {machine} is node {node} again, after it was {newest}"));
        }
        let mut nodes = self.0.lock();
        match *nodes.entry(node).or_insert(machine) {
            noted if noted == machine => Ok(()),
            other => Err(format!("machine {machine} is node {node}, as is machine {other}")),
        }
    }

    /// Where a node is.
    pub fn of(&self, node: NodeId) -> Option<MachineId> {
        self.0.lock().get(&node).copied()
    }

    /// What a machine became last.
    pub fn newest(&self, machine: MachineId) -> Option<NodeId> {
        let nodes = self.0.lock();
        nodes.iter().rev().find(|(_, on)| **on == machine).map(|(node, _)| *node)
    }
}

/// What all machines of a run share.
#[derive(Clone)]
pub struct Environment {
    pub trace: Trace,
    pub raft_checker: RaftChecker,
    pub copy_checker: CopyChecker,
    pub network: SimNetwork,
    /// The faults of `network`.
    pub faulty_network: FaultyNetwork,
    pub node_locations: NodeLocations,
    pub timing: Timing,
    pub sharding: Sharding,
    pub settings: Settings,
}

impl Environment {
    /// `random` decides the faults of the network.
    pub fn new(events: Events, random: Random, sharding: Sharding, settings: Settings) -> Self {
        let trace = Trace::new(events);
        let node_locations = NodeLocations::default();
        let faulty_network = FaultyNetwork::new(random, trace.clone(), node_locations.clone());
        Environment {
            raft_checker: RaftChecker::new(trace.clone(), sharding.most()),
            copy_checker: CopyChecker::new(trace.clone()),
            trace,
            network: SimNetwork::new(Arc::new(faulty_network.clone())),
            faulty_network,
            node_locations,
            timing: Timing::quick(),
            sharding,
            settings,
        }
    }
}

/// The configuration of the nodes.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Entries that are kept for followers that fall behind.
    pub log_keep: u32,
    /// Seconds between two reads of all records to look for corruption; 0 for never.
    pub scrub_period: u64,
    /// Whether the nodes are a replicated server.
    pub replicated: Switch,
    /// What becomes of requests that another node has to answer.
    pub routing: Routing,
    /// What a node does about corruption that cannot be repaired.
    pub on_damage: OnCorruption,
    /// After how many milliseconds of silence a node is taken for lost; 0 for never.
    pub lost_after: u64,
    /// The number of zones, which the machines are in by turns; 0 for none.
    pub zones: u64,
    /// In bytes; `None` for tiny segments.
    pub segment_size: Option<u64>,
    /// Memory for records, in bytes; `None` for no limit.
    pub memory_budget: Option<u64>,
}

impl Settings {
    /// Some settings.
    pub fn any(random: &mut Random) -> Settings {
        let on_damage =
            *random.pick(&[OnCorruption::Stop, OnCorruption::Stop, OnCorruption::Replace]);
        Settings {
            log_keep: *random.pick(&[10, 100, 10_000]),
            // A node that replaces itself has to find out that it should.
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

    /// No background work.
    pub fn quiet() -> Settings {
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
        config.scrub_period = Span(Duration::from_secs(self.scrub_period));
        config.on_damage = self.on_damage;
        config.node_lost_after = Span(Duration::from_millis(self.lost_after));
        config.replicated = self.replicated;
        let zone = machine.0.checked_rem(self.zones);
        config.zone = zone.and_then(|zone| format!("zone-{zone}").parse().ok());
        config.routing = self.routing;
        config
    }
}

/// A machine, whether its node runs or not.
pub struct Machine {
    /// Which one it is.
    pub id: MachineId,
    /// The cluster version of the release that it starts next.
    pub release: ClusterVersion,
    /// The timeouts with which it starts.
    pub timing: Timing,
    /// The settings with which it starts.
    pub settings: Settings,
    environment: Environment,
    random: Random,
    disk: SimDisk,
    /// What its clock showed when it was stopped, and how fast it runs.
    clock: (Duration, u32),
    pace: Pace,
    life: Life,
}

enum Life {
    Off,
    /// Its store is being opened, or others are asked to replace it; or it founds a cluster.
    Starts(Starting),
    Runs(Process),
}

struct Starting {
    host: Host,
    alive: Arc<AtomicBool>,
    task: JoinHandle<Result<SimServer, String>>,
}

/// A node that runs.
pub struct Process {
    /// The machine as the runtime sees it, node and server.
    pub running: Running,
    /// Its records.
    pub store: KvStore,
    alive: Arc<AtomicBool>,
}

/// How far the wall clocks of machines that are right differ, in milliseconds.
pub const MAX_SKEW: u64 = 600;
/// Bytes that are looked through at once.
const AT_ONCE: u64 = 1 << 20;
/// How long a start is waited for, before all else goes on.
const START: Duration = Duration::from_millis(100);

/// Records with their deadlines, by key.
pub type Records = BTreeMap<Vec<u8>, (Vec<u8>, Option<UnixMillis>)>;

/// The directory of a node.
const HOME: &str = "/node";

/// The same, as a path.
pub fn data_dir() -> &'static Path {
    Path::new(HOME)
}

/// Where peers reach a machine.
pub fn address(machine: MachineId) -> SocketAddr {
    let number = u8::try_from(machine.0).unwrap_or(u8::MAX);
    SocketAddr::new(IpAddr::from([10, 0, 0, number]), 7)
}

fn options(disk: &SimDisk, settings: Settings) -> Options {
    let sized = settings.segment_size.map(|bytes| Options::tiny().segment_size(bytes));
    let budget = settings.memory_budget.unwrap_or(u64::MAX);
    let options = sized.unwrap_or_else(Options::tiny).memory_budget(budget);
    options.durability(Durability::Os).disk(Arc::new(disk.clone()))
}

impl Machine {
    /// A machine with an empty disk, at this time of day.
    pub fn new(
        id: MachineId,
        now: UnixMillis,
        environment: Environment,
        mut random: Random,
    ) -> Machine {
        let disk = SimDisk::with_seed(random.u64());
        disk.set_wall_clock(UnixMillis(now.0 + random.below(MAX_SKEW)));
        let clock = (random.millis(0..=1_000_000), 1_000_000);
        let pace = Pace { sync: 1..=4, work: 0..=5 };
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
            life: Life::Off,
        }
    }

    /// The node, if it runs.
    pub fn process(&self) -> Option<&Process> {
        match &self.life {
            Life::Runs(process) => Some(process),
            Life::Off | Life::Starts(_) => None,
        }
    }

    /// Whether its node is about to run.
    pub fn is_starting(&self) -> bool {
        matches!(self.life, Life::Starts(_))
    }

    /// Whether nothing runs on it.
    pub fn is_off(&self) -> bool {
        matches!(self.life, Life::Off)
    }

    /// The group of a shard, if it is here and runs.
    pub fn group(&self, shard: ShardId) -> Option<Group> {
        self.process()?.running.group(shard)
    }

    /// Which node it is, if it runs and has become one.
    pub fn joined(&self) -> Option<NodeId> {
        self.process()?.running.server.id()
    }

    /// Whether it leads one of these shards, ready to serve.
    pub fn leads_any(&self, shards: &[ShardId]) -> bool {
        shards.iter().any(|shard| self.group(*shard).is_some_and(|group| group.is_leader()))
    }

    /// All its records that have not expired by then, by shard.
    ///
    /// # Errors
    /// If they cannot be read, or it does not run.
    pub fn records(&self, by: UnixMillis) -> Result<BTreeMap<ShardId, Records>, String> {
        let process = self.process().ok_or_else(|| format!("machine {} is down", self.id))?;
        let mut records: BTreeMap<ShardId, Records> = BTreeMap::new();
        let elements = process.store.keyspace(ELEMENTS.name, Keyspace::ordered());
        let elements = elements.map_err(|error| error.to_string())?;
        for entry in process.store.iter().chain(elements.iter()) {
            let entry = entry.map_err(|error| error.to_string())?;
            if entry.expires_at.is_none_or(|deadline| deadline > by) {
                let shard = process.running.server.shard_of(&entry.key).unwrap_or_default();
                if entry.key == aryavarth_replication::split::horizon_key(shard) {
                    continue;
                }
                // The stored deadline. As a time of day, it depends on the clock of each node.
                let stored = entry.expires_at.map(|at| process.store.clock().at_time_of_day(at));
                let value = (entry.value, stored);
                records.entry(shard).or_default().insert(entry.key, value);
            }
        }
        Ok(records)
    }

    /// The key of an element whose collection has no root.
    ///
    /// # Errors
    /// If the records cannot be read, or the node does not run.
    pub fn element_without_root(&self) -> Result<Option<Vec<u8>>, String> {
        let process = self.process().ok_or_else(|| format!("machine {} is down", self.id))?;
        let elements = process.store.keyspace(ELEMENTS.name, Keyspace::ordered());
        let elements = elements.map_err(|error| error.to_string())?;
        let mut roots = HashSet::new();
        for entry in process.store.iter() {
            let entry = entry.map_err(|error| error.to_string())?;
            roots.extend(CollectionId::of_record(entry.tag, &entry.value));
        }
        for entry in elements.iter() {
            let key = entry.map_err(|error| error.to_string())?.key;
            if CollectionId::of_element(&key).is_some_and(|id| !roots.contains(&id)) {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Whether anything is corrupt that its store needs, now or at its next start.
    pub fn is_corrupt(&self) -> bool {
        let Some(process) = self.process() else { return true };
        let look = || -> aryavarth::Result<bool> {
            let mut scrub = process.store.begin_scrub()?;
            let mut is_corrupt = false;
            while scrub.left() > 0 {
                process.store.scrub(&mut scrub, AT_ONCE, |place| {
                    let is_quarantined =
                        process.store.is_quarantined(&place.error).unwrap_or(false);
                    is_corrupt |= place.content != CorruptContent::Unused || !is_quarantined;
                })?;
            }
            Ok(is_corrupt)
        };
        process.running.host.enter(look).unwrap_or(true)
    }

    /// Its disk.
    pub fn disk(&self) -> &SimDisk {
        &self.disk
    }

    /// Lets its clock run at another rate, in millionths.
    pub fn set_rate(&mut self, rate: u32) {
        self.clock.1 = rate;
        if let Some(process) = self.process()
            && process.running.host.is_running()
        {
            process.running.host.set_rate(rate);
        }
    }

    /// Sets how long its disk takes.
    pub fn set_pace(&mut self, pace: Pace) {
        self.pace = pace.clone();
        if let Some(process) = self.process() {
            process.running.host.set_pace(pace);
        }
    }

    /// Makes each effect that its present process applies take this long.
    pub fn set_effect_time(&self, time: Duration) {
        if let Some(process) = self.process() {
            process.running.host.set_effect_time(time);
        }
    }

    /// Makes one activity of its process hang. `None` lets it continue.
    pub fn freeze(&self, activity: Option<aryavarth_replication::Activity>) {
        if let Some(process) = self.process() {
            process.running.host.freeze(activity);
        }
    }

    /// Suspends it.
    pub fn pause(&self) {
        if let Some(process) = self.process() {
            process.running.host.pause();
        }
    }

    /// Resumes it.
    pub fn resume(&self) {
        if let Some(process) = self.process() {
            process.running.host.resume(self.clock.1);
        }
    }

    /// Crashes it, also while it starts. `plan` decides what remains on the disk.
    pub async fn crash(&mut self, plan: CrashPlan) {
        let (host, alive, rest) = match std::mem::replace(&mut self.life, Life::Off) {
            Life::Off => return,
            Life::Starts(Starting { host, alive, task }) => (host, alive, (Some(task), None)),
            Life::Runs(process) => {
                let alive = Arc::clone(&process.alive);
                (process.running.host.clone(), alive, (None, Some(process)))
            }
        };
        self.environment.trace.note(format_args!("m{} crashes: {plan:?}", self.id));
        alive.store(false, Ordering::SeqCst);
        if let Some(node) = self.environment.node_locations.newest(self.id) {
            self.environment.copy_checker.crashed(node);
        }
        self.disk = self.disk.crashed_image(plan);
        self.clock.0 = host.now();
        self.environment.network.close(&address(self.id).to_string());
        host.kill();
        drop(rest);
        // The tasks are dropped when their turn comes.
        for _ in 0..3 {
            tokio::task::yield_now().await;
        }
    }

    /// Gives it an empty disk. It must be off.
    pub fn wipe(&mut self) {
        let wall = Disk::wall_clock(&self.disk);
        self.disk = SimDisk::with_seed(self.random.u64());
        self.disk.set_wall_clock(wall);
    }

    /// Replaces its disk by an earlier image. It must be off.
    pub fn roll_back(&mut self, image: SimDisk) {
        image.set_wall_clock(Disk::wall_clock(&self.disk));
        self.disk = image;
    }

    /// Starts the node on what is on the disk. It may be under way still when this returns.
    ///
    /// # Errors
    /// What it says, if it does not start.
    pub async fn start(&mut self, start: Start) -> Result<(), String> {
        if !self.is_off() {
            return Ok(());
        }
        self.environment.trace.note(format_args!("m{} starts", self.id));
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
        let ended = tokio::time::timeout(START, &mut task).await;
        let starting = Starting { host, alive, task };
        match ended {
            Ok(ended) => self.started(starting, ended.map_err(|error| error.to_string())).await,
            Err(_) => {
                self.life = Life::Starts(starting);
                Ok(())
            }
        }
    }

    /// Takes note of a start that has ended meanwhile; says whether it has.
    ///
    /// # Errors
    /// What it says, if it does not start.
    pub async fn finish_start(&mut self) -> Result<bool, String> {
        match std::mem::replace(&mut self.life, Life::Off) {
            Life::Starts(mut starting) if starting.task.is_finished() => {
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
                let running = Running { host, server };
                self.life = Life::Runs(Process { running, store, alive });
                Ok(())
            }
            Err(error) => {
                // A process that does not start ends.
                self.life = Life::Starts(starting);
                self.crash(CrashPlan::KillProcess).await;
                Err(error)
            }
        }
    }

    fn setup(&mut self, start: Start, alive: &Arc<AtomicBool>) -> Setup {
        let watcher = LogWatcher {
            disk: self.disk.clone(),
            raft_checker: self.environment.raft_checker.clone(),
            copy_checker: self.environment.copy_checker.clone(),
            alive: Arc::clone(alive),
            machine: self.id,
            node_locations: self.environment.node_locations.clone(),
        };
        Setup {
            data_dir: DataDir::on(Arc::new(self.disk.clone()), HOME),
            config: self.settings.config(self.id, &mut self.random),
            store: options(&self.disk, self.settings),
            peer: address(self.id),
            client: Address::new(&host_name(self.id), 1).expect("a name without odd letters"),
            timing: self.timing,
            newest_version: self.release,
            start,
            simulated: Simulated {
                network: self.environment.network.clone(),
                watcher: Arc::new(watcher),
            },
        }
    }
}
