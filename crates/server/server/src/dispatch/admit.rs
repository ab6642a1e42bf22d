//! Admission, the first dispatch stage, which decides whether a client's request may run now.

use std::time::Duration;

use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{CommandProperties, CommandSpec, SpecialCommand};
use aryavarth_base::clock;
use aryavarth_connections::net::OutputBuffer;
use aryavarth_connections::session::Session;
use aryavarth_keyspace::error::{
    CommandError, CommandResult, IN_TRANSACTION, LOADING, MASTER_DOWN, NO_REPLICAS,
};
use aryavarth_keyspace::eviction::limit::WriteAdmission;
use aryavarth_keyspace::handles::copies::LARGE_WRITE_BYTES;
use aryavarth_lua::Script;
use aryavarth_resp::{Args, Reply};

use super::evaluate::HaltReason;
use super::wait::WaitCondition;
use crate::command::{RegisteredCommand, pubsub};
use crate::run::RequestExecutor;

/// Maximum time that a request is delayed by compaction backpressure, kept short because clients
/// have timeouts.
const MAX_COMPACTION_WAIT: Duration = Duration::from_secs(1);
/// Interval between retries of a request that is waiting for compaction.
const COMPACTION_RETRY_DELAY: Duration = Duration::from_millis(2);
/// Maximum time that a large write waits for memory-backed files to shrink.
const MAX_ROOM_WAIT: Duration = Duration::from_secs(5);
/// Interval at which a waiting large write checks whether enough memory has been freed.
const ROOM_RETRY_DELAY: Duration = Duration::from_millis(25);

