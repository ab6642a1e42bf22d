//! A worker's periodic checks for timeouts, exceeded limits and disconnected clients.

use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_connections::clients::BufferSizes;

use super::connections::{Connections, note_output_limit};
use super::revoked::has_lost_job;
use crate::dispatch::Wait;

/// Time for clients to read their last replies at shutdown.
const GRACE: Duration = Duration::from_secs(10);
/// Idle time after which a half-closed client is considered gone, even if replies are still
/// pending.
const GONE: Duration = Duration::from_secs(60);
/// Idle time after which a half-closed client is considered gone while a job is running for it.
const JOB_GONE: Duration = Duration::from_secs(10);

impl Connections {
    /// Closes connections that are idle, exceed a limit, or were killed.
    pub(super) fn check(&mut self, now: Duration) {
        let tokens: Vec<usize> = self.slab.iter().map(|(token, _)| token).collect();
        let timeout = self.server.config.hot().timeout();
        let auth_timeout = self.server.config.current().auth_timeout.above_zero();
        let term = self.server.replicated.as_ref().and_then(|it| it.leadership.term());
        for token in tokens {
            if self.slab[token].session.tied_term().is_some_and(|tied| Some(tied) != term) {
                self.slab[token].leave_leader();
                self.list(token);
            }
            // Poll finished connections, because no event reports that a socket has sent its last
            // bytes.
            if self.slab[token].is_finished() {
                self.list(token);
            }
            self.slab[token].output.shrink_if_idle();
            self.slab[token].shrink_decoder();
            self.update_memory(token);
            let connection = &mut self.slab[token];
            let limits = connection.output_limit(self.server.config.hot());
            let takes_too_much = connection.beyond_output_limit(&limits, now);
            let silent = !connection.output.is_held()
                && !connection.is_listener()
                && !connection.session.sender().is_trusted()
                && timeout.is_some_and(|timeout| connection.client().idle() >= timeout);
            let unknown = connection.is_unknown()
                && auth_timeout.is_some_and(|limit| connection.session.age(now) >= limit);
            let left = connection.half_closed && connection.client().idle() >= GRACE;
            // A half-closed client may still want its replies, but the wait must be bounded because
            // a command such as `WAIT` may never finish.
            let grace = if connection.blocked_on == Some(Wait::Job) { JOB_GONE } else { GONE };
            let job = (connection.blocked_on == Some(Wait::Job))
                .then(|| self.server.jobs.purpose_of(connection.client().id()))
                .flatten();
            let has_left = connection.peer_closed
                && connection.blocked_on.is_some()
                && connection.blocked_on != Some(Wait::Output)
                && connection.client().idle() >= grace
                || job.is_some() && connection.socket.is_abandoned();
            // A writing job continues without its client. The connection is kept so that the job
            // can still be killed.
            let gone = has_left && !job.is_some_and(|job| job.may_write);
            let revoked =
                job.is_some_and(|job| has_lost_job(&self.server.acl, &connection.session, job));
            let killed = connection.client().flags().killed.load(Ordering::Relaxed);
            let stuck = self.stopping.is_some_and(|since| now.saturating_sub(since) >= GRACE);
            if let Some(why) = takes_too_much
                && !connection.ended
            {
                note_output_limit(&self.server.clients, connection, why);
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
                (unknown && connection.blocked_on != Some(Wait::Tunnel), "auth-timeout"),
                (silent && is_idle, "timeout"),
            ];
            if let Some((_, reason)) = reasons.into_iter().find(|(applies, _)| *applies) {
                self.end(token, reason);
            }
        }
        let buffers = self.slab.iter().map(|(_, connection)| connection.client().buffers());
        self.server
            .clients
            .record_buffers(now, buffers.fold(BufferSizes::default(), BufferSizes::max));
        self.server.parked_watches.expire(now);
        // Check the total client memory, because its limit may have been lowered.
        self.evict();
    }
}
