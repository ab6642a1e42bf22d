//! One run, from the founding of a cluster to the final checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::UnixMillis;
use aryavarth::disk::Disk;
use aryavarth::disk::sim::{CrashPlan, Random, SimDisk};
use aryavarth_replication::simulation::SimNetwork;
use aryavarth_replication::{NodeId, ShardId, Timing};
use aryavarth_server::cluster::Start;
use aryavarth_server::config::Switch;
use aryavarth_topology::{ReplicationFactor, ShardCount, Sharding};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::background_work::BackgroundWork;
use super::clients::{Client, Content, Directory, Workload};
use super::collections::{self, Collections};
use super::expiry::Clocks;
use super::history::History;
use super::machine::{Environment, Machine, MachineId, NodeLocations, Settings, address};
use super::nemesis::Recovery;
use super::network_faults::{FaultyNetwork, NetworkQuality};
use super::operator::Replacement;
use super::raft_checker::RaftChecker;
use super::trace::{Events, Trace};

/// How long founding a cluster may take, and any step of the end.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
pub(super) const TICK: Duration = Duration::from_millis(50);
/// How long replicas may take to be where they are to be: an order of which the answer was lost, when all was not well
/// yet, is waited for.
pub(super) const LONG: Duration = Duration::from_secs(60);

/// From this seed on, the nodes are a replicated server.
pub const FIRST_REPLICATED_SEED: u64 = 1_000_000;

/// The state of a run.
pub struct World {
    pub(super) random: Random,
    pub(super) trace: Trace,
    pub(super) faulty_network: FaultyNetwork,
    pub(super) machines: BTreeMap<MachineId, Machine>,
    pub(super) shards: Vec<ShardId>,
    /// Members of the cluster that are not about to leave it.
    pub(super) members: BTreeSet<MachineId>,
    /// On how many of them each shard is to be.
    pub(super) factor: ReplicationFactor,
    /// Members with corrupt disks, and the nodes they were.
    pub(super) rotten: BTreeMap<MachineId, NodeId>,
    pub(super) recoveries: Vec<(Instant, Recovery)>,
    pub(super) raft_checker: RaftChecker,
    pub(super) history: History,
    pub(super) directory: Directory,
    pub(super) environment: Environment,
    pub(super) clocks: Clocks,
    /// The time of day.
    pub(super) today: UnixMillis,
    /// Machines whose wall clocks are wrong.
    pub(super) wrong_clocks: BTreeSet<MachineId>,
    pub(super) background_work: BackgroundWork,
    pub(super) collections: Collections,
    /// The highest number of a machine so far.
    pub(super) newest: u64,
    /// Whether there is a cluster to join.
    is_founded: bool,
    pub(super) replacing: Vec<(Replacement, JoinHandle<()>)>,
    /// Since when machines wait to be admitted.
    pub(super) joining: BTreeMap<MachineId, Instant>,
    stop: Arc<AtomicBool>,
}

impl World {
    /// The world of a seed.
    pub fn new(seed: u64, events: Events) -> World {
        let mut random = Random::new(seed ^ 0x005E_ED0F_A11C_E000);
        let trace = Trace::new(events);
        let node_locations = NodeLocations::default();
        let faulty_network =
            FaultyNetwork::new(random.fork(), trace.clone(), node_locations.clone());
        let network = SimNetwork::new(Arc::new(faulty_network.clone()));
        let is_replicated = seed >= FIRST_REPLICATED_SEED;
        let counts: &[u16] = if is_replicated { &[1] } else { &[1, 2, 3] };
        let shards = ShardCount::new(*random.pick(counts)).expect("few shards are allowed");
        let raft_checker = RaftChecker::new(trace.clone(), shards);
        // A third of the clusters grow. The others are the same as before this option existed.
        let sharding = match seed % 3 {
            2 => Sharding::Growing(shards),
            _ => Sharding::Fixed(shards),
        };
        let directory = Directory::default();
        let environment = Environment {
            trace: trace.clone(),
            raft_checker: raft_checker.clone(),
            network,
            node_locations,
            timing: Timing::quick(),
            sharding,
            settings: Settings {
                replicated: if is_replicated { Switch::Yes } else { Switch::No },
                ..Settings::any(&mut random)
            },
        };
        let (machines, factor) = *random.pick(&[(3, 3), (3, 3), (4, 3), (5, 3), (5, 5)]);
        World {
            random,
            trace,
            faulty_network,
            machines: BTreeMap::new(),
            shards: shards.shards().collect(),
            members: (1..=machines).map(MachineId).collect(),
            factor: ReplicationFactor::new(factor).expect("it is odd"),
            rotten: BTreeMap::new(),
            recoveries: Vec::new(),
            raft_checker,
            history: History::default(),
            directory,
            environment,
            clocks: Clocks::default(),
            today: SimDisk::new().wall_clock(),
            wrong_clocks: BTreeSet::new(),
            background_work: BackgroundWork::new(seed),
            collections: Collections::new(seed),
            newest: machines,
            is_founded: false,
            replacing: Vec::new(),
            joining: BTreeMap::new(),
            stop: Arc::default(),
        }
    }

