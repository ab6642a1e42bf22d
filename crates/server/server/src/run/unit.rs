//! The unit of execution: a command, transaction or script whose effects are committed or rolled
//! back as a whole.
//!
//! Rollback lets a worker run a request optimistically. For example, a script that has written one
//! key and then needs a record from disk is rolled back, and is run again once the record is in
//! memory. Effects other than writes, such as published messages, are therefore held until the
//! commit.
//!
//! ```text
//!  run ─┬─ success, or an error that Redis also returns ─▶ commit, then release the other effects
//!       ├─ CommandError::Again(reason) ──────────────────▶ roll back, resolve the cause, retry
//!       └─ CommandError::Limit, or a server failure ─────▶ roll back, reply with the error
//! ```
//!
//! The same code runs a unit on any thread. On a worker, its writes go into the open batch of the
//! locked queue, and [`UnitOfWork::commit`] finishes it. On another thread they go into a private
//! queue, and [`DetachedContext::commit`](super::detached::DetachedContext::commit) finishes it.
//!
//! # Invariants
//! - A rolled-back unit leaves no write, message, keyspace event or triggered watch, and a
//!   transaction also restores its session. Changes to the server itself cannot be rolled back, so
//!   a unit with such commands is never rerun.
//! - A single command checks its limits before it writes, so only scripts, transactions and
//!   [resumed](super::resumed) commands need [`run_atomically`](ServerContext::run_atomically).
//! - A unit that has written commits only if its reply is complete, unless its client has turned
//!   replies off.
//! - Statistics and logs record work as it happens, but
//!   [only once](aryavarth_keyspace::handles::tally) across reruns.

pub(crate) mod events;
mod time;
mod worker_stopwatch;

use std::sync::Arc;

use aryavarth_connections::clients::Publication;
use aryavarth_connections::net::OutputBuffer;
use aryavarth_connections::notify::Notifier;
use aryavarth_keyspace::error::{CommandError, CommandResult, RestartReason, WRITE_REPLY_TOO_LONG};
use aryavarth_keyspace::memory::MemoryCharge;
use aryavarth_resp::Reply;
use aryavarth_write_path::BatchId;

use self::time::DedicatedThreadState;
pub(super) use self::time::ExecutionTimeBudget;
use crate::catalog::Catalog;
use crate::run::ServerContext;
use crate::server::Server;

/// Maximum bytes of `MONITOR` output to hold until the commit. Beyond this, lines are sent early,
/// because a script may never finish.
const MAX_HELD_LINES: usize = 1 << 20;

/// An externally visible side effect of a request, such as a published message, that is held back
/// until the request commits. This does not include writes.
pub(crate) enum DeferredEffect {
    /// A message of `PUBLISH` or `SPUBLISH`.
    Message(Publication),
    MonitorLine(Publication),
    Events(events::BufferedKeyspaceEvents),
}

impl DeferredEffect {
    /// Sends the deferred message, `MONITOR` line or keyspace events. Call this only after the
    /// request has committed.
    pub(super) fn deliver(self, server: &Arc<Server>) {
        match self {
            DeferredEffect::Message(message) => server.publish(message),
            DeferredEffect::MonitorLine(line) => server.notifier.send(line),
            DeferredEffect::Events(mut held) => held.send(&server.notifier),
        }
    }
}

/// Tracks the current request's deferred side effects, along with the memory and time that the
/// request uses.
pub(crate) struct UnitOfWork<'s> {
    effects: Vec<DeferredEffect>,
    /// Bytes of `MONITOR` output held for the current request.
    line_bytes: usize,
    memory: MemoryCharge<'s>,
    /// State for running on a dedicated thread, or `None` on a worker.
    thread: Option<Box<DedicatedThreadState>>,
}

