//! Runs the commands of a script.

use aryavarth::SpaceClaim;
use aryavarth_acl::LogContext;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{CommandProperties, CommandSpec, SpecialCommand};
use aryavarth_base::containment::without_panic_containment;
use aryavarth_keyspace::error::{
    CommandError, CommandResult, NO_MEMORY, NO_REPLICAS, RESERVED_KEY_ERROR, RestartReason,
};
use aryavarth_keyspace::handles::access::ReadSource;
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_keyspace::write_lock::acquire_apply_lock;
use aryavarth_lua::{Flags as ScriptFlags, Host, LogLevel, RunError, ScriptControl, ScriptRng};
use aryavarth_node::reserved;
use aryavarth_resp::{Args, OwnedRequest, Reply};
use aryavarth_topology::Slot;
use aryavarth_write_path::BatchAnnotation;

use super::{BEFORE_KEYS, Invocation};
use crate::run::unit::ExecutionTimeBudget;
use crate::run::{ResolvedCommand, Resolver, ServerContext, denial};
use crate::scripting::running::RunningScript;

/// A running script is interrupted periodically to check its limits. After this many checks, a
/// script that runs on a worker is moved to its own thread.
const CHECKS_ON_WORKER: u32 = 1000;
/// Maximum size in bytes of a Lua string or table while a script runs on a worker. The limit is
/// needed because a single Lua instruction can process a whole string and cannot be interrupted.
const LONGEST_ON_WORKER: usize = 1 << 20;

/// The restrictions and privileges that apply to a running script.
struct Rights {
    is_readonly: bool,
    /// Whether the script has declared keys, and therefore belongs to a shard.
    has_keys: bool,
    /// The only hash slot that the script may use in a cluster, if it is restricted to one.
    slot: Option<Slot>,
    /// Whether the script may add data while `maxmemory` is exceeded or the disk is full.
    ignores_data_limit: bool,
}

impl Rights {
    fn new(spec: &CommandSpec, flags: Option<ScriptFlags>, first_key: Option<&[u8]>) -> Rights {
        let has = |flag| flags.is_some_and(|flags| flags.contains(flag));
        let is_bound = flags.is_some() && !has(ScriptFlags::ALLOW_CROSS_SLOT_KEYS);
        Rights {
            is_readonly: spec.flags.contains(Flags::READONLY) || has(ScriptFlags::NO_WRITES),
            has_keys: first_key.is_some(),
            slot: first_key.filter(|_| is_bound).map(Slot::for_key),
            ignores_data_limit: has(ScriptFlags::ALLOW_OOM),
        }
    }
}

pub(super) struct ScriptHost<'h, 'c, 's> {
    cx: &'h mut ServerContext<'c, 's>,
    rights: Rights,
    /// Whether the client has sent the script in a transaction.
    mode: CommandMode,
    /// The handle through which the script can be killed, or `None` while it runs on a worker.
    running: Option<&'h RunningScript>,
    allowance: ExecutionTimeBudget,
    checks_on_worker: u32,
    resolver: Resolver,
    has_written: bool,
    /// The error that aborts the script. Once this is set, no further command runs, even if the
    /// script catches the error.
    stop: Option<CommandError>,
    /// Number of change notifications in the open batch that do not need to be charged to the
    /// memory budget. They were either charged already or added before the script started.
    charged_notes: Option<usize>,
    /// The last command's error, which is not yet in the statistics. It is added later, to avoid
    /// counting it twice if the script itself fails with the same error.
    uncounted: Option<String>,
}

