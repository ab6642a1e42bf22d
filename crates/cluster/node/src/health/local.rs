//! Tracks the health of this node's disk, network, clock and replicas.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use aryavarth::DiskFullness;
use aryavarth_replication::{Group, Node, Role, Watchdog};
use aryavarth_topology::{META_GROUP, ShardId};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::error::NodeError;
use crate::health::disk_speed::SyncLatencyTracker;
use crate::health::packet_loss::LargePacketStatus;
use crate::lifetime::ShutdownState;
use crate::messages::Health;
use crate::shared_clock::SharedClock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Liveness {
    Running,
    Ending,
}

/// The results of this node's own health checks.
pub(crate) struct LocalHealth {
    context: NodeContext,
    node: Arc<Node>,
    lifetime: Arc<ShutdownState>,
    shared_clock: Arc<SharedClock>,
    disk_speed: Arc<SyncLatencyTracker>,
    watchdog: Arc<Watchdog>,
    /// Number of replicas that have not caught up since startup.
    pub(crate) behind: AtomicUsize,
    pub(crate) is_disk_full: AtomicBool,
    /// The time at which the disk was first found to be full. It is reset when the disk has space
    /// again, and while this node leads a group in which the other disks are full too.
    full_since: Mutex<Option<Instant>>,
    pub(crate) large_packets: Mutex<LargePacketStatus>,
    /// Why the backup of the shards that this node leads is failing or stale.
    pub(crate) backup_problem: Mutex<Option<String>>,
    /// The shards that have elected this node as their leader since it started the current build of
    /// its search indexes.
    elected_while_building: Mutex<BTreeSet<ShardId>>,
}

impl LocalHealth {
    pub(crate) fn new(
        context: &NodeContext,
        node: &Arc<Node>,
        lifetime: &Arc<ShutdownState>,
        shared_clock: &Arc<SharedClock>,
        disk_speed: &Arc<SyncLatencyTracker>,
        watchdog: Arc<Watchdog>,
    ) -> LocalHealth {
        LocalHealth {
            context: context.clone(),
            node: Arc::clone(node),
            lifetime: Arc::clone(lifetime),
            shared_clock: Arc::clone(shared_clock),
            disk_speed: Arc::clone(disk_speed),
            watchdog,
            behind: AtomicUsize::new(0),
            is_disk_full: AtomicBool::new(false),
            full_since: Mutex::new(None),
            large_packets: Mutex::default(),
            backup_problem: Mutex::default(),
            elected_while_building: Mutex::default(),
        }
    }

    /// Returns whether this node is unfit to lead and must hand over its shards.
    pub(crate) fn is_ineligible_to_lead(&self) -> bool {
        self.shared_clock.current_reading().is_skewed() || self.has_large_packet_loss()
    }

    pub(crate) fn record_election_win(&self, shard: ShardId) {
        if shard != META_GROUP && !self.context.host.search_state().is_ready() {
            self.elected_while_building.lock().insert(shard);
        }
    }

    /// Returns the shards to hand over to a node whose search indexes are ready. Shards that this
    /// node already led before it started building an index are excluded. All nodes build a new
    /// index concurrently, so the first node to finish would otherwise receive every shard.
    pub(crate) fn shards_acquired_while_indexing(&self) -> BTreeSet<ShardId> {
        let mut shards = self.elected_while_building.lock();
        if !shards.is_empty() && self.context.host.search_state().is_ready() {
            shards.clear();
        }
        shards.clone()
    }

    /// Returns how many milliseconds this host's wall clock is ahead of the majority's, if known.
    pub(crate) fn clock_skew_millis(&self) -> Option<i64> {
        self.shared_clock.wall_clock_skew()
    }

    /// Returns the health report that this node sends to others.
    pub(crate) fn report(&self) -> Health {
        // Idle groups need no check, because they have applied all of their entries.
        let groups =
            if self.node.idle_period().is_some() { Vec::new() } else { self.node.groups() };
        let blocked = groups.iter().filter(|group| group.is_apply_blocked());
        Health {
            leaving: self.lifetime.is_leaving(),
            clock_wrong: self.shared_clock.current_reading().is_skewed(),
            loses_large_packets: *self.large_packets.lock() != LargePacketStatus::Arrive,
            disk_full: self.should_report_full_disk(),
            blocked: blocked
                .map(|group| group.shard().0)
                .chain(self.context.shards.divergent_shards())
                .collect(),
            has_stopped_replicas: groups
                .iter()
                .any(|group| group.watch_leadership().borrow().role == Role::Stopped),
            slow_sync_ms: self.slow_sync_latency_ms(),
            stall: self.watchdog.current_stall().map(|stall| stall.activity),
            search: self.context.host.search_state(),
        }
    }

