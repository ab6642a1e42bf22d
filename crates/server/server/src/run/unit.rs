//! The unit of execution: a command, a transaction or a script. It runs, and then commits or is undone.
//!
//! ```text
//!  run ─┬─ a result, or an error that Redis has too ─▶ commit: one batch, then the other effects
//!       ├─ CommandError::Again(needs) ───────────────▶ undone; runs again with what it needs
//!       └─ CommandError::Limit, or a fault ──────────▶ undone; the client gets the error
//! ```
//!
//! The same code runs a unit on any thread. On a worker, its writes go to the open batch of the locked
//! queue, and [`Unit::commit`] ends it. On another thread they go to a private queue, and
//! [`Detached::commit`](super::detached::Detached::commit) ends it.
//!
//! # Invariants
//! - An undone unit leaves no write, message, keyspace event or triggered watch. A transaction also
//!   restores its session. Changes of the server stay, so a unit with such commands never runs again.
//! - A command checks its limits before it writes. So only a script, a transaction or a
//!   [resumed](super::resumed) command needs [`atomically`](ServerContext::atomically).
//! - A unit that has written commits only with a complete reply, unless its client wants none.
//! - Statistics and logs show work while it is done, but [only once](aryavarth_keyspace::handles::tally).

pub(crate) mod events;
mod time;

use std::sync::Arc;

use aryavarth_connections::clients::Publication;
use aryavarth_connections::net::Output;
use aryavarth_connections::notify::Notifier;
use aryavarth_keyspace::error::{CommandError, CommandResult, LONG_REPLY_OF_WRITE, Needs};
use aryavarth_keyspace::memory::Charge;
use aryavarth_resp::Reply;
use aryavarth_write_path::BatchId;

pub(super) use self::time::Allowance;
use self::time::OwnThread;
use crate::catalog::Catalog;
use crate::run::ServerContext;
use crate::server::Server;

/// Bytes of lines for `MONITOR` above which they are sent before the commit. A script may be endless.
const MAX_HELD_LINES: usize = 1 << 20;

/// What others see of a unit besides its writes.
pub(crate) enum Effect {
    /// A message of `PUBLISH` or `SPUBLISH`.
    Message(Publication),
    MonitorLine(Publication),
    Events(events::Events),
}

impl Effect {
    /// Called after the commit.
    pub(super) fn release(self, server: &Arc<Server>) {
        match self {
            Effect::Message(message) => server.publish(message),
            Effect::MonitorLine(line) => server.notifier.send(line),
            Effect::Events(mut held) => held.send(&server.notifier),
        }
    }
}

/// The pending effects, the memory and the time of the current request.
pub(crate) struct Unit<'s> {
    effects: Vec<Effect>,
    /// Bytes of lines for `MONITOR` since the first effect.
    line_bytes: usize,
    memory: Charge<'s>,
    /// `None` on a worker.
    thread: Option<Box<OwnThread>>,
}

impl<'s> Unit<'s> {
    #[inline]
    pub(super) fn on_worker(memory: Charge<'s>) -> Unit<'s> {
        Unit { effects: Vec::new(), line_bytes: 0, memory, thread: None }
    }

    pub(super) fn on_own_thread(memory: Charge<'s>) -> Unit<'s> {
        Unit { thread: Some(Box::new(OwnThread::begin())), ..Unit::on_worker(memory) }
    }

    #[inline]
    pub(super) fn is_on_worker(&self) -> bool {
        self.thread.is_none()
    }

    /// Memory that outlives a command: writes and messages until their proposal, new subscriptions.
    #[inline]
    pub fn memory(&mut self) -> &mut Charge<'s> {
        &mut self.memory
    }

    /// The catalog with the changes of this unit. Only a transaction that has locked it has a copy.
    pub fn catalog(&mut self) -> Option<&mut Arc<Catalog>> {
        self.thread.as_mut()?.catalog.as_mut()
    }

    pub(super) fn set_catalog(&mut self, catalog: Option<Arc<Catalog>>) {
        self.thread.as_mut().expect("no worker locks the catalog").catalog = catalog;
    }

    /// Keeps an effect until the commit.
    pub fn defer(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Keeps a line for `MONITOR` until the commit, unless the unit has too many.
    pub(super) fn show(&mut self, notifier: &Notifier, line: Publication) {
        if self.line_bytes > MAX_HELD_LINES {
            return notifier.send(line);
        }
        self.line_bytes += size_of::<Effect>() + line.size();
        self.defer(Effect::MonitorLine(line));
        if self.line_bytes > MAX_HELD_LINES {
            for effect in &mut self.effects {
                // An empty line keeps the place, because an undo counts the effects.
                if let Effect::MonitorLine(line) = effect {
                    notifier.send(std::mem::take(line));
                }
            }
        }
    }

    /// Ends a unit on a worker. Its messages wait for the batch of its reply, which is the last in `output`.
    #[inline]
    pub fn commit(&mut self, server: &Arc<Server>, output: &mut Output, batch: Option<BatchId>) {
        if !self.effects.is_empty() {
            self.release_effects(server, output, batch);
        }
    }

    #[inline(never)]
    fn release_effects(
        &mut self,
        server: &Arc<Server>,
        output: &mut Output,
        batch: Option<BatchId>,
    ) {
        self.line_bytes = 0;
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Message(message) => {
                    // The output counts the message from now on.
                    self.memory.end();
                    output.publish(message, batch.is_some());
                }
                other => other.release(server),
            }
        }
    }

