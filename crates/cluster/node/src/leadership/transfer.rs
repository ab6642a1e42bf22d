//! Transfers leadership to another node without causing errors for clients.
//!
//! ```text
//!  1. Wait until the clock reaches the shard's replicated expiry timestamp (`time_marks.rs`).
//!  2. Close the shard's queue, so that new writes wait. Reads are still served.
//!  3. Wait until the writes in flight have committed.
//!  4. Transfer leadership.
//!  5. Reopen the queue. The waiting writes are redirected with MOVED.
//! ```
//!
//! # Invariant
//! - A shard's queue is always reopened after being closed, even if the transfer fails.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::{Group, Node, Timeout};
use aryavarth_topology::{NodeId, ShardId, group_name, log_group};
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::error::NodeError;
use crate::health::local::LocalHealth;
use crate::leadership::fitness::LeaderEligibilityChecker;
use crate::leadership::time_marks::ExpiryTimeMarks;
use crate::lifetime::ShutdownState;
use crate::local_shards::LocalShards;
use crate::tasks::spawn;

/// How long to wait for writes in flight.
const IN_FLIGHT_TIMEOUT: Timeout = Timeout::from_secs(1);
/// How long to wait for in-flight writes while this node still holds its lease. A valid lease means
/// that the writes are merely slow, and transferring leadership before they finish would leave
/// their outcome unknown.
const IN_FLIGHT_TIMEOUT_WITH_LEASE: Timeout = Timeout::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long a node that is shutting down may take to transfer all shards that it leads.
const TRANSFERS_TIMEOUT: Timeout = Timeout::from_secs(6);
/// Interval between checks of whether this node is still fit to lead.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long this node waits after it has handed over shards because its search indexes were not
/// ready. The pause limits repeated transfers, each of which delays writes. They can occur if the
/// new leader has to give a shard back, for example because of a corrupt record.
const SEARCH_HANDOVER_PAUSE: Duration = Duration::from_secs(10);
/// Delay before the next voter is tried.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A guard that blocks new writes to a shard until it is dropped.
pub(crate) struct WritePauseGuard {
    shards: Arc<LocalShards>,
    shard: ShardId,
}

impl WritePauseGuard {
    pub(crate) fn new(shards: Arc<LocalShards>, shard: ShardId) -> WritePauseGuard {
        shards.get(shard).pause_writes();
        WritePauseGuard { shards, shard }
    }
}

impl Drop for WritePauseGuard {
    fn drop(&mut self) {
        self.shards.get(self.shard).resume_writes();
    }
}

/// The task that watches whether this node is fit to lead.
pub(crate) struct LeaderEligibilityWatcher {
    lifetime: Arc<ShutdownState>,
    health: Arc<LocalHealth>,
    transfers: Arc<LeadershipTransfers>,
}

impl LeaderEligibilityWatcher {
    pub(crate) fn new(
        lifetime: &Arc<ShutdownState>,
        health: &Arc<LocalHealth>,
        transfers: &Arc<LeadershipTransfers>,
    ) -> LeaderEligibilityWatcher {
        LeaderEligibilityWatcher {
            lifetime: Arc::clone(lifetime),
            health: Arc::clone(health),
            transfers: Arc::clone(transfers),
        }
    }

    /// Transfers the leadership of all shards to other nodes whenever this node's clock is wrong or
    /// its packets are being lost. Also transfers the shards for which this node was elected before
    /// its search indexes were ready.
    pub(crate) async fn run(self) {
        let mut paused_until = Instant::now();
        while !self.lifetime.is_stopping() {
            self.lifetime.sleep_unless_stopping(CHECK_INTERVAL).await;
            if self.health.is_ineligible_to_lead() {
                self.transfers.transfer_led_groups().await;
            }
            let shards = self.health.shards_acquired_while_indexing();
            if Instant::now() >= paused_until && self.transfers.transfer_to_ready(shards).await {
                paused_until = Instant::now() + SEARCH_HANDOVER_PAUSE;
            }
        }
    }
}

/// Transfers the leadership of this node's Raft groups to other nodes.
pub(crate) struct LeadershipTransfers {
    context: NodeContext,
    node: Arc<Node>,
    clocks: Arc<ExpiryTimeMarks>,
    pub fitness: LeaderEligibilityChecker,
}

impl LeadershipTransfers {
    pub(crate) fn new(
        context: &NodeContext,
        node: &Arc<Node>,
        clocks: &Arc<ExpiryTimeMarks>,
        fitness: LeaderEligibilityChecker,
    ) -> LeadershipTransfers {
        LeadershipTransfers {
            context: context.clone(),
            node: Arc::clone(node),
            clocks: Arc::clone(clocks),
            fitness,
        }
    }

