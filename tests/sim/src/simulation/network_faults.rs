//! A network with delays, losses, duplicates and partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aryavarth::disk::sim::Random;
use aryavarth_replication::NodeId;
use aryavarth_replication::simulation::{Connection, DeliveryOutcome, NetworkModel, SimMessage};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::machine::{MachineId, NodeLocations};
use super::trace::Trace;

/// How reliable the network is. Rates are per thousand messages.
#[derive(Clone, Debug)]
pub struct NetworkQuality {
    /// Number of messages per thousand that are dropped.
    pub lost: u64,
    /// Number of messages per thousand whose connection breaks.
    pub broken: u64,
    /// Number of messages per thousand that are delivered twice.
    pub doubled: u64,
    /// Number of messages per thousand that suffer an additional long delay.
    pub late: u64,
    /// Maximum latency of an ordinary message, in milliseconds.
    pub delay: u64,
    /// Maximum additional delay of a late message, in milliseconds.
    pub long_delay: u64,
}

impl NetworkQuality {
    /// Returns the quality of a healthy network, with low latency and no message loss.
    pub fn healthy() -> NetworkQuality {
        NetworkQuality { lost: 0, broken: 0, doubled: 0, late: 0, delay: 2, long_delay: 0 }
    }

    pub fn randomized(random: &mut Random) -> NetworkQuality {
        NetworkQuality {
            lost: *random.pick(&[0, 0, 5, 20, 80]),
            broken: *random.pick(&[0, 5, 20, 80]),
            doubled: *random.pick(&[0, 5, 50]),
            late: *random.pick(&[0, 10, 50]),
            delay: *random.pick(&[2, 5, 15]),
            long_delay: *random.pick(&[50, 300, 1_500]),
        }
    }
}

/// A persistent fault on the one-way link from one machine to another.
#[derive(Clone, Copy, Debug)]
pub enum LinkFault {
    /// The link drops every message.
    Cut,
    /// The link adds this much latency to every message.
    Delay(Duration),
    /// The link drops messages that are larger than this many bytes.
    MaxBytes(usize),
    /// Each connection is limited to this many bytes per second, and messages queue behind earlier
    /// ones.
    Narrow(u32),
}

/// The active link faults, keyed by sending and receiving machine.
pub type LinkFaults = BTreeMap<(MachineId, MachineId), LinkFault>;

/// A network model that delays, drops and duplicates messages. Clones share the same state.
#[derive(Clone, Debug)]
pub struct FaultyNetwork(Arc<Mutex<State>>, Trace);

#[derive(Debug)]
struct State {
    random: Random,
    quality: NetworkQuality,
    faults: LinkFaults,
    node_locations: NodeLocations,
    last: BTreeMap<(NodeId, NodeId, Connection), Instant>,
}

impl FaultyNetwork {
    /// Creates an initially healthy network that draws its delays and faults from `random`.
    pub fn new(random: Random, trace: Trace, node_locations: NodeLocations) -> FaultyNetwork {
        let quality = NetworkQuality::healthy();
        let faults = BTreeMap::new();
        let last = BTreeMap::new();
        FaultyNetwork(
            Arc::new(Mutex::new(State { random, quality, faults, node_locations, last })),
            trace,
        )
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub fn set_quality(&self, quality: NetworkQuality) {
        self.state().quality = quality;
    }

    /// Cuts the given one-way links and heals all others.
    pub fn set_disconnected_links(&self, cut: BTreeSet<(MachineId, MachineId)>) {
        self.set_faults(cut.into_iter().map(|link| (link, LinkFault::Cut)).collect());
    }

    /// Replaces the set of link faults.
    ///
    /// If a link stops being throttled, new messages overtake the ones still queued on it, which
    /// arrive late.
    pub fn set_faults(&self, faults: LinkFaults) {
        let mut state = self.state();
        let State { last, node_locations, faults: before, .. } = &mut *state;
        last.retain(|(from, to, _), _| {
            let link =
                node_locations.machine_for_node(*from).zip(node_locations.machine_for_node(*to));
            let is_narrow = |all: &LinkFaults| {
                matches!(link.and_then(|link| all.get(&link)), Some(LinkFault::Narrow(_)))
            };
            !is_narrow(before) || is_narrow(&faults)
        });
        state.faults = faults;
    }
}

impl State {
    fn fault(&self, message: &SimMessage) -> Option<LinkFault> {
        let ends = self
            .node_locations
            .machine_for_node(message.from)
            .zip(self.node_locations.machine_for_node(message.to));
        self.faults.get(&ends?).copied()
    }

    fn is_cut(&self, message: &SimMessage) -> bool {
        match self.fault(message) {
            Some(LinkFault::Cut) => true,
            Some(LinkFault::MaxBytes(most)) => message.bytes > most,
            Some(LinkFault::Delay(_) | LinkFault::Narrow(_)) | None => false,
        }
    }

    fn random_latency(&mut self) -> Duration {
        let most = self.quality.delay.max(1);
        let mut journey = self.random.millis(0..=most);
        if self.random.chance(self.quality.late) {
            let longest = self.quality.long_delay;
            journey += self.random.millis(0..=longest);
        }
        journey
    }

    /// Returns the delay of `message`, chosen so that messages on the same connection arrive in
    /// order.
    fn in_order(&mut self, message: &SimMessage) -> Duration {
        let now = Instant::now();
        let mut arrival = now + self.random_latency();
        if let Some(LinkFault::Delay(delay)) = self.fault(message) {
            arrival += delay;
        }
        let sending = match self.fault(message) {
            Some(LinkFault::Narrow(rate)) => Duration::from_secs(message.bytes as u64) / rate,
            _ => Duration::ZERO,
        };
        let after = self.last.entry((message.from, message.to, message.connection)).or_insert(now);
        *after = arrival.max(*after + Duration::from_millis(1)) + sending;
        *after - now
    }

    fn stale_delay(&mut self) -> Duration {
        let longest = self.quality.long_delay.max(20);
        self.random.millis(0..=longest)
    }
}

impl NetworkModel for FaultyNetwork {
    fn delivery(&self, message: &SimMessage) -> DeliveryOutcome {
        let mut state = self.state();
        let quality = state.quality.clone();
        let mut delivery = DeliveryOutcome::default();
        if state.is_cut(message) || state.random.chance(quality.lost) {
            return delivery;
        }
        if state.random.chance(quality.broken) {
            delivery.breaks = Some(state.random.millis(0..=20));
            if state.random.chance(500) {
                delivery.stale_copies.push(state.stale_delay());
            }
            return delivery;
        }
        if let Some(LinkFault::Narrow(_)) = state.fault(message)
            && let Some(free) = state.last.get(&(message.from, message.to, message.connection))
        {
            delivery.queued = free.saturating_duration_since(Instant::now());
        }
        delivery.arrives = Some(state.in_order(message));
        if state.random.chance(quality.doubled) {
            delivery.stale_copies.push(state.stale_delay());
        }
        delivery
    }

    fn is_narrow(&self, message: &SimMessage) -> bool {
        matches!(self.state().fault(message), Some(LinkFault::Narrow(_)))
    }

    fn arrived(&self, message: &SimMessage) {
        let SimMessage { from, to, connection: _, kind, shard, checksum, bytes: _ } = message;
        let shard = shard.map_or(0, |shard| shard.0);
        self.1.record(format_args!("{from}->{to} s{shard} {kind:?} {checksum:08x}"));
    }
}
