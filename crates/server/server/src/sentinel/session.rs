//! The state of a client of the Sentinel port, and the commands that change it.
//!
//! Without `sentinel-password`, every login succeeds, because many clients also send their data
//! port password here. Only `SENTINEL FAILOVER` verifies those credentials, subject to the data
//! port's throttling of failed logins.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use aryavarth_acl::{FailedLoginTracker, LoginAttempt, LoginErrorDelay, PasswordDigest};
use aryavarth_connections::clients::ClientId;
use aryavarth_connections::stats::event_log::AuditedCommand;
use aryavarth_resp::{Args, Protocol, Reply};

use super::events::Event;
use super::failover::{FailoverHandler, PendingFailover};
use super::queries::SentinelQueryHandler;
use super::subscriptions::{SubscriptionKind, Subscriptions};
use crate::version::REDIS_VERSION;

/// Maximum length of a client name, or of an argument quoted in an error, in bytes.
const MAX_TEXT: usize = 128;
/// Maximum length of a user name that a session stores, in bytes.
const MAX_USER: usize = 1024;
/// How often to check whether a failover has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

const NO_OPERATOR: &str = "NOPERM SENTINEL FAILOVER needs AUTH as a user of the data port with the \
                           permission 'cluster|transfer'";

/// The result of a Sentinel command. On failure, it holds the error text and no reply has been
/// written.
pub type SentinelResult = Result<(), String>;

/// The state shared by all commands in one iteration of the event loop.
pub struct SentinelContext<'a> {
    pub queries: SentinelQueryHandler<'a>,
    pub password: Option<&'a str>,
    pub failed_logins: &'a FailedLoginTracker,
    /// The handler for failover requests, or `None` in tests that have no server.
    pub failovers: Option<&'a FailoverHandler>,
    /// The lines in the `INFO server` reply that describe this process.
    pub process: &'a str,
    pub clients: usize,
    /// The current time on the monotonic clock.
    pub now: Duration,
}

/// What the connection does after a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextAction {
    Continue,
    Close,
    /// Run the request again at this time. Used while a failover is in progress or a login is being
    /// throttled.
    RepeatAt(Duration),
}

#[derive(Debug)]
pub struct Session {
    id: u64,
    pub address: IpAddr,
    protocol: Protocol,
    name: Option<Box<[u8]>>,
    /// Whether the client has authenticated with `sentinel-password` or with an operator's
    /// credentials.
    pub has_logged_in: bool,
    login_error: LoginErrorDelay,
    /// The user name and password digest from the last login.
    credentials: Option<(Box<[u8]>, PasswordDigest)>,
    failover: Option<Arc<PendingFailover>>,
    /// The time at which to retry the current request, if it has to wait. While this is set, the
    /// request's error is not sent to the client.
    repeat_at: Option<Duration>,
    pub subscriptions: Subscriptions,
}

impl Session {
    pub fn new(id: u64, address: IpAddr) -> Session {
        Session {
            id,
            address,
            protocol: Protocol::default(),
            name: None,
            has_logged_in: false,
            login_error: LoginErrorDelay::default(),
            credentials: None,
            failover: None,
            repeat_at: None,
            subscriptions: Subscriptions::default(),
        }
    }

    /// Runs a request, and appends its reply to `output`.
    pub fn run(
        &mut self,
        args: Args<'_>,
        env: &SentinelContext<'_>,
        output: &mut Vec<u8>,
    ) -> NextAction {
        let Some(command) = args.get(0) else { return NextAction::Continue };
        let command = format_argument(command).to_ascii_lowercase();
        let mut reply = Reply::new(output, self.protocol);
        if command == "quit" {
            reply.ok();
            return NextAction::Close;
        }
        if let Err(error) = self.answer(&command, args, env, &mut reply) {
            if let Some(time) = self.repeat_at.take() {
                return NextAction::RepeatAt(time);
            }
            reply.error(&error);
        }
        NextAction::Continue
    }

    /// Appends the events to which the client has subscribed.
    pub fn deliver(&self, events: &[Event], output: &mut Vec<u8>) {
        let mut reply = Reply::new(output, self.protocol);
        events.iter().for_each(|event| self.subscriptions.deliver(event, &mut reply));
    }

