//! The connection commands: `PING`, `ECHO`, `AUTH`, `HELLO`, `RESET`, `QUIT` and `SELECT`.
//!
//! `HELLO` applies its options in this order:
//!
//! ```text
//!  HELLO 3 AUTH alice secret SETNAME app
//!        │    │                  └─ 2. set the client name, which requires authentication
//!        │    └─ 1. authenticate
//!        └─ 3. switch the protocol version, which already applies to the reply to HELLO
//! ```

pub(crate) mod client;

use aryavarth::UnixMillis;
use aryavarth_acl::spec::{CommandProperties, ExecutingNode, SpecialCommand, arg};
use aryavarth_acl::{AclStore, DenialReason, LogContext, LogEvent};
use aryavarth_base::clock;
use aryavarth_keyspace::error::{CommandError, CommandResult, truncate_for_error};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_resp::{Args, Protocol, Reply};
use aryavarth_types::integer;

use crate::command::{Command, RegisteredCommand};
use crate::run::{ServerContext, transaction};
use crate::version::REDIS_VERSION;

pub(super) const COMMANDS: &[Command] = &[
    Command::new("ping", ping)
        .special_case(SpecialCommand::Ping)
        .runs_on(ExecutingNode::Node)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .property(CommandProperties::NEEDS_NO_KEY_LOCK)
        .property(CommandProperties::REPLAYABLE)
        .property(CommandProperties::RUNS_WHILE_SUBSCRIBED)
        .arity(-1)
        .flags("fast")
        .node_independent()
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs("Replies PONG, or with its argument", "1.0.0", "O(1)")
        .arguments(&[arg::string("message").optional()]),
    Command::new("echo", echo)
        .runs_on(ExecutingNode::Node)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(2)
        .flags("fast loading stale")
        .node_independent()
        .docs("Replies with its argument", "1.0.0", "O(N) for N bytes")
        .arguments(&[arg::string("message")]),
    Command::new("auth", auth)
        .special_case(SpecialCommand::Auth)
        .runs_on(ExecutingNode::Node)
        .property(CommandProperties::CHANGES_SESSION)
        .arity(-2)
        .flags("fast noscript loading stale no_auth allow_busy")
        .docs(
            "Logs in with a password, as the default user or a named one",
            "1.0.0",
            "O(N) for N passwords of the user",
        )
        .arguments(&[arg::string("username").optional().since("6.0.0"), arg::string("password")]),
    Command::new("hello", hello)
        .special_case(SpecialCommand::Hello)
        .runs_on(ExecutingNode::Node)
        .property(CommandProperties::CHANGES_SESSION)
        .arity(-1)
        .flags("fast noscript loading stale no_auth allow_busy")
        .docs("Chooses the protocol version, can log in, and describes the server", "6.0.0", "O(1)")
        .arguments(&[arg::block(
            "arguments",
            &[
                arg::integer("protover"),
                arg::block(
                    "username_password",
                    &[arg::string("username"), arg::string("password")],
                )
                .token("AUTH")
                .optional(),
                arg::string("clientname").token("SETNAME").optional(),
            ],
        )
        .optional()]),
    Command::new("reset", reset)
        .runs_on(ExecutingNode::Node)
        .property(CommandProperties::RUNS_WHILE_SUBSCRIBED)
        .arity(1)
        .flags("fast noscript loading stale no_auth allow_busy")
        .runs_in_multi()
        .docs(
            "Returns this connection to the state of a new one",
            "6.2.0",
            "O(N) for N subscriptions, watched keys and queued commands",
        ),
    Command::new("quit", quit)
        .runs_on(ExecutingNode::Node)
        .property(CommandProperties::RUNS_WHILE_SUBSCRIBED)
        .arity(-1)
        .flags("fast noscript loading stale no_auth allow_busy")
        .runs_in_multi()
        .docs("Replies OK, and then disconnects", "1.0.0", "O(1)"),
    Command::new("select", select)
        .special_case(SpecialCommand::Select)
        .runs_on(ExecutingNode::Node)
        .property(CommandProperties::REPLAYABLE)
        .property(CommandProperties::CHANGES_SESSION)
        .arity(2)
        .flags("fast loading stale")
        .docs("Chooses the database for this connection's later commands", "1.0.0", "O(1)")
        .arguments(&[arg::integer("index")]),
];

