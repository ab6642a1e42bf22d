//! Collects the reports on all Raft groups that are sent in a heartbeat.
//!
//! With many shards, these reports are by far the largest part of a heartbeat. They are not
//! collected while all groups are idle, and they are not sent again to a node that already has
//! them.

use std::collections::BTreeMap;

use aryavarth_replication::Role;
use aryavarth_topology::{NodeId, ShardId, Topology};
use parking_lot::Mutex;

use crate::heartbeat::leads_a_move;
use crate::heartbeat::service::HeartbeatService;
use crate::messages::{Heartbeat, HeartbeatResponse, LeaderReport};
use crate::reserved::{TOPOLOGY, reserved_keys_for_shard};

#[derive(Default)]
pub(super) struct LocalGroupReports {
    led: Vec<LeaderReport>,
    pub leads_a_move: bool,
    pub stopped: Vec<ShardId>,
    /// The number of reserved keys in the store.
    pub own_keys: u64,
    /// For each node, the sequence number of the heartbeat that delivered the leader reports in
    /// `led` to that node.
    delivered: Mutex<BTreeMap<NodeId, u64>>,
}

impl LocalGroupReports {
    pub fn collect(service: &HeartbeatService, topology: Option<&Topology>) -> LocalGroupReports {
        let groups = service.node.groups();
        let led: Vec<_> =
            groups.iter().filter_map(|group| service.reports.report_for_group(group)).collect();
        let stopped =
            groups.iter().filter(|group| group.watch_leadership().borrow().role == Role::Stopped);
        // Count a key that cannot be read as present.
        let is_here = |key: &[u8]| service.context.store.contains(key).unwrap_or(true);
        let own = groups.iter().flat_map(|group| reserved_keys_for_shard(group.shard()));
        LocalGroupReports {
            leads_a_move: leads_a_move(topology, &led),
            led,
            stopped: stopped.map(|group| group.shard()).collect(),
            own_keys: own.filter(|key| is_here(key)).count() as u64 + u64::from(is_here(TOPOLOGY)),
            delivered: Mutex::default(),
        }
    }

    /// Returns whether the `newer` reports contain no new information. If so, the current reports
    /// are kept and need not be sent again. Always returns `false` while replicas are being moved,
    /// because the reconciler relies on incoming reports to wake it.
    pub fn is_equivalent_to(&self, newer: &LocalGroupReports) -> bool {
        !self.leads_a_move
            && !newer.leads_a_move
            && self.led == newer.led
            && self.stopped == newer.stopped
            && self.own_keys == newer.own_keys
    }

    /// Adds the Raft group reports to a heartbeat, unless the recipient's last response confirmed
    /// that it already has them.
    pub fn attach_reports(&self, heartbeat: Heartbeat, to: NodeId) -> Heartbeat {
        match self.delivered.lock().remove(&to) {
            Some(number) => Heartbeat { led_as_in: Some(number), ..heartbeat },
            None => Heartbeat { led: self.led.clone(), ..heartbeat },
        }
    }

    /// Records whether the responding node has confirmed receiving the Raft group reports.
    /// `heartbeat_number` identifies the heartbeat that carried them.
    pub fn record_response(
        &self,
        from: NodeId,
        heartbeat_number: u64,
        response: &HeartbeatResponse,
    ) {
        if response.led_as_in == Some(heartbeat_number) {
            self.delivered.lock().insert(from, heartbeat_number);
        }
    }
}

/// Returns the sequence number of the last heartbeat in which the sender included its Raft group
/// reports. This is the number of `heartbeat` itself, unless it omits the reports because they have
/// not changed.
pub(super) fn last_report_sequence(heartbeat: &Heartbeat) -> u64 {
    heartbeat.led_as_in.unwrap_or(heartbeat.number)
}
