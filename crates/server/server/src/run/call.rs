//! Begins and runs a call: measures its memory, moves it to another thread if it takes long, and checks its
//! reply.

use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{Spec, Special};
use aryavarth_keyspace::error::{
    CommandError, CommandResult, LONG_REPLY_OF_WRITE, NO_MEMORY, Needs, WRONG_LENGTH,
};
use aryavarth_keyspace::handles::context::{Mode, Visibility};
use aryavarth_keyspace::handles::copies::{OVERHEAD, own_copies};
use aryavarth_keyspace::handles::work::{MAX_ARGUMENTS_ON_WORKER, are_long};
use aryavarth_resp::{Args, Mark, Reply, is_one_reply};

use super::{Entry, audit, long_commands, observers};
use crate::jobs::Job;
use crate::run::{Handler, ServerContext};

/// Bytes that an ordinary command adds to a batch besides its arguments: a small collection, or a chunk.
const SMALL_WRITE: usize = 16 << 10;

impl ServerContext<'_, '_> {
    /// Records the time and the outcome of `work` as those of a command within this one.
    pub(super) fn time_part(
        &mut self,
        spec: &'static Spec,
        args: Args<'_>,
        work: impl FnOnce(&mut Self) -> CommandResult,
    ) -> CommandResult {
        let began = self.turn.begin_part();
        let result = work(self);
        if !matches!(result, Err(CommandError::Again(_))) && self.turn.access.is_new_event() {
            self.turn.note(self.session, spec, args, (&result).into());
        }
        self.turn.began = began;
        result
    }

    /// Counts the error of a command within this one.
    pub(super) fn count_error(&mut self, text: &str) {
        if self.turn.access.is_new_event() {
            self.turn.stats.error(text);
        }
    }

    /// Runs a command as a part of this one, which is `EXEC` or a script.
    pub(super) fn run_part(
        &mut self,
        entry: Entry,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        // An earlier part may have been `SELECT`.
        self.turn.access.select(self.session.database());
        let how = (Mode::Transaction, Visibility::Uncommitted);
        let mut part =
            ServerContext::new(&mut *self.turn, &mut *self.session, entry, self.call.queue_id, how);
        part.call.first_own = self.call.first_own;
        let result = match entry.0.flags.contains(Flags::WRITE) {
            true => part.run_writing_part(args, reply),
            false => part.run(args, reply),
        };
        if let Some(batch) = part.call.depends {
            self.call.depend_on(batch);
        }
        if entry.0.is_about_all_keys {
            // A command on all keys uses the current time. Keys that have expired for it must stay
            // expired for the next ones.
            self.turn.access.reader().refresh_time();
        }
        result
    }

    /// Runs the command.
    #[inline]
    pub(crate) fn run(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        self.turn.access.begin_command(self.mode);
        if self.session.is_receiver() {
            observers::remember_reads(self, args);
        }
        if self.turn.server.notifier.monitors().are_any() {
            observers::show_script(self, args);
        }
        let start = reply.buffer().len();
        let mark = reply.mark();
        let is_usual = !are_long([args]) && !self.session.waiting().has_fetched();
        let mut result =
            if is_usual { self.call(args, reply) } else { self.call_or_move(args, reply) };
        if self.turn.access.attempt().has_missed() {
            return Err(Needs::Records.into());
        }
        if let Err(CommandError::Again(needs)) = result {
            // A script or a transaction moves only as a whole.
            if needs != Needs::OtherThread || self.mode == Mode::Transaction {
                return result;
            }
            reply.rewind(mark);
            self.turn.access.restart_memory();
            result = long_commands::start(self, args, reply);
        }
        if result.is_ok() && !reply.is_cut() && !self.has_whole_reply(&reply.buffer()[start..]) {
            let client = self.session.client().id().0;
            let command = self.spec.full_name;
            tracing::error!(client, command, "connection closed: a stored value is malformed");
            self.session.close();
            result = Err(WRONG_LENGTH);
        }
        if self.session.is_receiver() {
            observers::end_exception(self);
        }
        if self.turn.server.notifier.monitors().are_any() {
            observers::show(self, args);
        }
        if self.spec.flags.contains(Flags::ADMIN) {
            audit::record(self, args, (&result).into());
        }
        if self.turn.stats.samples_command() {
            observers::sample_keys(self, args);
        }
        result
    }