    /// Ends a unit that has no writes, and drops its other effects.
    pub fn discard(&mut self) {
        self.take_effects();
    }

    pub(super) fn take_effects(&mut self) -> Vec<Effect> {
        self.line_bytes = 0;
        std::mem::take(&mut self.effects)
    }
}

/// The error of an `EXEC` that was itself refused. It ends the transaction.
pub(crate) fn aborted(why: &str) -> CommandError {
    let why = why.strip_prefix("ERR ").unwrap_or(why);
    CommandError::new(format!("{}{why}", aryavarth_resp::EXEC_ABORT_PREFIX))
}

impl ServerContext<'_, '_> {
    /// The catalog as the unit sees it. A request on a worker waits while its libraries are loaded.
    pub(crate) fn catalog(&mut self) -> Result<Arc<Catalog>, CommandError> {
        let server = self.server();
        let may_wait = self.may_run_again_on_worker();
        match self.turn.unit.catalog() {
            Some(own) => Ok(Arc::clone(own)),
            None if may_wait => server.loaded_catalog()?.ok_or(Needs::Catalog.into()),
            None => server.catalog.current(&server.data),
        }
    }

    /// Runs the commands of a script or a transaction. Discards their writes, effects and replies if `work`
    /// misses a record, ends with an error that [undoes](CommandError::undoes_unit) it, or has written and
    /// its reply is cut.
    #[inline]
    pub(super) fn atomically(
        &mut self,
        reply: &mut Reply<'_>,
        work: impl FnOnce(&mut Self, &mut Reply<'_>) -> CommandResult,
    ) -> CommandResult {
        // The queue stays locked from here on, so no other write comes between.
        let savepoint = self.queue().savepoint();
        let replied = reply.mark();
        let effects = self.turn.unit.effects.len();
        let memory = self.turn.unit.memory.taken();
        let database = self.session.database();
        let depends = self.call.depends;
        let catalog = self.turn.unit.catalog().as_deref().map(Arc::as_ptr);
        // The commands must not replace earlier writes of the batch: that could not be undone.
        self.call.first_own = savepoint.operations;
        let (mut result, held) = events::hold(|| work(self, reply));
        if let Some(held) = held {
            self.turn.unit.effects.insert(effects, Effect::Events(held));
        }
        if self.turn.access.attempt().has_missed() {
            result = Err(Needs::Records.into());
        } else if self.loses(reply)
            && result.is_ok()
            && (self.queue().gathered().0 > savepoint.operations
                || self.turn.unit.catalog().as_deref().map(Arc::as_ptr) != catalog)
        {
            result = Err(LONG_REPLY_OF_WRITE);
        }
        if result.as_ref().is_err_and(CommandError::undoes_unit) {
            self.queue().roll_back(savepoint);
            reply.rewind(replied);
            self.turn.unit.effects.truncate(effects);
            self.turn.unit.memory.shrink_to(memory);
            // The client of a resumed command may have moved on and selected another database, which
            // `select` would overwrite in `CLIENT LIST`.
            if self.session.database() != database {
                self.session.select(database);
            }
            self.call.depends = depends;
        }
        result
    }
}
