//! Reads from the replica on this node if another node leads the shard, after `READONLY`.

use aryavarth_topology::{ShardId, Slot};

use super::evaluate::Wait;
use super::route::{POLL_INTERVAL, Route, wait};
use crate::cluster::Authority;
use crate::command::Command;
use crate::data::turn::Turn;
use crate::session::waiting::NeededLeadership;
use crate::session::{ReadFrom, Session};
use crate::spec::flags::Flags;

impl Turn<'_> {
    /// Whether a replica that does not lead may answer.
    pub(super) fn may_follow(&self, session: &Session, spec: &'static Command) -> bool {
        session.reads != ReadFrom::Leader
            // The cursor is valid only on its node, and the next call may reach another one.
            && (session.reads != ReadFrom::Local || spec.full_name != "scan")
            && session.transaction.is_none()
            && !spec.waits_for_keys()
            && spec.flags.contains(Flags::READONLY)
    }

    /// Answers from the replica on this node if it is fresh enough, or after it has caught up.
    pub(super) fn admit_at_replica(
        &self,
        session: &mut Session,
        spec: &'static Command,
        (shard, slot): (ShardId, Slot),
    ) -> Route {
        let Some(cluster) = &self.server.cluster else {
            return Route::Here(NeededLeadership::None);
        };
        let most = match session.reads {
            ReadFrom::Replicas { max_staleness: Some(most) } => most,
            _ => self.server.config.current().replica_max_staleness.0,
        };
        let local = cluster.shards.of(shard);
        let fresh = local.age().is_some_and(|age| age <= most);
        if fresh || session.waiting.take_confirmation(shard) {
            return Route::Here(NeededLeadership::None);
        }
        let waited = wait(session);
        let is_hopeless = local.is_receiving() || matches!(waited, Route::Refused(_));
        if let (true, Authority::Elsewhere(node)) = (is_hopeless, local.authority()) {
            return self.moved(session, spec, (shard, slot), node);
        }
        if let Route::Refused(error) = waited {
            return Route::Refused(error);
        }
        let catching_up = cluster.catch_up(shard);
        let confirmation = session.waiting.request_confirmation(shard);
        let work = async move {
            match catching_up.await {
                true => confirmation.give(),
                // A delay before the next attempt.
                false => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        self.server.jobs.retry_after_task(&cluster.runtime, self.worker(), session, work);
        Route::Later(Wait::Job)
    }

    /// Stops the replica from applying entries until the command has read all its records.
    /// Otherwise it could see some of them before an entry and some after it. If that is impossible,
    /// as during a snapshot, the leader answers.
    pub(super) fn lock_replica(
        &mut self,
        session: &mut Session,
        spec: &'static Command,
        (shard, slot): (ShardId, Slot),
    ) -> Route {
        let Some(cluster) = &self.server.cluster else {
            return Route::Here(NeededLeadership::None);
        };
        let local = cluster.shards.of(shard);
        self.records_lock = local.lock_records();
        if self.records_lock.is_some() {
            return Route::Here(NeededLeadership::None);
        }
        match (wait(session), local.authority()) {
            (Route::Refused(_), Authority::Elsewhere(node)) => {
                self.moved(session, spec, (shard, slot), node)
            }
            (route, _) => route,
        }
    }
}
