//! Runs a single command: accounts for its memory, moves it to another thread if it is slow, and
//! validates its reply.

use std::sync::Arc;

use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{CommandSpec, SpecialCommand};
use aryavarth_keyspace::error::{
    CommandError, CommandResult, NO_MEMORY, RestartReason, WRITE_REPLY_TOO_LONG, WRONG_LENGTH,
};
use aryavarth_keyspace::handles::context::{CommandMode, Visibility};
use aryavarth_keyspace::handles::copies::{ITEM_MEMORY_OVERHEAD, argument_copy_bytes};
use aryavarth_keyspace::handles::work::{MAX_ARGUMENTS_ON_WORKER, exceeds_worker_limits};
use aryavarth_keyspace::read_allowance::ReadKind;
use aryavarth_resp::{Args, Reply, ReplySavepoint, is_single_reply};

use super::{ResolvedCommand, audit, long_commands, observers};
use crate::jobs::Job;
use crate::run::{Handler, ServerContext};

/// Number of bytes that an ordinary command may add to a batch in addition to its arguments, for
/// example by rewriting a small collection or one chunk of a string.
const SMALL_WRITE: usize = 16 << 10;

impl ServerContext<'_, '_> {
    /// Runs `work` and records its duration and outcome as a command nested in this transaction or
    /// script.
    pub(super) fn time_nested_command(
        &mut self,
        spec: &'static CommandSpec,
        args: Args<'_>,
        work: impl FnOnce(&mut Self) -> CommandResult,
    ) -> CommandResult {
        let began = self.turn.begin_nested_timing();
        let result = work(self);
        if !matches!(result, Err(CommandError::Again(_))) && self.turn.access.register_stats_event()
        {
            self.turn.record_command(self.session, spec, args, (&result).into());
        }
        self.turn.began = began;
        result
    }

    /// Counts an error from a command nested in this transaction or script.
    pub(super) fn count_error(&mut self, text: &str) {
        if self.turn.access.register_stats_event() {
            self.turn.stats.record_error(text);
        }
    }

    /// Runs a command nested in this one, which must be `EXEC` or a script.
    pub(super) fn run_nested_command(
        &mut self,
        entry: ResolvedCommand,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        // An earlier nested command may have been `SELECT`.
        self.turn.access.select(self.session.database());
        let how = (CommandMode::Transaction, Visibility::Uncommitted);
        let mut part =
            ServerContext::new(&mut *self.turn, &mut *self.session, entry, self.call.queue_id, how);
        part.call.first_own = self.call.first_own;
        let result = match entry.0.flags.contains(Flags::WRITE) {
            true => part.run_writing_part(args, reply),
            false if part.turn.unit.is_on_worker() => part.run(args, reply),
            false => part.run_reading_part(args, reply),
        };
        if let Some(batch) = part.call.depends {
            self.call.add_commit_dependency(batch);
        }
        if entry.0.is_about_all_keys {
            // Refresh the reader's timestamp. This keyspace-wide command evaluated expiry at the
            // current time. With the older timestamp, later commands could see keys that this
            // command treated as expired.
            self.turn.access.reader().refresh_time();
        }
        result
    }

    /// Runs the command, validates its reply, and notifies observers such as `MONITOR`.
    #[inline]
    pub(crate) fn run(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        self.turn.access.begin_command(self.mode);
        if self.session.receives_push_messages() {
            observers::track_reads(self, args);
        }
        if self.turn.server.notifier.monitors().has_clients() {
            observers::report_script_to_monitors(self, args);
        }
        let start = reply.buffer().len();
        let mark = reply.savepoint();
        let is_usual =
            !exceeds_worker_limits([args]) && !self.session.wait_state().has_fetched_from_disk();
        let mut result =
            if is_usual { self.call_handler(args, reply) } else { self.call_or_move(args, reply) };
        if self.turn.access.non_blocking_attempt().had_cache_miss() {
            return Err(RestartReason::Records.into());
        }
        if let Err(CommandError::Again(needs)) = result {
            // A command inside a script or transaction cannot move to another thread on its own.
            if needs != RestartReason::OtherThread || self.mode == CommandMode::Transaction {
                return result;
            }
            reply.roll_back_to(mark);
            self.turn.access.reset_memory_meter();
            result = long_commands::offload_command(self, args, reply);
        }
        if result.is_ok()
            && !reply.is_truncated()
            && !self.has_whole_reply(&reply.buffer()[start..])
        {
            let client = self.session.client().id().0;
            let command = self.spec.full_name;
            tracing::error!(client, command, "connection closed: a stored value is malformed");
            self.session.close();
            result = Err(WRONG_LENGTH);
        }
        if self.session.receives_push_messages() {
            observers::reset_caching_override(self);
        }
        if self.turn.server.notifier.monitors().has_clients() {
            observers::report_to_monitors(self, args);
        }
        if self.spec.flags.contains(Flags::ADMIN) {
            audit::record(self, args, (&result).into());
        }
        if self.turn.stats.is_command_sampled() {
            observers::sample_keys(self, args);
        }
        result
    }