    /// Transfers the leadership of a shard to `to`, if that node is fit to lead.
    ///
    /// # Errors
    /// Fails if the target is unfit or the group rejects the transfer. This node then remains the
    /// leader if it can.
    pub(crate) async fn transfer(&self, shard: ShardId, to: NodeId) -> Result<(), NodeError> {
        let group = self.node.group(shard)?;
        if to == group.node() {
            return Ok(());
        }
        self.fitness.check(&group, to).await.map_err(|why| why.to_transfer_error(shard, to))?;
        self.hand_over(&group, to).await
    }

    /// Transfers leadership to a target chosen by the reconciler or an operator.
    pub(crate) async fn transfer_as_ordered(
        &self,
        group: &Group,
        to: NodeId,
    ) -> Result<(), NodeError> {
        if to == group.node() {
            return Ok(());
        }
        self.fitness
            .check_transfer_order(group, to)
            .await
            .map_err(|why| why.to_transfer_error(group.shard(), to))?;
        self.hand_over(group, to).await
    }

    async fn hand_over(&self, group: &Group, to: NodeId) -> Result<(), NodeError> {
        let shard = group.shard();
        let _leaving = self.clocks.wait_until_mark_reached(shard).await;
        // Check again that the target is fit to lead, because the wait above may have taken a
        // second.
        self.fitness.check(group, to).await.map_err(|why| why.to_transfer_error(shard, to))?;
        let _closed = WritePauseGuard::new(Arc::clone(&self.context.shards), shard);
        let begun = Instant::now();
        let local = self.context.shards.get(shard);
        let timeout = || local.lease().map_or(IN_FLIGHT_TIMEOUT, |_| IN_FLIGHT_TIMEOUT_WITH_LEASE);
        while !self.context.host.is_quiet(shard)
            && begun.elapsed() < self.context.options.timing.scale(timeout())
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let transferred = group.transfer_leadership_to(to).await;
        match &transferred {
            Ok(()) => self.fitness.failed_transfers.record_success(to),
            Err(aryavarth_replication::Error::TransferTimedOut { .. }) => {
                let delay =
                    self.fitness.failed_transfers.record_failure(to, Instant::now()).as_secs();
                tracing::warn!(
                    "node {to} did not take over {} in time: its disk or the network is \
                 slow; no further attempt for {delay} s",
                    group_name(shard)
                );
            }
            Err(_) => {}
        }
        Ok(transferred?)
    }

    /// Hands over every shard that this node leads. Call this after announcing the shutdown.
    pub(crate) async fn transfer_all(self: &Arc<Self>) {
        let handed = async {
            // Repeat until no shard is left, because an order sent before the shutdown announcement
            // may still make this node a leader.
            while self.transfer_led_groups().await > 0 {}
        };
        if tokio::time::timeout(self.context.options.timing.scale(TRANSFERS_TIMEOUT), handed)
            .await
            .is_err()
        {
            tracing::warn!("some leaderships not transferred in time");
        }
    }

    /// Transfers shards to nodes whose search indexes are ready. Returns whether any transfer was
    /// attempted.
    async fn transfer_to_ready(self: &Arc<Self>, shards: BTreeSet<ShardId>) -> bool {
        let mut handed = Vec::new();
        for group in shards.into_iter().filter_map(|shard| self.node.group(shard).ok()) {
            let transfers = Arc::clone(self);
            handed.push(spawn(async move {
                let Some(to) = transfers.fitness.choose_search_ready_successor(&group).await else {
                    return false;
                };
                let shard = group.shard();
                tracing::info!(
                    "moving leadership of {} to node {to}: search indexes not ready here",
                    group_name(shard)
                );
                if let Err(error) = transfers.transfer(shard, to).await {
                    log_group!(WARN, shard, %to, %error, "leadership not transferred");
                }
                true
            }));
        }
        let mut has_tried = false;
        for group in handed {
            has_tried |= group.await.unwrap_or(false);
        }
        has_tried
    }

    /// Transfers every group that this node currently leads. Returns the number of groups for which
    /// a transfer was attempted.
    async fn transfer_led_groups(self: &Arc<Self>) -> usize {
        let mut handed = Vec::new();
        for group in self.node.groups() {
            let transfers = Arc::clone(self);
            handed.push(spawn(async move {
                let mut tries = 0;
                while let Some(to) = transfers.fitness.successor(&group).await {
                    tries += 1;
                    let shard = group.shard();
                    match transfers.transfer(shard, to).await {
                        Ok(()) => break,
                        Err(error) => {
                            log_group!(WARN, shard, %to, %error, "leadership not transferred");
                        }
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                tries
            }));
        }
        let mut count = 0;
        for group in handed {
            count += usize::from(group.await.is_ok_and(|tries| tries > 0));
        }
        count
    }
}
