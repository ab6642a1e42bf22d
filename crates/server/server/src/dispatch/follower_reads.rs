//! Serves reads from the local replica when another node leads the shard and the client has sent
//! `READONLY`.

use aryavarth_acl::spec::SpecialCommand;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_connections::session::waiting::RequiredLeadership;
use aryavarth_keyspace::ReadPreference;
use aryavarth_node::ServingStatus;
use aryavarth_topology::{ShardId, Slot};

use super::route::{RETRY_DELAY, Route, RoutedRequest, retry_after_delay};
use super::wait::WaitCondition;

impl RoutedRequest<'_, '_> {
    /// Returns whether a follower may answer this request.
    pub(super) fn may_read_from_follower(&self) -> bool {
        self.session.read_preference() != ReadPreference::Leader
            // A `SCAN` cursor is valid only on the node that issued it, and the next call may reach
            // a different node.
            && (self.session.read_preference() != ReadPreference::Local || self.spec.special != SpecialCommand::Scan)
            && !self.session.is_in_transaction()
            // Do not read locally while keys are being watched on another node, because the local
            // replica may be missing a write that was committed before the `WATCH`.
            && !self.session.watched_keys().is_remote()
            && !self.spec.waits_for_keys()
            && self.spec.flags.contains(Flags::READONLY)
            // When replicating from Redis, only the leader knows whether the replication link is
            // up.
            && (!self.server.replica.is_read_only() || self.server.config.hot_settings().serves_stale_data())
    }

    /// Routes the read to the local replica, first waiting for the replica to catch up if it is too
    /// stale.
    pub(super) fn route_to_local_replica(&mut self, (shard, slot): (ShardId, Slot)) -> Route {
        let Some(cluster) = &self.server.cluster else {
            return Route::Here(RequiredLeadership::None);
        };
        let most = match self.session.read_preference() {
            ReadPreference::Replicas { max_staleness: Some(most) } => most,
            _ => self.server.config.snapshot().replica_max_staleness.0,
        };
        let local = cluster.shards.get(shard);
        // During a dataset replacement, each phase changes where keys are looked up. The replica
        // can only serve the read if it has caught up with the leader since the current phase
        // began.
        let view_age = self.server.loading.views.current_view_age();
        let age = local.staleness();
        let is_fresh = age.is_some_and(|age| age <= most.min(view_age));
        if is_fresh
            || self.session.wait_state_mut().take_leader_confirmation(shard)
                && age.is_none_or(|age| age <= view_age)
        {
            return Route::Here(RequiredLeadership::None);
        }
        let waited = retry_after_delay(self.server, self.session);
        let is_hopeless = local.is_receiving_snapshot() || matches!(waited, Route::Refused(_));
        if let (true, ServingStatus::Elsewhere(node)) = (is_hopeless, local.serving_status()) {
            return self.redirect_or_forward((shard, slot), node);
        }
        if let Route::Refused(error) = waited {
            return Route::Refused(error);
        }
        let catching_up = cluster.catch_up(shard);
        let confirmation = self.session.wait_state_mut().request_leader_confirmation(shard);
        let work = async move {
            match catching_up.await {
                true => confirmation.mark_confirmed(),
                // The replica failed to catch up, so back off before the next attempt.
                false => tokio::time::sleep(RETRY_DELAY).await,
            }
        };
        self.server.jobs.retry_after_task(&cluster.runtime, self.turn.worker(), self.session, work);
        Route::Later(WaitCondition::Job)
    }

    /// Prevents the replica from applying log entries until the command has read all its records,
    /// so that the command sees a consistent state. If the lock cannot be taken, for example during
    /// a snapshot, the leader answers instead.
    pub(super) fn lock_replica(&mut self, (shard, slot): (ShardId, Slot)) -> Route {
        let Some(cluster) = &self.server.cluster else {
            return Route::Here(RequiredLeadership::None);
        };
        let local = cluster.shards.get(shard);
        self.turn.access.set_apply_lock(local.lock_records());
        if self.turn.access.holds_apply_lock() {
            return Route::Here(RequiredLeadership::None);
        }
        match (retry_after_delay(self.server, self.session), local.serving_status()) {
            (Route::Refused(_), ServingStatus::Elsewhere(node)) => {
                self.redirect_or_forward((shard, slot), node)
            }
            (route, _) => route,
        }
    }
}
