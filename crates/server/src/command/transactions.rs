//! `MULTI EXEC DISCARD WATCH UNWATCH`: several commands as one step, and one batch on disk.
//!
//! ```text
//!  WATCH k ─▶ flag, raised by any write to k
//!  MULTI ─▶ commands are queued, checked but not run
//!  EXEC ─▶ flag raised? nothing happens, the reply is null
//!          otherwise all commands run while the queue is locked, so no other write comes between,
//!          and their writes are in one batch
//! ```

mod long;

pub(crate) use self::long::is_long;

use std::sync::atomic::Ordering;

use aryavarth::UnixMillis;
use aryavarth_topology::Database;

use super::definition::Command;
use super::lookup::resolve;
use super::server::databases;
use crate::acl::Denial;
use crate::data::context::{After, Context};
use crate::data::turn::Source;
use crate::error::{CommandError, CommandResult, NO_REPLICAS, READ_ONLY_REPLICA};
use crate::resp::{Args, Reply};
use crate::server::Server;
use crate::session::watched_keys::{Watched, WatchedKeys};
use crate::session::{Sender, Session, Transaction};
use crate::spec::flags::Flags;
use crate::spec::{CommandId, arg};
use crate::write_path::{QueueGuard, State, WatchFlag};

pub(super) const COMMANDS: &[Command] = &[
    Command::new("multi", multi)
        .arity(1)
        .fast()
        .flags("noscript loading stale allow_busy")
        .in_multi()
        .docs("Mark the start of a transaction block", "1.2.0", "O(1)"),
    Command::new("exec", exec)
        .arity(1)
        .flags("noscript loading stale skip_slowlog")
        .in_multi()
        .docs(
            "Execute all commands issued after MULTI",
            "1.2.0",
            "Depends on commands in the transaction",
        ),
    Command::new("discard", discard)
        .arity(1)
        .fast()
        .flags("noscript loading stale allow_busy")
        .in_multi()
        .docs(
            "Discard all commands issued after MULTI",
            "2.0.0",
            "O(N), when N is the number of queued commands",
        ),
    Command::new("watch", watch)
        .arity(-2)
        .fast()
        .flags("noscript loading stale allow_busy")
        .keys_in(1, -1, 1, "RO")
        .in_multi()
        .docs(
            "Watch the given keys to determine execution of the MULTI/EXEC block",
            "2.2.0",
            "O(1) for every key.",
        )
        .arguments(&[arg::key("key", 0).multiple()]),
    Command::new("unwatch", unwatch)
        .arity(1)
        .fast()
        .flags("noscript loading stale allow_busy")
        .docs("Forget about all watched keys", "2.2.0", "O(1)"),
];

/// The error of an `EXEC` after a queued command was refused.
pub(crate) const DISCARDED: CommandError =
    CommandError::text("EXECABORT Transaction discarded because of previous errors.");

/// Maximum number of keys that `WATCH` passes before other connections are served.
const WATCHED_AT_ONCE: usize = 8192;

/// `MULTI`
fn multi(cx: &mut Context<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if cx.session.transaction.is_some() {
        return Err(CommandError::text("ERR MULTI calls can not be nested"));
    }
    cx.session.set_transaction(Some(Transaction::default()));
    reply.ok();
    Ok(())
}

/// `DISCARD`
fn discard(cx: &mut Context<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Some(transaction) = cx.session.transaction.take() else {
        return Err(CommandError::text("ERR DISCARD without MULTI"));
    };
    cx.session.set_transaction(None);
    cx.server().discard(transaction);
    forget_watched(cx);
    reply.ok();
    Ok(())
}

/// `WATCH key [key …]`
fn watch(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if cx.session.transaction.is_some() {
        return Err(CommandError::text("ERR WATCH inside MULTI is not allowed"));
    }
    let (database, keyspace) = (cx.turn.database, cx.keyspace().number());
    let passed = cx.session.waiting.watched;
    for (number, key) in args.iter().skip(1).enumerate().skip(passed) {
        if number == passed + WATCHED_AT_ONCE {
            cx.session.waiting.watched = number;
            cx.after = After::Turn;
            return Ok(());
        }
        if cx.session.watched.contains(database, key) {
            continue;
        }
        let flag = cx.session.watch_flag.clone();
        // From here on, writes raise the flag. What is read next can only be newer.
        cx.queue().watch(keyspace, key, &flag);
        let expiry = cx.expiry(key);
        // A key that cannot be read stays watched.
        let expires_at = expiry.as_ref().ok().copied().flatten().flatten();
        let watched = Watched { queue_id: cx.queue_id, expires_at };
        cx.session.watched.insert(database, key, watched);
        cx.session.client.watched.store(cx.session.watched.len(), Ordering::Relaxed);
        expiry?;
    }
    reply.ok();
    Ok(())
}

