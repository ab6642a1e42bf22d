//! `REPLCONF`, `SYNC` and `PSYNC`, through which a replica follows this server or `redis-cli --rdb`
//! fetches a snapshot.
//!
//! ```text
//!  REPLCONF capa eof ─▶ +OK
//!  PSYNC id offset ─▶ +CONTINUE id, the stream
//!                  └▶ +FULLRESYNC id offset, $EOF:<40 digits>\r\n <snapshot> <the same 40 digits>, the stream
//!  REPLCONF ACK offset ─▶ no reply
//! ```
//!
//! `SYNC` always receives a full snapshot followed by the replication stream. After
//! `REPLCONF rdb-only 1`, the connection is closed once the snapshot has been sent.

use std::sync::atomic::Ordering;

use aryavarth_acl::spec::{ExecutingNode, SpecialCommand};
use aryavarth_keyspace::error::{CommandError, CommandResult, truncate_for_error};
use aryavarth_resp::{Args, Reply};
use aryavarth_types::integer;
use aryavarth_types::rdb::Format;

use crate::command::Command;
use crate::psync::primary::{self, ReplicaSyncRequest};
use crate::psync::replica::LinkState;
use crate::rdb_files::{self, RdbContent};
use crate::run::ServerContext;
use crate::server::build::random_id;

pub(crate) const COMMANDS: &[Command] = &[
    Command::new("replconf", replconf)
        .runs_on(ExecutingNode::Leader)
        .arity(-1)
        .flags("admin noscript loading stale allow_busy")
        .docs("Receives the options and acknowledgments of a replica", "3.0.0", "O(1)"),
    Command::new("sync", sync)
        .special_case(SpecialCommand::Sync)
        .runs_on(ExecutingNode::Leader)
        .arity(1)
        .reads_all_values()
        .flags("admin noscript no_async_loading no_multi")
        .docs(
            "Makes this connection a replica, which gets all data and then each change",
            "1.0.0",
            "O(N) for N bytes of data",
        ),
    Command::new("psync", sync)
        .special_case(SpecialCommand::Sync)
        .runs_on(ExecutingNode::Leader)
        .arity(-3)
        .reads_all_values()
        .flags("admin noscript no_async_loading no_multi")
        .docs(
            "Makes this connection a replica, which resumes at an offset or gets all data",
            "2.8.0",
            "O(N) for N bytes that the replica lacks",
        ),
];

/// `REPLCONF name value …`
fn replconf(
    cx: &mut ServerContext<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::Syntax);
    }
    if args.matches_keyword(1, "ACK") {
        if let Some(offset) = parse_number(&args[2]) {
            cx.server().primary.feed.acknowledge(cx.session.client().id(), offset);
        }
        // This reply is discarded on a replica's connection, where replies are turned off.
        reply.ok();
        return Ok(());
    }
    for at in (1..args.len()).step_by(2) {
        let mut announced = cx.session.replconf_options();
        let value = &args[at + 1];
        match args[at].to_ascii_lowercase().as_slice() {
            b"rdb-only" => announced.only_snapshot = value == b"1",
            // Redis does not announce its version, but this capability identifies Redis 8.
            b"capa" if value == b"rdb-channel-repl" => announced.format = Some(Format::Redis7_4),
            b"capa" if value == b"module-types" => announced.has_module_types = true,
            b"capa" => announced.finds_end |= value.eq_ignore_ascii_case(b"eof"),
            b"rdb-filter-only" => {
                announced.only_functions = match value {
                    b"functions" => true,
                    b"" => false,
                    _ => {
                        let text = "ERR a snapshot has everything or only functions";
                        return Err(CommandError::text(text));
                    }
                };
            }
            b"listening-port" => {
                announced.port = parse_number(value).and_then(|it| it.try_into().ok()).unwrap_or(0);
            }
            // Valkey and Aryavarth replicas announce their version.
            b"version" => {
                let major = value.split(|byte| *byte == b'.').next().and_then(parse_number);
                announced.format = major.filter(|major| *major >= 9).map(|_| Format::Valkey9);
            }
            b"ip-address" => cx.session.set_announced_host(parse_host(value)?),
            name => {
                let name = truncate_for_error(name);
                return Err(CommandError::new(format!("ERR Unrecognized REPLCONF option: {name}")));
            }
        }
        cx.session.set_replconf_options(announced);
    }
    reply.ok();
    Ok(())
}

