//! The condition of this node: its disk, its replicas, and corruption that was found here.

use std::sync::atomic::Ordering;

use aryavarth::Fullness;
use tokio::time::Instant;

use super::Member;
use crate::error::NodeError;
use crate::health::packet_loss::LargePackets;
use crate::peers::messages::Health;
use crate::repair::RepairCounts;
use crate::repair::replacement_request::is_corrupt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Liveness {
    Running,
    Ending,
}

impl Member {
    /// What this node reports about its own fitness.
    pub(crate) fn health(&self) -> Health {
        let space = self.context.store.space();
        let groups = self.node.groups();
        let blocked = groups.iter().filter(|group| group.is_blocked());
        Health {
            leaving: self.is_leaving(),
            clock_wrong: self.shared_clock.reading().is_wrong(),
            loses_large_packets: *self.large_packets.lock() != LargePackets::Arrive,
            disk_full: space.is_ok_and(|space| space.fullness == Fullness::Full),
            blocked: blocked.map(|group| group.shard().0).collect(),
            slow_sync_ms: self.slow_sync_ms(),
        }
    }

    /// Whether a test has shown that the large packets of this node are lost.
    pub(crate) fn loses_large_packets(&self) -> bool {
        *self.large_packets.lock() == LargePackets::Lost
    }

    /// Milliseconds that a sync takes here, if the disk is slow.
    pub(crate) fn slow_sync_ms(&self) -> u64 {
        self.disk_speed.slow_sync(Instant::now()).map_or(0, |sync| sync.as_millis() as u64)
    }

    /// Replicas that have not caught up yet since the start.
    pub fn replicas_behind(&self) -> usize {
        self.behind.load(Ordering::Relaxed)
    }

    /// Whether replicas here have stopped because the disk is full.
    pub fn is_disk_full(&self) -> bool {
        self.is_disk_full.load(Ordering::Relaxed)
    }

    /// Sets what heartbeats say about the backup of this node.
    pub fn report_backup_problem(&self, problem: Option<String>) {
        *self.backup_problem.lock() = problem;
    }

    /// Whether the disk has enough space to reopen a group. Logs a warning once if not.
    pub(crate) fn has_disk_space(&self) -> bool {
        let store = &self.context.store;
        if store.takes_removes() {
            self.is_disk_full.store(false, Ordering::Relaxed);
            return true;
        }
        if !self.is_disk_full.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                directory = %store.directory().display(),
                free = store.space().map_or(0, |space| space.free),
                "disk full: replicas on this node have stopped. They continue once there is space"
            );
        }
        false
    }

    /// Ends the node if its store accepts no more writes: after a failed sync nothing is durable
    /// until the store is reopened.
    pub(crate) fn end_if_failed(&self) -> Liveness {
        if self.is_stopping() {
            return Liveness::Ending;
        }
        let Some(error) = self.node.failure() else { return Liveness::Running };
        self.context.host.end(NodeError::DiskFailed(error));
        Liveness::Ending
    }

    pub fn repair_counts(&self) -> &RepairCounts {
        &self.repairs.counts
    }

    /// Reports that a read found a corrupt record.
    pub fn note_corruption(&self, key: &[u8]) {
        if self.repairs.note(key) {
            tracing::error!("corrupt record found by a read; repairing it from another replica");
        }
    }

    /// Reports that a record could not be read. A part of the disk may be bad.
    pub fn note_unreadable(&self) {
        if !self.waits_to_be_replaced() {
            self.repairs.look();
        }
    }

    /// Whether this node needs a replacement.
    pub(crate) fn waits_to_be_replaced(&self) -> bool {
        is_corrupt(&self.identity_file.lock())
    }
}