impl<'h, 'c, 's> ScriptHost<'h, 'c, 's> {
    #[inline]
    pub fn new(
        cx: &'h mut ServerContext<'c, 's>,
        invocation: &Invocation<'_>,
        running: Option<&'h RunningScript>,
    ) -> ScriptHost<'h, 'c, 's> {
        let Invocation { program, args, keys, resolver, mode } = *invocation;
        let first_key = if keys > 0 { args.get(BEFORE_KEYS) } else { None };
        ScriptHost {
            rights: Rights::new(cx.spec, program.flags(), first_key),
            cx,
            mode,
            running,
            allowance: match mode {
                CommandMode::Single => ExecutionTimeBudget::SCRIPT,
                CommandMode::Transaction => ExecutionTimeBudget::SCRIPT_IN_TRANSACTION,
            },
            checks_on_worker: 0,
            resolver,
            has_written: false,
            stop: None,
            charged_notes: None,
            uncounted: None,
        }
    }

    /// Determines the script's final result from the interpreter's outcome and the reply that the
    /// script returned.
    #[inline]
    pub fn finish(&mut self, outcome: Result<(), RunError>, returned: &[u8]) -> CommandResult {
        if let (Ok(()), None, [b'-', text @ .., b'\r', b'\n']) = (&outcome, &self.stop, returned) {
            self.count_returned(&String::from_utf8_lossy(text));
        }
        if !matches!(outcome, Err(RunError::Raised { is_counted: true, .. })) {
            self.count_error();
        }
        match outcome {
            Ok(()) if self.stop.is_none() => Ok(()),
            outcome => Err(self.failure(outcome.err())),
        }
    }

    #[cold]
    fn failure(&mut self, error: Option<RunError>) -> CommandError {
        match (self.stop.take(), error) {
            (
                Some(
                    stop @ (CommandError::Again(_)
                    | CommandError::Retry(_)
                    | CommandError::NoLeader
                    | CommandError::Store(_)),
                ),
                _,
            ) => stop,
            // Use the interpreter's version of the error, which includes the script's line number.
            (Some(stop), Some(RunError::Raised { text, .. }))
                if text.starts_with(&stop.to_string()) =>
            {
                CommandError::Limit(text.into())
            }
            (Some(stop), _) => stop,
            (None, Some(RunError::Raised { text, .. })) => CommandError::new(text),
            (None, Some(RunError::OutOfMemory(text))) => CommandError::Limit(text.into()),
            // The script created a string or table that is too large to handle on a worker.
            (None, Some(RunError::Stopped) | None) => RestartReason::OtherThread.into(),
        }
    }

    /// Adds an error reply returned by the script to the error statistics. If the script merely
    /// passed on the error of its last command, the error is skipped here, because it is counted
    /// separately.
    #[cold]
    fn count_returned(&mut self, error: &str) {
        if self.uncounted.as_deref() != Some(error) {
            self.cx.count_error(error);
        }
    }

    fn count_error(&mut self) {
        if let Some(error) = self.uncounted.take() {
            self.cx.count_error(&error);
        }
    }

    /// Fails if the script was killed.
    fn check_killed(&mut self) -> CommandResult {
        let Some(text) = self.running.and_then(RunningScript::kill_error) else { return Ok(()) };
        self.cx.turn.unit.record_killed_script();
        // As in Redis, a transaction continues if one of its scripts is killed before writing. A
        // script that has already written, which Redis could not kill, is rolled back instead.
        match self.mode == CommandMode::Transaction && !self.has_written {
            true => Err(CommandError::new(text)),
            false => Err(CommandError::Limit(text.into())),
        }
    }

    /// Finds the command, and checks whether the script may run it now.
    fn admit(&mut self, args: Args<'_>) -> Result<ResolvedCommand, CommandError> {
        let (spec, handler) = (self.resolver)(args).ok_or(UNKNOWN)?;
        let checked = self.examine(spec, args);
        if checked.is_err() && self.cx.turn.access.register_stats_event() {
            self.cx.turn.stats.command_stats(spec.id).record_rejection();
        }
        checked.map(|()| (spec, handler))
    }

    fn examine(&mut self, spec: &CommandSpec, args: Args<'_>) -> CommandResult {
        if !spec.accepts_arg_count(args.len()) {
            return Err(WRONG_ARGUMENTS);
        }
        let changes_session =
            matches!(spec.special, SpecialCommand::ReadOnly | SpecialCommand::ReadWrite);
        if changes_session || spec.flags.intersects(Flags::NOSCRIPT.with(Flags::NO_MULTI)) {
            return Err(NOT_ALLOWED);
        }
        if self.cx.server().rejects_stale_reads(self.cx.session.request_origin())
            && !spec.flags.contains(Flags::STALE)
        {
            return Err(STALE_REPLICA);
        }
        self.permit(spec, args)?;
        let writes = spec.flags.contains(Flags::WRITE);
        if self.rights.is_readonly && (writes || spec.has_property(CommandProperties::PUBLISHES)) {
            return Err(READ_ONLY);
        }
        if writes {
            self.check_writable()?;
        }
        if writes && !self.has_written {
            if self.cx.server().has_too_few_replicas()
                && !self.cx.session.request_origin().is_trusted()
            {
                return Err(NO_REPLICAS);
            }
            let grows = spec.flags.contains(Flags::DENYOOM) && !self.rights.ignores_data_limit;
            let is_refused =
                self.cx.server().data.rejects_script_writes_from(self.cx.session.request_origin());
            if grows && is_refused {
                return Err(self.cx.server().data.oom_error());
            }
            let state = self.cx.lock_write_queue();
            let refusal = if grows { state.write_admission_error() } else { state.fence_error() };
            refusal.map_or(Ok(()), |error| Err(CommandError::from(error)))?;
        }
        if writes {
            self.charge_notes()?;
        }
        spec.key_indexes(&args).try_for_each(|key| self.check_key(&args[key]))
    }

    /// Checks that the server still accepts writes. If it has become a replica while the script was
    /// running, the whole request is rolled back. In Redis, the role never changes between two
    /// writes of a script, so scripts do not expect that.
    fn check_writable(&mut self) -> CommandResult {
        self.cx.server().check_writable(self.cx.session.request_origin()).map_err(|error| {
            let has_own_batch = !self.cx.turn.unit.is_on_worker()
                && self.cx.lock_write_queue().open_batch_size().0 > 0;
            if self.has_written || has_own_batch { error.into_limit_error() } else { error }
        })
    }

    /// Charges the script for the memory of the change notifications that its writes have queued.
    ///
    /// The batch size limit does not bound this memory. Each notification holds a copy of the key,
    /// whereas the write of a collection element stays small even if the key is long.
    fn charge_notes(&mut self) -> CommandResult {
        let notes = self.cx.lock_write_queue().annotations();
        let count = notes.len();
        let new = notes.get(self.charged_notes.unwrap_or(count)..).unwrap_or_default();
        let bytes = new.iter().map(BatchAnnotation::size).sum();
        if !self.cx.turn.unit.memory_charge().try_charge(bytes) {
            return Err(NO_MEMORY);
        }
        self.charged_notes = Some(count);
        Ok(())
    }

    fn permit(&mut self, spec: &CommandSpec, args: Args<'_>) -> CommandResult {
        let session = &mut *self.cx.session;
        let server = self.cx.turn.server;
        if session.request_origin().is_trusted() {
            // A script replayed from a file or a replication source may only run commands that read
            // or write data.
            let reads = spec.flags.contains(Flags::READONLY) || spec.is_same_everywhere;
            return if reads { Ok(()) } else { spec.check_replayable().map_err(CommandError::new) };
        }
        let Err(denial) = denial::check_initial_permissions(session, spec, args) else {
            return Ok(());
        };
        let denied = denial.message(session.user(), spec);
        if self.cx.turn.access.register_stats_event() {
            denial::log_acl_denial(&server.acl, session, (spec, args), denial, LogContext::Lua);
        }
        let why = denied.strip_prefix("NOPERM ").unwrap_or(&denied);
        Err(CommandError::from_reason(format!("ACL failure in script: {why}")))
    }

    /// Returns whether a command could conflict with a lock, for example by writing a locked key.
    fn meets_lock(&mut self, spec: &CommandSpec, args: Args<'_>) -> bool {
        // A search may wait for its index's lock, so it must not run on a worker.
        if self.cx.turn.unit.is_on_worker() && spec.uses_search_indexes() {
            return true;
        }
        let locks = self.cx.lock_write_queue().locks();
        let is_locked = |key: &&[u8]| locks.is_key_locked(key);
        locks.has_held_locks()
            && (spec.writes_all_keys() || spec.keys_to_write(args).iter().any(is_locked))
    }

    /// Checks that the script may access `key`. All its keys must be in one shard, because its
    /// effects commit in a single batch.
    fn check_key(&self, key: &[u8]) -> CommandResult {
        let server = self.cx.turn.server;
        if reserved::is_reserved(key) {
            return Err(RESERVED_KEY_ERROR);
        }
        if !server.data.is_sharded() {
            return Ok(());
        }
        if !self.rights.has_keys || server.data.queue_for_key(key) != self.cx.call.queue_id {
            return Err(NOT_LOCAL);
        }
        match self.rights.slot {
            Some(slot) if Slot::for_key(key) != slot => Err(OTHER_SLOT),
            _ => Ok(()),
        }
    }

    /// Runs one of the script's commands in the same way as a command in a transaction.
    fn perform(
        &mut self,
        (spec, handler): ResolvedCommand,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        if self.meets_lock(spec, args) {
            return Err(RestartReason::OtherThread.into());
        }
        let is_write = spec.flags.contains(Flags::WRITE);
        // A script that has already written may keep writing even if the disk is full. Redis treats
        // `maxmemory` in the same way.
        let may_store = self.has_written || self.rights.ignores_data_limit;
        self.has_written |= is_write;
        if let Some(running) = self.running
            && is_write
            && self.mode == CommandMode::Single
        {
            running.record_write();
        }
        let queue_id = self.cx.call.queue_id;
        let cx = &mut *self.cx;
        let is_on_own_thread = !cx.turn.unit.is_on_worker();
        if is_on_own_thread && cx.turn.access.read_source() == ReadSource::Follower {
            cx.turn
                .access
                .set_apply_lock(Some(acquire_apply_lock(cx.turn.server.data.cluster(), queue_id)?));
        }
        cx.time_nested_command(spec, args, |cx| {
            if !is_on_own_thread {
                self.allowance.begin_at(cx.turn.began);
            }
            // The script needs the whole reply, however long it is.
            let call = cx.session.begin_script_call();
            cx.turn.runs_script = true;
            cx.turn.access.allow_reserved_disk_space(if may_store {
                SpaceClaim::Update
            } else {
                SpaceClaim::Growth
            });
            let result = cx.run_nested_command((spec, handler), args, reply);
            cx.turn.access.allow_reserved_disk_space(SpaceClaim::Growth);
            cx.turn.runs_script = false;
            cx.session.end_script_call(call);
            if is_on_own_thread {
                cx.turn.access.set_apply_lock(None);
            }
            result
        })
    }
}

