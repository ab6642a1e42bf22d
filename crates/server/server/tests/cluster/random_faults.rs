//! Injects random faults, one or two at a time, into clusters of three and five nodes until a time
//! limit is reached.
//!
//! `ARYAVARTH_FAULTS=minutes[,seed]` sets the duration and the seed. If the seed is omitted, a
//! random one is chosen and printed. The seed determines the sequence of faults, but not how the
//! processes react to them.
//!
//! ```console
//! $ ARYAVARTH_FAULTS=30 cargo test --workspace --test cluster -- faults_at_random --ignored --nocapture
//! ```

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use aryavarth_testkit::cluster::{LinkCondition, Network};
use aryavarth_testkit::{TestCluster, TimeoutPreset};
use fastrand::Rng;

use crate::full_and_slow_disks::SyscallDelay;
use crate::load::LoadGenerator;
use crate::report;
use crate::small_disk::SmallDisk;

/// How long the test runs if `ARYAVARTH_FAULTS` is not set.
const SHORT: Duration = Duration::from_secs(12);
/// Time limit for all shards to become available after the faults have been removed.
const BOUND: Duration = Duration::from_secs(40);
/// Number of fault rounds per cluster. A cluster's history is kept in memory and checked as a whole
/// after the last round.
const ROUNDS: u32 = 12;

/// Picks one or two random faults, each paired with its target node. A node fault precedes a
/// network fault, so that the node is stopped while the others can still reach it.
fn faults(random: &mut Rng, nodes: usize) -> Vec<(Fault, usize)> {
    let of_node = (NODE_FAULTS[random.usize(..NODE_FAULTS.len())], random.usize(..nodes));
    let of_lines = (NETWORK_FAULTS[random.usize(..NETWORK_FAULTS.len())], random.usize(..nodes));
    match random.usize(..4) {
        0 => vec![of_node],
        1 => vec![of_lines],
        _ => vec![of_node, of_lines],
    }
}

/// A fault that can be injected into a node, its disk or the network.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Pause,
    Restart,
    KillAll,
    /// The node is partitioned from all other nodes.
    Alone,
    /// The node's outgoing messages to the other nodes are lost.
    Mute,
    /// The node receives no messages from the other nodes.
    Deaf,
    /// The node is unreachable for clients as well as for other nodes.
    Unplugged,
    /// Two nodes cannot reach each other, but all other nodes can reach both.
    Pair,
    Weather(LinkCondition),
    FullDisk,
    SlowDisk,
}

/// Faults that affect a node or its disk. At most one of these and one network fault are active at
/// a time.
const NODE_FAULTS: [Fault; 6] =
    [Fault::Kill, Fault::Pause, Fault::Restart, Fault::KillAll, Fault::FullDisk, Fault::SlowDisk];
const NETWORK_FAULTS: [Fault; 11] = [
    Fault::Alone,
    Fault::Mute,
    Fault::Deaf,
    Fault::Unplugged,
    Fault::Pair,
    Fault::Weather(LinkCondition::Late(Duration::from_millis(40))),
    Fault::Weather(LinkCondition::Lossy(40)),
    Fault::Weather(LinkCondition::Narrow(200_000)),
    Fault::Weather(LinkCondition::Dead),
    Fault::Weather(LinkCondition::Breaking(60)),
    Fault::Weather(LinkCondition::Noisy(200)),
];

/// The cluster under test, together with the state needed to inject faults into it.
struct Victim {
    cluster: TestCluster,
    /// The disk of the last node, which can be filled.
    disk: SmallDisk,
    slow: Option<SyscallDelay>,
    nodes: usize,
}

impl Victim {
    fn new(nodes: usize) -> Victim {
        let network = Network::with_proxies(nodes);
        let cluster = TestCluster::new_unstarted(nodes, 4)
            .with_timeouts(TimeoutPreset::Shipped)
            .with_network(network);
        let disk = SmallDisk::mount(&cluster.store_path(nodes - 1), 192);
        Victim { cluster: cluster.start_all(), disk, slow: None, nodes }
    }

    fn others(&self, node: usize) -> impl Iterator<Item = usize> {
        (0..self.nodes).filter(move |other| *other != node)
    }

