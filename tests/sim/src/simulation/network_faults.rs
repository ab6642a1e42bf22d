//! A network with delays, losses, duplicates and partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aryavarth::disk::sim::Random;
use aryavarth_replication::NodeId;
use aryavarth_replication::simulation::{Connection, Delivery, NetworkModel, SimMessage};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::machine::{MachineId, NodeLocations};
use super::trace::Trace;

/// How reliable the network is. Rates are per thousand messages.
#[derive(Clone, Debug)]
pub struct NetworkQuality {
    /// Lost messages.
    pub lost: u64,
    /// Messages whose connection breaks.
    pub broken: u64,
    /// Messages that arrive twice.
    pub doubled: u64,
    /// Messages with a long delay.
    pub late: u64,
    /// Maximum normal delay in milliseconds.
    pub delay: u64,
    /// Maximum long delay in milliseconds.
    pub long_delay: u64,
}

impl NetworkQuality {
    /// No losses, and short delays.
    pub fn fair() -> NetworkQuality {
        NetworkQuality { lost: 0, broken: 0, doubled: 0, late: 0, delay: 2, long_delay: 0 }
    }

    pub fn any(random: &mut Random) -> NetworkQuality {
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

/// A lasting fault of one direction between two machines.
#[derive(Clone, Copy, Debug)]
pub enum LinkFault {
    /// No message arrives.
    Cut,
    /// Each message takes so much longer.
    Delay(Duration),
    /// Messages of more bytes are lost.
    MaxBytes(usize),
    /// Each connection carries so many bytes a second. A message waits for those before it.
    Narrow(u32),
}

/// Faults by sender and receiver.
pub type LinkFaults = BTreeMap<(MachineId, MachineId), LinkFault>;

/// Clones share it.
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
    /// The air with these random numbers.
    pub fn new(random: Random, trace: Trace, node_locations: NodeLocations) -> FaultyNetwork {
        let quality = NetworkQuality::fair();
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

    /// Blocks messages in these directions, and no others.
    pub fn cut(&self, cut: BTreeSet<(MachineId, MachineId)>) {
        self.set_faults(cut.into_iter().map(|link| (link, LinkFault::Cut)).collect());
    }

    /// Replaces all faults of links. A link that is no longer narrow has no queue: the messages that were
    /// in it arrive late, as those of a broken connection.
    pub fn set_faults(&self, faults: LinkFaults) {
        let mut state = self.state();
        let State { last, node_locations, faults: before, .. } = &mut *state;
        last.retain(|(from, to, _), _| {
            let link = node_locations.of(*from).zip(node_locations.of(*to));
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
        let ends = self.node_locations.of(message.from).zip(self.node_locations.of(message.to));
        self.faults.get(&ends?).copied()
    }

    fn is_cut(&self, message: &SimMessage) -> bool {
        match self.fault(message) {
            Some(LinkFault::Cut) => true,
            Some(LinkFault::MaxBytes(most)) => message.bytes > most,
            Some(LinkFault::Delay(_) | LinkFault::Narrow(_)) | None => false,
        }
    }

    fn journey(&mut self) -> Duration {
        let most = self.quality.delay.max(1);
        let mut journey = self.random.millis(0..=most);
        if self.random.chance(self.quality.late) {
            let longest = self.quality.long_delay;
            journey += self.random.millis(0..=longest);
        }
        journey
    }

    /// Messages on the same connection arrive in order.
    fn in_order(&mut self, message: &SimMessage) -> Duration {
        let now = Instant::now();
        let mut arrival = now + self.journey();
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
    fn delivery(&self, message: &SimMessage) -> Delivery {
        let mut state = self.state();
        let quality = state.quality.clone();
        let mut delivery = Delivery::default();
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
        self.1.note(format_args!("{from}->{to} s{shard} {kind:?} {checksum:08x}"));
    }
}