/// `UNWATCH`
fn unwatch(cx: &mut Context<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    forget_watched(cx);
    reply.ok();
    Ok(())
}

/// `EXEC`
fn exec(cx: &mut Context<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Some(transaction) = cx.session.transaction.take() else {
        return Err(CommandError::text("ERR EXEC without MULTI"));
    };
    cx.session.set_transaction(None);
    // It was begun before the server became a replica.
    let writes = |(spec, _): (&Command, _)| spec.flags.contains(Flags::WRITE);
    if cx.server().replica.refuses_writes_of(cx.session.sender)
        && commands(&transaction).any(writes)
    {
        forget_watched(cx);
        return Err(READ_ONLY_REPLICA);
    }
    if cx.server().lacks_replicas()
        && cx.session.sender != Sender::Server
        && commands(&transaction).any(writes)
    {
        forget_watched(cx);
        return Err(aborted(&NO_REPLICAS.to_string()));
    }
    if !transaction.has_errors && cx.turn.source != Source::Follower && is_long(&transaction) {
        return long::start(cx, transaction, reply);
    }
    if !transaction.has_errors && commands(&transaction).any(|(spec, _)| spec.may_write()) {
        // Before the watched keys are checked: they change if the log refuses earlier writes.
        cx.limits().make_room_for(transaction.memory);
    }
    let (watched, flag) = (&cx.session.watched, &cx.session.watch_flag);
    let are_unchanged = are_unchanged(cx.server(), watched, flag, cx.now());
    forget_watched(cx);
    if transaction.has_errors {
        return Err(DISCARDED);
    }
    if !are_unchanged {
        reply.null_array();
        return Ok(());
    }
    check_log(cx.queue(), &transaction)?;
    run_all(cx, &transaction, reply)
}

/// Runs all commands of a transaction.
///
/// # Errors
/// If it writes, and a key has a corrupt record. Nothing has run then.
pub(super) fn run_all(
    cx: &mut Context<'_, '_>,
    transaction: &Transaction,
    reply: &mut Reply<'_>,
) -> CommandResult {
    check_keys(cx, transaction)?;
    cx.first_own = cx.queue().gathered().0;
    let start = reply.buffer().len();
    reply.array(transaction.queue.len());
    for request in &transaction.queue {
        let reads = |spec: &Command| spec.flags.contains(Flags::READONLY);
        let args = request.args();
        // All writes are done, and the replies to reads would be dropped.
        if !cx.overflows(reply, start)
            || !args.get(0).is_some_and(|name| resolve(name, args).is_ok_and(reads))
        {
            run_queued(cx, args, reply);
        }
    }
    Ok(())
}

/// The commands that are queued.
pub(crate) fn commands(
    transaction: &Transaction,
) -> impl Iterator<Item = (&'static Command, Args<'_>)> + Clone {
    transaction.queue.iter().filter_map(|request| {
        let args = request.args();
        Some((resolve(args.get(0)?, args).ok()?, args))
    })
}

/// The keys of the commands that are queued.
pub(crate) fn keys(session: &Session) -> Vec<&[u8]> {
    let mut keys = Vec::new();
    for (spec, args) in session.transaction.iter().flat_map(commands) {
        keys.extend(spec.key_names(&args));
    }
    keys
}

/// Whether one of the commands that are queued may write.
pub(crate) fn may_write(session: &Session) -> bool {
    let mut queued = session.transaction.iter().flat_map(commands);
    queued.any(|(spec, _)| spec.may_write())
}

/// Whether one of the commands that are queued may store something.
pub(crate) fn grows(session: &Session) -> bool {
    let mut queued = session.transaction.iter().flat_map(commands);
    queued.any(|(spec, _)| spec.flags.contains(Flags::DENYOOM))
}

/// Whether a queued command changes the session of the client, which only the node it is connected
/// to can do.
pub(crate) fn changes_session(session: &Session) -> bool {
    let mut queued = session.transaction.iter().flat_map(commands);
    queued.any(|(spec, args)| is_of_session(spec, args))
}

/// Whether a command changes the session of its client.
pub(super) fn is_of_session(spec: &Command, args: Args<'_>) -> bool {
    let is_of_client = args.is(0, "CLIENT") || args.is(0, "HIMPORT");
    let changes_session = matches!(
        spec.id,
        CommandId::AUTH
            | CommandId::HELLO
            | CommandId::READONLY
            | CommandId::READWRITE
            | CommandId::SELECT
    );
    is_of_client || changes_session
}

/// Whether one of the commands that are queued is about all keys.
pub(crate) fn is_about_all_keys(session: &Session) -> bool {
    session.transaction.iter().flat_map(commands).any(|(spec, _)| spec.is_about_all_keys)
}