    /// Sets the network conditions between `node` and all other nodes. `asks` applies to its
    /// outgoing connections and `is_asked` to its incoming ones.
    fn set(&self, node: usize, asks: Option<LinkCondition>, is_asked: Option<LinkCondition>) {
        let lines = self.cluster.network().lines.as_ref().unwrap();
        for other in self.others(node) {
            asks.into_iter().for_each(|weather| lines.set_condition(node, other, weather));
            is_asked.into_iter().for_each(|weather| lines.set_condition(other, node, weather));
        }
    }

    fn begin(&mut self, fault: Fault, node: usize) {
        let dead = Some(LinkCondition::Dead);
        match fault {
            Fault::Kill => self.cluster.kill(node),
            Fault::Pause => self.cluster.signal(node, "-STOP"),
            Fault::Restart => {
                assert_eq!(self.cluster.stop(node), Some(0), "{}", self.cluster.log(node));
            }
            Fault::KillAll => (0..self.nodes).for_each(|node| self.cluster.kill(node)),
            Fault::Alone => self.set(node, dead, dead),
            Fault::Mute => self.set(node, dead, None),
            Fault::Deaf => self.set(node, None, dead),
            Fault::Unplugged => self.cluster.network().disconnect_host(node),
            Fault::Pair => {
                let lines = self.cluster.network().lines.as_ref().unwrap();
                let other = (node + 1) % self.nodes;
                lines.set_condition(node, other, LinkCondition::Dead);
                lines.set_condition(other, node, LinkCondition::Dead);
            }
            Fault::Weather(weather) => self.set(node, Some(weather), Some(weather)),
            Fault::FullDisk => self.disk.fill(),
            Fault::SlowDisk => {
                self.slow = Some(SyscallDelay::delay_syncs(&self.cluster.pid(node), 100_000));
            }
        }
    }

    fn end(&mut self, fault: Fault, node: usize) {
        match fault {
            Fault::Kill | Fault::Restart => self.cluster.start_node(node),
            Fault::Pause => self.cluster.signal(node, "-CONT"),
            Fault::KillAll => (0..self.nodes).for_each(|node| self.cluster.start_node(node)),
            Fault::Unplugged => self.cluster.network().reconnect_host(node),
            Fault::FullDisk => self.disk.remove_ballast(),
            Fault::SlowDisk => self.slow = None,
            _ => self
                .cluster
                .network()
                .lines
                .as_ref()
                .unwrap()
                .set_all_conditions(LinkCondition::Clear),
        }
    }
}

/// Returns the test duration and random seed from `ARYAVARTH_FAULTS`, or their defaults.
fn duration_and_seed() -> (Duration, u64) {
    let drawn = u64::from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().subsec_nanos());
    let Ok(wanted) = std::env::var("ARYAVARTH_FAULTS") else { return (SHORT, drawn) };
    let (minutes, seed) = wanted.split_once(',').unwrap_or((&wanted, ""));
    let minutes: u64 = minutes.parse().expect("ARYAVARTH_FAULTS=minutes[,seed]");
    (Duration::from_secs(60 * minutes), seed.parse().unwrap_or(drawn))
}

#[test]
#[ignore = "needs root"]
fn faults_at_random() {
    let (time, seed) = duration_and_seed();
    report(&format!("random faults for {time:?}: ARYAVARTH_FAULTS={},{seed}", time.as_secs() / 60));
    let begun = Instant::now();
    let mut random = Rng::with_seed(seed);
    let mut nodes = [3, 5][random.usize(..2)];
    while begun.elapsed() < time {
        let mut victim = Victim::new(nodes);
        let load = LoadGenerator::start(&victim.cluster);
        for _ in 0..ROUNDS {
            load.wait_for_writes_to_all_keys(BOUND);
            let faults = faults(&mut random, nodes);
            let lasts = Duration::from_millis(300 + 100 * random.u64(..30));
            report(&format!("{:?}, {nodes} nodes, for {lasts:?}: {faults:?}", begun.elapsed()));
            faults.iter().for_each(|(fault, node)| victim.begin(*fault, *node));
            std::thread::sleep(lasts);
            faults.iter().rev().for_each(|(fault, node)| victim.end(*fault, *node));
            if begun.elapsed() > time {
                break;
            }
        }
        load.wait_for_writes_to_all_keys(BOUND);
        load.stop_and_verify(&victim.cluster);
        nodes = 8 - nodes;
    }
}
