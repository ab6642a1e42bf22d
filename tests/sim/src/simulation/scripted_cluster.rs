//! A cluster without random events, for golden scripts.
//!
//! Machines, clocks, disks and network are those of a [run](super::run) without faults, and Raft's
//! guarantees are checked in the same way. Time passes only while something waits.
//!
//! The test fails if a task panics, or if a node ends and the test does not ask why.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::UnixMillis;
use aryavarth::disk::Disk;
use aryavarth::disk::sim::{CrashPlan, Random, SimDisk};
use aryavarth_node::{AdminRequest, Recovery, Start, recover};
use aryavarth_replication::{Activity, Timing};
use aryavarth_server::simulation::{ClientEnd, SimServer};
use aryavarth_settings::{OnCorruption, Routing, Switch};
use aryavarth_topology::{ClusterVersion, Mode, ReplicationFactor, Sharding};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Runtime;
use tokio::time::{Instant, timeout};

use super::clients::Running;
use super::disk_corruption::{forge, places_of};
use super::machine::{Environment, Machine, MachineId, Process, Settings, address};
use super::network_faults::LinkFaults;
use super::trace::Events;

/// The machine whose node founds the cluster.
const FIRST: MachineId = MachineId(1);
/// How long the admission of a node may take.
const TIMEOUT: Duration = Duration::from_secs(20);
/// How long an answer may take.
const ANSWER: Duration = Duration::from_secs(10);
const TICK: Duration = Duration::from_millis(20);

/// Why no bytes were received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoReply {
    /// The node has closed the connection.
    Closed,
    /// It says nothing.
    Silence,
}

pub struct ScriptedCluster {
    /// First, as its tasks use all the others.
    runtime: Runtime,
    machines: BTreeMap<MachineId, Machine>,
    /// The machines whose present process has ended, as the test knows.
    known_ends: Mutex<BTreeSet<MachineId>>,
    clocks: Clocks,
    environment: Environment,
    factor: ReplicationFactor,
    /// The cluster version of the release that machines start from now on.
    pub release: ClusterVersion,
    random: Random,
}

/// The clocks of all machines, which go on with the time that is waited for.
#[derive(Clone)]
struct Clocks {
    /// A machine whose clock is never wrong.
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
            self.right.advance(TICK);
            self.machines().values().for_each(|disk| disk.advance(TICK));
        }
    }
}

/// The configuration of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    /// How it comes to its shards.
    pub sharding: Sharding,
    /// On how many nodes each is to be.
    pub factor: ReplicationFactor,
    /// What becomes of requests that another node has to answer.
    pub routing: Routing,
}

