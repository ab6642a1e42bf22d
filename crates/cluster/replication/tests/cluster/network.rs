//! A simulated network in which each message takes a millisecond.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aryavarth_replication::NodeId;
use aryavarth_replication::simulation::{DeliveryOutcome, MessageKind, NetworkModel, SimMessage};
use parking_lot::Mutex;

#[derive(Default)]
pub struct Links {
    /// For each node, the nodes that its messages do not reach.
    pub cut: Mutex<BTreeMap<NodeId, Vec<NodeId>>>,
    /// The kinds of all messages that have arrived.
    pub arrived: Mutex<BTreeSet<MessageKind>>,
    /// The number of heartbeats that have arrived.
    pub heartbeats: Mutex<u64>,
    /// Extra latency added to every message.
    pub delay: Mutex<Duration>,
    /// The total size of the snapshot chunks that have arrived, in bytes.
    pub snapshot_bytes: Mutex<u64>,
}

impl NetworkModel for Links {
    fn delivery(&self, message: &SimMessage) -> DeliveryOutcome {
        let delay = Some(Duration::from_millis(1) + *self.delay.lock());
        if self.cut.lock().get(&message.from).is_some_and(|cut| cut.contains(&message.to)) {
            return DeliveryOutcome { breaks: delay, ..DeliveryOutcome::default() };
        }
        DeliveryOutcome { arrives: delay, ..DeliveryOutcome::default() }
    }

    fn arrived(&self, message: &SimMessage) {
        self.arrived.lock().insert(message.kind);
        *self.heartbeats.lock() += u64::from(message.kind == MessageKind::Heartbeat);
        if message.kind == MessageKind::SnapshotChunk {
            *self.snapshot_bytes.lock() += message.bytes as u64;
        }
    }
}
