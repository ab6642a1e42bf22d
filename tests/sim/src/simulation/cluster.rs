//! The machines of a run, with their clocks and their membership in the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aryavarth::UnixMillis;
use aryavarth::disk::Disk;
use aryavarth::disk::sim::{CrashPlan, Random, SimDisk};
use aryavarth_replication::{NodeId, ShardId};
use aryavarth_settings::{OnCorruption, Switch};
use aryavarth_topology::{ReplicationFactor, ShardCount, Sharding};

use super::clients::NodeRegistry;
use super::disk_corruption::{DiskDamage, check_no_spurious_corruption};
use super::expiry::WallClockHistory;
use super::machine::{Environment, Machine, MachineId, Settings};
use super::trace::{Trace, TraceMode};

/// Time limit for bootstrapping the cluster, and for each step at the end of a run.
pub const TIMEOUT: Duration = Duration::from_secs(20);
pub const TICK: Duration = Duration::from_millis(50);
/// Time limit for replicas to move to their assigned nodes. It includes enough time for a placement
/// request to be lost and to time out.
pub const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// The first seed that simulates a replicated server instead of a sharded cluster.
pub const FIRST_REPLICATED_SEED: u64 = 1_000_000;
/// The first seed that simulates nodes whose logs do not fit in memory. The seeds from here on
/// follow the same pattern as those from 0: first a range of sharded clusters, then a range of
/// replicated servers.
pub const FIRST_LOW_MEMORY_SEED: u64 = 2_000_000;
/// The memory budget for records in low-memory runs, in bytes.
const TINY_BUDGET: u64 = 8 << 10;

pub struct Cluster {
    /// The run's random number generator. Changing the order in which values are drawn changes what
    /// every seed does.
    pub random: Random,
    pub trace: Trace,
    pub machines: BTreeMap<MachineId, Machine>,
    pub shards: Vec<ShardId>,
    /// Members of the cluster that are not about to leave it.
    pub members: BTreeSet<MachineId>,
    pub factor: ReplicationFactor,
    /// The machines with corrupt disks, each with the node id that it had when it was corrupted.
    pub corrupt: BTreeMap<MachineId, NodeId>,
    pub harm: DiskDamage,
    pub directory: NodeRegistry,
    pub environment: Environment,
    pub clocks: WallClockHistory,
    /// The true wall-clock time in the simulation.
    pub today: UnixMillis,
    /// Machines whose wall clocks are wrong.
    pub wrong_clocks: BTreeSet<MachineId>,
    /// Whether this run makes threads and disks stall. Only every fourth seed does, because a stall
    /// lasts for seconds and leaves less time for other faults.
    pub has_stalls: bool,
}

impl Cluster {
    /// Creates the cluster configuration for a seed, without any machines yet.
    pub fn new(seed: u64, trace_mode: TraceMode) -> Cluster {
        let mut random = Random::new(seed ^ 0x005E_ED0F_A11C_E000);
        let network_random = random.fork();
        let is_replicated = seed % FIRST_LOW_MEMORY_SEED >= FIRST_REPLICATED_SEED;
        let counts: &[u16] = match seed % 12 {
            _ if is_replicated => &[1],
            // Use more shards, so that several are split concurrently while others are being moved.
            11 => &[6, 8],
            _ => &[1, 2, 3],
        };
        let shards = ShardCount::new(*random.pick(counts)).expect("few shards are allowed");
        // A third of the clusters grow by splitting shards. This is decided by the seed itself
        // instead of by the random generator, so that the runs of the other seeds stay the same.
        let sharding = match seed % 3 {
            2 => Sharding::Growing(shards),
            _ => Sharding::Fixed(shards),
        };
        let replicated = if is_replicated { Switch::Yes } else { Switch::No };
        let memory_budget = (seed >= FIRST_LOW_MEMORY_SEED).then_some(TINY_BUDGET);
        let settings = Settings { replicated, memory_budget, ..Settings::randomized(&mut random) };
        let environment = Environment::new(trace_mode, network_random, sharding, settings);
        let (machines, factor) = *random.pick(&[(3, 3), (3, 3), (4, 3), (5, 3), (5, 5)]);
        Cluster {
            random,
            trace: environment.trace.clone(),
            machines: BTreeMap::new(),
            shards: shards.shards().collect(),
            members: (1..=machines).map(MachineId).collect(),
            factor: ReplicationFactor::new(factor).expect("it is odd"),
            corrupt: BTreeMap::new(),
            harm: DiskDamage::None,
            directory: NodeRegistry::default(),
            environment,
            clocks: WallClockHistory::default(),
            today: SimDisk::new().wall_clock(),
            wrong_clocks: BTreeSet::new(),
            has_stalls: seed % 4 == 1,
        }
    }

    /// Returns whether nodes with unrepairable corruption replace themselves automatically.
    pub fn replaces_corrupt_nodes(&self) -> bool {
        self.environment.settings.on_damage == OnCorruption::Replace
    }

    /// Returns whether nodes that stay offline are eventually declared lost.
    pub fn is_node_loss_detection_enabled(&self) -> bool {
        self.environment.settings.lost_after > 0
    }

    /// Fails with the first violated guarantee.
    pub fn check_invariants(&self) -> Result<(), String> {
        self.trace.first_violation().map_or_else(|| check_no_spurious_corruption(self), Err)
    }

    /// Waits without moving the wall clocks, then checks for a violated guarantee.
    pub async fn sleep(&self, span: Duration) -> Result<(), String> {
        tokio::time::sleep(span).await;
        self.check_invariants()
    }

    /// Adds a powered-off machine with an empty disk.
    pub fn add_machine(&mut self, machine: MachineId) {
        let environment = self.environment.clone();
        let random = self.random.fork();
        self.machines.insert(machine, Machine::new(machine, self.today, environment, random));
        self.record_clocks();
    }

    fn record_clocks(&mut self) {
        self.clocks.record(self.trace.now(), self.today.0);
    }

    /// Moves all clocks forward.
    pub fn advance_clocks(&mut self, span: Duration) {
        self.today.0 += span.as_millis() as u64;
        for machine in self.machines.values() {
            machine.disk().advance_clocks(span);
        }
        self.record_clocks();
    }

    pub async fn crash(&mut self, id: MachineId, plan: CrashPlan) {
        self.directory.remove(id);
        if let Some(machine) = self.machines.get_mut(&id) {
            machine.crash(plan).await;
        }
    }
}