impl Host for ScriptHost<'_, '_, '_> {
    fn call(&mut self, words: &OwnedRequest, reply: &mut Reply<'_>) {
        if let Some(stop) = &self.stop {
            return reply.error(&stop.to_string());
        }
        self.count_error();
        let args = words.args();
        let start = reply.buffer().len();
        let result = without_panic_containment(|| {
            self.admit(args).and_then(|entry| self.perform(entry, args, reply))
        });
        if let Err(error) = result {
            let text = error.to_string();
            reply.buffer().truncate(start);
            reply.error(&text);
            match error.rolls_back_request() {
                true => self.stop = Some(error),
                false => self.uncounted = Some(text),
            }
        }
    }

    fn may_run(&mut self, words: &OwnedRequest) -> Option<bool> {
        let args = words.args();
        let (spec, _) = (self.resolver)(args)?;
        Some(denial::check_initial_permissions(self.cx.session, spec, args).is_ok())
    }

    fn log(&mut self, level: LogLevel, message: &str) {
        if self.stop.is_some() || !self.cx.turn.access.register_stats_event() {
            return;
        }
        match level {
            LogLevel::Debug | LogLevel::Verbose => tracing::debug!(text = message, "script"),
            LogLevel::Notice => tracing::info!(text = message, "script"),
            LogLevel::Warning => tracing::warn!(text = message, "script"),
        }
    }

    fn check(&mut self) -> ScriptControl {
        self.checks_on_worker += u32::from(self.cx.turn.unit.is_on_worker());
        if self.checks_on_worker > CHECKS_ON_WORKER {
            self.stop.get_or_insert(RestartReason::OtherThread.into());
        }
        self.check_time()
    }

    fn check_time(&mut self) -> ScriptControl {
        if self.stop.is_none() {
            let checked = without_panic_containment(|| {
                self.check_killed().and_then(|()| self.cx.check_limits(&mut self.allowance))
            });
            self.stop = checked.err();
        }
        if self.stop.is_some() { ScriptControl::Stop } else { ScriptControl::Continue }
    }

    fn longest_block(&self) -> usize {
        if self.cx.turn.unit.is_on_worker() { LONGEST_ON_WORKER } else { usize::MAX }
    }

    fn random(&self) -> &ScriptRng {
        &self.cx.turn.server.scripting.random
    }
}

const UNKNOWN: CommandError = CommandError::text("ERR Unknown Redis command called from script");
const WRONG_ARGUMENTS: CommandError =
    CommandError::text("ERR Wrong number of args calling Redis command from script");
const NOT_ALLOWED: CommandError =
    CommandError::text("ERR This Redis command is not allowed from script");
const STALE_REPLICA: CommandError =
    CommandError::text("ERR Can not execute the command on a stale replica");
const READ_ONLY: CommandError =
    CommandError::text("ERR Write commands are not allowed from read-only scripts.");
/// The error returned when a script accesses a key outside its shard. This error rolls the script
/// back.
///
/// Redis Cluster differs in two ways: it accepts any key on the same node, and it keeps the
/// script's earlier writes after this error.
const NOT_LOCAL: CommandError =
    CommandError::limit("ERR Script attempted to access a non local key in a cluster node");
/// The error returned when a script accesses a key in a different hash slot. The script is also
/// rolled back, so that the outcome does not depend on whether the two slots belong to the same
/// shard.
const OTHER_SLOT: CommandError =
    CommandError::limit("ERR Script attempted to access keys that do not hash to the same slot");