    /// Calls the command's handler.
    ///
    /// # Errors
    /// Fails if the handler fails, or if one of the handler's writes was rejected and therefore not
    /// performed.
    #[inline(always)]
    pub(crate) fn call_handler(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        let result = match self.handler {
            Handler::Data(handler) if self.spec.flags.contains(Flags::WRITE) => {
                let mark = reply.savepoint();
                let mut context = self.data_context();
                context.begin_command(args)?;
                // Let the reply overdraw the memory budget. Otherwise the command's own copy of a
                // large element would leave no room for the reply, and the element could never be
                // popped.
                let result = reply.with_doubled_budget(|reply| {
                    context.run_catching_panics(|cx| handler(cx, args, reply))
                });
                let result = context.finish_command(result);
                reply.truncate_if_over_budget(self.turn.access.charged_memory_bytes());
                match self.is_reply_undeliverable(reply) && result.is_ok() {
                    true => self.undo_for_reply(reply, mark),
                    false => result,
                }
            }
            Handler::Data(handler) => {
                let mut context = self.data_context();
                context.begin_command(args)?;
                let result = context.run_catching_panics(|cx| handler(cx, args, reply));
                context.finish_command(result)
            }
            Handler::Server(handler) => {
                self.data_context().begin_command(args)?;
                let result = handler(self, args, reply);
                self.data_context().finish_command(result)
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

    /// Returns whether `reply` cannot be delivered because it was truncated. Always returns `false`
    /// if the client does not expect a reply.
    #[inline(always)]
    pub(super) fn is_reply_undeliverable(&self, reply: &Reply<'_>) -> bool {
        reply.is_truncated() && self.session.wants_reply()
    }

    /// Rolls back a command whose reply was truncated. A script or transaction is instead rolled
    /// back as a whole when it ends.
    #[cold]
    fn undo_for_reply(&mut self, reply: &mut Reply<'_>, mark: ReplySavepoint) -> CommandResult {
        if self.mode != CommandMode::Single || !self.turn.access.undo_writes() {
            return Ok(());
        }
        reply.roll_back_to(mark);
        // Do not wait for the open batch: it may be empty after the rollback, and an empty batch
        // never completes.
        self.call.depends = None;
        Err(WRITE_REPLY_TOO_LONG)
    }

    /// Runs a command whose request is large, or whose earlier attempts needed records that were
    /// not in memory. The command is moved to another thread if necessary.
    #[cold]
    fn call_or_move(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        let waiting = self.session.wait_state();
        let needs_no_session = matches!(self.handler, Handler::Data(_))
            && !self.spec.changes_session()
            && !self.spec.is_about_all_keys;
        let keeps_missing = waiting.has_reached_fetch_limit() && needs_no_session;
        let mut data = self.data_context();
        if data.work_budget().is_large_request(args)
            || keeps_missing && data.work_budget().is_command_offloadable()
        {
            long_commands::offload_command(self, args, reply)
        } else if args.len() > MAX_ARGUMENTS_ON_WORKER {
            self.call_with_argument_accounting(args, reply)
        } else {
            self.call_handler(args, reply)
        }
    }

    /// Like [`call_handler`](ServerContext::call_handler), but also accounts for the memory of the
    /// lists and tables that the command builds from its arguments.
    #[cold]
    pub(crate) fn call_with_argument_accounting(
        &mut self,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let mut charge = self.server().data.new_memory_charge(self.session.request_origin());
        // When `maxmemory-clients` is set, the client is not charged for the per-argument overhead.
        // The same rule applies to the argument copies that a large write makes.
        let is_free = self.server().config.hot_settings().max_client_memory().is_some();
        match is_free || charge.try_charge(args.len() * ITEM_MEMORY_OVERHEAD) {
            true => self.call_handler(args, reply),
            false => Err(NO_MEMORY),
        }
    }

    /// Runs a command without the write flag inside an offloaded transaction or script, and charges
    /// a read to the [read allowance](aryavarth_keyspace::read_allowance).
    ///
    /// Of a script's reads, only searches are charged. Applications rely on scripts that scan and
    /// then delete many keys, and `busy-reply-threshold` already governs those.
    #[cold]
    fn run_reading_part(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        let is_search = self.spec.uses_search_indexes();
        let is_charged = self.spec.flags.contains(Flags::READONLY)
            && (!self.turn.runs_script || is_search)
            && self.data_context().work_budget().is_cancellable();
        if !is_charged {
            return self.run(args, reply);
        }
        let client = Arc::clone(self.session.caller_context().flags);
        let kind = if is_search { ReadKind::Search } else { ReadKind::Other };
        client.read_allowance.charge(kind, || {
            self.data_context().work_budget().check_client_alive()?;
            self.run(args, reply)
        })
    }

    /// Runs a write command inside a transaction or script, and charges the bytes that it adds to
    /// the batch as client memory. Writes of up to [`SMALL_WRITE`] bytes are not charged. Outside a
    /// script, a write is also exempt if the earlier charge for its arguments covers it.
    fn run_writing_part(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
        let before = self.lock_write_queue().open_batch_bytes();
        let result = self.run(args, reply);
        let added = self.lock_write_queue().open_batch_bytes().saturating_sub(before);
        if added > SMALL_WRITE && (self.turn.runs_script || added > self.covered_copies(args)) {
            self.turn.access.reset_memory_meter();
            self.turn.unit.memory_charge().force_charge(added);
        }
        result
    }

    /// Returns how many bytes a command in a transaction may add to the batch without a further
    /// memory charge, because they have already been accounted for.
    fn covered_copies(&self, args: Args<'_>) -> usize {
        match self.server().config.hot_settings().max_client_memory() {
            Some(_) => argument_copy_bytes(args),
            // The transaction has already been charged for two copies of its arguments.
            None => 2 * (args.total_bytes() + args.len() * ITEM_MEMORY_OVERHEAD),
        }
    }

    /// Returns whether the reply matches its declared length, which it may not if a stored value is
    /// malformed.
    #[inline(always)]
    fn has_whole_reply(&self, reply: &[u8]) -> bool {
        // Skip the check for subscribe commands, which send one reply per channel, and for `EXEC`,
        // whose nested replies have already been checked.
        let has_several = self.spec.subscribes || self.spec.special == SpecialCommand::Exec;
        let is_dropped = self.session.exceeded_output_limit() || !self.session.wants_reply();
        reply.is_empty() || has_several || is_dropped || is_single_reply(reply)
    }
}
