//! The machines of a run, with their clocks and their membership in the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aryavarth::UnixMillis;
use aryavarth::disk::Disk;
use aryavarth::disk::sim::{CrashPlan, Random, SimDisk};
use aryavarth_replication::{NodeId, ShardId};
use aryavarth_settings::{OnCorruption, Switch};
use aryavarth_topology::{ReplicationFactor, ShardCount, Sharding};

use super::clients::Directory;
use super::disk_corruption::{Harm, check_alarms};
use super::expiry::Clocks;
use super::machine::{Environment, Machine, MachineId, Settings};
use super::trace::{Events, Trace};

/// How long founding a cluster may take, and any step of the end.
pub const TIMEOUT: Duration = Duration::from_secs(20);
pub const TICK: Duration = Duration::from_millis(50);
/// How long replicas may take to reach their nodes. This includes the timeout of a lost order.
pub const LONG: Duration = Duration::from_secs(60);

/// From this seed on, the nodes are a replicated server.
pub const FIRST_REPLICATED_SEED: u64 = 1_000_000;
/// From this seed on, the logs exceed the memory of the nodes. The ranges below it repeat: first
/// clusters, then replicated servers.
pub const FIRST_COLD_SEED: u64 = 2_000_000;
/// The memory for records under such seeds, in bytes.
const TINY_BUDGET: u64 = 8 << 10;

pub struct Cluster {
    /// The generator of the run. The order of its draws defines what a seed does.
    pub random: Random,
    pub trace: Trace,
    pub machines: BTreeMap<MachineId, Machine>,
    pub shards: Vec<ShardId>,
    /// Members of the cluster that are not about to leave it.
    pub members: BTreeSet<MachineId>,
    pub factor: ReplicationFactor,
    /// Members with corrupt disks, and the nodes they were.
    pub corrupt: BTreeMap<MachineId, NodeId>,
    pub harm: Harm,
    pub directory: Directory,
    pub environment: Environment,
    pub clocks: Clocks,
    /// The time of day.
    pub today: UnixMillis,
    /// Machines whose wall clocks are wrong.
    pub wrong_clocks: BTreeSet<MachineId>,
    /// Whether threads and disks stall. A stall lasts for seconds and leaves less time for other
    /// faults, so only every fourth seed has them.
    pub has_stalls: bool,
}

impl Cluster {
    /// The cluster of a seed, without machines yet.
    pub fn new(seed: u64, events: Events) -> Cluster {
        let mut random = Random::new(seed ^ 0x005E_ED0F_A11C_E000);
        let network_random = random.fork();
        let is_replicated = seed % FIRST_COLD_SEED >= FIRST_REPLICATED_SEED;
        let counts: &[u16] = match seed % 12 {
            _ if is_replicated => &[1],
            // Several shards are split at once, while others move.
            11 => &[6, 8],
            _ => &[1, 2, 3],
        };
        let shards = ShardCount::new(*random.pick(counts)).expect("few shards are allowed");
        // A third of the clusters grow. The others are the same as before this option existed.
        let sharding = match seed % 3 {
            2 => Sharding::Growing(shards),
            _ => Sharding::Fixed(shards),
        };
        let replicated = if is_replicated { Switch::Yes } else { Switch::No };
        let memory_budget = (seed >= FIRST_COLD_SEED).then_some(TINY_BUDGET);
        let settings = Settings { replicated, memory_budget, ..Settings::any(&mut random) };
        let environment = Environment::new(events, network_random, sharding, settings);
        let (machines, factor) = *random.pick(&[(3, 3), (3, 3), (4, 3), (5, 3), (5, 5)]);
        Cluster {
            random,
            trace: environment.trace.clone(),
            machines: BTreeMap::new(),
            shards: shards.shards().collect(),
            members: (1..=machines).map(MachineId).collect(),
            factor: ReplicationFactor::new(factor).expect("it is odd"),
            corrupt: BTreeMap::new(),
            harm: Harm::None,
            directory: Directory::default(),
            environment,
            clocks: Clocks::default(),
            today: SimDisk::new().wall_clock(),
            wrong_clocks: BTreeSet::new(),
            has_stalls: seed % 4 == 1,
        }
    }

    /// Whether nodes with corruption that cannot be repaired replace themselves.
    pub fn replaces_itself(&self) -> bool {
        self.environment.settings.on_damage == OnCorruption::Replace
    }

    /// Whether offline nodes count as lost.
    pub fn takes_for_lost(&self) -> bool {
        self.environment.settings.lost_after > 0
    }

    /// Fails with the first violated guarantee.
    pub fn check(&self) -> Result<(), String> {
        self.trace.found().map_or_else(|| check_alarms(self), Err)
    }

    /// Waits without moving the wall clocks, then checks for a violated guarantee.
    pub async fn sleep(&self, span: Duration) -> Result<(), String> {
        tokio::time::sleep(span).await;
        self.check()
    }

    /// Adds a machine with an empty disk. It is off.
    pub fn add_machine(&mut self, machine: MachineId) {
        let environment = self.environment.clone();
        let random = self.random.fork();
        self.machines.insert(machine, Machine::new(machine, self.today, environment, random));
        self.note_clocks();
    }

    fn note_clocks(&mut self) {
        self.clocks.note(self.trace.now(), self.today.0);
    }

    /// Moves all clocks forward.
    pub fn let_time_pass(&mut self, span: Duration) {
        self.today.0 += span.as_millis() as u64;
        for machine in self.machines.values() {
            machine.disk().advance(span);
        }
        self.note_clocks();
    }

    pub async fn crash(&mut self, id: MachineId, plan: CrashPlan) {
        self.directory.remove(id);
        if let Some(machine) = self.machines.get_mut(&id) {
            machine.crash(plan).await;
        }
    }
}
