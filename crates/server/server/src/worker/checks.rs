//! A worker's periodic checks for timeouts, exceeded limits and disconnected clients.

use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_connections::clients::BufferSizes;

use super::connections::{Connections, report_output_limit_exceeded};
use super::revoked::is_job_permission_revoked;
use crate::dispatch::WaitCondition;

/// Time for clients to read their last replies at shutdown.
const GRACE: Duration = Duration::from_secs(10);
/// Idle time after which a half-closed client is considered gone, even if replies are still
/// pending.
const GONE: Duration = Duration::from_secs(60);
/// Idle time after which a half-closed client that is waiting for a job is considered disconnected.
const JOB_GONE: Duration = Duration::from_secs(10);

impl Connections {
    /// Closes connections that are idle, exceed a limit, or were killed.
    pub(super) fn enforce_limits(&mut self, now: Duration) {
        let tokens: Vec<usize> = self.slab.iter().map(|(token, _)| token).collect();
        let timeout = self.server.config.hot_settings().idle_timeout();
        let auth_timeout = self.server.config.snapshot().auth_timeout.nonzero_duration();
        let term = self.server.replicated.as_ref().and_then(|it| it.leadership.term());
        for token in tokens {
            if self.slab[token].session.bound_term().is_some_and(|tied| Some(tied) != term) {
                self.slab[token].close_on_leadership_loss();
                self.mark_ready(token);
            }
            // Poll finished connections, because no event reports that a socket has sent its last
            // bytes.
            if self.slab[token].is_finished() {
                self.mark_ready(token);
            }
            self.slab[token].output.shrink_if_idle();
            self.slab[token].shrink_decoder();
            self.update_memory_usage(token);
            let connection = &mut self.slab[token];
            let limits = connection.output_limit(self.server.config.hot_settings());
            let takes_too_much = connection.exceeded_output_limit(&limits, now);
            let silent = !connection.output.is_awaiting_commit()
                && !connection.is_receive_only()
                && !connection.session.request_origin().is_trusted()
                && timeout.is_some_and(|timeout| connection.client().idle_time() >= timeout);
            let unknown = connection.is_unauthenticated()
                && auth_timeout.is_some_and(|limit| connection.session.age(now) >= limit);
            let left = connection.half_closed && connection.client().idle_time() >= GRACE;
            // A client that has half-closed its connection may still be waiting for replies. Keep
            // the connection open, but only for a limited time, because a command such as `WAIT`
            // may never finish.
            let grace =
                if connection.blocked_on == Some(WaitCondition::Job) { JOB_GONE } else { GONE };
            let job = (connection.blocked_on == Some(WaitCondition::Job))
                .then(|| self.server.jobs.describe_client_job(connection.client().id()))
                .flatten();
            let has_left = connection.peer_closed
                && connection.blocked_on.is_some()
                && connection.blocked_on != Some(WaitCondition::Output)
                && connection.client().idle_time() >= grace
                || job.is_some() && connection.socket.is_abandoned();
            // A job that may write keeps running after its client has disconnected. Keep the
            // connection in that case, so that the job can still be killed.
            let gone = has_left && !job.is_some_and(|job| job.may_write);
            let revoked = job.is_some_and(|job| {
                is_job_permission_revoked(&self.server.acl, &connection.session, job)
            });
            let killed = connection.client().flags().killed.load(Ordering::Relaxed);
            let stuck = self.stopping.is_some_and(|since| now.saturating_sub(since) >= GRACE);
            if let Some(why) = takes_too_much
                && !connection.ended
            {
                report_output_limit_exceeded(&self.server.clients, connection, why);
            }
            let is_idle = connection.blocked_on.is_none() && !connection.session.has_transfer();
            let reasons = [
                (takes_too_much.is_some(), "output buffer limit"),
                (killed, "killed"),
                (revoked, "login or permission revoked"),
                (stuck, "server is stopping"),
                (gone || (left && is_idle), "closed by the client"),
                // A tunnelled client authenticates with the leader, which enforces this timeout
                // itself.
                (unknown && connection.blocked_on != Some(WaitCondition::Tunnel), "auth-timeout"),
                (silent && is_idle, "timeout"),
            ];
            if let Some((_, reason)) = reasons.into_iter().find(|(applies, _)| *applies) {
                self.mark_for_close(token, reason);
            }
        }
        let buffers = self.slab.iter().map(|(_, connection)| connection.client().buffer_sizes());
        self.server
            .clients
            .record_peak_buffer_sizes(now, buffers.fold(BufferSizes::default(), BufferSizes::max));
        self.server.parked_watches.remove_expired(now);
        // Check the total client memory, because its limit may have been lowered.
        self.evict_clients();
    }
}
