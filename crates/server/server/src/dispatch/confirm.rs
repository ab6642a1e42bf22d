//! Checks after the evaluation of a command whether this node still leads the shard of its keys.
//! Only then may the reply be sent.

use aryavarth_acl::spec::Special;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_connections::session::Session;
use aryavarth_connections::session::waiting::{Leading, NeededLeadership};
use aryavarth_keyspace::error::LOST;
use aryavarth_keyspace::handles::context::Deferred;
use aryavarth_node::Clustered;
use aryavarth_settings::Reads;
use aryavarth_write_path::{BatchId, QueueId};

use super::lock::Place;
use super::route::{Route, RoutedRequest, retry_soon};
use super::wait::Wait;
use crate::jobs::Job;
use crate::server::Server;

/// Whether the reply of a command may be sent.
pub(crate) enum Confirmed {
    Yes,
    /// Retry the command after a wait.
    Later(Wait),
    No,
}

impl RoutedRequest<'_, '_> {
    /// Whether the reply of a command that has run may be sent, once the batch `depends` is committed.
    #[inline]
    pub(super) fn confirm_run(
        &mut self,
        place: Place,
        depends: Option<BatchId>,
        after: Option<&Deferred<Job>>,
    ) -> Confirmed {
        match depends {
            // It cannot be undone. The subscription ends if another node leads now.
            None if self.spec.subscribes => Confirmed::Yes,
            // The job has the transaction, and confirms the leadership itself.
            _ if self.spec.special == Special::Exec && matches!(after, Some(Deferred::Job(_))) => {
                Confirmed::Yes
            }
            None => self.confirm(place.needed),
            Some(_) => self.confirm_uncommitted(place.needed, place.queue_id),
        }
    }

    /// Whether the reply of a command that has written nothing may be sent.
    fn confirm(&mut self, needed: NeededLeadership) -> Confirmed {
        let NeededLeadership::Of(leading @ Leading { shard, .. }) = needed else {
            return Confirmed::Yes;
        };
        // A change of the session cannot be repeated.
        let once = matches!(self.spec.special, Special::Exec | Special::Watch);
        if !leads(self.server.cluster.as_deref(), leading) {
            return if once { Confirmed::No } else { again(self.server, self.session) };
        }
        // A command that only reads has asked before.
        let asks = self.spec.needs_lock()
            && !self.spec.flags.contains(Flags::READONLY)
            && self.server.config.hot().reads() == Reads::ReadIndex;
        if !asks || once || self.session.waiting_mut().take_confirmation(shard) {
            return Confirmed::Yes;
        }
        match self.ask_majority(shard) {
            Route::Later(wait) => Confirmed::Later(wait),
            _ => Confirmed::No,
        }
    }

    /// Whether the reply may contain the uncommitted effects that the command saw. Those of an
    /// earlier term may be outdated: another leader may have written since.
    fn confirm_uncommitted(&mut self, needed: NeededLeadership, queue_id: QueueId) -> Confirmed {
        match needed {
            NeededLeadership::Of(leading)
                if !self.spec.needs_lock()
                    && (self.turn.access.queue(queue_id).term() != leading.term
                        || !leads(self.server.cluster.as_deref(), leading)) =>
            {
                self.turn.access.release_queue();
                again(self.server, self.session)
            }
            _ => Confirmed::Yes,
        }
    }
}

/// Wraps a job that only reads, so that its reply is sent only if this node still leads at its end.
/// A job that writes checks that before it proposes: a commit stands, whichever node leads later.
pub(crate) fn still_leading(needed: NeededLeadership, job: Job) -> Job {
    let NeededLeadership::Of(leading) = needed else { return job };
    Box::new(move |server, reply| {
        job(server, reply)?;
        if leads(server.cluster.as_deref(), leading) { Ok(()) } else { Err(LOST) }
    })
}

/// Whether this node still leads a shard: in the same term, with a valid lease, and without a split
/// since.
fn leads(cluster: Option<&Clustered>, leading: Leading) -> bool {
    cluster.is_some_and(|cluster| {
        let lease = cluster.shards.of(leading.shard).lease();
        lease.is_some_and(|lease| lease.term == leading.term)
            && cluster.shards.slots().splits() == leading.splits
    })
}

/// Whether a command can no longer wait for its keys here: another node leads their shard now, or
/// has led it meanwhile; or the shard was split.
pub(crate) fn has_lost_keys(cluster: Option<&Clustered>, needed: NeededLeadership) -> bool {
    let (NeededLeadership::Of(leading), Some(cluster)) = (needed, cluster) else {
        return false;
    };
    cluster.shards.of(leading.shard).has_lost(leading.term)
        || cluster.shards.slots().splits() != leading.splits
}

/// As `retry_soon`, for a command that was evaluated and has changed nothing.
fn again(server: &Server, session: &mut Session) -> Confirmed {
    match retry_soon(server, session) {
        Route::Later(wait) => Confirmed::Later(wait),
        _ => Confirmed::No,
    }
}
