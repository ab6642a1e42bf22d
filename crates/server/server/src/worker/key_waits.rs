//! Connections whose commands wait until a key is written.
//!
//! The thread that writes the key runs the command again, and sends the reply to the worker of the
//! connection. This module ends the waits for all other reasons.

use std::collections::BTreeSet;
use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_connections::clients::{ClientId, UnblockReply};
use aryavarth_connections::net::handle::JobDone;
use aryavarth_connections::session::key_wait::KeyWait;
use aryavarth_keyspace::Sender;
use aryavarth_resp::{Command as Request, Reply};
use aryavarth_write_path::QueueId;

use super::{STEP, Worker};
use crate::dispatch::{Wait, has_lost_keys};
use crate::run::Turn;

const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
const STATE_CHANGED: &str = "UNBLOCKED the server has become a replica, or replaces its data";
const STOPPING: &str = "TRYAGAIN The node is stopping; nothing was written";

impl Worker {
    /// Answers the clients whose time has passed, or runs their commands again, for about a [`STEP`].
    pub(super) fn end_late_key_waits(&mut self, now: Duration) {
        while let Some((moment, token)) = self.connections.key_deadlines.first().copied()
            && moment <= now
            && clock::monotonic().saturating_sub(now) < STEP
        {
            self.connections.key_deadlines.pop_first();
            let Some(connection) = self.connections.slab.get(token) else { continue };
            if !connection.client().unblock() {
                // The reply is on the way.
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

    /// Ends the waits of consumers whose stream has expired, and serves those that a handover has delayed.
    /// Only the queues in which this worker's connections wait are checked, so that the cost does not
    /// depend on the number of shards.
    pub(super) fn check_awaited_queues(&mut self) {
        let waits = self.connections.slab.iter().filter_map(|(_, it)| it.session.key_wait());
        let queues: BTreeSet<QueueId> = waits.map(|wait| wait.queue_id).collect();
        for queue_id in queues {
            if self.server.data.has_due_waiters(queue_id) {
                self.serve_waiters(queue_id);
            }
        }
    }

    /// Answers a client that `CLIENT UNBLOCK` has named.
    pub(super) fn unblock(&mut self, client: ClientId, reply: UnblockReply) {
        let Some(token) = self.connections.token_of(client) else { return };
        match reply {
            UnblockReply::Timeout => self.answer_key_wait(token, |reply| reply.null_array()),
            UnblockReply::Error => self.answer_key_wait(token, |reply| reply.error(UNBLOCKED)),
            UnblockReply::Stopping => {
                self.connections.slab[token].output.note_retry();
                self.answer_key_wait(token, |reply| reply.error(STOPPING));
            }
            UnblockReply::StateChanged => {
                self.answer_key_wait(token, |reply| reply.error(STATE_CHANGED))
            }
        }
    }

    /// Ends waits that make no sense any more: the shard of the keys has another leader, or the
    /// client of another node has left.
    pub(super) fn check_key_waits(&mut self) {
        if self.server.cluster.is_none() {
            return;
        }
        let waiting = self.connections.slab.iter();
        let waiting = waiting.filter(|(_, it)| matches!(it.blocked_on, Some(Wait::Keys(_))));
        let tokens: Vec<usize> = waiting.map(|(token, _)| token).collect();
        for token in tokens {
            let connection = &mut self.connections.slab[token];
            if connection.socket.is_abandoned() {
                connection.peer_closed = true;
                self.connections.list(token);
                continue;
            }
            let key_wait = connection.session.key_wait();
            let is_lost = key_wait
                .is_some_and(|wait| has_lost_keys(self.server.cluster.as_deref(), wait.needed));
            if is_lost && connection.client().unblock() {
                self.evaluate_again(token);
            }
        }
    }

    /// Evaluates a command that has waited as if its client had sent it now. If the shard has
    /// another leader, the client is redirected, or the command is forwarded.
    fn evaluate_again(&mut self, token: usize) {
        let Some(KeyWait { waiter, .. }) = self.connections.end_key_wait(token) else { return };
        let connection = &mut self.connections.slab[token];
        let mut input = waiter.request.args().iter().collect::<Request>().packed();
        input.append(&mut connection.input);
        connection.input = input;
        self.connections.resume(token);
    }

    /// Serves the commands that wait for keys that another thread has written.
    pub(super) fn serve_waiters(&mut self, queue_id: QueueId) {
        let mut turn =
            Turn::new(&self.server, self.number, Sender::Client, &self.cold_reads, &self.touched);
        let waiters = turn.access.queue(queue_id).waiters();
        let may_delay_writers = waiters.are_interrupted();
        waiters.resume();
        turn.serve_waiters();
        drop(turn);
        if may_delay_writers {
            self.server.data.announce_lock_change();
        }
    }

    /// Ends the wait of a connection with a reply.
    fn answer_key_wait(&mut self, token: usize, write: impl FnOnce(&mut Reply<'_>)) {
        if self.connections.end_key_wait(token).is_none() {
            return;
        }
        let connection = &self.connections.slab[token];
        let client = connection.client().id();
        let mut reply = Vec::new();
        write(&mut Reply::new(&mut reply, connection.session.protocol()));
        let depends = None;
        let unfinished = None;
        let may_retry = false;
        self.finish_job(JobDone { client, reply, depends, unfinished, may_retry });
    }
}