impl<'s> UnitOfWork<'s> {
    #[inline]
    pub(super) fn for_worker(memory: MemoryCharge<'s>) -> UnitOfWork<'s> {
        UnitOfWork { effects: Vec::new(), line_bytes: 0, memory, thread: None }
    }

    pub(super) fn for_dedicated_thread(memory: MemoryCharge<'s>) -> UnitOfWork<'s> {
        UnitOfWork {
            thread: Some(Box::new(DedicatedThreadState::begin())),
            ..UnitOfWork::for_worker(memory)
        }
    }

    #[inline]
    pub(super) fn is_on_worker(&self) -> bool {
        self.thread.is_none()
    }

    /// Returns the object that accounts for memory that outlives a command. Examples are new
    /// subscriptions, and writes and messages that have not been proposed yet.
    #[inline]
    pub fn memory_charge(&mut self) -> &mut MemoryCharge<'s> {
        &mut self.memory
    }

    /// Returns this request's working copy of the catalog. Only a transaction that has locked the
    /// catalog has one.
    pub fn catalog(&mut self) -> Option<&mut Arc<Catalog>> {
        self.thread.as_mut()?.catalog.as_mut()
    }

    pub(super) fn set_catalog(&mut self, catalog: Option<Arc<Catalog>>) {
        self.thread.as_mut().expect("no worker locks the catalog").catalog = catalog;
    }

    /// Postpones a side effect until the request's writes are committed.
    pub fn defer(&mut self, effect: DeferredEffect) {
        self.effects.push(effect);
    }

    /// Holds a `MONITOR` line until the commit, or sends it immediately if too much output is
    /// already held.
    pub(super) fn defer_monitor_line(&mut self, notifier: &Notifier, line: Publication) {
        if self.line_bytes > MAX_HELD_LINES {
            return notifier.send(line);
        }
        self.line_bytes += size_of::<DeferredEffect>() + line.size();
        self.defer(DeferredEffect::MonitorLine(line));
        if self.line_bytes > MAX_HELD_LINES {
            for effect in &mut self.effects {
                // Replace each sent line with an empty one instead of removing it, because rollback
                // relies on the number of deferred effects.
                if let DeferredEffect::MonitorLine(line) = effect {
                    notifier.send(std::mem::take(line));
                }
            }
        }
    }

    /// Commits a request that ran on a worker. Like the request's reply, any messages that it
    /// produced are held until `batch` completes. That reply must be the last one in `output`.
    #[inline]
    pub fn commit(
        &mut self,
        server: &Arc<Server>,
        output: &mut OutputBuffer,
        batch: Option<BatchId>,
    ) {
        if !self.effects.is_empty() {
            self.release_effects(server, output, batch);
        }
    }

    #[inline(never)]
    fn release_effects(
        &mut self,
        server: &Arc<Server>,
        output: &mut OutputBuffer,
        batch: Option<BatchId>,
    ) {
        self.line_bytes = 0;
        for effect in self.effects.drain(..) {
            match effect {
                DeferredEffect::Message(message) => {
                    // The output buffer takes over the memory accounting for the message.
                    self.memory.release_all();
                    output.publish(message, batch.is_some());
                }
                other => other.deliver(server),
            }
        }
    }

    /// Drops the pending effects of a request that has no writes to commit.
    pub fn discard(&mut self) {
        self.take_effects();
    }

    pub(super) fn take_effects(&mut self) -> Vec<DeferredEffect> {
        self.line_bytes = 0;
        std::mem::take(&mut self.effects)
    }
}

/// Builds the `EXECABORT` error for a rejected `EXEC`, which discards the transaction.
pub(crate) fn exec_abort_error(reason: &str) -> CommandError {
    let reason = reason.strip_prefix("ERR ").unwrap_or(reason);
    CommandError::new(format!("{}{reason}", aryavarth_resp::EXEC_ABORT_PREFIX))
}

impl ServerContext<'_, '_> {
    /// Returns the catalog as this request sees it. On a worker, the request is retried later if
    /// the libraries are still loading.
    pub(crate) fn catalog(&mut self) -> Result<Arc<Catalog>, CommandError> {
        let server = self.server();
        let may_wait = self.can_retry_on_worker();
        match self.turn.unit.catalog() {
            Some(own) => Ok(Arc::clone(own)),
            None if may_wait => server.catalog_if_loaded()?.ok_or(RestartReason::Catalog.into()),
            None => server.catalog.current_catalog(&server.data),
        }
    }

    /// Runs the commands of a script or transaction atomically.
    ///
    /// Their writes, side effects and replies are rolled back if `work`:
    /// - needs a record that is not cached,
    /// - fails with an error that [requires a rollback](CommandError::rolls_back_request), or
    /// - writes data and produces a reply that has to be truncated.
    #[inline]
    pub(super) fn run_atomically(
        &mut self,
        reply: &mut Reply<'_>,
        work: impl FnOnce(&mut Self, &mut Reply<'_>) -> CommandResult,
    ) -> CommandResult {
        // The queue stays locked from here on, so no other write can interleave.
        let savepoint = self.lock_write_queue().savepoint();
        let replied = reply.savepoint();
        let effects = self.turn.unit.effects.len();
        let memory = self.turn.unit.memory.charged_bytes();
        let database = self.session.database();
        let depends = self.call.depends;
        let catalog = self.turn.unit.catalog().as_deref().map(Arc::as_ptr);
        // Keep this request's commands from overwriting operations that were already in the batch,
        // because such an overwrite could not be rolled back.
        self.call.first_own = savepoint.operations;
        let (mut result, held) = events::capture_events(|| work(self, reply));
        if let Some(held) = held {
            self.turn.unit.effects.insert(effects, DeferredEffect::Events(held));
        }
        if self.turn.access.non_blocking_attempt().had_cache_miss() {
            result = Err(RestartReason::Records.into());
        } else if self.is_reply_undeliverable(reply)
            && result.is_ok()
            && (self.lock_write_queue().open_batch_size().0 > savepoint.operations
                || self.turn.unit.catalog().as_deref().map(Arc::as_ptr) != catalog)
        {
            result = Err(WRITE_REPLY_TOO_LONG);
        }
        if result.as_ref().is_err_and(CommandError::rolls_back_request) {
            self.lock_write_queue().roll_back(savepoint);
            reply.roll_back_to(replied);
            self.turn.unit.effects.truncate(effects);
            self.turn.unit.memory.shrink_to(memory);
            // Restore the selected database only if it has changed. Selecting a database also
            // updates what `CLIENT LIST` shows, and a previously blocked client may since have
            // selected a different database.
            if self.session.database() != database {
                self.session.select_database(database);
            }
            self.call.depends = depends;
        }
        result
    }
}
