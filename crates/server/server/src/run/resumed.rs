//! Runs a blocked command, such as `BLPOP`, again after one of its keys was written.
//!
//! The command runs [atomically](super::unit) on the thread that wrote the key. That thread still
//! holds the write queue's lock, so no other client can take the element first. The blocked client
//! may time out or disconnect concurrently on its own worker. The last step is therefore to claim
//! the client. If that fails, the command is rolled back, because nobody would receive the popped
//! element.

use aryavarth_acl::LogContext;
use aryavarth_connections::net::has_peer_closed;
use aryavarth_keyspace::error::{CommandResult, DISCONNECTED, WRITE_REPLY_TOO_LONG};
use aryavarth_keyspace::handles::context::DeferredWork;
use aryavarth_resp::{Args, Reply};
use aryavarth_write_path::planted;

use super::{ServerContext, denial};

/// The outcome of running a blocked command again.
pub(crate) enum ResumeOutcome {
    /// The command found nothing, and keeps its position among the blocked clients.
    StillBlocked,
    /// The client is no longer waiting, so the command was rolled back.
    Abandoned,
    /// The client was unblocked. The caller must send it the reply or the error.
    Finished(CommandResult),
}

impl ServerContext<'_, '_> {
    /// Runs a blocked command again, and commits it or rolls it back. Returns the outcome and the
    /// number of reply bytes produced. That number indicates how much work the command did, even if
    /// it was rolled back.
    pub(crate) fn resume(
        &mut self,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> (ResumeOutcome, usize) {
        let mut reply_bytes = 0;
        let mut unfinished = None;
        let result = self.run_atomically(reply, |cx, reply| {
            let planted_undo =
                planted::blocked_pop_is_not_written().then(|| cx.lock_write_queue().savepoint());
            // Call the handler directly, because the command was already reported to `MONITOR` and
            // counted in the statistics when it first ran.
            let result =
                cx.check_current_permissions(args).and_then(|()| cx.call_handler(args, reply));
            reply_bytes = reply.buffer().len();
            // If the reply is too long to deliver, a blocked client gets an error instead of being
            // disconnected, even if its command only reads.
            let result =
                if cx.is_reply_undeliverable(reply) { Err(WRITE_REPLY_TOO_LONG) } else { result };
            let client = cx.session.client();
            if result.is_ok() && matches!(cx.after, Some(DeferredWork::Keys(_))) {
                unfinished = Some(ResumeOutcome::StillBlocked);
            } else if has_peer_closed(client.fd()) || !client.unblock() {
                unfinished = Some(ResumeOutcome::Abandoned);
                return Err(DISCONNECTED);
            } else if let Some(savepoint) = planted_undo {
                cx.lock_write_queue().roll_back(savepoint);
            }
            result
        });
        for effect in self.turn.unit.take_effects() {
            effect.deliver(self.server());
        }
        (unfinished.unwrap_or(ResumeOutcome::Finished(result)), reply_bytes)
    }

    /// Fails if the user has lost the permission for the command while it was blocked.
    fn check_current_permissions(&mut self, args: Args<'_>) -> CommandResult {
        let acl = &self.server().acl;
        denial::check_permissions(acl, self.session, self.spec, args).map_err(|denial| {
            denial::log_acl_denial(
                acl,
                self.session,
                (self.spec, args),
                denial,
                LogContext::TopLevel,
            )
        })
    }
}