    /// Calls the function of the command.
    ///
    /// # Errors
    /// Those of the function, or if one of its writes was refused and left out.
    #[inline(always)]
    pub(crate) fn call(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        let result = match self.handler {
            Handler::Data(handler) if self.spec.flags.contains(Flags::WRITE) => {
                let mark = reply.mark();
                let mut context = self.data();
                context.begin(args)?;
                // Otherwise the command's own copy displaces the reply, and a large element could never be popped.
                let result =
                    reply.with_overdraft(|reply| context.contained(|cx| handler(cx, args, reply)));
                let result = context.finish(result);
                reply.repay_overdraft(self.turn.access.memory_taken());
                match self.loses(reply) && result.is_ok() {
                    true => self.undo_for_reply(reply, mark),
                    false => result,
                }
            }
            Handler::Data(handler) => {
                let mut context = self.data();
                context.begin(args)?;
                let result = context.contained(|cx| handler(cx, args, reply));
                context.finish(result)
            }
            Handler::Server(handler) => {
                self.data().begin(args)?;
                let result = handler(self, args, reply);
                self.data().finish(result)
            }
        };
        if let Some(deferred) = self.call.deferred.take() {
            self.after = Some(
                deferred
                    .map_job(|job| -> Job { Box::new(|server, reply| job(&server.data, reply)) }),
            );
        }
        result
    }

    /// Whether the client waits for a reply that it cannot get.
    #[inline(always)]
    pub(super) fn loses(&self, reply: &Reply<'_>) -> bool {
        reply.is_cut() && self.session.wants_reply()
    }

    /// Undoes a command whose reply is cut. A script or a transaction is undone as a whole, at its end.
    #[cold]
    fn undo_for_reply(&mut self, reply: &mut Reply<'_>, mark: Mark) -> CommandResult {
        if self.mode != Mode::Single || !self.turn.access.undo_writes() {
            return Ok(());
        }
        reply.rewind(mark);
        // The open batch may be empty now, and then it never completes.
        self.call.depends = None;
        Err(LONG_REPLY_OF_WRITE)
    }

    /// Calls a command that has a long request or has missed records, here or on another thread.
    #[cold]
    fn call_or_move(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        let waiting = self.session.waiting();
        let needs_no_session = matches!(self.handler, Handler::Data(_))
            && !self.spec.changes_session()
            && !self.spec.is_about_all_keys;
        let keeps_missing = waiting.has_fetched_enough() && needs_no_session;
        let mut data = self.data();
        if data.work().has_long_request(args) || keeps_missing && data.work().is_movable() {
            long_commands::start(self, args, reply)
        } else if args.len() > MAX_ARGUMENTS_ON_WORKER {
            self.call_long(args, reply)
        } else {
            self.call(args, reply)
        }
    }

    /// As [`call`](ServerContext::call), and counts the lists and tables that a command makes of its arguments.
    #[cold]
    pub(crate) fn call_long(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        let mut charge = self.server().data.charge(self.session.sender());
        // As for the copies of a long write.
        let is_free = self.server().config.hot().clients_memory().is_some();
        match is_free || charge.take(args.len() * OVERHEAD) {
            true => self.call(args, reply),
            false => Err(NO_MEMORY),
        }
    }

    /// Runs a part that may write, and counts what it adds to the batch beyond its arguments.
    fn run_writing_part(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        let before = self.queue().open_bytes();
        let result = self.run(args, reply);
        let added = self.queue().open_bytes().saturating_sub(before);
        if added > SMALL_WRITE && (self.turn.runs_script || added > self.covered_copies(args)) {
            self.turn.access.restart_memory();
            self.turn.unit.memory().force(added);
        }
        result
    }

    /// The bytes that a command of a transaction may add to the batch without a further count.
    fn covered_copies(&self, args: Args<'_>) -> usize {
        match self.server().config.hot().clients_memory() {
            Some(_) => own_copies(args),
            // The transaction has counted its arguments twice.
            None => 2 * (args.bytes() + args.len() * OVERHEAD),
        }
    }

    /// Whether the reply has the length that it states. If a stored value is malformed, it may not.
    #[inline(always)]
    fn has_whole_reply(&self, reply: &[u8]) -> bool {
        // A subscription has a reply for each channel. `EXEC` contains replies that were checked.
        let has_several = self.spec.subscribes || self.spec.special == Special::Exec;
        let is_dropped = self.session.has_overflowed() || !self.session.wants_reply();
        reply.is_empty() || has_several || is_dropped || is_one_reply(reply)
    }
}