/// `PING [message]`
fn ping(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let client = cx.session.client();
    if args.len() < 3 && cx.session.protocol() == Protocol::Two && client.is_subscriber() {
        // A RESP2 subscriber gets an array reply, so that it can be parsed like a Pub/Sub message.
        reply.array_header(2);
        reply.bulk(b"pong");
        reply.bulk(args.get(1).unwrap_or_default());
        return Ok(());
    }
    match (args.get(1), args.len()) {
        (None, _) => reply.simple_string("PONG"),
        (Some(message), 2) => reply.bulk(message),
        _ => return Err(CommandError::WrongArguments("ping")),
    }
    Ok(())
}

/// `ECHO message`
fn echo(_: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.bulk(&args[1]);
    Ok(())
}

/// `AUTH [username] password`
fn auth(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let (name, password): (&[u8], &[u8]) = match args.len() {
        2 => {
            let default = cx.server().acl.default_login();
            if default.cached_user().is_passwordless() {
                return Err(CommandError::text(
                    "ERR AUTH <password> called without any password configured for the default \
                     user. Are you sure your configuration is correct?",
                ));
            }
            (b"default", &args[1])
        }
        3 => (&args[1], &args[2]),
        _ => return Err(CommandError::Syntax),
    };
    log_in(cx, &args[0], name, password)?;
    reply.ok();
    Ok(())
}

/// Authenticates the client, or records the failure in the ACL log. `asked_by` is the command name
/// as the client sent it.
fn log_in(
    cx: &mut ServerContext<'_, '_>,
    asked_by: &[u8],
    name: &[u8],
    password: &[u8],
) -> CommandResult {
    let server = cx.server();
    let address = cx.session.client().origin().address();
    match server.acl.authenticate(name, password) {
        Ok(login) => {
            let client = cx.session.client().id().0;
            let user = String::from_utf8_lossy(name);
            tracing::debug!(client, user = &*user, "login succeeded");
            cx.session.log_in(login);
            Ok(())
        }
        Err(wrong) => {
            tracing::debug!(client = cx.session.client().id().0, %address, "login failed");
            let context = match cx.mode {
                CommandMode::Single => LogContext::TopLevel,
                CommandMode::Transaction => LogContext::Multi,
            };
            let line = cx.session.client().info_line(server.acl.commands);
            let event = LogEvent {
                reason: DenialReason::Auth,
                context,
                object: asked_by,
                username: name,
                client_info: line.as_bytes(),
            };
            server.acl.log().record(&event, UnixMillis(clock::unix_millis()));
            Err(CommandError::new(wrong.to_string()))
        }
    }
}

/// Returns whether an `AUTH` or `HELLO` request carries credentials that this server would reject.
pub(crate) fn has_invalid_credentials(
    acl: &AclStore,
    spec: &RegisteredCommand,
    args: Args<'_>,
) -> bool {
    if spec.special == SpecialCommand::Auth
        && args.len() == 2
        && acl.default_login().cached_user().is_passwordless()
    {
        return true;
    }
    parse_credentials(spec, args)
        .is_some_and(|(name, password)| acl.authenticate(name, password).is_err())
}

/// Returns the user name and password if the request is a login attempt.
pub(crate) fn parse_credentials<'a>(
    spec: &RegisteredCommand,
    args: Args<'a>,
) -> Option<(&'a [u8], &'a [u8])> {
    match (spec.special, args.len()) {
        (SpecialCommand::Hello, _) => parse_hello(args).ok()?.login,
        (SpecialCommand::Auth, 2) => Some((b"default", args.get(1)?)),
        (SpecialCommand::Auth, _) => args.get(1).zip(args.get(2)),
        _ => None,
    }
}

