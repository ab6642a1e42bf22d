//! The part of a heartbeat that needs a visit of all groups. While they are idle, it is neither
//! collected nor sent again.

use std::collections::BTreeMap;

use aryavarth_replication::Role;
use aryavarth_topology::{NodeId, ShardId, Topology};
use parking_lot::Mutex;

use crate::heartbeat::leads_a_move;
use crate::heartbeat::service::HeartbeatService;
use crate::messages::{Heartbeat, LeaderReport, News};
use crate::reserved::{TOPOLOGY, keys_of};

#[derive(Default)]
pub(super) struct Survey {
    led: Vec<LeaderReport>,
    pub leads_a_move: bool,
    pub stopped: Vec<ShardId>,
    /// The number of reserved keys in the store.
    pub own_keys: u64,
    /// By node: the heartbeat with which it has got `led`.
    delivered: Mutex<BTreeMap<NodeId, u64>>,
}

impl Survey {
    pub fn of(service: &HeartbeatService, topology: Option<&Topology>) -> Survey {
        let groups = service.node.groups();
        let led: Vec<_> = groups.iter().filter_map(|group| service.reports.of(group)).collect();
        let stopped =
            groups.iter().filter(|group| group.leadership().borrow().role == Role::Stopped);
        // A key that cannot be read still exists.
        let is_here = |key: &[u8]| service.context.store.contains(key).unwrap_or(true);
        let own = groups.iter().flat_map(|group| keys_of(group.shard()));
        Survey {
            leads_a_move: leads_a_move(topology, &led),
            led,
            stopped: stopped.map(|group| group.shard()).collect(),
            own_keys: own.filter(|key| is_here(key)).count() as u64 + u64::from(is_here(TOPOLOGY)),
            delivered: Mutex::default(),
        }
    }

    /// Adds the reports to a heartbeat, unless the last answer of `to` says that it has them.
    pub fn complete(&self, heartbeat: Heartbeat, to: NodeId) -> Heartbeat {
        match self.delivered.lock().remove(&to) {
            Some(number) => Heartbeat { led_as_in: Some(number), ..heartbeat },
            None => Heartbeat { led: self.led.clone(), ..heartbeat },
        }
    }

    /// `carrier` is the heartbeat that has brought the reports to `from`.
    pub fn note_answer(&self, from: NodeId, carrier: u64, news: &News) {
        if news.led_as_in == Some(carrier) {
            self.delivered.lock().insert(from, carrier);
        }
    }
}

/// The number of the heartbeat that has the reports of this one.
pub(super) fn carrier(heartbeat: &Heartbeat) -> u64 {
    heartbeat.led_as_in.unwrap_or(heartbeat.number)
}
