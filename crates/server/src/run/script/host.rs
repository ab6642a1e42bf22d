//! Runs the commands of a script.

use std::sync::Arc;
use std::time::Duration;

use aryavarth_acl::LogContext;
use aryavarth_acl::spec::flags::Categories;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{Spec, Special};
use aryavarth_cluster::{clock, reserved};
use aryavarth_data::Sender;
use aryavarth_data::error::{
    CommandError, CommandResult, NO_MEMORY, NO_REPLICAS, OUT_OF_MEMORY, RESERVED,
};
use aryavarth_data::handles::access::Source;
use aryavarth_data::write_lock::lock_records;
use aryavarth_lua::{Flags as ScriptFlags, Host, LogLevel, Random, RunError, Verdict};
use aryavarth_resp::{Args, OwnedRequest, Reply};
use aryavarth_topology::Slot;
use aryavarth_write_path::Note;

use crate::run::{Entry, Resolver, ServerContext, denial};
use crate::scripting::running::Running;

/// How often a script may be checked on a worker, and how long it may run there. Then it moves to a
/// thread of its own.
const CHECKS_ON_WORKER: u32 = 1000;
const TIME_ON_WORKER: Duration = Duration::from_millis(5);
/// Maximum length of a string or a table of a script on a worker, in bytes. Lua reads a whole string
/// in one instruction.
const LONGEST_ON_WORKER: usize = 1 << 20;

/// Where a script runs.
pub(super) enum Place {
    /// On a worker, from which it can move.
    Worker {
        checks: u32,
        since: Duration,
    },
    OwnThread(Arc<Running>),
    /// In a transaction that has moved to a thread for scripts.
    Transaction {
        running: Arc<Running>,
        longest: Duration,
    },
}

/// What a script may do.
pub(super) struct Rights {
    pub is_readonly: bool,
    /// Whether it has declared keys, and so belongs to a shard.
    pub has_keys: bool,
    /// The only slot that it may use, in a cluster.
    pub slot: Option<Slot>,
    /// Whether it may store something while the data exceeds `maxmemory`.
    pub ignores_data_limit: bool,
}

impl Rights {
    pub fn new(spec: &Spec, flags: Option<ScriptFlags>, first_key: Option<&[u8]>) -> Rights {
        let has = |flag| flags.is_some_and(|flags| flags.contains(flag));
        let is_bound = flags.is_some() && !has(ScriptFlags::ALLOW_CROSS_SLOT_KEYS);
        Rights {
            is_readonly: spec.flags.contains(Flags::READONLY) || has(ScriptFlags::NO_WRITES),
            has_keys: first_key.is_some(),
            slot: first_key.filter(|_| is_bound).map(Slot::of),
            ignores_data_limit: has(ScriptFlags::ALLOW_OOM),
        }
    }
}

pub(super) struct ScriptHost<'h, 'c, 's> {
    cx: &'h mut ServerContext<'c, 's>,
    /// Number of operations in the open batch before those of the script.
    first: usize,
    rights: Rights,
    place: Place,
    resolver: Resolver,
    has_written: bool,
    /// Whether it has tried to write a locked key. Then it starts again on a thread that can wait.
    is_locked_out: bool,
    /// Number of notes in the open batch that are charged, or are not those of the script.
    charged_notes: Option<usize>,
    /// The error of the last command. It is counted unless the script fails with it, as that is
    /// counted anyway.
    uncounted: Option<String>,
}

