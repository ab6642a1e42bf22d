//! `CLIENT`: lists, names, pauses and kills connections.
//!
//! ```text
//!  LIST   reads each connection's shared `Client` record, which its worker keeps up to date
//!  KILL   marks that record as killed, which hides it from LIST, and notifies the worker
//! ```

mod kill;
mod tracking;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth_acl::spec::arg::{self, Argument};
use aryavarth_acl::spec::{CommandProperties, ExecutingNode, SpecialCommand};
use aryavarth_commands::counts::parse_count;
use aryavarth_commands::help;
use aryavarth_commands::keywords::parse_keyword;
use aryavarth_connections::clients::pause::PauseMode;
use aryavarth_connections::clients::{Client, ClientId, ConnectionOrigin, UnblockReply};
use aryavarth_connections::session::ReplyMode;
use aryavarth_keyspace::error::{CommandError, CommandResult, parse_integer, truncate_for_error};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_keyspace::handles::waiting::BlockTimeout;
use aryavarth_resp::{Args, Reply};

use self::kill::kill;
use self::tracking::{caching, get_redirection, tracking, tracking_info};
use crate::command::{Command, registry};
use crate::run::ServerContext;

pub(crate) const COMMANDS: &[Command] = &[Command::container("client", SUBCOMMANDS)
    .property(CommandProperties::KEEPS_CACHING_CHOICE)
    .property(CommandProperties::CHANGES_SESSION)
    .docs("Shows and controls connections", "2.4.0", "See each subcommand")];