/// The parsed options of `HELLO`.
#[derive(Default)]
struct HelloOptions<'a> {
    protocol: Option<Protocol>,
    login: Option<(&'a [u8], &'a [u8])>,
    name: Option<&'a str>,
}

fn parse_hello(args: Args<'_>) -> Result<HelloOptions<'_>, CommandError> {
    let mut greeting = HelloOptions::default();
    if let Some(version) = args.get(1) {
        greeting.protocol = Some(match integer::parse_i64(version) {
            Some(2) => Protocol::Two,
            Some(3) => Protocol::Three,
            Some(_) => return Err(CommandError::text("NOPROTO unsupported protocol version")),
            None => {
                return Err(CommandError::text(
                    "ERR Protocol version is not an integer or out of range",
                ));
            }
        });
    }
    let mut at = 2;
    while let Some(option) = args.get(at) {
        match (args.get(at + 1), args.get(at + 2)) {
            (Some(name), Some(password)) if args.matches_keyword(at, "AUTH") => {
                greeting.login = Some((name, password));
                at += 3;
            }
            (Some(name), _) if args.matches_keyword(at, "SETNAME") => {
                greeting.name = Some(client::validate_client_name(name)?);
                at += 2;
            }
            _ => {
                let option = truncate_for_error(option);
                return Err(CommandError::new(format!(
                    "ERR Syntax error in HELLO option '{option}'"
                )));
            }
        }
    }
    Ok(greeting)
}

/// `HELLO [protover [AUTH username password] [SETNAME clientname]]`
fn hello(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let greeting = parse_hello(args)?;
    if let Some((name, password)) = greeting.login {
        log_in(cx, &args[0], name, password)?;
    }
    if cx.session.needs_login() {
        return Err(CommandError::text(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
             HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and \
             select the RESP protocol version at the same time",
        ));
    }
    if let Some(name) = greeting.name {
        cx.session.client().update_names(|names| names.name = name.to_owned());
    }
    if let Some(protocol) = greeting.protocol {
        cx.session.set_protocol(protocol);
        reply.set_protocol(protocol);
    }
    let config = cx.server().config.snapshot();
    let zone = Some(&config.availability_zone).filter(|zone| !zone.is_empty());
    reply.map_header(7 + usize::from(zone.is_some()));
    reply.map_key("server").bulk(b"redis");
    reply.map_key("version").bulk(REDIS_VERSION.as_bytes());
    reply.map_key("proto").integer(cx.session.protocol().version_number());
    reply.map_key("id").integer(cx.session.client().id().0 as i64);
    reply.map_key("mode").bulk(if cx.server().data.is_sharded() {
        b"cluster"
    } else {
        b"standalone"
    });
    reply.bulk(b"role");
    let followed = cx.server().reported_follower_status(cx.session);
    let is_replica = cx.server().replica.is_read_only() || followed.is_some();
    reply.bulk(if is_replica { b"replica" } else { b"master" });
    reply.map_key("modules").array_header(0);
    if let Some(zone) = zone {
        reply.map_key("availability_zone").bulk(zone.as_bytes());
    }
    Ok(())
}

/// `RESET`
fn reset(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    transaction::discard_and_unwatch(cx);
    cx.server().notifier.stop_push_messages(cx.session);
    let login = cx.server().acl.default_login();
    cx.session.reset(login);
    reply.set_protocol(Protocol::Two);
    reply.simple_string("RESET");
    Ok(())
}

/// `QUIT`
fn quit(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    cx.session.close();
    reply.ok();
    Ok(())
}

/// `SELECT index`
fn select(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let database = aryavarth_commands::database::parse(&cx.data_context(), &args[1])?;
    cx.session.select_database(cx.session.database().resolve_select_target(database));
    reply.ok();
    Ok(())
}
