//! The steps between this node's election as the leader of a shard and the first request that it
//! serves.
//!
//! ```text
//!  elected ─▶ take over (`time_marks.rs`) ─▶ serve requests
//!                  │ a required record is corrupt on this node
//!                  └─▶ transfer leadership, and repair the record (`repair/`)
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_replication::{Group, Node, Role};
use aryavarth_topology::{Mode, ShardId, log_group};

use crate::corruption::CorruptionReports;
use crate::error::NodeError;
use crate::health::local::LocalHealth;
use crate::knowledge::ClusterStateCache;
use crate::leadership::time_marks::{self, ExpiryTimeMarks, FailedTakeover};
use crate::leadership::transfer::LeadershipTransfers;
use crate::lifetime::ShutdownState;
use crate::meta_group::MetaGroup;
use crate::own_heartbeats::OutgoingHeartbeatState;
use crate::tasks::spawn;
use crate::timeouts::QUICK_REQUEST_TIMEOUT;

/// Delay before retrying an incomplete membership change.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The task that reacts to leadership changes in one group.
pub(crate) struct LeaderWatcher {
    lifetime: Arc<ShutdownState>,
    knowledge: Arc<ClusterStateCache>,
    meta: Arc<MetaGroup>,
    health: Arc<LocalHealth>,
    heartbeats: Arc<OutgoingHeartbeatState>,
    clocks: Arc<ExpiryTimeMarks>,
    group: Group,
}

impl LeaderWatcher {
    pub(crate) fn new(
        lifetime: &Arc<ShutdownState>,
        knowledge: &Arc<ClusterStateCache>,
        meta: &Arc<MetaGroup>,
        health: &Arc<LocalHealth>,
        heartbeats: &Arc<OutgoingHeartbeatState>,
        clocks: &Arc<ExpiryTimeMarks>,
        group: &Group,
    ) -> LeaderWatcher {
        LeaderWatcher {
            lifetime: Arc::clone(lifetime),
            knowledge: Arc::clone(knowledge),
            meta: Arc::clone(meta),
            health: Arc::clone(health),
            heartbeats: Arc::clone(heartbeats),
            clocks: Arc::clone(clocks),
            group: group.clone(),
        }
    }

    /// Watches the group's leadership, and takes over the shard whenever this node is elected.
    pub(crate) async fn run(self) {
        let group = &self.group;
        let mut leadership = group.watch_leadership();
        let mut led_in = None;
        let mut seen = None;
        loop {
            let (term, leader, ready) = {
                let now = leadership.borrow_and_update();
                (now.term.0, now.leader.as_ref().map(|leader| leader.node), now.ready)
            };
            self.knowledge.notify_route_change();
            if seen.replace((term, leader)) != Some((term, leader)) {
                let shard = group.shard();
                match leader {
                    Some(node) => tracing::debug!("node {node} leads shard {shard} (term {term})"),
                    None => tracing::debug!("no leader of shard {shard} (term {term})"),
                }
            }
            if ready && led_in.replace(term) != Some(term) {
                let node = self.knowledge.id();
                let shard = group.shard();
                match Mode::for_current_process() {
                    Mode::Sharded => {
                        tracing::info!("node {node} elected leader of shard {shard} (term {term})")
                    }
                    Mode::Replicated => {
                        log_group!(INFO, shard, "node {node} elected leader (term {term})")
                    }
                }
                self.health.record_election_win(shard);
            }
            if ready {
                // On failure, `TimeMarkRenewer` tries again.
                let _ = self.clocks.take_over(group, term).await;
                let lifetime = Arc::clone(&self.lifetime);
                let group = group.clone();
                spawn(async move { finish_membership_change(&lifetime, &group).await });
            }
            if let Some(leader) = leader {
                self.knowledge.record_leaders([(group.shard(), term, leader)]);
            }
            self.meta.reconcile_now.notify_one();
            self.heartbeats.now.notify_one();
            if leadership.changed().await.is_err() {
                self.health.shut_down_if_failed();
                return;
            }
        }
    }
}

/// The task that renews time marks, the replicated timestamps up to which keys may be treated as
/// expired.
pub(crate) struct TimeMarkRenewer {
    lifetime: Arc<ShutdownState>,
    node: Arc<Node>,
    knowledge: Arc<ClusterStateCache>,
    clocks: Arc<ExpiryTimeMarks>,
    transfers: Arc<LeadershipTransfers>,
    corruption: Arc<CorruptionReports>,
    /// The shards and terms for which a failed takeover has already been logged.
    reported: BTreeSet<(ShardId, u64)>,
}

impl TimeMarkRenewer {
    pub(crate) fn new(
        lifetime: &Arc<ShutdownState>,
        node: &Arc<Node>,
        knowledge: &Arc<ClusterStateCache>,
        clocks: &Arc<ExpiryTimeMarks>,
        transfers: &Arc<LeadershipTransfers>,
        corruption: &Arc<CorruptionReports>,
    ) -> TimeMarkRenewer {
        TimeMarkRenewer {
            lifetime: Arc::clone(lifetime),
            node: Arc::clone(node),
            knowledge: Arc::clone(knowledge),
            clocks: Arc::clone(clocks),
            transfers: Arc::clone(transfers),
            corruption: Arc::clone(corruption),
            reported: BTreeSet::new(),
        }
    }

    /// Keeps renewing the time marks of the shards that this node leads. A time mark is a
    /// replicated timestamp up to which keys may be treated as expired. If the node cannot serve a
    /// shard, it transfers the leadership to another node.
    pub(crate) async fn run(mut self) {
        while !self.lifetime.is_stopping() {
            self.lifetime.sleep_unless_stopping(time_marks::INTERVAL).await;
            for FailedTakeover { shard, term, why } in self.clocks.renew_marks().await {
                if self.reported.insert((shard, term)) {
                    self.report_failed_takeover(shard, &why);
                }
                // Limit the wait for the leadership transfer, so that it does not delay renewing
                // the time marks of other shards.
                let _ = tokio::time::timeout(
                    self.knowledge.timing().scale(QUICK_REQUEST_TIMEOUT),
                    self.transfer_to_successor(shard),
                )
                .await;
            }
        }
    }

    fn report_failed_takeover(&self, shard: ShardId, why: &NodeError) {
        log_group!(ERROR, shard, error = %why, "this node cannot lead: transferring leadership");
        if let NodeError::Store(error) = why {
            self.corruption.report_failed_read(error);
        }
    }

    async fn transfer_to_successor(&self, shard: ShardId) {
        let Ok(group) = self.node.group(shard) else { return };
        if let Some(to) = self.transfers.fitness.successor(&group).await
            && let Err(error) = self.transfers.transfer(shard, to).await
        {
            log_group!(WARN, shard, %to, %error, "leadership not transferred");
        }
    }
}

/// Completes an interrupted change of voters, retrying for as long as this node leads the group.
/// The reconciler would not complete the change, because it ignores groups whose membership is
/// changing.
pub(crate) async fn finish_membership_change(lifetime: &ShutdownState, group: &Group) {
    while let Err(error) = group.finish_joint_consensus().await {
        log_group!(INFO, group.shard(), %error, "change of voters incomplete; retrying");
        if group.status().leadership.role != Role::Leader || lifetime.is_stopping() {
            return;
        }
        lifetime.sleep_unless_stopping(RETRY_DELAY).await;
    }
}