const SUBCOMMANDS: &[Command] = &[
    Command::new("client|id", id).arity(2).flags("noscript loading stale").docs(
        "Returns the number that identifies this connection",
        "5.0.0",
        "O(1)",
    ),
    Command::new("client|info", info)
        .arity(2)
        .flags("noscript loading stale")
        .tips(&["nondeterministic_output"])
        .docs("Describes this connection, as a line of CLIENT LIST", "6.2.0", "O(1)"),
    Command::new("client|list", list)
        .property(CommandProperties::ALLOWED_IN_CONSOLE)
        .arity(-2)
        .flags("admin noscript loading stale")
        .tips(&["nondeterministic_output"])
        .docs("Describes connections, one in each line", "2.4.0", "O(N) for N connections")
        .arguments(&[
            arg::one_of(
                "normal_master_replica_pubsub",
                &[
                    arg::token("normal", "NORMAL"),
                    arg::token("master", "MASTER"),
                    arg::token("replica", "REPLICA"),
                    arg::token("pubsub", "PUBSUB"),
                ],
            )
            .token("TYPE")
            .optional()
            .since("5.0.0"),
            arg::block("id", &[arg::integer("client-id").multiple()])
                .token("ID")
                .optional()
                .since("6.2.0"),
        ]),
    Command::new("client|kill", kill)
        .property(CommandProperties::NEEDS_NO_KEY_LOCK)
        .arity(-3)
        .flags("admin noscript loading stale")
        .docs(
            "Closes the connections that match all filters; with SKIPME no, also this one",
            "2.4.0",
            "O(N) for N connections",
        )
        .arguments(&[arg::one_of(
            "filter",
            &[
                arg::string("ip:port"),
                arg::one_of(
                    "new-format",
                    &[
                        arg::integer("client-id").token("ID").optional().since("2.8.12"),
                        arg::one_of(
                            "normal_master_slave_pubsub",
                            &[
                                arg::token("normal", "NORMAL"),
                                arg::token("master", "MASTER").since("3.2.0"),
                                arg::token("slave", "SLAVE"),
                                arg::token("replica", "REPLICA").since("5.0.0"),
                                arg::token("pubsub", "PUBSUB"),
                            ],
                        )
                        .token("TYPE")
                        .optional()
                        .since("2.8.12"),
                        arg::string("username").token("USER").optional(),
                        arg::string("ip:port").token("ADDR").optional(),
                        arg::string("ip:port").token("LADDR").optional().since("6.2.0"),
                        arg::one_of("skipme", YES_OR_NO).token("SKIPME").optional(),
                        arg::integer("maxage").token("MAXAGE").optional(),
                    ],
                )
                .multiple(),
            ],
        )]),
    Command::new("client|setname", set_name)
        .runs_on(ExecutingNode::Node)
        .arity(3)
        .flags("noscript loading stale")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Labels this connection, for CLIENT LIST", "2.6.9", "O(1)")
        .arguments(&[arg::string("connection-name")]),
    Command::new("client|capa", capabilities)
        .arity(-3)
        .flags("noscript loading stale allow_busy")
        .docs("Accepts the capabilities that a client of Valkey announces", "8.0.0", "O(1)")
        .arguments(&[arg::string("capability").multiple()]),
    Command::new("client|getname", get_name)
        .runs_on(ExecutingNode::Node)
        .arity(2)
        .flags("noscript loading stale")
        .docs("Reads the name that CLIENT SETNAME gave this connection", "2.6.9", "O(1)"),
    Command::new("client|setinfo", set_info)
        .runs_on(ExecutingNode::Node)
        .arity(4)
        .flags("noscript loading stale")
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("Records the name or version of the client library, for CLIENT LIST", "7.2.0", "O(1)")
        .arguments(&[arg::one_of(
            "attr",
            &[arg::string("libname").token("LIB-NAME"), arg::string("libver").token("LIB-VER")],
        )]),
    Command::new("client|no-evict", no_evict)
        .arity(3)
        .flags("admin noscript loading stale")
        .docs("Exempts this connection from being closed at maxmemory-clients", "7.0.0", "O(1)")
        .arguments(&[arg::one_of("enabled", ON_OR_OFF)]),
    Command::new("client|no-touch", no_touch)
        .arity(3)
        .flags("noscript loading stale")
        .docs("Keeps this connection's commands from marking keys as used", "7.2.0", "O(1)")
        .arguments(&[arg::one_of("enabled", ON_OR_OFF)]),
    Command::new("client|pause", pause)
        .special_case(SpecialCommand::ClientPause)
        .arity(-3)
        .flags("admin noscript loading stale")
        .docs(
            "Holds back all commands of clients, or only writes, for some milliseconds",
            "2.9.50",
            "O(1)",
        )
        .arguments(&[
            arg::integer("timeout"),
            arg::one_of("mode", &[arg::token("write", "WRITE"), arg::token("all", "ALL")])
                .optional()
                .since("6.2.0"),
        ]),
    Command::new("client|unpause", unpause)
        .special_case(SpecialCommand::ClientUnpause)
        .arity(2)
        .flags("admin noscript loading stale")
        .docs("Ends a CLIENT PAUSE early", "6.2.0", "O(N) for N waiting clients"),
    Command::new("client|reply", reply)
        .arity(3)
        .flags("noscript loading stale")
        .docs(
            "Switches the replies to this connection on or off, or omits the next one",
            "3.2.0",
            "O(1)",
        )
        .arguments(&[arg::one_of(
            "on_off_skip",
            &[arg::token("on", "ON"), arg::token("off", "OFF"), arg::token("skip", "SKIP")],
        )]),
    Command::new("client|unblock", unblock)
        .arity(-3)
        .flags("admin noscript loading stale")
        .docs(
            "Ends the wait of another client, as a timeout or with an error",
            "5.0.0",
            "O(N) for N connections, at most",
        )
        .arguments(&[
            arg::integer("client-id"),
            arg::one_of(
                "timeout_error",
                &[arg::token("timeout", "TIMEOUT"), arg::token("error", "ERROR")],
            )
            .optional(),
        ]),
    Command::new("client|tracking", tracking)
        .arity(-3)
        .flags("noscript loading stale")
        .docs(
            "Switches invalidation messages for a client's own cache on or off",
            "6.0.0",
            "O(1) without prefixes; prefixes are compared with each other",
        )
        .arguments(&[
            arg::one_of("status", ON_OR_OFF),
            arg::integer("client-id").token("REDIRECT").optional(),
            arg::string("prefix").token("PREFIX").optional().multiple().repeat_token(),
            arg::token("bcast", "BCAST").optional(),
            arg::token("optin", "OPTIN").optional(),
            arg::token("optout", "OPTOUT").optional(),
            arg::token("noloop", "NOLOOP").optional(),
        ]),
    Command::new("client|trackinginfo", tracking_info)
        .arity(2)
        .flags("noscript loading stale")
        .docs(
            "Shows the options of CLIENT TRACKING that are in force",
            "6.2.0",
            "O(N) for N prefixes",
        ),
    Command::new("client|caching", caching)
        .arity(3)
        .flags("noscript loading stale")
        .docs(
            "Decides whether the next command's keys are tracked, after OPTIN or OPTOUT",
            "6.0.0",
            "O(1)",
        )
        .arguments(&[arg::one_of("mode", YES_OR_NO)]),
    Command::new("client|getredir", get_redirection).arity(2).flags("noscript loading stale").docs(
        "Names the client that gets this connection's invalidations",
        "6.0.0",
        "O(1)",
    ),
    Command::new("client|help", |cx, _, reply| help::reply_with_help(cx.spec, SUBCOMMANDS, reply))
        .special_case(SpecialCommand::Help)
        .arity(2)
        .flags("loading stale")
        .docs("Lists the subcommands of CLIENT", "5.0.0", "O(1)"),
];