/// Validates a replica's host name or IP address. The character set is restricted because `INFO`
/// embeds it in a comma-separated line.
fn parse_host(text: &[u8]) -> Result<Box<str>, CommandError> {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b".-_:%".contains(byte);
    match (1..=255).contains(&text.len()) && text.iter().all(is_allowed) {
        true => Ok(String::from_utf8_lossy(text).into()),
        false => Err(CommandError::text("ERR REPLCONF ip-address needs a host name or an address")),
    }
}

fn parse_number(text: &[u8]) -> Option<u64> {
    integer::parse_i64(text)?.try_into().ok()
}

/// `SYNC` and `PSYNC id offset`
fn sync(cx: &mut ServerContext<'_, '_>, args: Args<'_>, _: &mut Reply<'_>) -> CommandResult {
    let announced = cx.session.replconf_options();
    if cx.server().data.is_sharded() {
        return Err(CommandError::text(
            "ERR a sharded cluster sends no snapshots: use `aryavarth backup` or `aryavarth export`",
        ));
    }
    if cx.session.has_transfer() {
        return Err(CommandError::text("ERR this connection is a replica already"));
    }
    if !announced.only_snapshot {
        return follow(cx, args);
    }
    if !announced.finds_end {
        return Err(CommandError::text(
            "ERR for a snapshot alone, announce `REPLCONF capa eof`, as `redis-cli --rdb` of Redis 6.2 does",
        ));
    }
    let content =
        if announced.only_functions { RdbContent::Functions } else { RdbContent::Everything };
    let mark = random_id().map_err(CommandError::from_reason)?;
    let mut start = format!("$EOF:{mark}\r\n");
    if args.len() > 1 {
        start.insert_str(0, &format!("+FULLRESYNC {} 0\r\n", cx.server().instance.run_id));
    }
    let transfer = rdb_files::send_rdb(cx.server(), cx.session.client(), content, [start, mark]);
    cx.session.send_snapshot(transfer.map_err(CommandError::from_reason)?);
    cx.session.client().mark_as_replica();
    cx.server().primary.syncs.full.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

/// Turns the connection into a replica's connection, and starts a full or partial synchronization.
fn follow(cx: &mut ServerContext<'_, '_>, args: Args<'_>) -> CommandResult {
    let server = cx.server();
    if server.cluster.is_none() && !server.checkpoints.writes_rdb_file.load(Ordering::Relaxed) {
        return Err(CommandError::text("ERR a server on a simulated disk has no replicas"));
    }
    // As in Redis, refuse to sync while the upstream link is down. Otherwise a server would lose
    // its data if it were made a replica of itself, either directly or through a cycle of replicas.
    let link = server.replica.source_state().map(|following| following.worst_link_state());
    if link.is_some_and(|link| link != LinkState::Connected) {
        return Err(CommandError::text(
            "NOMASTERLINK Can't SYNC while not connected with my master",
        ));
    }
    let request = match args.get(1).zip(args.get(2)) {
        None => ReplicaSyncRequest::Everything,
        // The replica sends the one-based offset of the first byte that it is missing.
        Some((id, next)) => ReplicaSyncRequest::After {
            id: id[..id.len().min(64)].to_vec(),
            offset: parse_number(next).and_then(|next| next.checked_sub(1)),
        },
    };
    let announced = (cx.session.replconf_options(), cx.session.take_announced_host());
    let transfer = primary::serve_replica(server, cx.session.client(), announced, request);
    cx.session.send_stream(transfer.map_err(CommandError::from_reason)?);
    Ok(())
}
