//! The first stage: whether a client may send a request now.

use std::time::Duration;

use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{Properties, Spec, Special};
use aryavarth_base::clock;
use aryavarth_connections::net::Output;
use aryavarth_connections::session::Session;
use aryavarth_keyspace::error::{
    CommandError, CommandResult, IN_TRANSACTION, LOADING, MASTER_DOWN, NO_REPLICAS,
};
use aryavarth_keyspace::eviction::limit::Storing;
use aryavarth_keyspace::handles::copies::LONG_WRITE;
use aryavarth_lua::Script;
use aryavarth_resp::{Args, Reply};

use super::evaluate::Halt;
use super::wait::Wait;
use crate::command::{Registered, pubsub};
use crate::run::Turn;

/// Maximum time for which a request waits for compaction. Clients have timeouts.
const MAX_COMPACTION_WAIT: Duration = Duration::from_secs(1);
/// How often it tries again meanwhile.
const COMPACTION_RETRY_DELAY: Duration = Duration::from_millis(2);
/// Maximum time for which a large write waits for files in memory to shrink.
const MAX_ROOM_WAIT: Duration = Duration::from_secs(5);
/// How often such a write checks whether there is room.
const ROOM_RETRY_DELAY: Duration = Duration::from_millis(25);

impl Turn<'_> {
    /// The order of the checks decides which error a client gets.
    #[inline(always)]
    pub(super) fn admit(
        &mut self,
        session: &mut Session,
        spec: &'static Registered,
        args: Args<'_>,
    ) -> Result<(), Halt> {
        let server = self.server;
        if let Some(until) = self.paused(session, spec) {
            return Err(Wait::Pause(until).into());
        }
        self.permit(session, spec, args)?;
        if matches!(spec.special, Special::Auth | Special::Hello)
            && let Some(until) = self.delay_login(session, spec, args)
        {
            return Err(Wait::Until(until).into());
        }
        if server.hides_stale_data(session.sender())
            && !spec.flags.intersects(Flags::STALE.with(Flags::WRITE))
        {
            return Err(MASTER_DOWN.into());
        }
        // A replacement serves reads, but nothing that saves or copies the incomplete databases.
        if server.loading.is_active()
            && (server.loading.refuses_clients() || spec.flags.contains(Flags::ADMIN))
            && !runs_while_loading(spec)
            && !session.sender().is_trusted()
        {
            return Err(LOADING.into());
        }
        // Before the check of writes, which would refuse them until this node learns that a restore has ended.
        self.choose_view(session, spec)?;
        if spec.flags.contains(Flags::WRITE) {
            server.check_writable(session.sender())?;
            if server.lacks_replicas() && !session.sender().is_trusted() {
                return Err(NO_REPLICAS.into());
            }
        }
        if spec.flags.contains(Flags::PUBSUB) && server.notifier.is_congested() {
            return Err(Wait::Messages.into());
        }
        if session.is_receiver()
            && let Some(error) = pubsub::refusal(session, spec)
        {
            return Err(error.into());
        }
        Ok(())
    }

    /// Applies `maxmemory`, and the limits of the machine.
    #[inline(always)]
    pub(super) fn admit_to_memory(
        &self,
        session: &Session,
        spec: &Registered,
        args: Args<'_>,
    ) -> Result<(), Halt> {
        let data = &self.server.data;
        data.watch_volume(|| spec.may_write() || spec.special == Special::Exec);
        if data.slows_writers() {
            self.wait_for_compaction(session, spec)?;
        }
        // A replication stream has no memory limit, and its primary would disconnect a replica that lags.
        if spec.may_write() && args.bytes() > LONG_WRITE && !session.sender().is_trusted() {
            self.wait_for_room(args.bytes())?;
        }
        if data.storing() == Storing::Allowed {
            return Ok(());
        }
        let is_refusable = any_command(session, (spec, args), |it| self.is_refusable(it));
        // A script without flags waits for eviction too, but its commands are refused one by one.
        let may_store =
            is_refusable || any_command(session, (spec, args), |(it, _)| it.runs_script());
        if !may_store {
            let is_refused = adds_records(spec) && data.index_overflows();
            return if is_refused { Err(data.refusal().into()) } else { Ok(()) };
        }
        match data.storing_since(self.read_at) {
            Storing::Waiting => Err(Wait::Eviction { arrived: self.read_at }.into()),
            Storing::Refused if is_refusable => Err(data.refusal().into()),
            Storing::Refused | Storing::Allowed => Ok(()),
        }
    }

    /// Whether Redis refuses a command above `maxmemory`, also when it is queued: it has the flag
    /// `denyoom`, or it runs a program whose flags allow writes and do not include `allow-oom`.
    #[cold]
    fn is_refusable(&self, (spec, args): (&Spec, Args<'_>)) -> bool {
        let flags = match spec.special {
            Special::Eval => Script::flags_of(&args[1]),
            Special::EvalSha => self.server.scripting.find(&args[1]).and_then(|it| it.flags()),
            Special::Fcall => {
                let catalog = self.server.catalog.last_known();
                let found = catalog.libraries.find(&args[1]);
                found.map(|(library, number)| library.functions[number].flags)
            }
            _ => return spec.flags.contains(Flags::DENYOOM),
        };
        flags.is_some_and(|flags| !flags.runs_above_limit())
    }

    /// Postpones a request that may store something. The stream of `REPLICAOF` is never slowed: a
    /// primary disconnects a replica that lags.
    #[cold]
    fn wait_for_compaction(&self, session: &Session, spec: &Registered) -> Result<(), Halt> {
        let stores = |spec: &Spec| {
            spec.runs_script()
                || spec.flags.contains(Flags::WRITE) && spec.flags.contains(Flags::DENYOOM)
        };
        let is_slowed = match session.transaction() {
            _ if session.sender().is_trusted() => false,
            Some(queued) => {
                spec.special == Special::Exec && queued.commands().any(|(spec, _)| stores(spec))
            }
            None => stores(spec),
        };
        let now = clock::monotonic();
        if is_slowed && now < self.read_at + MAX_COMPACTION_WAIT {
            return Err(Wait::Until(now + COMPACTION_RETRY_DELAY).into());
        }
        Ok(())
    }

    /// Postpones a large write until files in memory have shrunk enough for its copies.
    #[cold]
    fn wait_for_room(&self, bytes: usize) -> Result<(), Halt> {
        let data = &self.server.data;
        let now = clock::monotonic();
        let may_wait = now < self.read_at + MAX_ROOM_WAIT && !data.exceeds_limit();
        if may_wait && data.request_room_for_write(bytes) {
            return Err(Wait::Until(now + ROOM_RETRY_DELAY).into());
        }
        Ok(())
    }

    /// Queues a command for `EXEC`.
    pub(super) fn admit_to_transaction(
        &self,
        session: &mut Session,
        output: &mut Output,
        spec: &'static Registered,
        args: Args<'_>,
    ) -> CommandResult {
        let limit = self.server.config.hot().max_queued_commands();
        let Some(transaction) = session.transaction() else { return Ok(()) };
        if spec.flags.contains(Flags::NO_MULTI) {
            return Err(IN_TRANSACTION);
        }
        if limit != 0 && transaction.commands().len() >= limit && !session.sender().is_trusted() {
            return Err(CommandError::new(format!(
                "ERR a transaction has at most {limit} commands (max-multi-commands)"
            )));
        }
        session.enqueue(spec, args);
        if session.wants_reply() {
            let start = output.end();
            Reply::new(output.buffer(), session.protocol()).simple("QUEUED");
            output.replied(start, None);
        }
        Ok(())
    }
}

/// Whether clients may send a command while a snapshot is loaded. Operators can still manage a cluster.
#[cold]
fn runs_while_loading(spec: &Registered) -> bool {
    let is_about_keys = spec.is_about_all_keys || spec.may_write();
    spec.flags.contains(Flags::LOADING) || spec.has(Properties::MANAGES_CLUSTER) && !is_about_keys
}

/// Whether the request of a client, or one of the commands that its `EXEC` runs, satisfies
/// `is_wanted`. Requests from files and sources are never limited.
#[cold]
fn any_command(
    session: &Session,
    (spec, args): (&Spec, Args<'_>),
    is_wanted: impl Fn((&Spec, Args<'_>)) -> bool,
) -> bool {
    match session.transaction() {
        _ if session.sender().is_trusted() => false,
        Some(queued) if spec.special == Special::Exec => queued.commands().any(is_wanted),
        _ => is_wanted((spec, args)),
    }
}

/// Whether a command may add entries to the index. Redis allows some such commands above `maxmemory`.
#[cold]
fn adds_records(spec: &Registered) -> bool {
    spec.flags.contains(Flags::DENYOOM) || spec.has(Properties::ADDS_RECORDS)
}
