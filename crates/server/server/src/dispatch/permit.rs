//! Checks client pauses, authentication and permissions before a request runs, and replies to
//! rejected requests.

use std::time::Duration;

use aryavarth_acl::LogContext;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{CommandProperties, CommandSpec, SpecialCommand};
use aryavarth_connections::net::OutputBuffer;
use aryavarth_connections::session::Session;
use aryavarth_keyspace::RequestOrigin;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Reply};
use aryavarth_settings::Switch;
use aryavarth_types::integer;

use super::evaluate::ConnectionAction;
use crate::command::connection::parse_credentials;
use crate::command::{RegisteredCommand, registry};
use crate::run::{RequestExecutor, denial, transaction};

impl RequestExecutor<'_> {
    /// Returns the time until which `CLIENT PAUSE` delays this command, or `None` if it may run
    /// now.
    #[inline(always)]
    pub(super) fn paused_until(
        &self,
        session: &Session,
        spec: &RegisteredCommand,
    ) -> Option<Duration> {
        let until = self.server.clients.pause_state().paused_until(|| session.may_write(spec))?;
        let is_exempt = session.request_origin().is_trusted()
            || matches!(spec.special, SpecialCommand::ClientUnpause | SpecialCommand::ClientPause);
        (!is_exempt).then_some(until)
    }

    /// Checks that the client is authenticated and has permission to run the command.
    #[inline(always)]
    pub(super) fn authorize(
        &self,
        session: &mut Session,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> CommandResult {
        let may_run_anything = session.request_origin() == RequestOrigin::Client
            && !session.needs_login()
            && !session.is_in_transaction()
            && session.refresh_user(&self.server.acl).is_some_and(|user| user.is_unrestricted());
        if may_run_anything { Ok(()) } else { self.check_permission(session, spec, args) }
    }

    fn check_permission(
        &self,
        session: &mut Session,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> CommandResult {
        let is_step = || {
            session.request_origin() == RequestOrigin::Node
                && spec.has_property(CommandProperties::SENT_BY_NODES)
                || spec.special == SpecialCommand::Info
                    && session.client().flags().restricted_scope().is_some()
        };
        if matches!(session.request_origin(), RequestOrigin::ForwardingNode | RequestOrigin::Node)
            && !is_step()
        {
            check_forwardable(spec)?;
        }
        if session.request_origin() == RequestOrigin::Server {
            spec.check_replayable().map_err(CommandError::new)?;
        }
        if session.request_origin().is_trusted() {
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
        session.user().check_permissions(spec, &args, session.effective_database()).map_err(
            |denial| {
                let is_queued = session.is_in_transaction();
                let context = if is_queued { LogContext::Multi } else { LogContext::TopLevel };
                denial::log_acl_denial(&self.server.acl, session, (spec, args), denial, context)
            },
        )?;
        if session.is_in_transaction() && spec.special == SpecialCommand::Select {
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
    pub(super) fn throttle_login(
        &self,
        session: &mut Session,
        spec: &'static RegisteredCommand,
        args: Args<'_>,
    ) -> Option<Duration> {
        let (user, password) = parse_credentials(spec, args)?;
        session.throttle_login(&self.server.acl, user, password, self.began)
    }

    /// Checks that all queued commands are permitted and forwardable before a transaction is
    /// forwarded.
    pub(super) fn authorize_queued_commands(&self, session: &mut Session) -> CommandResult {
        session.check_queued_commands(|session, spec, args| {
            check_forwardable(spec)?;
            self.authorize(session, spec, args)
        })
    }

    /// Handles an empty request, which gets no reply. When the server replays a replication stream,
    /// an empty request marks the start of each command or transaction.
    pub(super) fn handle_empty_request(&self, session: &Session) -> ConnectionAction {
        if session.request_origin() == RequestOrigin::Server {
            self.server.replica.offset_tracker.begin_next_command();
        }
        ConnectionAction::Next
    }

    /// Replies with an error to an unknown or invalid request. A client that sends HTTP is
    /// disconnected without a reply, so that a web page cannot smuggle commands in a request body.
    pub(super) fn reject_unknown_command(
        &mut self,
        session: &mut Session,
        output: &mut OutputBuffer,
        name: &[u8],
        error: &CommandError,
    ) -> ConnectionAction {
        if [&b"post"[..], b"host:"].iter().any(|word| name.eq_ignore_ascii_case(word)) {
            let client = session.client().id().0;
            tracing::warn!(
                client,
                "connection closed: received an HTTP request, possibly an attack by a web page"
            );
            session.close();
            return ConnectionAction::Next;
        }
        let spec = match error {
            CommandError::WrongArguments(name) => registry::find_by_full_name(name.as_bytes()),
            _ => registry::find(name),
        };
        if spec.is_none() {
            self.stats.record_unknown_command();
        }
        // When loading with `skip-unreadable`, skipping this command must not abort the other
        // writes in its transaction.
        let is_skipped = session.request_origin() == RequestOrigin::Server
            && self.server.config.snapshot().skip_unreadable == Switch::Yes;
        let unharmed = if is_skipped { session.end_transaction() } else { None };
        self.reject(session, output, spec, error);
        if let Some(transaction) = unharmed {
            session.resume_transaction(transaction);
        }
        ConnectionAction::Next
    }

    /// Rejects a request that another node must serve, with the redirection or error that Redis
    /// Cluster clients expect. Rejecting `EXEC` discards the transaction.
    pub(super) fn reject_misrouted_request(
        &mut self,
        session: &mut Session,
        output: &mut OutputBuffer,
        spec: &'static RegisteredCommand,
        error: &CommandError,
    ) {
        if spec.special != SpecialCommand::Exec {
            return self.reject(session, output, Some(spec), error);
        }
        transaction::abort(session, self);
        self.stats.command_stats(spec.id).record_rejection();
        self.reject(session, output, None, error);
    }

    /// Replies with an error without running the request. Any open transaction is marked as failed,
    /// or discarded if the rejected request is `EXEC`.
    pub(super) fn reject(
        &mut self,
        session: &mut Session,
        output: &mut OutputBuffer,
        spec: Option<&'static RegisteredCommand>,
        error: &CommandError,
    ) {
        let aborted = match spec {
            Some(spec) if spec.special == SpecialCommand::Exec => {
                transaction::abort(session, self);
                Some(transaction::exec_abort_error(&error.to_string()))
            }
            _ => None,
        };
        let error = aborted.as_ref().unwrap_or(error);
        let is_multi = spec.is_some_and(|spec| spec.special == SpecialCommand::Multi);
        if is_multi && session.request_origin() != RequestOrigin::Client {
            // The transaction was forwarded as a whole, so its commands will still arrive even
            // though `MULTI` was rejected. Open a transaction anyway, to prevent those commands
            // from running individually.
            session.begin_transaction();
        }
        session.fail_transaction();
        if let Some(spec) = spec {
            self.stats.command_stats(spec.id).record_rejection();
        }
        self.stats.record_error(&error.to_string());
        self.server.record_error(session.request_origin(), error);
        if error.is_retryable() {
            output.mark_retryable();
        }
        if session.wants_reply() {
            let start = output.end_offset();
            Reply::new(output.buffer(), session.protocol()).error(&error.to_string());
            output.finish_reply(start, None);
        }
    }
}

/// Fails if the command must not be forwarded because it applies only to the node that the client
/// is connected to.
fn check_forwardable(spec: &CommandSpec) -> CommandResult {
    if spec.is_forwardable() {
        return Ok(());
    }
    Err(CommandError::new(format!(
        "NOPERM '{}' applies to a single node and cannot be forwarded, alone or in a transaction",
        spec.full_name
    )))
}