    /// Runs all of it.
    ///
    /// # Errors
    /// The violated guarantee.
    pub async fn run(&mut self) -> Result<(), String> {
        let grows = matches!(self.environment.sharding, Sharding::Growing(_));
        let mut others: Vec<MachineId> = self.members.iter().copied().collect();
        let first: Vec<MachineId> = others.drain(..1).collect();
        self.join(&first).await?;
        if !grows {
            self.join(&others).await?;
            self.settle(TIMEOUT).await?;
        }
        let clients = self.send_clients();
        if grows {
            self.join(&others).await?;
            // Faults begin while shards are split, but not before there are copies.
            self.await_none(TIMEOUT, World::without_copies).await?;
        }
        self.live_through().await?;
        self.heal().await?;
        self.end_rot().await?;
        self.stop.store(true, Ordering::SeqCst);
        for client in clients {
            client.await.map_err(|error| format!("a client panicked: {error}"))?;
        }
        self.judge().await
    }

    /// What was found so far, as an error.
    pub(super) fn check(&self) -> Result<(), String> {
        self.trace.found().map_or(Ok(()), Err)
    }

    /// The first node founds the cluster, and the others join it.
    async fn join(&mut self, machines: &[MachineId]) -> Result<(), String> {
        for &machine in machines {
            self.add_machine(machine).await?;
            self.await_joined(machine).await?;
            self.is_founded = true;
        }
        Ok(())
    }

    /// Adds a machine with an empty disk. It joins the cluster, or founds it if there is none.
    pub(super) async fn add_machine(&mut self, machine: MachineId) -> Result<(), String> {
        let (environment, random) = (self.environment.clone(), self.random.fork());
        self.machines.insert(machine, Machine::new(machine, self.today, environment, random));
        self.note_clocks();
        self.joining.insert(machine, Instant::now());
        self.start(machine).await;
        match self.machines[&machine].is_off() {
            false => Ok(()),
            true => Err(format!("machine {machine} does not start")),
        }
    }

    pub(super) async fn await_joined(&mut self, machine: MachineId) -> Result<(), String> {
        self.await_none(TIMEOUT, |world| {
            let is_out = world.machines[&machine].joined().is_none();
            is_out.then(|| format!("machine {machine} is not admitted"))
        })
        .await
    }

    /// Waits until `wrong` returns `None`.
    pub(super) async fn await_none(
        &mut self,
        within: Duration,
        wrong: impl Fn(&World) -> Option<String>,
    ) -> Result<(), String> {
        let deadline = Instant::now() + within;
        while let Some(why) = wrong(self) {
            if Instant::now() > deadline {
                let standing = self.standing();
                return Err(format!("{why}, without any fault: {standing}"));
            }
            tokio::time::sleep(TICK).await;
            self.let_time_pass(TICK);
            self.look_after_machines().await;
            self.check()?;
        }
        Ok(())
    }

    /// How a machine joins the cluster: through any running member.
    fn way_in(&mut self, machine: MachineId) -> Start {
        if !self.is_founded {
            return Start::Found { shards: self.environment.sharding, factor: self.factor };
        }
        let others = self.machines.keys().copied().filter(|id| *id != machine);
        let others: Vec<MachineId> = others.collect();
        let running = |id: &MachineId| self.machines[id].joined().is_some();
        let there: Vec<MachineId> = others.iter().copied().filter(running).collect();
        let from = if there.is_empty() { others } else { there };
        match from.is_empty() {
            true => Start::Resume,
            false => Start::Join { member: address(*self.random.pick(&from)).to_string() },
        }
    }

    /// Takes note of the time of day.
    fn note_clocks(&mut self) {
        self.clocks.note(self.trace.now(), self.today.0);
    }

    /// Moves all clocks forward.
    pub(super) fn let_time_pass(&mut self, span: Duration) {
        self.today.0 += span.as_millis() as u64;
        for machine in self.machines.values() {
            machine.disk().advance(span);
        }
        self.note_clocks();
    }

