//! Verifies, after a command has run, that this node still leads the shard of its keys. Only then
//! may the reply be sent.

use aryavarth_acl::spec::SpecialCommand;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_connections::session::Session;
use aryavarth_connections::session::waiting::{RequiredLeadership, ShardLeadershipTerm};
use aryavarth_keyspace::error::LEADERSHIP_LOST;
use aryavarth_keyspace::handles::context::DeferredWork;
use aryavarth_node::ClusterHandle;
use aryavarth_settings::Reads;
use aryavarth_write_path::{BatchId, QueueId};

use super::lock::ExecutionPlan;
use super::route::{Route, RoutedRequest, retry_after_delay};
use super::wait::WaitCondition;
use crate::jobs::Job;
use crate::server::Server;

/// The result of the leadership check, which decides whether a command's reply may be sent.
pub(crate) enum LeadershipCheck {
    Yes,
    /// Retry the command after a wait.
    Later(WaitCondition),
    No,
}

impl RoutedRequest<'_, '_> {
    /// Checks this node's leadership after a command has run, to decide whether its reply may be
    /// sent. `depends` is the batch, if any, that must commit before the reply is sent.
    #[inline]
    pub(super) fn check_leadership_after_run(
        &mut self,
        place: ExecutionPlan,
        depends: Option<BatchId>,
        after: Option<&DeferredWork<Job>>,
    ) -> LeadershipCheck {
        match depends {
            // Skip the leadership check for a subscription, which could not be rolled back at this
            // point. If another node has become the leader, the subscription is cancelled later.
            None if self.spec.subscribes => LeadershipCheck::Yes,
            // The transaction has moved to a background job, which checks the leadership itself.
            _ if self.spec.special == SpecialCommand::Exec
                && matches!(after, Some(DeferredWork::Job(_))) =>
            {
                LeadershipCheck::Yes
            }
            None => self.confirm(place.needed),
            Some(_) => self.confirm_uncommitted(place.needed, place.queue_id),
        }
    }

    /// Decides whether the reply to a command that wrote nothing may be sent.
    fn confirm(&mut self, needed: RequiredLeadership) -> LeadershipCheck {
        let RequiredLeadership::Of(leading @ ShardLeadershipTerm { shard, .. }) = needed else {
            return LeadershipCheck::Yes;
        };
        // `EXEC` and `WATCH` modify the session, so they cannot be retried.
        let once = matches!(self.spec.special, SpecialCommand::Exec | SpecialCommand::Watch);
        if !leads(self.server.cluster.as_deref(), leading) {
            return if once { LeadershipCheck::No } else { again(self.server, self.session) };
        }
        // Read-only commands need no confirmation here, because a quorum confirmed this node's
        // leadership before they ran.
        let asks = self.spec.needs_lock()
            && !self.spec.flags.contains(Flags::READONLY)
            && self.server.config.hot_settings().read_confirmation_mode() == Reads::ReadIndex;
        if !asks || once || self.session.wait_state_mut().take_leader_confirmation(shard) {
            return LeadershipCheck::Yes;
        }
        match self.confirm_leadership(shard) {
            Route::Later(wait) => LeadershipCheck::Later(wait),
            _ => LeadershipCheck::No,
        }
    }

    /// Decides whether a reply based on uncommitted writes may be sent. Writes from an earlier term
    /// may be stale, because another leader may have written since.
    fn confirm_uncommitted(
        &mut self,
        needed: RequiredLeadership,
        queue_id: QueueId,
    ) -> LeadershipCheck {
        match needed {
            RequiredLeadership::Of(leading)
                if !self.spec.needs_lock()
                    && (self.turn.access.lock_queue(queue_id).term() != leading.term
                        || !leads(self.server.cluster.as_deref(), leading)) =>
            {
                self.turn.access.release_queue();
                again(self.server, self.session)
            }
            _ => LeadershipCheck::Yes,
        }
    }
}

/// Wraps a read-only job so that its reply is sent only if this node is still the leader when the
/// job finishes.
///
/// Jobs that write do not need this wrapper. They check the leadership before proposing, and a
/// committed write stays valid after a failover.
pub(crate) fn with_leadership_check(needed: RequiredLeadership, job: Job) -> Job {
    let RequiredLeadership::Of(leading) = needed else { return job };
    Box::new(move |server, reply| {
        job(server, reply)?;
        if leads(server.cluster.as_deref(), leading) { Ok(()) } else { Err(LEADERSHIP_LOST) }
    })
}

/// Returns whether this node still leads the shard in the same term, with a valid lease and no
/// intervening split.
fn leads(cluster: Option<&ClusterHandle>, leading: ShardLeadershipTerm) -> bool {
    cluster.is_some_and(|cluster| {
        let lease = cluster.shards.get(leading.shard).lease();
        lease.is_some_and(|lease| lease.term == leading.term)
            && cluster.shards.slots().split_count() == leading.splits
    })
}

/// Returns whether a blocked command must stop waiting on this node. This is the case if its shard
/// has changed leaders or has been split since the command blocked.
pub(crate) fn has_lost_shard_leadership(
    cluster: Option<&ClusterHandle>,
    needed: RequiredLeadership,
) -> bool {
    let (RequiredLeadership::Of(leading), Some(cluster)) = (needed, cluster) else {
        return false;
    };
    cluster.shards.get(leading.shard).has_lost_leadership(leading.term)
        || cluster.shards.slots().split_count() != leading.splits
}

/// Uses `retry_after_delay` to retry a command shortly. The command has already run, but it did not
/// change anything.
fn again(server: &Server, session: &mut Session) -> LeadershipCheck {
    match retry_after_delay(server, session) {
        Route::Later(wait) => LeadershipCheck::Later(wait),
        _ => LeadershipCheck::No,
    }
}