impl<'h, 'c, 's> ScriptHost<'h, 'c, 's> {
    pub fn new(
        cx: &'h mut ServerContext<'c, 's>,
        first: usize,
        rights: Rights,
        place: Place,
        resolver: Resolver,
    ) -> ScriptHost<'h, 'c, 's> {
        ScriptHost {
            cx,
            first,
            rights,
            place,
            resolver,
            has_written: false,
            is_locked_out: false,
            charged_notes: None,
            uncounted: None,
        }
    }

    pub fn is_locked_out(&self) -> bool {
        self.is_locked_out
    }

    /// Whether one of its commands has needed the disk. The script then runs again.
    pub fn has_missed(&self) -> bool {
        self.cx.turn.access.attempt.has_missed()
    }

    /// Called after the script.
    pub fn finish(mut self, outcome: &Result<(), RunError>) {
        if !matches!(outcome, Err(RunError::Raised { is_counted: true, .. })) {
            self.count_error();
        }
    }

    fn count_error(&mut self) {
        if let Some(error) = self.uncounted.take() {
            self.cx.turn.stats.error(&error);
        }
    }

    /// Finds the command, and checks whether the script may run it now.
    fn admit(&mut self, args: Args<'_>) -> Result<Entry, CommandError> {
        let (spec, handler) = (self.resolver)(args).ok_or(UNKNOWN)?;
        let checked = self.examine(spec, args);
        if checked.is_err() {
            self.cx.turn.stats.command(spec.id).reject();
        }
        checked.map(|()| (spec, handler))
    }

    fn examine(&mut self, spec: &Spec, args: Args<'_>) -> CommandResult {
        if !spec.accepts(args.len()) {
            return Err(WRONG_ARGUMENTS);
        }
        let changes_session = matches!(spec.special, Special::ReadOnly | Special::ReadWrite);
        if changes_session || spec.flags.intersects(Flags::NOSCRIPT.with(Flags::NO_MULTI)) {
            return Err(NOT_ALLOWED);
        }
        self.permit(spec, args)?;
        let writes = spec.flags.contains(Flags::WRITE);
        if self.rights.is_readonly && (writes || spec.flags.contains(Flags::PUBSUB)) {
            return Err(READ_ONLY);
        }
        if writes {
            self.cx.server().check_writable(self.cx.session.sender)?;
        }
        if writes && !self.has_written {
            if self.cx.server().lacks_replicas() && !self.cx.session.sender.is_trusted() {
                return Err(NO_REPLICAS);
            }
            let grows = spec.flags.contains(Flags::DENYOOM);
            let is_limited = !self.rights.ignores_data_limit;
            let is_refused = self.cx.server().data.limit.refuses_scripts_of(self.cx.session.sender);
            if grows && is_limited && is_refused {
                return Err(OUT_OF_MEMORY);
            }
            let state = self.cx.queue();
            let refusal = if grows { state.refusal() } else { state.fence() };
            refusal.map_or(Ok(()), |error| Err(CommandError::from(error)))?;
        }
        if writes {
            self.charge_notes()?;
        }
        spec.keys(&args).try_for_each(|key| self.check_key(&args[key]))
    }

    /// Charges the notes of earlier writes. Each has a copy of its key, so the limit of a batch does not
    /// bound them: a change of an element is short, however long the key of its collection is.
    fn charge_notes(&mut self) -> CommandResult {
        let notes = self.cx.queue().notes();
        let count = notes.len();
        let new = notes.get(self.charged_notes.unwrap_or(count)..).unwrap_or_default();
        let bytes = new.iter().map(Note::size).sum();
        if !self.cx.turn.held_back.take(bytes) {
            return Err(NO_MEMORY);
        }
        self.charged_notes = Some(count);
        Ok(())
    }

    fn permit(&mut self, spec: &Spec, args: Args<'_>) -> CommandResult {
        let (session, server) = (&mut *self.cx.session, self.cx.turn.server);
        if session.sender.is_trusted() {
            // The script comes from a file or a source, which may use the data and nothing else.
            let reads = spec.flags.contains(Flags::READONLY) || spec.is_same_everywhere;
            return if reads { Ok(()) } else { spec.check_replayable().map_err(CommandError::new) };
        }
        let Err(denial) = denial::check(&server.acl, session, spec, args) else {
            return Ok(());
        };
        let denied =
            denial::record(&server.acl, session, (spec, args), denial, LogContext::Lua).to_string();
        let why = denied.strip_prefix("NOPERM ").unwrap_or(&denied);
        Err(CommandError::because(format!("ACL failure in script: {why}")))
    }

    /// Whether the script began on a leader that has a successor now. It cannot commit then.
    fn is_deposed(&self) -> bool {
        let (Source::Leader(term), Some(cluster)) =
            (self.cx.turn.access.source, &self.cx.server().cluster)
        else {
            return false;
        };
        cluster.shards.of(self.cx.call.queue_id.shard()).has_lost(term)
    }

    /// Whether a command may write a locked key.
    fn meets_lock(&mut self, spec: &Spec, args: Args<'_>) -> bool {
        // A search waits for the lock of its index.
        if matches!(self.place, Place::Worker { .. })
            && spec.categories.contains(Categories::SEARCH)
        {
            return true;
        }
        let locks = self.cx.queue().locks();
        let is_locked = |key: &&[u8]| locks.cover(key);
        locks.are_held()
            && (spec.writes_all_keys() || spec.keys_to_write(args).iter().any(is_locked))
    }

    /// All effects of a script must be in one batch, so its keys must be in one shard.
    fn check_key(&self, key: &[u8]) -> CommandResult {
        let server = self.cx.turn.server;
        if reserved::is_reserved(key) {
            return Err(RESERVED);
        }
        if !server.data.is_sharded() {
            return Ok(());
        }
        if !self.rights.has_keys || server.data.write_queues.queue_of(key) != self.cx.call.queue_id
        {
            return Err(NOT_LOCAL);
        }
        match self.rights.slot {
            Some(slot) if Slot::of(key) != slot => Err(OTHER_SLOT),
            _ => Ok(()),
        }
    }

    /// Runs a command, as a transaction does.
    fn perform(
        &mut self,
        (spec, handler): Entry,
        args: Args<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let is_write = spec.flags.contains(Flags::WRITE);
        self.has_written |= is_write;
        if let Place::OwnThread(running) = &self.place
            && is_write
        {
            running.note_write();
        }
        let (first_own, queue_id) = (self.first, self.cx.call.queue_id);
        let cx = &mut *self.cx;
        let is_on_own_thread = matches!(self.place, Place::OwnThread(_));
        if is_on_own_thread && cx.turn.access.source == Source::Follower {
            cx.turn.access.records_lock =
                Some(lock_records(cx.turn.server.cluster.as_deref(), queue_id)?);
        }
        cx.time_part(spec, args, |cx| {
            // The script needs the whole reply, however long it is.
            let sender = cx.session.sender;
            if sender == Sender::Client {
                cx.session.sender = Sender::ForwardingNode;
            }
            cx.turn.runs_script = true;
            let result = cx.run_part((spec, handler), first_own, args, reply);
            cx.turn.runs_script = false;
            cx.session.sender = sender;
            if is_on_own_thread {
                cx.turn.access.records_lock = None;
            }
            result
        })
    }
}