impl RequestExecutor<'_> {
    /// Checks whether the request may run now. The order of the checks determines which error the
    /// client receives.
    #[inline(always)]
    pub(super) fn admit(
        &mut self,
        session: &mut Session,
        spec: &'static RegisteredCommand,
        args: Args<'_>,
    ) -> Result<(), HaltReason> {
        let server = self.server;
        if let Some(until) = self.paused_until(session, spec) {
            return Err(WaitCondition::Pause(until).into());
        }
        self.authorize(session, spec, args)?;
        if matches!(spec.special, SpecialCommand::Auth | SpecialCommand::Hello)
            && let Some(until) = self.throttle_login(session, spec, args)
        {
            return Err(WaitCondition::Until(until).into());
        }
        if server.rejects_stale_reads(session.request_origin())
            && !spec.flags.intersects(Flags::STALE.with(Flags::WRITE))
        {
            return Err(MASTER_DOWN.into());
        }
        // Reads are served during a dataset replacement, but commands that could save or copy the
        // incomplete databases are not.
        if server.loading.is_active()
            && (server.loading.is_rejecting_clients() || spec.flags.contains(Flags::ADMIN))
            && !runs_while_loading(spec)
            && !session.request_origin().is_trusted()
        {
            return Err(LOADING.into());
        }
        // Call `select_key_view` first, because it makes a write wait briefly for a restore to
        // finish. `check_writable` would reject the write immediately, even if the restore has
        // finished and this node has merely not learned of it yet.
        self.select_key_view(session, spec)?;
        if spec.flags.contains(Flags::WRITE) {
            server.check_writable(session.request_origin())?;
            if server.has_too_few_replicas() && !session.request_origin().is_trusted() {
                return Err(NO_REPLICAS.into());
            }
        }
        if spec.flags.contains(Flags::PUBSUB) && server.notifier.is_congested() {
            return Err(WaitCondition::Messages.into());
        }
        if session.receives_push_messages()
            && let Some(error) = pubsub::subscriber_mode_error(session, spec)
        {
            return Err(error.into());
        }
        Ok(())
    }

    /// Delays or rejects the request if it would exceed `maxmemory` or the machine's resource
    /// limits.
    #[inline(always)]
    pub(super) fn check_memory_limits(
        &self,
        session: &Session,
        spec: &RegisteredCommand,
        args: Args<'_>,
    ) -> Result<(), HaltReason> {
        let data = &self.server.data;
        data.recheck_disk_space(|| spec.may_write() || spec.special == SpecialCommand::Exec);
        if data.should_throttle_writes() {
            self.wait_for_compaction(session, spec)?;
        }
        // Writes from a replication stream do not wait for memory. They are exempt from the memory
        // limit, and the primary would disconnect this replica if it fell behind.
        if spec.may_write()
            && args.total_bytes() > LARGE_WRITE_BYTES
            && !session.request_origin().is_trusted()
        {
            self.wait_for_room(args.total_bytes())?;
        }
        if data.write_admission() == WriteAdmission::Allowed {
            return Ok(());
        }
        let is_refusable = any_command(session, (spec, args), |it| self.is_refusable(it));
        // A script that declares no flags also waits for eviction. If memory is still short, the
        // commands that it calls are rejected individually, rather than the script as a whole.
        let may_store =
            is_refusable || any_command(session, (spec, args), |(it, _)| it.runs_writing_script());
        if !may_store {
            let is_refused = adds_records(spec) && data.is_index_over_hard_limit();
            return if is_refused { Err(data.oom_error().into()) } else { Ok(()) };
        }
        match data.write_admission_at(self.read_at) {
            WriteAdmission::Waiting => {
                Err(WaitCondition::Eviction { arrived: self.read_at }.into())
            }
            WriteAdmission::Refused if is_refusable => Err(data.oom_error().into()),
            WriteAdmission::Refused | WriteAdmission::Allowed => Ok(()),
        }
    }

    /// Returns whether Redis would reject this command while memory usage exceeds `maxmemory`, even
    /// if the command is only being queued in a transaction. That applies to `denyoom` commands,
    /// and to scripts and functions whose flags allow writes but lack `allow-oom`.
    #[cold]
    fn is_refusable(&self, (spec, args): (&CommandSpec, Args<'_>)) -> bool {
        let flags = match spec.special {
            SpecialCommand::Eval => Script::parse_shebang_flags(&args[1]),
            SpecialCommand::EvalSha => {
                self.server.scripting.find(&args[1]).and_then(|it| it.flags())
            }
            SpecialCommand::Fcall => {
                let catalog = self.server.catalog.cached_catalog();
                let found = catalog.libraries.find(&args[1]);
                found.map(|(library, number)| library.functions[number].flags)
            }
            _ => return spec.flags.contains(Flags::DENYOOM),
        };
        flags.is_some_and(|flags| !flags.may_run_above_maxmemory())
    }

    /// Applies compaction backpressure by delaying a request that may store data. The `REPLICAOF`
    /// stream is exempt because a primary disconnects a lagging replica.
    #[cold]
    fn wait_for_compaction(
        &self,
        session: &Session,
        spec: &RegisteredCommand,
    ) -> Result<(), HaltReason> {
        let stores = |spec: &CommandSpec| {
            spec.runs_writing_script()
                || spec.flags.contains(Flags::WRITE) && spec.flags.contains(Flags::DENYOOM)
        };
        let is_slowed = match session.transaction() {
            _ if session.request_origin().is_trusted() => false,
            Some(queued) => {
                spec.special == SpecialCommand::Exec
                    && queued.commands().any(|(spec, _)| stores(spec))
            }
            None => stores(spec),
        };
        let now = clock::monotonic_now();
        if is_slowed && now < self.read_at + MAX_COMPACTION_WAIT {
            return Err(WaitCondition::Until(now + COMPACTION_RETRY_DELAY).into());
        }
        Ok(())
    }

    /// Delays a large write until the memory-backed files have shrunk enough to leave room for the
    /// in-memory copies that the write needs.
    #[cold]
    fn wait_for_room(&self, bytes: usize) -> Result<(), HaltReason> {
        let data = &self.server.data;
        let now = clock::monotonic_now();
        let may_wait = now < self.read_at + MAX_ROOM_WAIT && !data.exceeds_limit();
        if may_wait && data.request_memory_for_write(bytes) {
            return Err(WaitCondition::Until(now + ROOM_RETRY_DELAY).into());
        }
        Ok(())
    }

    /// Queues a command for `EXEC`.
    pub(super) fn queue_in_transaction(
        &self,
        session: &mut Session,
        output: &mut OutputBuffer,
        spec: &'static RegisteredCommand,
        args: Args<'_>,
    ) -> CommandResult {
        let limit = self.server.config.hot_settings().max_queued_commands();
        let Some(transaction) = session.transaction() else { return Ok(()) };
        if spec.flags.contains(Flags::NO_MULTI) {
            return Err(IN_TRANSACTION);
        }
        if limit != 0
            && transaction.commands().len() >= limit
            && !session.request_origin().is_trusted()
        {
            return Err(CommandError::new(format!(
                "ERR a transaction has at most {limit} commands (max-multi-commands)"
            )));
        }
        session.enqueue(spec, args);
        if session.wants_reply() {
            let start = output.end_offset();
            Reply::new(output.buffer(), session.protocol()).simple_string("QUEUED");
            output.finish_reply(start, None);
        }
        Ok(())
    }
}

/// Returns whether a command is allowed while a snapshot is loading. This includes cluster
/// management commands.
#[cold]
fn runs_while_loading(spec: &RegisteredCommand) -> bool {
    let is_about_keys = spec.is_about_all_keys || spec.may_write();
    spec.flags.contains(Flags::LOADING)
        || spec.has_property(CommandProperties::MANAGES_CLUSTER) && !is_about_keys
}

/// Returns whether `is_wanted` holds for the request or, for `EXEC`, for any queued command. Always
/// returns `false` for requests that come from a file being loaded or from a replication source,
/// because admission limits do not apply to those.
#[cold]
fn any_command(
    session: &Session,
    (spec, args): (&CommandSpec, Args<'_>),
    is_wanted: impl Fn((&CommandSpec, Args<'_>)) -> bool,
) -> bool {
    match session.transaction() {
        _ if session.request_origin().is_trusted() => false,
        Some(queued) if spec.special == SpecialCommand::Exec => queued.commands().any(is_wanted),
        _ => is_wanted((spec, args)),
    }
}

/// Returns whether a command may add entries to the index. This includes some commands that Redis
/// allows above `maxmemory`.
#[cold]
fn adds_records(spec: &RegisteredCommand) -> bool {
    spec.flags.contains(Flags::DENYOOM) || spec.has_property(CommandProperties::ADDS_RECORDS)
}