/// Refuses a transaction if the log would refuse the writes of one of its commands now. Otherwise only
/// part of the transaction would take effect.
pub(super) fn check_log(state: &State, transaction: &Transaction) -> CommandResult {
    let (mut writes, mut grows) = (false, false);
    for (spec, _) in commands(transaction) {
        writes |= spec.may_write();
        grows |= spec.flags.contains(Flags::DENYOOM);
    }
    let refusal = match (grows, writes) {
        (true, _) => state.refusal(),
        (false, true) => state.fence(),
        (false, false) => None,
    };
    refusal.map_or(Ok(()), |error| Err(aborted(&error.to_string())))
}

/// The same if it writes, and one of its keys has a corrupt record.
fn check_keys(cx: &mut Context<'_, '_>, transaction: &Transaction) -> CommandResult {
    let commands = commands(transaction);
    if !commands.clone().any(|(spec, _)| spec.may_write()) {
        return Ok(());
    }
    let mut database = cx.session.database;
    for (spec, args) in commands {
        if spec.id == CommandId::SELECT {
            // A wrong number changes nothing.
            database = databases::parse(cx.server(), &args[1]).unwrap_or(database);
        }
        let keys = spec.key_names(&args);
        let probed = cx.in_database(database, |cx| cx.probe(keys));
        probed.map_err(|error| aborted(&error.to_string()))?;
    }
    Ok(())
}

/// The error of an `EXEC` that was itself refused. It ends the transaction.
pub(crate) fn aborted(why: &str) -> CommandError {
    let why = why.strip_prefix("ERR ").unwrap_or(why);
    CommandError::new(format!("EXECABORT Transaction discarded because of: {why}"))
}

/// Ends a transaction whose `EXEC` was refused.
pub(crate) fn abort(session: &mut Session, server: &Server) {
    session.set_transaction(None);
    let mut guard = QueueGuard::new(&server.write_queues);
    server.unwatch(&mut guard, session.take_watched());
}

/// Whether no watched key was written to or has expired meanwhile.
pub(super) fn are_unchanged(
    server: &Server,
    watched: &WatchedKeys,
    flag: &WatchFlag,
    now: UnixMillis,
) -> bool {
    if flag.is_raised() || watched.first_end().is_some_and(|at| at <= now) {
        return false;
    }
    // After a split of the shard, the old queue does not detect writes to the key.
    let has_moved = |(_, key, watched): (Database, &[u8], Watched)| {
        server.write_queues.queue_of(key) != watched.queue_id
    };
    !server.write_queues.are_several() || !watched.iter().any(has_moved)
}

/// Runs a command of the transaction and writes its reply or its error.
fn run_queued(cx: &mut Context<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) {
    let start = reply.buffer().len();
    let Ok(spec) = resolve(args.get(0).unwrap_or_default(), args) else {
        // It was known when it was queued.
        return reply.error("ERR unknown command");
    };
    // An earlier command may have been `SELECT`.
    cx.turn.select(cx.session.database);
    let began = cx.turn.begin();
    let result =
        permit(cx, spec, args).and_then(|()| cx.run_part(spec.entry(), cx.first_own, args, reply));
    cx.turn.note(cx.session, spec, args, (&result).into());
    cx.turn.resume(began);
    if let Err(error) = result {
        let text = error.to_string();
        cx.turn.stats.error(&text);
        reply.buffer().truncate(start);
        reply.error(&text);
    }
}

/// Checks permissions again: they may have changed since the command was queued.
fn permit(cx: &mut Context<'_, '_>, spec: &'static Command, args: Args<'_>) -> CommandResult {
    if cx.session.sender.is_trusted() {
        return Ok(());
    }
    let denial = match cx.session.login.user(&cx.turn.server.acl) {
        Some(user) => user.permits(spec, &args).err(),
        None => Some(Denial::Command),
    };
    let Some(denial) = denial else { return Ok(()) };
    // Logged as denied in a transaction; the words are those of Redis for this occasion.
    cx.session.transaction = Some(Transaction::default());
    let _ = cx.turn.server.deny(cx.session, spec, args, denial);
    cx.session.transaction = None;
    let reason = match denial {
        Denial::Command => "no permission to execute the command or subcommand",
        Denial::Key(_) => "no permission to touch the specified keys",
        Denial::Channel(_) => {
            "no permission to access one of the channels used as arguments to the command"
        }
    };
    Err(CommandError::new(format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC \
         call. This command is no longer allowed for the following reason: {reason}"
    )))
}

fn forget_watched(cx: &mut Context<'_, '_>) {
    if !cx.session.watched.is_empty() {
        let watched = cx.session.take_watched();
        cx.server().unwatch(&mut cx.turn.guard, watched);
    }
}

/// Discards the transaction and the watched keys of a session that `RESET` resets.
pub(crate) fn abandon(cx: &mut Context<'_, '_>) {
    cx.session.set_transaction(None);
    forget_watched(cx);
}