impl Host for ScriptHost<'_, '_, '_> {
    fn call(&mut self, words: &OwnedRequest, reply: &mut Reply<'_>) {
        if self.has_missed() {
            return reply.error("ERR A record is not in memory");
        }
        self.count_error();
        let (args, start) = (words.args(), reply.buffer().len());
        let admitted = self.admit(args);
        self.is_locked_out |= admitted.as_ref().is_ok_and(|(spec, _)| self.meets_lock(spec, args));
        if self.is_locked_out {
            return reply.error("ERR The key is locked");
        }
        let result = admitted.and_then(|entry| self.perform(entry, args, reply));
        if let Err(error) = result {
            let text = error.to_string();
            reply.buffer().truncate(start);
            reply.error(&text);
            self.uncounted = Some(text);
        }
    }

    fn may_run(&mut self, words: &OwnedRequest) -> Option<bool> {
        let args = words.args();
        let (spec, _) = (self.resolver)(args)?;
        Some(denial::check(&self.cx.server().acl, self.cx.session, spec, args).is_ok())
    }

    fn log(&mut self, level: LogLevel, message: &str) {
        match level {
            LogLevel::Debug | LogLevel::Verbose => tracing::debug!(text = message, "script"),
            LogLevel::Notice => tracing::info!(text = message, "script"),
            LogLevel::Warning => tracing::warn!(text = message, "script"),
        }
    }

    fn check(&mut self) -> Verdict {
        let is_over = match &mut self.place {
            Place::Worker { checks, .. } => {
                *checks += 1;
                *checks > CHECKS_ON_WORKER
            }
            Place::OwnThread(_) => {
                // Otherwise the store could free no space until the script ends.
                self.cx.turn.access.reader.interrupted(|| ());
                false
            }
            Place::Transaction { .. } => false,
        };
        if is_over || self.is_locked_out || self.has_missed() {
            Verdict::Stop
        } else {
            self.check_time()
        }
    }

    fn check_time(&mut self) -> Verdict {
        let took = |since: Duration| clock::monotonic().saturating_sub(since);
        // Nothing is written before the end, so a shutdown or a handover need not wait for it.
        let must_end = |running: &Running| {
            running.is_killed()
                || self.cx.turn.server.data.shutdown.is_closing()
                || self.is_deposed()
        };
        let is_over = match &self.place {
            Place::Worker { since, .. } => took(*since) > TIME_ON_WORKER,
            Place::OwnThread(running) => must_end(running),
            Place::Transaction { running, longest } => {
                must_end(running) || took(running.since) > *longest
            }
        };
        if is_over { Verdict::Stop } else { Verdict::Continue }
    }

    fn longest_block(&self) -> usize {
        match self.place {
            Place::Worker { .. } => LONGEST_ON_WORKER,
            Place::Transaction { .. } | Place::OwnThread(_) => usize::MAX,
        }
    }

    fn random(&self) -> &Random {
        &self.cx.turn.server.scripting.random
    }
}

const UNKNOWN: CommandError = CommandError::text("ERR Unknown Redis command called from script");
const WRONG_ARGUMENTS: CommandError =
    CommandError::text("ERR Wrong number of args calling Redis command from script");
const NOT_ALLOWED: CommandError =
    CommandError::text("ERR This Redis command is not allowed from script");
const READ_ONLY: CommandError =
    CommandError::text("ERR Write commands are not allowed from read-only scripts.");
const NOT_LOCAL: CommandError =
    CommandError::text("ERR Script attempted to access a non local key in a cluster node");
const OTHER_SLOT: CommandError =
    CommandError::text("ERR Script attempted to access keys that do not hash to the same slot");
