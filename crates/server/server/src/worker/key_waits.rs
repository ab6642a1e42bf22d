//! Manages connections that are blocked until a key is written.
//!
//! The thread that writes the key reruns the command and sends the reply to the connection's
//! worker. This module handles all other ways in which such a wait can end.

use std::collections::BTreeSet;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::clients::{ClientId, UnblockReply};
use aryavarth_connections::net::handle::JobCompletion;
use aryavarth_connections::session::key_wait::BlockedOnKeys;
use aryavarth_keyspace::RequestOrigin;
use aryavarth_resp::{Command as Request, Reply};
use aryavarth_write_path::QueueId;

use super::{STEP, Worker};
use crate::dispatch::{WaitCondition, has_lost_shard_leadership};
use crate::run::RequestExecutor;

const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
const STATE_CHANGED: &str = "UNBLOCKED the server has become a replica, or replaces its data";
const STOPPING: &str = "TRYAGAIN The node is stopping; nothing was written";

impl Worker {
    /// Handles blocked clients whose deadline has passed, either by replying to them or by
    /// rerunning their commands. Stops after running for about [`STEP`].
    pub(super) fn expire_key_waits(&mut self, now: Duration) {
        while let Some((moment, token)) = self.connections.key_deadlines.first().copied()
            && moment <= now
            && clock::monotonic_now().saturating_sub(now) < STEP
        {
            self.connections.key_deadlines.pop_first();
            let Some(connection) = self.connections.slab.get(token) else { continue };
            if !connection.client().unblock() {
                // The client has already been unblocked, and its reply is in flight.
                continue;
            }
            let key_wait = connection.session.key_wait();
            if key_wait.is_some_and(|key_wait| key_wait.waiter.runs_again) {
                self.evaluate_again(token);
            } else {
                self.answer_key_wait(token, |reply| reply.null_array());
            }
        }
    }

    /// Wakes blocked readers whose stream has expired, and serves blocked clients that were delayed
    /// by a leadership transfer.
    ///
    /// This only checks the write queues on which this worker has blocked clients, so its cost does
    /// not grow with the number of shards.
    pub(super) fn recheck_blocked_clients(&mut self) {
        let waits = self.connections.slab.iter().filter_map(|(_, it)| it.session.key_wait());
        let queues: BTreeSet<QueueId> = waits.map(|wait| wait.queue_id).collect();
        for queue_id in queues {
            if self.server.data.has_waiters_to_wake(queue_id) {
                self.serve_waiters(queue_id);
            }
        }
    }

    /// Replies to a blocked client that has been unblocked, for example by `CLIENT UNBLOCK`.
    pub(super) fn unblock(&mut self, client: ClientId, reply: UnblockReply) {
        let Some(token) = self.connections.client_token(client) else { return };
        match reply {
            UnblockReply::Timeout => self.answer_key_wait(token, |reply| reply.null_array()),
            UnblockReply::Error => self.answer_key_wait(token, |reply| reply.error(UNBLOCKED)),
            UnblockReply::Stopping => {
                self.connections.slab[token].output.mark_retryable();
                self.answer_key_wait(token, |reply| reply.error(STOPPING));
            }
            UnblockReply::StateChanged => {
                self.answer_key_wait(token, |reply| reply.error(STATE_CHANGED))
            }
        }
    }

    /// Cancels waits that can no longer complete, because the shard has a new leader or a forwarded
    /// client has disconnected.
    pub(super) fn cancel_stale_key_waits(&mut self) {
        if self.server.cluster.is_none() {
            return;
        }
        let waiting = self.connections.slab.iter();
        let waiting =
            waiting.filter(|(_, it)| matches!(it.blocked_on, Some(WaitCondition::Keys(_))));
        let tokens: Vec<usize> = waiting.map(|(token, _)| token).collect();
        for token in tokens {
            let connection = &mut self.connections.slab[token];
            if connection.socket.is_abandoned() {
                connection.peer_closed = true;
                self.connections.mark_ready(token);
                continue;
            }
            let key_wait = connection.session.key_wait();
            let is_lost = key_wait.is_some_and(|wait| {
                has_lost_shard_leadership(self.server.cluster.as_deref(), wait.needed)
            });
            if is_lost && connection.client().unblock() {
                self.evaluate_again(token);
            }
        }
    }

    /// Re-evaluates a blocked command as if the client had just sent it. If the shard has a new
    /// leader, the command is redirected or forwarded.
    fn evaluate_again(&mut self, token: usize) {
        let Some(BlockedOnKeys { waiter, .. }) = self.connections.cancel_key_wait(token) else {
            return;
        };
        let connection = &mut self.connections.slab[token];
        let mut input = waiter.request.args().iter().collect::<Request>().to_resp_bytes();
        input.append(&mut connection.input);
        connection.input = input;
        self.connections.resume(token);
    }

    /// Serves blocked commands after another thread has written the keys they are waiting for.
    pub(super) fn serve_waiters(&mut self, queue_id: QueueId) {
        let mut turn = RequestExecutor::new(
            &self.server,
            self.number,
            RequestOrigin::Client,
            &self.cold_reads,
            &self.touched,
        );
        let waiters = turn.access.lock_queue(queue_id).waiters();
        let may_delay_writers = waiters.is_serving_paused();
        waiters.resume_serving();
        turn.serve_waiters();
        drop(turn);
        if may_delay_writers {
            self.server.data.notify_lock_waiters();
        }
    }

    /// Unblocks a connection and sends it the reply produced by `write`.
    fn answer_key_wait(&mut self, token: usize, write: impl FnOnce(&mut Reply<'_>)) {
        if self.connections.cancel_key_wait(token).is_none() {
            return;
        }
        let connection = &self.connections.slab[token];
        let client = connection.client().id();
        let mut reply = Vec::new();
        write(&mut Reply::new(&mut reply, connection.session.protocol()));
        let depends = None;
        let unfinished = None;
        let may_retry = false;
        self.finish_job(JobCompletion { client, reply, depends, unfinished, may_retry });
    }
}