    fn send_clients(&mut self) -> Vec<JoinHandle<()>> {
        let habits = Workload {
            shards: self.environment.sharding.most(),
            subjects: *self.random.pick(&[2, 4, 8]),
            rest: *self.random.pick(&[10, 40, 120]),
            reads: *self.random.pick(&[300, 500]),
            expiring: *self.random.pick(&[0, 150, 300]),
            following: *self.random.pick(&[0, 300, 600]),
            content: Content::Strings,
        };
        let clients = 4 + self.random.below(6);
        let client = |number, habits: &Workload, random| Client {
            number,
            habits: habits.clone(),
            directory: self.directory.clone(),
            history: self.history.clone(),
            queues: self.collections.queues.clone(),
            streams: self.collections.streams.clone(),
            trace: self.trace.clone(),
            random,
            connections: BTreeMap::new(),
            stop: Arc::clone(&self.stop),
        };
        let mut sent = Vec::new();
        for number in 0..clients {
            sent.push(tokio::spawn(client(number, &habits, self.random.fork()).run()));
        }
        let habits = Workload { content: Content::Collections, ..habits };
        if let Some(random) = &mut self.collections.random {
            for number in clients..clients + collections::CLIENTS {
                sent.push(tokio::spawn(client(number, &habits, random.fork()).run()));
            }
        }
        sent
    }

    /// Injects faults for a while.
    async fn live_through(&mut self) -> Result<(), String> {
        let end = Instant::now() + self.random.millis(6_000..=14_000);
        self.faulty_network.set_quality(NetworkQuality::any(&mut self.random));
        let between = *self.random.pick(&[400, 900, 1_800]);
        let mut next = Instant::now() + self.random.millis(100..=between);
        while Instant::now() < end {
            tokio::time::sleep(TICK).await;
            self.let_time_pass(TICK);
            self.look_after_machines().await;
            self.finish_replacements().await;
            self.do_chores();
            if Instant::now() >= next {
                self.inject_fault().await;
                next = Instant::now() + self.random.millis(50..=between);
            }
            self.check()?;
        }
        Ok(())
    }

    pub(super) async fn relieve_due(&mut self, until: Instant) {
        let mut due: Vec<_> = Vec::new();
        self.recoveries.retain(|(at, recovery)| {
            let is_due = *at <= until;
            if is_due {
                due.push((*at, *recovery));
            }
            !is_due
        });
        due.sort_by_key(|(at, _)| *at);
        for (_, recovery) in due {
            self.recover(recovery).await;
        }
    }

    /// Ends all faults.
    async fn heal(&mut self) -> Result<(), String> {
        self.trace.note(format_args!("healing"));
        self.faulty_network.set_quality(NetworkQuality::fair());
        self.faulty_network.cut(BTreeSet::new());
        self.recoveries.sort_by_key(|(at, _)| *at);
        for (_, recovery) in std::mem::take(&mut self.recoveries) {
            self.recover(recovery).await;
        }
        for id in self.machines.keys().copied().collect::<Vec<_>>() {
            // A store that was fenced stays so until it is opened again.
            let fenced = |machine: &Machine| {
                machine.process().is_some_and(|process| process.running.server.failure().is_some())
            };
            if fenced(&self.machines[&id]) {
                self.crash(id, CrashPlan::LoseUnsynced).await;
            }
            self.start(id).await;
        }
        self.await_none(TIMEOUT, |world| {
            world.starting().map(|machine| format!("machine {machine} does not start"))
        })
        .await
    }

    /// A machine that is starting, though nothing is wrong with it.
    fn starting(&self) -> Option<MachineId> {
        let mut whole = self.machines.values().filter(|it| !self.rotten.contains_key(&it.id));
        whole.find(|machine| machine.is_starting()).map(|machine| machine.id)
    }

    /// Crashes a node.
    pub(super) async fn crash(&mut self, id: MachineId, plan: CrashPlan) {
        self.directory.remove(id);
        if let Some(machine) = self.machines.get_mut(&id) {
            machine.crash(plan).await;
        }
    }

    /// Starts a node, if it does not run.
    pub(super) async fn start(&mut self, id: MachineId) {
        let way_in = self.way_in(id);
        let Some(machine) = self.machines.get_mut(&id) else { return };
        let started = machine.start(way_in).await;
        self.note_start(id, started);
    }

    /// Records the result of a start, if it is complete.
    pub(super) fn note_start(&mut self, id: MachineId, started: Result<(), String>) {
        match started {
            Ok(()) => {}
            Err(error) if self.rotten.contains_key(&id) => {
                self.trace.note(format_args!("m{id} does not start: {error}"));
                self.start_again(id);
            }
            Err(error) => {
                self.trace.violation(format_args!("machine {id} does not start: {error}"));
            }
        }
        if let Some(process) = self.machines.get(&id).and_then(Machine::process) {
            self.directory.add(id, process.running.clone());
        }
    }
}