const ON_OR_OFF: &[Argument] = &[arg::token("on", "ON"), arg::token("off", "OFF")];
const YES_OR_NO: &[Argument] = &[arg::token("yes", "YES"), arg::token("no", "NO")];

/// `CLIENT ID`
fn id(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(cx.session.client().id().0 as i64);
    Ok(())
}

/// `CLIENT INFO`
fn info(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    reply.verbatim(&format!("{}\n", cx.session.client().info_line(registry::specs())));
    Ok(())
}

/// The client types accepted by the `TYPE` filter of `CLIENT LIST` and `CLIENT KILL`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Normal,
    Subscriber,
    Replica,
    /// The internal connection through which the server applies a replication stream or loads
    /// files.
    Master,
}

impl Kind {
    fn parse(word: &[u8]) -> Result<Kind, CommandError> {
        match word.to_ascii_lowercase().as_slice() {
            b"normal" => Ok(Kind::Normal),
            b"pubsub" => Ok(Kind::Subscriber),
            b"replica" | b"slave" => Ok(Kind::Replica),
            b"master" => Ok(Kind::Master),
            _ => Err(CommandError::new(format!(
                "ERR Unknown client type '{}'",
                truncate_for_error(word)
            ))),
        }
    }

    fn of(client: &Client) -> Kind {
        match client.origin() {
            ConnectionOrigin::Server(_) => Kind::Master,
            _ if client.is_replica() => Kind::Replica,
            _ if client.is_subscriber() => Kind::Subscriber,
            _ => Kind::Normal,
        }
    }
}

/// Returns the clients that are not being disconnected, ordered by ID.
fn live_clients(cx: &ServerContext<'_, '_>) -> Vec<Arc<Client>> {
    let mut clients = cx.server().clients.all();
    clients.retain(|client| !client.flags().killed.load(Ordering::Relaxed));
    clients
}

/// Maximum number of clients that `CLIENT LIST` formats on the worker thread. Longer lists are
/// formatted by a background job.
const LISTED_AT_ONCE: usize = 100;

fn client_lines(clients: &[Arc<Client>]) -> String {
    let mut text = String::with_capacity(clients.len() * 320);
    for client in clients {
        text.push_str(&client.info_line(registry::specs()));
        text.push('\n');
    }
    text
}

/// `CLIENT LIST [TYPE type] [ID id …]`
fn list(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let mut clients = live_clients(cx);
    if args.len() == 4 && args.matches_keyword(2, "TYPE") {
        let kind = Kind::parse(&args[3])?;
        clients.retain(|client| Kind::of(client) == kind);
    } else if args.len() > 3 && args.matches_keyword(2, "ID") {
        let parse = |word| parse_count(word, "ERR Invalid client ID").map(|id| ClientId(id as u64));
        let ids = args.iter().skip(3).map(parse).collect::<Result<BTreeSet<_>, _>>()?;
        clients.retain(|client| ids.contains(&client.id()));
    } else if args.len() != 2 {
        return Err(CommandError::Syntax);
    }
    if clients.len() <= LISTED_AT_ONCE {
        reply.verbatim(&client_lines(&clients));
        return Ok(());
    }
    cx.offload(reply, move |_, reply| {
        reply.verbatim(&client_lines(&clients));
        Ok(())
    })
}

/// Maximum length in bytes of client and library names, which is limited because they are copied
/// into logs.
const MAX_NAME_LENGTH: usize = 1024;

/// Validates a connection name chosen by a client, and returns it as a string.
pub(crate) fn validate_client_name(name: &[u8]) -> Result<&str, CommandError> {
    check_length(name)?;
    printable(name).ok_or(CommandError::text(
        "ERR Client names cannot contain spaces, newlines or special characters.",
    ))
}

fn check_length(name: &[u8]) -> CommandResult {
    if name.len() <= MAX_NAME_LENGTH {
        return Ok(());
    }
    Err(CommandError::new(format!("ERR names of clients have at most {MAX_NAME_LENGTH} bytes")))
}

fn printable(text: &[u8]) -> Option<&str> {
    let printable = text.iter().all(|byte| matches!(byte, b'!'..=b'~'));
    std::str::from_utf8(text).ok().filter(|_| printable)
}

/// `CLIENT SETNAME connection-name`
fn set_name(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let name = validate_client_name(&args[2])?.to_owned();
    cx.session.client().update_names(|names| names.name = name);
    reply.ok();
    Ok(())
}

/// `CLIENT GETNAME`
fn get_name(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let name = cx.session.client().names().name.clone();
    reply.bulk_or_null(Some(name.as_bytes()).filter(|name| !name.is_empty()));
    Ok(())
}

