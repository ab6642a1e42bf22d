//! Creates and drops replicas on this node to match the topology.
//!
//! A replica is created as soon as the topology assigns it to this node. It is dropped only if the
//! topology no longer assigns it here *and* the group's leader confirms that this node is not a
//! member. The confirmation is needed because the topology may be stale, and a voter that drops its
//! log could lose acknowledged writes. If the shard is under-replicated, a replica that would
//! otherwise be dropped stops serving but is kept (`outdated_copies.rs`).
//!
//! A replica that stopped because the disk was full is reopened once space is available.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_replication::{Group, NodeStore, Role};
use aryavarth_topology::{NodeId, ShardId, Topology, log_group};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::error::NodeError;
use crate::health::local::Liveness;
use crate::idle_watch::IdleScanTracker;
use crate::messages::{LeaderReport, PeerRequest, PeerResponse};
use crate::shards::service::ReplicaService;
use crate::shards::{outdated_copies, splitting};
use crate::tasks::run_blocking;
use crate::timeouts::QUICK_REQUEST_TIMEOUT;

/// Interval at which the local replicas are checked when the topology has not changed.
const INTERVAL: Duration = Duration::from_secs(2);

/// Maximum number of attempts to reopen a Raft group that keeps stopping right away. After that,
/// further attempts are suspended for a while.
const MAX_REOPEN_ATTEMPTS: u32 = 5;
/// How long reopening is suspended for a group that keeps stopping. A group that runs for this long
/// is considered recovered.
const REOPEN_BACKOFF: Duration = Duration::from_secs(60);

/// Tracks how many times in quick succession each group has been reopened, and when that last
/// happened.
#[derive(Debug, Default)]
struct ReopenLimiter(Mutex<BTreeMap<ShardId, (u32, Instant)>>);

impl ReopenLimiter {
    /// Returns whether a stopped Raft group may be reopened now. Logs an error when the group
    /// reaches the maximum number of attempts.
    fn may_reopen(&self, shard: ShardId) -> bool {
        let now = Instant::now();
        let mut groups = self.0.lock();
        let (count, last) = groups.entry(shard).or_insert((0, now));
        if now.duration_since(*last) >= REOPEN_BACKOFF {
            *count = 0;
        }
        if *count == MAX_REOPEN_ATTEMPTS {
            return false;
        }
        (*count, *last) = (*count + 1, now);
        if *count == MAX_REOPEN_ATTEMPTS {
            log_group!(
                ERROR,
                shard,
                "replica keeps stopping. Its log may contradict those of other nodes after a disk was rolled \
                 back: save what only this node has (`aryavarth export` on a copy of its directory), remove the \
                 node, and let it join again with a new directory"
            );
        }
        true
    }
}

/// The task that creates, drops and reopens replicas.
pub(crate) struct ReplicaMaintainer {
    service: Arc<ReplicaService>,
    relapses: ReopenLimiter,
}

impl ReplicaMaintainer {
    pub(crate) fn new(service: &Arc<ReplicaService>) -> ReplicaMaintainer {
        ReplicaMaintainer { service: Arc::clone(service), relapses: ReopenLimiter::default() }
    }

