//! The simulated clock and network for cluster tests. Simulated time advances only while the test
//! is waiting.

use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::disk::Disk;
use aryavarth::disk::sim::SimDisk;
use aryavarth_replication::simulation::{
    CurrentHostGuard, DeliveryOutcome, Host, LatencyRanges, NetworkModel, SimMessage, SimNetwork,
};
use aryavarth_replication::{EngineStore, NodeStore};
use aryavarth_topology::NodeId;
use parking_lot::Mutex;
use tokio::runtime::{Builder, EnterGuard, Runtime};

use crate::simulation::{SimulatedEnvironment, StoreObserver};

const TICK: Duration = Duration::from_millis(10);
/// Maximum simulated time that a test waits for an operation or condition before it fails.
const TIMEOUT: Duration = Duration::from_secs(30);
const PACE: LatencyRanges = LatencyRanges { sync: 2..=2, work: 0..=1 };

/// A fault-free environment that delivers every message after one millisecond and does not
/// intercept store operations.
#[derive(Debug)]
struct Faultless;

impl NetworkModel for Faultless {
    fn delivery(&self, _: &SimMessage) -> DeliveryOutcome {
        DeliveryOutcome { arrives: Some(Duration::from_millis(1)), ..DeliveryOutcome::default() }
    }

    fn arrived(&self, _: &SimMessage) {}
}

impl StoreObserver for Faultless {
    fn watch(&self, _: NodeId, store: &EngineStore) -> Result<Arc<dyn NodeStore>, String> {
        Ok(Arc::new(store.clone()))
    }
}

pub struct TestSimulation {
    runtime: Runtime,
    /// The simulated host on which the test code runs. The clocks of all other hosts are
    /// synchronized with it.
    host: Host,
    pub simulated: SimulatedEnvironment,
    /// The simulated disks, whose clocks a background task advances in step with simulated time.
    disks: Arc<Mutex<Vec<SimDisk>>>,
    last_port: Cell<u16>,
}

impl TestSimulation {
    pub fn new() -> TestSimulation {
        aryavarth_testkit::exit_on_panic_in_server_code(|| tokio::task::try_id().is_some());
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.unwrap();
        let host = runtime.block_on(async { Host::new(0, 100 * TIMEOUT, 1_000_000, PACE) });
        let network = SimNetwork::new(Arc::new(Faultless));
        let simulated = SimulatedEnvironment { network, watcher: Arc::new(Faultless) };
        let disks = Arc::new(Mutex::new(vec![SimDisk::new()]));
        let clocks = Arc::clone(&disks);
        runtime.spawn(async move {
            loop {
                tokio::time::sleep(TICK).await;
                clocks.lock().iter().for_each(|disk| disk.advance_clocks(TICK));
            }
        });
        TestSimulation { runtime, host, simulated, disks, last_port: Cell::new(7_000) }
    }

    /// Enters the simulation, so that direct calls from the test to a node use simulated time until
    /// the guards are dropped.
    pub fn enter(&self) -> (EnterGuard<'_>, CurrentHostGuard) {
        (self.runtime.enter(), self.host.make_current())
    }

    pub fn new_host(&self) -> Host {
        Host::new(self.host.random(), self.host.now(), 1_000_000, PACE)
    }

    pub fn new_disk(&self) -> SimDisk {
        self.register_disk(SimDisk::with_seed(self.host.random()))
    }

    /// Registers a disk with the simulation, so that its clock advances with simulated time.
    pub fn register_disk(&self, disk: SimDisk) -> SimDisk {
        let mut disks = self.disks.lock();
        disk.set_wall_clock(disks[0].wall_clock());
        disks.push(disk.clone());
        disk
    }

    /// Returns a loopback address with a port that has not been used yet.
    pub fn new_address(&self) -> SocketAddr {
        self.last_port.set(self.last_port.get() + 1);
        SocketAddr::from(([127, 0, 0, 1], self.last_port.get()))
    }

    /// Runs the simulation until `work` completes. Any tasks that it spawns belong to `host`.
    pub fn run<T>(&self, host: &Host, work: impl Future<Output = T>) -> T {
        let done = host.enter(|| self.runtime.block_on(tokio::time::timeout(TIMEOUT, work)));
        done.expect("the work ends")
    }

    /// Simulates a crash of `host` by closing its listener at `peer` and cancelling all its tasks.
    pub fn kill(&self, host: &Host, peer: SocketAddr) {
        self.simulated.network.close(&peer.to_string());
        host.kill();
        // Run for one more tick, because a cancelled task is not dropped until it is next
        // scheduled.
        self.runtime.block_on(tokio::time::sleep(TICK));
    }

    /// Runs the simulation for the given number of simulated seconds.
    pub fn sleep(&self, seconds: u64) {
        self.runtime.block_on(tokio::time::sleep(Duration::from_secs(seconds)));
    }

    /// Runs the simulation until `poll_value` returns a value, and panics if that takes longer than
    /// `TIMEOUT`.
    #[track_caller]
    pub fn eventually<T>(&self, description: &str, mut poll_value: impl FnMut() -> Option<T>) -> T {
        let deadline = self.host.now() + TIMEOUT;
        loop {
            if let Some(value) = poll_value() {
                return value;
            }
            assert!(self.host.now() < deadline, "not within {TIMEOUT:?}: {description}");
            self.runtime.block_on(tokio::time::sleep(TICK));
        }
    }
}

#[test]
fn a_panic_in_a_task_fails_the_test() {
    aryavarth_testkit::assert_panic_exits_process("a_panic_in_a_task_fails_the_test", || {
        let world = TestSimulation::new();
        let _entered = world.enter();
        let host = world.new_host();
        let task: tokio::task::JoinHandle<()> = host.spawn(async { panic!("planted") });
        world.eventually("the task ends", || task.is_finished().then_some(()));
    });
}