    fn answer(
        &mut self,
        command: &str,
        args: Args<'_>,
        env: &SentinelContext<'_>,
        reply: &mut Reply<'_>,
    ) -> SentinelResult {
        if self.must_log_in(env) && !matches!(command, "auth" | "hello") {
            return Err("NOAUTH Authentication required.".to_owned());
        }
        // In RESP2, a subscriber could not distinguish other replies from messages.
        let only_listens = self.protocol == Protocol::Two && !self.subscriptions.is_empty();
        let rest = args.starting_at(1);
        match (command, rest.len()) {
            ("subscribe", 1..) => {
                self.subscriptions.subscribe(SubscriptionKind::Name, rest, reply)?
            }
            ("psubscribe", 1..) => {
                self.subscriptions.subscribe(SubscriptionKind::Pattern, rest, reply)?
            }
            ("unsubscribe", _) => {
                self.subscriptions.unsubscribe(SubscriptionKind::Name, rest, reply)
            }
            ("punsubscribe", _) => {
                self.subscriptions.unsubscribe(SubscriptionKind::Pattern, rest, reply)
            }
            ("ping", 0 | 1) if only_listens => {
                reply.array_header(2);
                reply.bulk(b"pong");
                reply.bulk(rest.get(0).unwrap_or_default());
            }
            ("ping", 0) => reply.simple_string("PONG"),
            ("ping", 1) => reply.bulk(&rest[0]),
            ("subscribe" | "psubscribe" | "ping", _) => return Err(wrong_arity_error(command)),
            _ if only_listens => {
                return Err(format!(
                    "ERR Can't execute '{command}': only (P)SUBSCRIBE / (P)UNSUBSCRIBE / PING / \
                     QUIT are allowed in this context"
                ));
            }
            // Valkey's `COORDINATED` option makes the old leader take part in the failover. Every
            // failover works that way here, so the option is accepted and has no effect.
            ("sentinel", 2 | 3)
                if rest.matches_keyword(0, "FAILOVER")
                    && (rest.len() == 2 || rest.matches_keyword(2, "COORDINATED")) =>
            {
                self.fail_over(env.queries.resolve_master_name(&rest[1])?, env)?;
                reply.ok();
            }
            ("sentinel", _) => env.queries.sentinel(args, reply)?,
            ("role", 0) => env.queries.role(reply),
            ("info", _) => env.queries.info(rest, env.process, env.clients, reply),
            ("hello", _) => self.hello(rest, env, reply)?,
            ("auth", 1 | 2) => {
                let user = if rest.len() == 2 { &rest[0] } else { b"default".as_slice() };
                self.log_in(user, &rest[rest.len() - 1], env)?;
                reply.ok();
            }
            ("client", 1..) => self.client(rest, reply)?,
            ("role" | "auth" | "client", _) => return Err(wrong_arity_error(command)),
            _ => {
                return Err(format!(
                    "ERR unknown command '{command}': this is the Sentinel port, which has no data"
                ));
            }
        }
        Ok(())
    }

    fn must_log_in(&self, env: &SentinelContext<'_>) -> bool {
        env.password.is_some() && !self.has_logged_in
    }

    fn log_in(
        &mut self,
        user: &[u8],
        password: &[u8],
        env: &SentinelContext<'_>,
    ) -> SentinelResult {
        let digest = PasswordDigest::from_password(password);
        if let Some(wanted) = env.password {
            let is_wanted =
                bool::from(digest.matches(&PasswordDigest::from_password(wanted.as_bytes())));
            let operator = env.failovers.and_then(|it| it.authenticate_operator(user, &digest));
            let is_right = (is_wanted && user == b"default")
                || operator.is_some_and(|it| !it.is_auth_optional());
            let attempt = LoginAttempt { address: self.address, user, password };
            self.repeat_at =
                env.failed_logins.throttle(&attempt, env.now, &mut self.login_error, || is_right);
            if self.repeat_at.is_some() || !is_right {
                return Err("WRONGPASS invalid username-password pair or user is disabled.".into());
            }
            self.has_logged_in = true;
        }
        self.credentials = (user.len() <= MAX_USER).then(|| (user.into(), digest));
        Ok(())
    }

    /// Handles `SENTINEL FAILOVER name`. The request is rerun until the leadership transfer has
    /// finished.
    fn fail_over(&mut self, name: &str, env: &SentinelContext<'_>) -> SentinelResult {
        if self.failover.is_none() {
            let failovers = env.failovers.ok_or(NO_OPERATOR)?;
            self.failover = Some(failovers.begin(AuditedCommand {
                command: "sentinel|failover",
                arguments: name.to_owned(),
                user: self.operator(failovers, env).ok_or(NO_OPERATOR)?,
                address: self.address.to_string(),
                client: ClientId(self.id),
            })?);
        }
        let ended = self.failover.take_if(|it| it.get().is_some());
        self.repeat_at = ended.is_none().then_some(env.now + POLL_INTERVAL);
        ended.and_then(|it| it.get().cloned()).unwrap_or(Err(String::new()))
    }

