//! Checks client pauses, authentication and permissions before a request runs, and replies to
//! rejected requests.

use std::time::Duration;

use aryavarth_acl::LogContext;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{Properties, Spec, Special};
use aryavarth_connections::net::Output;
use aryavarth_connections::session::Session;
use aryavarth_keyspace::Sender;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Reply};
use aryavarth_settings::Switch;
use aryavarth_types::integer;

use super::evaluate::Flow;
use crate::command::connection::credentials;
use crate::command::{Registered, registry};
use crate::run::{Turn, denial, transaction};

impl Turn<'_> {
    /// Returns the time until which `CLIENT PAUSE` delays this command, or `None` if it may run
    /// now.
    #[inline(always)]
    pub(super) fn paused(&self, session: &Session, spec: &Registered) -> Option<Duration> {
        let until = self.server.clients.pause().until(|| session.may_write(spec))?;
        let is_exempt = session.sender().is_trusted()
            || matches!(spec.special, Special::ClientUnpause | Special::ClientPause);
        (!is_exempt).then_some(until)
    }

    /// Checks that the client is authenticated and has permission to run the command.
    #[inline(always)]
    pub(super) fn permit(
        &self,
        session: &mut Session,
        spec: &Spec,
        args: Args<'_>,
    ) -> CommandResult {
        let may_run_anything = session.sender() == Sender::Client
            && !session.needs_login()
            && !session.is_in_transaction()
            && session.refresh_user(&self.server.acl).is_some_and(|user| user.is_unrestricted());
        if may_run_anything { Ok(()) } else { self.check_permission(session, spec, args) }
    }

    fn check_permission(
        &self,
        session: &mut Session,
        spec: &Spec,
        args: Args<'_>,
    ) -> CommandResult {
        let is_step = || {
            session.sender() == Sender::Node && spec.has(Properties::SENT_BY_NODES)
                || spec.special == Special::Info && session.client().flags().part().is_some()
        };
        if matches!(session.sender(), Sender::ForwardingNode | Sender::Node) && !is_step() {
            check_forwardable(spec)?;
        }
        if session.sender() == Sender::Server {
            spec.check_replayable().map_err(CommandError::new)?;
        }
        if session.sender().is_trusted() {
            return Ok(());
        }
        if session.needs_login() {
            if spec.flags.contains(Flags::NOAUTH) {
                return Ok(());
            }
            if !session.log_in_without_password(&self.server.acl) {
                return Err(CommandError::text("NOAUTH Authentication required."));
            }
        }
        if session.refresh_user(&self.server.acl).is_none() {
            session.close();
            return Err(CommandError::text("NOPERM The user was deleted; log in again"));
        }
        session.user().permits(spec, &args, session.next_database()).map_err(|denial| {
            let is_queued = session.is_in_transaction();
            let context = if is_queued { LogContext::Multi } else { LogContext::TopLevel };
            denial::record(&self.server.acl, session, (spec, args), denial, context)
        })?;
        if session.is_in_transaction() && spec.special == Special::Select {
            let number = args.get(1).and_then(integer::parse_i64);
            if let Some(database) = number.and_then(|it| self.server.data.databases().find(it)) {
                session.select_in_transaction(database);
            }
        }
        Ok(())
    }

    /// Throttles a login after failed attempts from the same address. Returns the time at which it
    /// may proceed, or `None` if the request is not a login or may run now. Inside a transaction,
    /// the delay applies before the login is queued.
    pub(super) fn delay_login(
        &self,
        session: &mut Session,
        spec: &'static Registered,
        args: Args<'_>,
    ) -> Option<Duration> {
        let (user, password) = credentials(spec, args)?;
        session.delay_login(&self.server.acl, user, password, self.began)
    }

    /// Checks that all queued commands are permitted and forwardable before a transaction is
    /// forwarded.
    pub(super) fn permit_queued(&self, session: &mut Session) -> CommandResult {
        session.check_queued(|session, spec, args| {
            check_forwardable(spec)?;
            self.permit(session, spec, args)
        })
    }

    /// Handles an empty request, which gets no reply. When the server replays a replication stream,
    /// an empty request marks the start of each command or transaction.
    pub(super) fn pass_empty(&self, session: &Session) -> Flow {
        if session.sender() == Sender::Server {
            self.server.replica.ledger.begin_unit();
        }
        Flow::Next
    }

    /// Replies with an error to an unknown or invalid request. A client that sends HTTP is
    /// disconnected without a reply, so that a web page cannot smuggle commands in a request body.
    pub(super) fn reject_unknown(
        &mut self,
        session: &mut Session,
        output: &mut Output,
        name: &[u8],
        error: &CommandError,
    ) -> Flow {
        if [&b"post"[..], b"host:"].iter().any(|word| name.eq_ignore_ascii_case(word)) {
            let client = session.client().id().0;
            tracing::warn!(
                client,
                "connection closed: received an HTTP request, possibly an attack by a web page"
            );
            session.close();
            return Flow::Next;
        }
        let spec = match error {
            CommandError::WrongArguments(name) => registry::find_full(name.as_bytes()),
            _ => registry::find(name),
        };
        if spec.is_none() {
            self.stats.unknown();
        }
        // When loading with `skip-unreadable`, skipping this command must not abort the other
        // writes in its transaction.
        let is_skipped = session.sender() == Sender::Server
            && self.server.config.current().skip_unreadable == Switch::Yes;
        let unharmed = if is_skipped { session.end_transaction() } else { None };
        self.reject(session, output, spec, error);
        if let Some(transaction) = unharmed {
            session.resume_transaction(transaction);
        }
        Flow::Next
    }

    /// Rejects a request that another node must serve, with the redirection or error that Redis
    /// Cluster clients expect. Rejecting `EXEC` discards the transaction.
    pub(super) fn reject_misplaced(
        &mut self,
        session: &mut Session,
        output: &mut Output,
        spec: &'static Registered,
        error: &CommandError,
    ) {
        if spec.special != Special::Exec {
            return self.reject(session, output, Some(spec), error);
        }
        transaction::abort(session, self);
        self.stats.command(spec.id).reject();
        self.reject(session, output, None, error);
    }

    /// Replies with an error without running the request. Any open transaction is marked as failed,
    /// or discarded if the rejected request is `EXEC`.
    pub(super) fn reject(
        &mut self,
        session: &mut Session,
        output: &mut Output,
        spec: Option<&'static Registered>,
        error: &CommandError,
    ) {
        let aborted = match spec {
            Some(spec) if spec.special == Special::Exec => {
                transaction::abort(session, self);
                Some(transaction::aborted(&error.to_string()))
            }
            _ => None,
        };
        let error = aborted.as_ref().unwrap_or(error);
        let is_multi = spec.is_some_and(|spec| spec.special == Special::Multi);
        if is_multi && session.sender() != Sender::Client {
            // The transaction was forwarded as a whole, so its commands follow the rejected
            // `MULTI`. Open a transaction anyway to keep them from running individually.
            session.begin_transaction();
        }
        session.fail_transaction();
        if let Some(spec) = spec {
            self.stats.command(spec.id).reject();
        }
        self.stats.error(&error.to_string());
        self.server.note_error(session.sender(), error);
        if error.may_retry() {
            output.note_retry();
        }
        if session.wants_reply() {
            let start = output.end();
            Reply::new(output.buffer(), session.protocol()).error(&error.to_string());
            output.replied(start, None);
        }
    }
}

/// Refuses to run a command on another node if it concerns only the node that the client is
/// connected to.
fn check_forwardable(spec: &Spec) -> CommandResult {
    if spec.is_forwardable() {
        return Ok(());
    }
    Err(CommandError::new(format!(
        "NOPERM '{}' applies to a single node and cannot be forwarded, alone or in a transaction",
        spec.full_name
    )))
}