    pub(crate) async fn run(self) {
        let mut epoch = self.service.knowledge.epoch.subscribe();
        let mut idle = IdleScanTracker::default();
        while !self.service.lifetime.is_stopping() {
            let newest = *epoch.borrow_and_update();
            self.clear_left_behind().await;
            if let Some(topology) = self.service.knowledge.topology()
                && idle.is_due(&self.service.node, newest)
            {
                self.apply_topology(&topology).await;
            }
            let mut stopping = self.service.lifetime.stopping.subscribe();
            tokio::select! {
                biased;
                _ = epoch.changed() => {}
                () = tokio::time::sleep(INTERVAL) => {}
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
        }
    }

    async fn apply_topology(&self, topology: &Topology) {
        if !self.service.node.groups().iter().any(is_stopped) {
            self.service.health.is_disk_full.store(false, Ordering::Relaxed);
        }
        for (shard, _) in topology.groups() {
            let wanted = is_replica_assigned(topology, shard, self.service.knowledge.id());
            let served = self.service.context.shards.get(shard).group();
            let outcome = match (wanted, served) {
                (true, None) => self.create_replica(shard).await,
                // The Raft group may still exist even if this node no longer serves the shard. This
                // happens when an outdated replica is being kept, or when the disk was too full to
                // drop the replica.
                (false, _) if self.service.node.group(shard).is_ok() => {
                    self.drop_replica(shard).await
                }
                (_, Some(group)) if is_stopped(&group) => self.reopen(shard).await,
                _ => Ok(()),
            };
            if let Err(error) = outcome {
                log_group!(WARN, shard, %error, "replica not created or dropped; retrying");
            }
        }
    }

    async fn create_replica(&self, shard: ShardId) -> Result<(), NodeError> {
        if self.service.node.group(shard).is_err()
            && !self.service.data.shards().contains(&shard)
            && !splitting::is_held_by_parent_replica(&self.service, shard)
        {
            // Delete any keys left by an earlier replica. This can be slow, so it runs before the
            // lock is taken.
            self.clear(shard).await?;
        }
        let _keeping = self.service.lock_changes().await;
        if !self
            .service
            .knowledge
            .topology()
            .is_some_and(|newest| is_replica_assigned(&newest, shard, self.service.knowledge.id()))
        {
            return Ok(());
        }
        if splitting::is_held_by_parent_replica(&self.service, shard) {
            // Do not create the replica here. This node's replica of the parent shard still holds
            // the keys, and will perform the split when it learns of it from its log or a snapshot.
            return Ok(());
        }
        let group = match self.service.node.group(shard) {
            // Reuse a group that was never dropped, because its log and its keys are still
            // consistent.
            Ok(group) => group,
            // The shard may already have a log. In that case, a split has just created the log, and
            // all of the shard's keys are already present.
            Err(_) => self.service.node.create_group(shard).await?,
        };
        self.sync().await?;
        // Update the identity file only after the sync. If it claimed replicas that are not on
        // disk, the next startup would conclude that the store was lost.
        self.service.mark_store_has_replicas()?;
        self.service.serve_group(&group);
        log_group!(INFO, shard, "replica created");
        Ok(())
    }

    async fn drop_replica(&self, shard: ShardId) -> Result<(), NodeError> {
        let is_served = self.service.context.shards.get(shard).group().is_some();
        if !is_served && outdated_copies::should_keep_outdated_replica(&self.service, shard, None) {
            let has_stopped = is_stopped(&self.service.node.group(shard)?);
            return if has_stopped { self.reopen(shard).await } else { Ok(()) };
        }
        let Some(leader) = self
            .service
            .knowledge
            .leader_of(shard)
            .filter(|leader| *leader != self.service.knowledge.id())
        else {
            return Ok(());
        };
        // Take the lock before asking the leader for the group's members. Otherwise this node could
        // agree to keep its replica of the group while the request is in flight.
        let keeping = self.service.lock_changes().await;
        let answer = self
            .service
            .peers
            .send_request(leader, &PeerRequest::Members(shard.0), QUICK_REQUEST_TIMEOUT)
            .await?;
        let PeerResponse::Members(led) = answer else { return Ok(()) };
        let LeaderReport { voters, learners, changing: false, .. } = &*led else {
            return Ok(());
        };
        let me = self.service.knowledge.id().0;
        let named =
            self.service.knowledge.topology().is_none_or(|newest| {
                is_replica_assigned(&newest, shard, self.service.knowledge.id())
            });
        if named || voters.is_empty() || voters.contains(&me) || learners.contains(&me) {
            return Ok(());
        }
        self.service.context.shards.get(shard).set_group(None);
        if outdated_copies::should_keep_outdated_replica(&self.service, shard, Some(&led)) {
            if is_served {
                log_group!(
                    INFO,
                    shard,
                    "outdated replica kept until all other copies are complete"
                );
            }
            return Ok(());
        }
        self.service.node.remove_group(shard).await?;
        drop(keeping);
        self.clear(shard).await?;
        log_group!(INFO, shard, "replica dropped");
        Ok(())
    }

    /// Reopens a stopped group if the cause may have been resolved, for example because a full disk
    /// has space again.
    async fn reopen(&self, shard: ShardId) -> Result<(), NodeError> {
        // The group may have stopped because the disk had room for deletions but not for new
        // entries. In that case the limit on reopen attempts does not apply, because the replica
        // must resume as soon as there is space.
        let was_disk_full = self.service.node.group(shard)?.is_stopped_by_full_disk();
        if self.service.health.shut_down_if_failed() == Liveness::Ending
            || !self.service.health.has_disk_space()
            || !(was_disk_full || self.relapses.may_reopen(shard))
        {
            return Ok(());
        }
        // Request a scrub, because the group may have stopped due to corruption.
        self.service.corruption.repairs.request_full_scrub();
        let _keeping = self.service.lock_changes().await;
        let group = self.service.node.reopen_group(shard).await?;
        self.service.serve_group(&group);
        log_group!(WARN, shard, "group had stopped; reopened");
        Ok(())
    }

    /// Deletes keys that no local replica owns. They remain if the node stopped while dropping a
    /// replica, or if a replica received a snapshot taken after a split.
    async fn clear_left_behind(&self) {
        for shard in self.service.data.shards_pending_cleanup() {
            match self.clear(shard).await {
                Ok(()) => log_group!(INFO, shard, "keys of a dropped replica removed"),
                Err(error) => {
                    log_group!(WARN, shard, %error, "keys of a dropped replica not removed yet")
                }
            }
        }
    }

    /// Syncs the store.
    async fn sync(&self) -> Result<(), NodeError> {
        let store = self.service.context.store.clone();
        Ok(run_blocking("sync the store", move || store.sync()).await??)
    }

    /// Removes the keys of a shard that has no replica here.
    async fn clear(&self, shard: ShardId) -> Result<(), NodeError> {
        let data = self.service.data.clone();
        Ok(run_blocking("remove the keys of a replica", move || data.clear_shard(shard)).await??)
    }
}

pub(super) fn is_replica_assigned(topology: &Topology, shard: ShardId, node: NodeId) -> bool {
    let group = topology.replicas(shard);
    group.is_some_and(|group| group.replica_nodes().any(|holder| holder == node))
}

fn is_stopped(group: &Group) -> bool {
    group.watch_leadership().borrow().role == Role::Stopped
}