impl ScriptedCluster {
    /// No machines yet.
    ///
    /// # Panics
    /// If there is no runtime to be had.
    pub fn new(plan: Plan) -> ScriptedCluster {
        super::watch_panics();
        let runtime = super::paused_runtime();
        let entered = runtime.enter();
        let mut random = Random::new(0);
        let settings = Settings { routing: plan.routing, ..Settings::quiet() };
        let environment = Environment::new(Events::Hashed, random.fork(), plan.sharding, settings);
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

    /// Nodes that start from now on read all records once in so many seconds, and replace themselves
    /// if their store cannot be repaired.
    pub fn enable_repairs(&mut self, scrub_period: u64) {
        self.environment.settings.on_damage = OnCorruption::Replace;
        self.environment.settings.scrub_period = scrub_period;
    }

    /// Replaces all faults of links.
    pub fn set_faults(&self, faults: LinkFaults) {
        self.environment.faulty_network.set_faults(faults);
    }

    /// Calls a machine's server; `None` if it does not run.
    pub fn inspect<T>(&self, id: MachineId, look: impl FnOnce(&SimServer) -> T) -> Option<T> {
        let _entered = self.runtime.enter();
        let running = &self.process(id).ok()?.running;
        Some(running.host.enter(|| look(&running.server)))
    }

    /// Starts a machine's node: on its disk, if it ran before; else on an empty one, to join the cluster, or to found it
    /// if it is the first.
    ///
    /// # Errors
    /// Why it does not start, or is not admitted.
    pub fn start(&mut self, id: MachineId) -> Result<(), String> {
        self.launch(id)?;
        self.await_joined(id)
    }

    /// As [`start`](ScriptedCluster::start), without waiting until the node is a member.
    ///
    /// # Errors
    /// Why it does not start.
    pub fn launch(&mut self, id: MachineId) -> Result<(), String> {
        let running = self.machines.values().find(|machine| machine.process().is_some());
        let contact =
            running.filter(|_| !self.machines.contains_key(&id)).map_or(FIRST, |it| it.id);
        let way_in = match id {
            FIRST => Start::Found { shards: self.environment.sharding, factor: self.factor },
            _ => Start::Join { member: address(contact).to_string() },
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
            if let Some(why) = self.ended(id) {
                self.crash(id, CrashPlan::KillProcess);
                return Err(why);
            }
            if self.machines[&id].joined().is_some() {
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

    /// Crashes a node. `plan` decides what remains on its disk.
    pub fn crash(&mut self, machine: MachineId, plan: CrashPlan) {
        self.check_end(machine);
        let Some(machine) = self.machines.get_mut(&machine) else { return };
        self.runtime.block_on(machine.crash(plan));
        self.clocks.machines().insert(machine.id, machine.disk().clone());
    }

    /// Replaces the disk of a machine that is off by an earlier image. Its node forgets votes and
    /// entries, so Raft's guarantees are no longer checked.
    pub fn roll_back(&mut self, machine: MachineId, image: SimDisk) {
        self.environment.raft_checker.end();
        if let Some(machine) = self.machines.get_mut(&machine) {
            machine.roll_back(image);
        }
    }

    /// Replaces each `old` value of a node by a `new` one, or removes its key, past the Raft log and
    /// with a valid checksum. If there is no such value, `old` becomes a key.
    pub fn forge(&self, machine: MachineId, old: &str, new: Option<&str>) -> Result<(), String> {
        let process = self.process(machine)?;
        let forged = process.running.host.enter(|| forge(&process.store, old, new));
        forged.map_err(|error| error.to_string())
    }

    /// Calls `harm` wherever the log of a machine has these bytes. Returns the number of places.
    pub fn corrupt(&self, machine: MachineId, bytes: &[u8], harm: impl Fn(&Path, u64)) -> usize {
        let Some(disk) = self.disk(machine) else { return 0 };
        let places = places_of(disk, bytes);
        places.iter().for_each(|(path, offset)| harm(path, *offset));
        places.len()
    }

    /// Sets a machine's wall clock so many milliseconds ahead of the right time, or behind it if negative.
    pub fn set_clock(&self, machine: MachineId, ahead: i64) {
        let right = self.clocks.right.wall_clock().0;
        if let Some(machine) = self.machines.get(&machine) {
            machine.disk().set_wall_clock(UnixMillis(right.saturating_add_signed(ahead)));
        }
    }

    /// Makes each effect that a node applies take this long, as on a slow disk.
    pub fn set_effect_time(&self, machine: MachineId, time: Duration) {
        self.machines[&machine].set_effect_time(time);
    }

    /// Stops a node as after `SIGTERM`. Repeats `meanwhile` until then, which must let time pass.
    pub fn stop_gracefully(&mut self, machine: MachineId, meanwhile: impl Fn(&ScriptedCluster)) {
        let Ok(process) = self.process(machine) else { return };
        let Running { host, server } = process.running.clone();
        let entered = self.runtime.enter();
        let stopping = host.spawn(async move { server.hand_over().await });
        drop(entered);
        while !stopping.is_finished() {
            meanwhile(self);
        }
        self.crash(machine, CrashPlan::KillProcess);
    }

    /// Makes the disk or one thread of a node hang. `None` lets it continue.
    pub fn freeze(&self, machine: MachineId, activity: Option<Activity>) {
        self.machines[&machine].freeze(activity);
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

    /// Leaves no byte free on the disk of a machine, until it is [freed](ScriptedCluster::free).
    pub fn fill(&self, machine: MachineId) {
        self.machines.get(&machine).into_iter().for_each(|machine| machine.disk().fill());
    }

    /// Gives the disk of a machine all the space there is.
    pub fn free(&self, machine: MachineId) {
        let machine = self.machines.get(&machine).into_iter();
        machine.for_each(|machine| machine.disk().set_capacity(u64::MAX));
    }

    /// Has a node compact its store, as real ones do by themselves.
    ///
    /// # Errors
    /// The store's.
    pub fn compact(&self, machine: MachineId) -> Result<(), String> {
        let process = self.process(machine)?;
        let compacted = process.running.host.enter(|| process.store.compact());
        compacted.map(drop).map_err(|error| error.to_string())
    }

    /// Separates the network into these sides.
    pub fn cut(&self, sides: &[BTreeSet<MachineId>]) {
        let apart = |from: &MachineId, to: &MachineId| {
            sides.iter().any(|side| side.contains(from))
                && sides.iter().any(|side| side.contains(to) && !side.contains(from))
        };
        let all = || self.machines.keys().copied();
        let pairs = all().flat_map(|from| all().map(move |to| (from, to)));
        let cut = pairs.filter(|(from, to)| apart(from, to)).collect();
        self.environment.faulty_network.cut(cut);
    }

    /// The simulated time.
    pub fn now(&self) -> Instant {
        let _entered = self.runtime.enter();
        Instant::now()
    }

    /// Lets time pass.
    pub fn wait(&self, span: Duration) {
        self.runtime.block_on(async { tokio::time::sleep(span).await });
        assert_eq!(self.violation(), None);
    }

    /// A connection to a node; none if it does not run.
    pub fn connect(&self, machine: MachineId) -> Option<ClientEnd> {
        let _entered = self.runtime.enter();
        Some(self.process(machine).ok()?.running.server.connect())
    }

    /// Waits for bytes.
    ///
    /// # Errors
    /// If the connection is closed, or nothing comes for long.
    pub fn receive(&self, from: &ClientEnd) -> Result<Vec<u8>, NoReply> {
        match self.runtime.block_on(async { timeout(ANSWER, from.receive()).await }) {
            Ok(Some(bytes)) => Ok(bytes),
            Ok(None) => Err(NoReply::Closed),
            Err(_) => Err(NoReply::Silence),
        }
    }

    /// Has a node asked for what an operator wants.
    ///
    /// # Errors
    /// Why it is not done.
    pub fn request(&self, of: MachineId, request: AdminRequest) -> Result<(), String> {
        let Running { host, server } = self.process(of)?.running.clone();
        self.runtime.block_on(async {
            let asked = host.spawn(async move { server.request(request).await });
            match timeout(ANSWER, asked).await {
                Ok(Ok(outcome)) => outcome.map_err(|refusal| refusal.to_string()),
                Ok(Err(ended)) => Err(ended.to_string()),
                Err(_) => Err("no answer".to_owned()),
            }
        })
    }

    /// Asks a node for the plan of a recovery, or confirms it.
    ///
    /// # Errors
    /// Why it is not done.
    pub fn recover(&self, of: MachineId, code: Option<String>) -> Result<Recovery, String> {
        let Running { host, server } = self.process(of)?.running.clone();
        let node = server.node().cloned().ok_or("the node has not started")?;
        if code.is_some() {
            self.environment.raft_checker.end();
        }
        let asked =
            async { host.spawn(async move { recover(&node, code.as_deref()).await }).await };
        let outcome = self.runtime.block_on(asked).map_err(|ended| ended.to_string())?;
        outcome.map_err(|refusal| refusal.to_string())
    }

    /// The disk of a machine that was started.
    pub fn disk(&self, machine: MachineId) -> Option<&SimDisk> {
        self.machines.get(&machine).map(Machine::disk)
    }

    /// A line for each node and for each shard, the meta group first: where it is, and who leads it.
    pub fn table(&self) -> String {
        let servers = || self.machines.values().filter_map(|machine| machine.process());
        let known = servers().filter_map(|process| process.running.server.topology());
        let Some(topology) = known.max_by_key(|topology| topology.epoch()) else {
            return "no cluster\n".to_owned();
        };
        let nodes = topology.nodes().map(|node| format!("node {} {:?}\n", node.id, node.state));
        let shards = topology.groups().map(|(shard, group)| {
            let on: Vec<_> = group.voters.iter().map(ToString::to_string).collect();
            let leads = |machine: &&Machine| machine.leads_any(&[shard]);
            let leader = self.machines.values().find(leads).and_then(Machine::joined);
            let leader = leader.map(|node| node.to_string());
            let leader = leader.unwrap_or_else(|| "nobody".to_owned());
            let moves = if group.running.is_some() { ", and moves" } else { "" };
            format!("shard {shard} on {}, led by {leader}{moves}\n", on.join(" "))
        });
        nodes.chain(shards).collect::<String>().to_lowercase()
    }

    /// The cluster version that each running node knows.
    pub fn versions(&self) -> String {
        let line = |machine: &Machine| {
            let version = machine.process()?.running.server.topology()?.version();
            Some(format!("machine {} knows version {version}\n", machine.id))
        };
        self.machines.values().filter_map(line).collect()
    }

    /// What happened that must not.
    pub fn violation(&self) -> Option<String> {
        if let Some(panic) = super::TASK_PANIC.take() {
            let _entered = self.runtime.enter();
            self.environment.trace.violation(format_args!("a task {panic}"));
        }
        self.environment.trace.found()
    }

    /// Why a node wants its process to end, if it does.
    pub fn ended(&self, machine: MachineId) -> Option<String> {
        let why = self.shutdown_reason(machine)?;
        self.known_ends.lock().insert(machine);
        Some(why)
    }

    fn shutdown_reason(&self, machine: MachineId) -> Option<String> {
        self.process(machine).ok()?.running.server.shutdown_reason().map(ToString::to_string)
    }

    /// Before a process goes: panics if it has ended unnoticed. A failed disk is the test's own work.
    fn check_end(&self, machine: MachineId) {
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
            assert_eq!(self.violation(), None);
            self.machines.keys().for_each(|machine| self.check_end(*machine));
        }
    }
}
