//! Begins and runs a call: counts what it copies, moves it to another thread if it takes long, and checks its
//! reply.

use super::{audit, long_commands, observers};
use crate::data::context::{After, Context, Handler, Mode, Visibility};
use crate::data::copies::{LONG_WRITE, OVERHEAD, own_copies};
use crate::data::turn::Turn;
use crate::data::work::MAX_ARGUMENTS_ON_WORKER;
use crate::error::{CommandResult, NO_MEMORY, WRONG_LENGTH};
use crate::resp::{Args, Reply, is_one_reply};
use crate::session::{ReplyMode, Session};
use crate::spec::flags::Flags;
use crate::spec::{CommandId, Spec};
use crate::write_path::QueueId;

/// A command: its specification and its function.
pub(crate) type Entry = (&'static Spec, Handler);
/// Finds the command of a request. It is passed in, because this module may not import the registry.
pub(crate) type Resolver = fn(Args<'_>) -> Option<Entry>;

/// Bytes that an ordinary command adds to a batch besides its arguments: a small collection, or a chunk.
const SMALL_WRITE: usize = 16 << 10;

impl<'c, 's> Context<'c, 's> {
    /// Begins a call whose keys belong to this queue.
    #[inline]
    pub(crate) fn new(
        turn: &'c mut Turn<'s>,
        session: &'c mut Session,
        (spec, handler): Entry,
        queue_id: QueueId,
        (mode, visibility): (Mode, Visibility),
    ) -> Context<'c, 's> {
        let (first_own, depends, after) = (usize::MAX, None, After::Nothing);
        Context {
            turn,
            session,
            spec,
            handler,
            mode,
            visibility,
            queue_id,
            first_own,
            depends,
            after,
        }
    }

    /// Records the time and the outcome of `work` as those of a command within this one.
    pub(super) fn time_part(
        &mut self,
        spec: &'static Spec,
        args: Args<'_>,
        work: impl FnOnce(&mut Self) -> CommandResult,
    ) -> CommandResult {
        let began = self.turn.begin_part();
        let result = work(self);
        self.turn.note(self.session, spec, args, (&result).into());
        self.turn.began = began;
        result
    }

    /// Runs a command as a part of this one, which is `EXEC` or a script. `first_own` is the number of
    /// operations in the open batch before those of the whole.
    pub(super) fn run_part(
        &mut self,
        entry: Entry,
        first_own: usize,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        // An earlier part may have been `SELECT`.
        self.turn.select(self.session.database);
        let how = (Mode::Transaction, Visibility::Uncommitted);
        let mut part = Context::new(&mut *self.turn, &mut *self.session, entry, self.queue_id, how);
        part.first_own = first_own;
        let result = match entry.0.flags.contains(Flags::WRITE) {
            true => part.run_writing_part(args, reply),
            false => part.run(args, reply),
        };
        if let Some(batch) = part.depends {
            self.depend_on(batch);
        }
        if entry.0.is_about_all_keys {
            // A command on all keys uses the current time. Keys that have expired for it must stay
            // expired for the next ones.
            self.turn.reader.refresh_time();
        }
        result
    }

    /// Runs the command.
    #[inline]
    pub(crate) fn run(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        self.turn.unwritten = 0;
        self.turn.may_make_room = self.mode == Mode::Single;
        self.turn.has_written = false;
        self.turn.has_looked_up = false;
        if self.session.receiver.is_some() {
            observers::remember_reads(self, args);
        }
        self.work().begin_reads();
        if self.turn.server.notifier.monitors.are_any() {
            observers::show_script(self, args);
        }
        let start = reply.buffer().len();
        let mut result = match args.len() > MAX_ARGUMENTS_ON_WORKER {
            true if self.work().has_many_arguments(args) => long_commands::start(self, args, reply),
            true => self.call_long(args, reply),
            false => self.call(args, reply),
        };
        if result.is_err() && self.work().needs_other_thread() {
            reply.buffer().truncate(start);
            self.turn.copies.end();
            result = long_commands::start(self, args, reply);
        }
        if result.is_ok() && !reply.is_cut() && !self.has_whole_reply(&reply.buffer()[start..]) {
            let (client, command) = (self.session.client.id.0, self.spec.full_name);
            tracing::error!(client, command, "closed: a stored value is malformed");
            self.session.closing = true;
            result = Err(WRONG_LENGTH);
        }
        if self.session.receiver.is_some() {
            observers::end_exception(self);
        }
        if self.turn.server.notifier.monitors.are_any() {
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
    #[inline]
    pub(crate) fn call(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        self.turn.refused_write = None;
        self.turn.copies.end();
        if self.spec.may_write() && args.bytes() > LONG_WRITE {
            self.charge_request(args)?;
        }
        let result = (self.handler)(self, args, reply);
        self.turn.refused_write.take().map_or(result, Err)
    }

    /// As [`call`](Context::call), and counts the lists and tables that a command makes of its arguments.
    #[cold]
    pub(crate) fn call_long(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        let mut charge = self.server().charge(self.session.sender);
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
        if added > SMALL_WRITE && (self.turn.runs_script || added > own_copies(args)) {
            self.turn.copies.end();
            self.turn.held_back.force(added);
        }
        result
    }

    /// Whether the reply has the length that it states. If a stored value is malformed, it may not.
    #[inline]
    fn has_whole_reply(&self, reply: &[u8]) -> bool {
        // A subscription has a reply for each channel. `EXEC` contains replies that were checked.
        let has_several = self.spec.subscribes || self.spec.id == CommandId::EXEC;
        let is_dropped = self.session.overflows || self.session.replies != ReplyMode::On;
        reply.is_empty() || has_several || is_dropped || is_one_reply(reply)
    }
}