/// `CLIENT SETINFO LIB-NAME|LIB-VER value`
fn set_info(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let attribute = String::from_utf8_lossy(&args[2]);
    if !args.matches_keyword(2, "LIB-NAME") && !args.matches_keyword(2, "LIB-VER") {
        return Err(CommandError::new(format!("ERR Unrecognized option '{attribute}'")));
    }
    check_length(&args[3])?;
    let value = printable(&args[3]).ok_or_else(|| {
        CommandError::new(format!(
            "ERR {attribute} cannot contain spaces, newlines or special characters."
        ))
    })?;
    cx.session.client().update_names(|names| {
        let of_library = args.matches_keyword(2, "LIB-NAME");
        let name = if of_library { &mut names.library } else { &mut names.library_version };
        *name = value.to_owned();
    });
    reply.ok();
    Ok(())
}

/// `CLIENT CAPA capability …`. Capabilities are ignored, which is safe because they only permit
/// optional server behavior such as `-REDIRECT` replies.
fn capabilities(
    _: &mut ServerContext<'_, '_>,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    reply.ok();
    Ok(())
}

/// Parses the `ON` or `OFF` argument of a `CLIENT` subcommand.
fn is_on(args: Args<'_>) -> Result<bool, CommandError> {
    parse_keyword(args, 2, &[("ON", true), ("OFF", false)])
}

/// `CLIENT NO-EVICT ON|OFF`
fn no_evict(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    match is_on(args)? {
        true => cx.session.client().forbid_eviction(),
        false => cx.session.client().allow_eviction(),
    }
    reply.ok();
    Ok(())
}

/// `CLIENT NO-TOUCH ON|OFF`: controls whether the client's commands mark keys as recently used.
fn no_touch(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    cx.session.client().flags().no_touch.store(is_on(args)?, Ordering::Relaxed);
    reply.ok();
    Ok(())
}

/// `CLIENT PAUSE timeout [WRITE|ALL]`
fn pause(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let which = match args.len() {
        3 => PauseMode::All,
        4 if args.matches_keyword(3, "ALL") => PauseMode::All,
        4 if args.matches_keyword(3, "WRITE") => PauseMode::Writes,
        4 => return Err(CommandError::text("ERR CLIENT PAUSE mode must be WRITE or ALL")),
        _ => return Err(CommandError::WrongArguments("client|pause")),
    };
    let span = BlockTimeout::parse_millis(&args[2])?.duration().unwrap_or_default();
    cx.server().clients.pause_state().begin(which, span);
    // Once `CLIENT PAUSE` has replied, no other write may become visible. The reply must therefore
    // wait for all writes that are in progress.
    if cx.mode == CommandMode::Transaction {
        cx.data_context().for_each_uncommitted_write(|_| ());
        reply.ok();
        return Ok(());
    }
    let written = cx.data_context().propose_open_batches();
    // A command that holds a write queue's lock may be about to start a background job. To avoid
    // missing that job, list the jobs only after every queue has been locked once.
    let writers = cx.server().jobs.pending_write_jobs();
    if written.is_empty() && writers.all_finished() {
        reply.ok();
        return Ok(());
    }
    cx.offload_and_reply_ok(reply, move |server| {
        server.data.await_batches(&written)?;
        writers.wait_until_finished();
        Ok(())
    })
}

/// `CLIENT UNPAUSE`
fn unpause(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let server = cx.server();
    server.clients.pause_state().end();
    server.workers.wake_all();
    reply.ok();
    Ok(())
}

/// `CLIENT REPLY ON|OFF|SKIP`
fn reply(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if args.matches_keyword(2, "ON") {
        cx.session.set_reply_mode(ReplyMode::On);
        reply.ok();
    } else if args.matches_keyword(2, "OFF") {
        cx.session.set_reply_mode(ReplyMode::Off);
    } else if args.matches_keyword(2, "SKIP") {
        cx.session.set_reply_mode(ReplyMode::SkipNext);
    } else {
        return Err(CommandError::Syntax);
    }
    Ok(())
}

/// `CLIENT UNBLOCK client-id [TIMEOUT|ERROR]`
fn unblock(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let unblock_reply = match args.len() {
        3 => UnblockReply::Timeout,
        4 if args.matches_keyword(3, "TIMEOUT") => UnblockReply::Timeout,
        4 if args.matches_keyword(3, "ERROR") => UnblockReply::Error,
        4 => {
            let wrong = "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR";
            return Err(CommandError::text(wrong));
        }
        _ => return Err(CommandError::WrongArguments("client|unblock")),
    };
    let id = u64::try_from(parse_integer(&args[2])?).ok();
    let client = id.and_then(|id| cx.server().clients.get(ClientId(id)));
    let was_blocked =
        client.is_some_and(|client| cx.server().workers.unblock_client(&client, unblock_reply));
    reply.integer(i64::from(was_blocked));
    Ok(())
}