    /// Returns whether a probe has shown that this node's large packets are being lost.
    pub(crate) fn has_large_packet_loss(&self) -> bool {
        *self.large_packets.lock() == LargePacketStatus::Lost
    }

    /// Returns the median sync latency in milliseconds if the disk is slow, and 0 otherwise.
    pub(crate) fn slow_sync_latency_ms(&self) -> u64 {
        let slow = self.disk_speed.slow_sync_latency(Instant::now(), self.context.options.timing);
        slow.map_or(0, |sync| sync.as_millis() as u64)
    }

    /// Returns the number of replicas that have not caught up since startup.
    pub(crate) fn lagging_replica_count(&self) -> usize {
        self.behind.load(Ordering::Relaxed)
    }

    /// Returns whether to report a full disk, which makes this node hand over its shards.
    ///
    /// The report is delayed to give compaction time to free space. Otherwise, a leader that merely
    /// compacts later than its followers would lose its leadership and its client connections. The
    /// delay starts when the followers have space again. There is no delay if live data has used up
    /// the reserved disk space.
    fn should_report_full_disk(&self) -> bool {
        /// How long to wait for compaction to free disk space before assuming that it cannot.
        const MAX_COMPACTION_WAIT: Duration = Duration::from_secs(10);
        let store = &self.context.store;
        let is_full =
            store.disk_space_stats().is_ok_and(|space| space.fullness >= DiskFullness::Full);
        if !is_full || self.leads_full_group() {
            *self.full_since.lock() = None;
            return false;
        }
        let since = *self.full_since.lock().get_or_insert_with(Instant::now);
        store.disk_fullness() == DiskFullness::Exhausted || since.elapsed() >= MAX_COMPACTION_WAIT
    }

    /// Returns whether this node leads a group whose other members also have full disks.
    ///
    /// Such a leader does not report its own full disk. The replicas start using their reserved
    /// disk space at slightly different times, so such reports would keep moving leadership between
    /// them, and each move would disconnect the clients that are freeing space.
    fn leads_full_group(&self) -> bool {
        let is_led = |group: &Group| self.context.shards.get(group.shard()).lease().is_some();
        let groups = self.node.groups();
        let is_full =
            |group: &Group| !group.has_space_for_growth() && group.status().members.len() > 1;
        groups.iter().any(|group| group.shard() != META_GROUP && is_led(group) && is_full(group))
    }

    /// Returns whether local replicas have stopped because the disk is full.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.is_disk_full.load(Ordering::Relaxed)
    }

    /// Sets or clears the backup problem that this node reports in its heartbeats.
    pub(crate) fn report_backup_problem(&self, problem: Option<String>) {
        *self.backup_problem.lock() = problem;
    }

    /// Returns whether the disk has enough space to reopen a group, and logs a warning once if it
    /// does not.
    pub(crate) fn has_disk_space(&self) -> bool {
        let store = &self.context.store;
        if store.has_space_for_removals() {
            self.is_disk_full.store(false, Ordering::Relaxed);
            return true;
        }
        if !self.is_disk_full.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                directory = %store.directory().display(),
                free = store.disk_space_stats().map_or(0, |space| space.free),
                "disk full: replicas on this node have stopped, and will resume when space is \
                 available"
            );
        }
        false
    }

    /// Shuts the node down if its store no longer accepts writes. After a failed sync, nothing can
    /// be made durable until the store is reopened.
    pub(crate) fn shut_down_if_failed(&self) -> Liveness {
        if self.lifetime.is_stopping() {
            return Liveness::Ending;
        }
        let Some(error) = self.node.storage_failure() else { return Liveness::Running };
        self.context.host.shutdown(NodeError::DiskFailed(error));
        Liveness::Ending
    }
}