    /// Returns the client's user name if that user may currently transfer leadership.
    fn operator(
        &mut self,
        failovers: &FailoverHandler,
        env: &SentinelContext<'_>,
    ) -> Option<String> {
        if failovers.allows_unauthenticated() {
            return Some("default".to_owned());
        }
        let (user, digest) = self.credentials.as_ref()?;
        let is_right = failovers.authenticate_operator(user, digest).is_some();
        let digits = digest.to_string();
        let attempt = LoginAttempt { address: self.address, user, password: digits.as_bytes() };
        self.repeat_at =
            env.failed_logins.throttle(&attempt, env.now, &mut self.login_error, || is_right);
        (is_right && self.repeat_at.is_none()).then(|| format_argument(user))
    }

    /// `HELLO [version [AUTH user password] [SETNAME name]]`
    fn hello(
        &mut self,
        args: Args<'_>,
        env: &SentinelContext<'_>,
        reply: &mut Reply<'_>,
    ) -> SentinelResult {
        let protocol = match args.get(0) {
            None => self.protocol,
            Some(b"2") => Protocol::Two,
            Some(b"3") => Protocol::Three,
            Some(_) => return Err("NOPROTO unsupported protocol version".to_owned()),
        };
        let mut at = 1;
        let mut login = None;
        let mut name = None;
        while let Some(option) = args.get(at) {
            if args.matches_keyword(at, "AUTH") && at + 2 < args.len() {
                login = Some((&args[at + 1], &args[at + 2]));
                at += 3;
            } else if args.matches_keyword(at, "SETNAME") && at + 1 < args.len() {
                name = Some(client_name(&args[at + 1])?);
                at += 2;
            } else {
                return Err(format!(
                    "ERR Syntax error in HELLO option '{}'",
                    format_argument(option)
                ));
            }
        }
        if let Some((user, password)) = login {
            self.log_in(user, password, env)?;
        }
        if self.must_log_in(env) {
            return Err("NOAUTH HELLO must be called with the client already authenticated, \
                        otherwise the HELLO <proto> AUTH <user> <pass> option can be used"
                .to_owned());
        }
        if let Some(name) = name {
            self.name = name;
        }
        self.protocol = protocol;
        reply.set_protocol(protocol);
        reply.map_header(6);
        for word in ["server", "redis", "version", REDIS_VERSION, "proto"] {
            reply.bulk(word.as_bytes());
        }
        reply.integer(protocol.version_number());
        reply.bulk(b"id");
        reply.integer(self.id as i64);
        for word in ["mode", "sentinel", "modules"] {
            reply.bulk(word.as_bytes());
        }
        reply.array_header(0);
        Ok(())
    }

    /// `CLIENT ID | GETNAME | SETNAME name | SETINFO attribute value`
    fn client(&mut self, args: Args<'_>, reply: &mut Reply<'_>) -> SentinelResult {
        let subcommand = format_argument(&args[0]).to_ascii_lowercase();
        match (subcommand.as_str(), args.len()) {
            ("id", 1) => reply.integer(self.id as i64),
            ("getname", 1) => reply.bulk_or_null(self.name.as_deref()),
            ("setname", 2) => {
                self.name = client_name(&args[1])?;
                reply.ok();
            }
            // The library name and version are discarded, because no command on this port shows
            // them.
            ("setinfo", 3) => reply.ok(),
            ("id" | "getname" | "setname" | "setinfo", _) => {
                return Err(wrong_arity_error(&format!("client|{subcommand}")));
            }
            _ => return Err(format!("ERR unknown subcommand '{subcommand}' on the Sentinel port")),
        }
        Ok(())
    }
}

/// Validates a client name, truncating it if necessary. Returns `None` for an empty name.
fn client_name(name: &[u8]) -> Result<Option<Box<[u8]>>, String> {
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err(
            "ERR Client names cannot contain spaces, newlines or special characters.".into()
        );
    }
    Ok((!name.is_empty()).then(|| name[..name.len().min(MAX_TEXT)].into()))
}

/// Converts a client's argument to text, truncated for use in messages.
pub fn format_argument(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(MAX_TEXT)]).into_owned()
}

pub fn wrong_arity_error(command: &str) -> String {
    format!("ERR wrong number of arguments for '{command}' command")
}
