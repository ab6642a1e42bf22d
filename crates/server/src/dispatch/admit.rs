//! The first stage: whether a client may send a request now.

use std::time::Duration;

use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{Spec, Special};
use aryavarth_cluster::clock;
use aryavarth_connections::net::Output;
use aryavarth_connections::session::Session;
use aryavarth_data::error::{
    CommandError, CommandResult, IN_TRANSACTION, LOADING, MASTER_DOWN, NO_REPLICAS,
};
use aryavarth_data::eviction::limit::Storing;
use aryavarth_resp::{Args, Reply};

use super::evaluate::{Halt, Wait};
use super::obstacle::Obstacle;
use crate::command::{Registered, pubsub};
use crate::run::Turn;

/// Maximum time for which a request waits for compaction. Clients have timeouts.
const MAX_COMPACTION_WAIT: Duration = Duration::from_secs(1);
/// How often it tries again meanwhile.
const COMPACTION_RETRY_DELAY: Duration = Duration::from_millis(2);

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
            return Err(Obstacle::Messages.into());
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
    pub(super) fn admit_to_memory(&self, session: &Session, spec: &Registered) -> Result<(), Halt> {
        let data = &self.server.data;
        data.watch_volume(|| spec.may_write() || spec.special == Special::Exec);
        if data.slows_writers() {
            self.wait_for_compaction(session, spec)?;
        }
        if data.storing() == Storing::Allowed {
            return Ok(());
        }
        if !takes_memory(session, spec) {
            let is_refused = adds_records(spec) && data.index_overflows();
            return if is_refused { Err(data.refusal().into()) } else { Ok(()) };
        }
        match data.storing_since(self.read_at) {
            Storing::Waiting => Err(Obstacle::Eviction { arrived: self.read_at }.into()),
            Storing::Refused if !spec.runs_script() => Err(data.refusal().into()),
            Storing::Refused | Storing::Allowed => Ok(()),
        }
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
    spec.flags.contains(Flags::LOADING) || spec.full_name.starts_with("cluster|") && !is_about_keys
}

/// Whether a command waits or is refused while the data exceeds `maxmemory`. As in Redis, `MULTI` queues
/// nothing then. Scripts only wait: their commands are checked one by one.
#[cold]
fn takes_memory(session: &Session, spec: &Registered) -> bool {
    match session.transaction() {
        _ if session.sender().is_trusted() => false,
        Some(queued) if spec.special == Special::Exec => queued.has(Flags::DENYOOM),
        Some(_) if !spec.runs_in_multi => true,
        _ => spec.flags.contains(Flags::DENYOOM) || spec.runs_script(),
    }
}

/// Whether a command may add entries to the index. Redis allows some such commands above `maxmemory`.
#[cold]
fn adds_records(spec: &Registered) -> bool {
    const ALLOWED_BY_REDIS: [&str; 7] =
        ["xreadgroup", "xclaim", "hgetex", "hexpire", "hpexpire", "hexpireat", "hpexpireat"];
    spec.flags.contains(Flags::DENYOOM) || ALLOWED_BY_REDIS.iter().any(|it| spec.full_name == *it)
}
