//! Reads from the replica on this node if another node leads the shard, after `READONLY`.

use aryavarth_acl::spec::Special;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_connections::session::waiting::NeededLeadership;
use aryavarth_keyspace::ReadFrom;
use aryavarth_node::Authority;
use aryavarth_topology::{ShardId, Slot};

use super::route::{RETRY_DELAY, Route, RoutedRequest, retry_soon};
use super::wait::Wait;

impl RoutedRequest<'_, '_> {
    /// Whether a replica that does not lead may answer.
    pub(super) fn may_follow(&self) -> bool {
        self.session.reads() != ReadFrom::Leader
            // The cursor is valid only on its node, and the next call may reach another one.
            && (self.session.reads() != ReadFrom::Local || self.spec.special != Special::Scan)
            && !self.session.is_in_transaction()
            // The replica may lack a write from before the `WATCH`.
            && !self.session.watched().is_remote()
            && !self.spec.waits_for_keys()
            && self.spec.flags.contains(Flags::READONLY)
            // Only the leader knows whether the link to a followed Redis is up.
            && (!self.server.replica.refuses_writes() || self.server.config.hot().serves_stale_data())
    }

    /// Answers from the replica on this node if it is fresh enough, or after it has caught up.
    pub(super) fn admit_at_replica(&mut self, (shard, slot): (ShardId, Slot)) -> Route {
        let Some(cluster) = &self.server.cluster else {
            return Route::Here(NeededLeadership::None);
        };
        let most = match self.session.reads() {
            ReadFrom::Replicas { max_staleness: Some(most) } => most,
            _ => self.server.config.current().replica_max_staleness.0,
        };
        let local = cluster.shards.of(shard);
        // During a replacement of all data, the view is correct only for a replica that has caught up since it began.
        let view_age = self.server.loading.views.age();
        let age = local.age();
        let is_fresh = age.is_some_and(|age| age <= most.min(view_age));
        if is_fresh
            || self.session.waiting_mut().take_confirmation(shard)
                && age.is_none_or(|age| age <= view_age)
        {
            return Route::Here(NeededLeadership::None);
        }
        let waited = retry_soon(self.server, self.session);
        let is_hopeless = local.is_receiving() || matches!(waited, Route::Refused(_));
        if let (true, Authority::Elsewhere(node)) = (is_hopeless, local.authority()) {
            return self.moved((shard, slot), node);
        }
        if let Route::Refused(error) = waited {
            return Route::Refused(error);
        }
        let catching_up = cluster.catch_up(shard);
        let confirmation = self.session.waiting_mut().request_confirmation(shard);
        let work = async move {
            match catching_up.await {
                true => confirmation.give(),
                // A delay before the next attempt.
                false => tokio::time::sleep(RETRY_DELAY).await,
            }
        };
        self.server.jobs.retry_after_task(&cluster.runtime, self.turn.worker(), self.session, work);
        Route::Later(Wait::Job)
    }

    /// Stops the replica from applying entries until the command has read all its records.
    /// Otherwise it could see some of them before an entry and some after it. If that is impossible,
    /// as during a snapshot, the leader answers.
    pub(super) fn lock_replica(&mut self, (shard, slot): (ShardId, Slot)) -> Route {
        let Some(cluster) = &self.server.cluster else {
            return Route::Here(NeededLeadership::None);
        };
        let local = cluster.shards.of(shard);
        self.turn.access.hold_records_lock(local.lock_records());
        if self.turn.access.holds_records_lock() {
            return Route::Here(NeededLeadership::None);
        }
        match (retry_soon(self.server, self.session), local.authority()) {
            (Route::Refused(_), Authority::Elsewhere(node)) => self.moved((shard, slot), node),
            (route, _) => route,
        }
    }
}
