//! Runs the commands of a transaction atomically, with all their writes in one batch.
//!
//! ```text
//!  WATCH k   registers a flag that is set by any write to k
//!  MULTI     subsequent commands are validated and queued
//!  EXEC      replies with null if the flag is set; otherwise runs all commands with the write
//!            queue locked, so that no other write can interleave
//! ```

mod long;
mod role_change;

use aryavarth::UnixMillis;
use aryavarth_acl::spec::flags::{Categories, Flags};
use aryavarth_acl::spec::{CommandProperties, CommandSpec, SpecialCommand};
use aryavarth_acl::{LogContext, PermissionDenial};
use aryavarth_connections::notify::Notifier;
use aryavarth_connections::session::watched_keys::{WatchedKey, WatchedKeys};
use aryavarth_connections::session::{Session, Transaction};
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{
    CommandError, CommandResult, MASTER_DOWN, NO_MEMORY, NO_REPLICAS, RestartReason,
};
use aryavarth_keyspace::handles::copies::{ITEM_MEMORY_OVERHEAD, LARGE_WRITE_BYTES};
use aryavarth_keyspace::handles::work::{ExecutionThread, MAX_ELEMENTS_ON_WORKER};
use aryavarth_resp::{Args, Reply};
use aryavarth_topology::Database;
use aryavarth_types::integer;
use aryavarth_write_path::{QueueState, WatchFlag, planted};

use super::unit::ExecutionTimeBudget;
use super::{Resolver, denial};
use crate::jobs::JobClass;
use crate::proxy::replicated::ReplicatedServerState;
use crate::run::{RequestExecutor, ServerContext};

pub(crate) use self::long::has_large_requests;
pub(crate) use super::unit::exec_abort_error;

/// The reply to `EXEC` when a queued command was rejected.
const DISCARDED: CommandError =
    CommandError::text("EXECABORT Transaction discarded because of previous errors.");

/// Maximum number of keys that `WATCH` processes before yielding to other connections.
const WATCHED_AT_ONCE: usize = 8192;

/// Transactions with up to this many commands skip the time limit checks, unless one of the
/// commands may be slow.
const UNTIMED_COMMANDS: usize = 256;
/// The categories of commands that may read many elements.
const COLLECTIONS: [Categories; 6] = [
    Categories::HASH,
    Categories::LIST,
    Categories::SET,
    Categories::SORTEDSET,
    Categories::STREAM,
    Categories::GEO,
];

/// Watches `keys` and replies once all are registered. With many keys, the command yields to other
/// connections and then resumes.
pub(crate) fn watch(
    cx: &mut ServerContext<'_, '_>,
    keys: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let database = cx.turn.access.database();
    let keyspace = cx.turn.access.keyspace().number();
    let passed = cx.session.wait_state().watch_progress();
    for (number, key) in keys.iter().enumerate().skip(passed) {
        if number == passed + WATCHED_AT_ONCE {
            cx.session.wait_state_mut().save_watch_progress(number);
            return Err(RestartReason::NextTurn.into());
        }
        if cx.session.watched_keys().contains(database, key)
            || (number > 0 && planted::later_keys_are_not_watched())
        {
            continue;
        }
        let flag = cx.session.watch_flag().clone();
        // Register the watch before reading the key, so that no write after the read can be missed.
        cx.lock_write_queue().watch(keyspace, key, &flag);
        let expiry = cx.data_context().expiry(key);
        // A key that cannot be read stays watched.
        let expires_at = expiry.as_ref().ok().copied().flatten().flatten();
        let watched = WatchedKey { queue_id: cx.call.queue_id, expires_at };
        cx.session.watch(database, key, watched);
        expiry?;
    }
    reply.ok();
    Ok(())
}

/// Runs a transaction on the worker, or on another thread if it may be slow, and clears the
/// client's watched keys.
pub(crate) fn run(
    cx: &mut ServerContext<'_, '_>,
    transaction: Transaction,
    resolver: Resolver,
    reply: &mut Reply<'_>,
) -> CommandResult {
    // The transaction may have been queued before the server became a replica.
    if let Err(error) = cx.server().check_writable(cx.session.request_origin())
        && transaction.has_command_with_flag(Flags::WRITE)
    {
        unwatch_all(cx);
        return Err(error);
    }
    if cx.server().has_too_few_replicas()
        && !cx.session.request_origin().is_trusted()
        && transaction.has_command_with_flag(Flags::WRITE)
    {
        unwatch_all(cx);
        return Err(exec_abort_error(&NO_REPLICAS.to_string()));
    }
    if cx.server().rejects_stale_reads(cx.session.request_origin())
        && transaction.commands().any(|(spec, _)| !spec.flags.contains(Flags::STALE))
    {
        unwatch_all(cx);
        return Err(exec_abort_error(&MASTER_DOWN.to_string()));
    }
    let keeps_missing =
        cx.session.wait_state().has_reached_fetch_limit() && long::can_be_offloaded(&transaction);
    if !transaction.has_errors()
        && (keeps_missing
            || has_large_requests(&transaction)
            || uses_indexes(&transaction)
            || may_take_long_once(&transaction) && !cx.session.request_origin().is_trusted()
            || waits_for_nodes(cx.server().replicated.as_ref(), &transaction))
    {
        return long::offload_transaction(cx, transaction, resolver, reply);
    }
    if !transaction.has_errors() && transaction.may_write() {
        // Make room in the batch before checking the watched keys. Making room may cause the log to
        // reject earlier writes, and rolling those back can change a watched key.
        cx.data_context().batch_limits().make_room_for(transaction.memory_usage());
    }
    let watched = cx.session.watched_keys();
    let flag = cx.session.watch_flag();
    let are_unchanged = are_unchanged(&cx.server().data, watched, flag, cx.turn.access.now());
    let may_run_again = transaction.has_script()
        || cx.turn.access.non_blocking_attempt().is_running()
        || transaction.commands().all(|(spec, _)| can_run_again(spec));
    if are_unchanged && !transaction.has_errors() && may_run_again {
        return try_on_worker(cx, transaction, resolver, reply);
    }
    unwatch_all(cx);
    if transaction.has_errors() {
        return Err(DISCARDED);
    }
    if !are_unchanged {
        reply.null_array();
        return Ok(());
    }
    if role_change::is_role_change(&transaction) {
        return role_change::start_role_change(cx, transaction, resolver, reply);
    }
    check_log(cx.lock_write_queue(), &transaction)?;
    save_session(cx.session, &transaction);
    let result = run_all(cx, &transaction, resolver, reply);
    end_savepoint(&cx.server().notifier, cx.session, &result);
    result
}

fn save_session(session: &mut Session, transaction: &Transaction) {
    if transaction.commands().any(|(spec, _)| spec.subscribes || spec.changes_session()) {
        session.set_savepoint();
    }
}

/// Releases the session's savepoint, or rolls the session back to it if `EXEC` failed.
fn end_savepoint(notifier: &Notifier, session: &mut Session, result: &CommandResult) {
    match result {
        Ok(()) => session.release_savepoint(),
        Err(_) => notifier.roll_back_session(session),
    }
}

/// Attempts to run a transaction on the worker. The transaction may have to be retried if it misses
/// the cache or runs for too long, so its keys stay watched until the final attempt.
fn try_on_worker(
    cx: &mut ServerContext<'_, '_>,
    transaction: Transaction,
    resolver: Resolver,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if !transaction.commands().all(|(spec, _)| can_run_again(spec)) {
        return long::offload_transaction(cx, transaction, resolver, reply);
    }
    let result = check_log(cx.lock_write_queue(), &transaction)
        .and_then(|()| cx.run_offloadable(|cx| run_all(cx, &transaction, resolver, reply)));
    match result {
        Err(CommandError::Again(RestartReason::OtherThread)) => {
            return long::offload_transaction(cx, transaction, resolver, reply);
        }
        Err(CommandError::Again(_)) => cx.session.resume_transaction(transaction),
        _ => unwatch_all(cx),
    }
    result
}

/// Returns whether a command is safe to rerun. Commands that change the connection or the server,
/// such as `HELLO` and `CONFIG SET`, are not.
fn can_run_again(spec: &CommandSpec) -> bool {
    let has_other_effects =
        spec.changes_session() || spec.flags.intersects(Flags::NOSCRIPT.with(Flags::ADMIN));
    spec.is_script() || spec.special == SpecialCommand::Select || !has_other_effects
}

fn may_take_long((spec, args): (&CommandSpec, Args<'_>)) -> bool {
    let is_of_collection = COLLECTIONS.iter().any(|it| spec.categories.contains(*it));
    spec.has_property(CommandProperties::MAY_TAKE_LONG)
        || spec.may_take_long_if.is_some_and(|is_long| is_long(args))
        || spec.categories.contains(Categories::JSON)
        || is_of_collection && !spec.flags.contains(Flags::FAST)
}

/// Returns whether a transaction may be slow but cannot be restarted on another thread once it has
/// begun.
fn may_take_long_once(transaction: &Transaction) -> bool {
    !transaction.commands().all(|(spec, _)| can_run_again(spec))
        && transaction.commands().any(may_take_long)
}

/// Returns the job class to use if the transaction runs on another thread.
pub(crate) fn job_class(transaction: &Transaction) -> JobClass {
    if transaction.has_script() {
        JobClass::Script
    } else if transaction.has_command_with_flag(Flags::ADMIN) {
        JobClass::Administration
    } else {
        JobClass::Long
    }
}

/// Returns whether a transaction only manages users, settings and connections, and so needs no key
/// locks.
pub(crate) fn is_admin_only(transaction: &Transaction) -> bool {
    transaction.commands().all(|(spec, _)| spec.has_property(CommandProperties::NEEDS_NO_KEY_LOCK))
        && transaction.has_command_with_flag(Flags::ADMIN)
}

/// Returns whether a transaction can be rerun after a cache miss.
pub(crate) fn is_retryable(transaction: &Transaction) -> bool {
    transaction.commands().all(|(spec, _)| can_run_again(spec) && !spec.writes_all_keys())
}

/// Returns whether a transaction changes the users or settings of a replicated server. Such a
/// transaction waits for other nodes, so it must not occupy a worker thread or keep a write queue
/// locked.
fn waits_for_nodes(replicated: Option<&ReplicatedServerState>, transaction: &Transaction) -> bool {
    replicated.is_some()
        && transaction
            .commands()
            .any(|(spec, _)| spec.has_property(CommandProperties::WAITS_FOR_NODES))
        && !role_change::is_role_change(transaction)
}

/// Returns whether a transaction may wait for a search index or for an index definition to commit.
fn uses_indexes(transaction: &Transaction) -> bool {
    transaction.commands().any(|(spec, _)| spec.uses_search_indexes())
}

/// Runs all commands of a transaction atomically.
///
/// # Errors
/// Returns the error that caused the transaction to be rolled back.
fn run_all(
    cx: &mut ServerContext<'_, '_>,
    transaction: &Transaction,
    resolver: Resolver,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let result = cx.run_atomically(reply, |cx, reply| run_each(cx, transaction, resolver, reply));
    result.map_err(|error| match error {
        CommandError::Again(_) | CommandError::Retry(_) | CommandError::NoLeader => error,
        error => exec_abort_error(&error.to_string()),
    })
}

fn run_each(
    cx: &mut ServerContext<'_, '_>,
    transaction: &Transaction,
    resolver: Resolver,
    reply: &mut Reply<'_>,
) -> CommandResult {
    check_keys(cx, transaction)?;
    // The arguments of many small writes are copied just like those of one large request, so charge
    // for that memory in the same way as `charge_request` does.
    let mut copies = cx.server().data.new_memory_charge(cx.session.request_origin());
    let arguments: usize = transaction.commands().map(|(_, args)| args.len()).sum();
    let bytes = transaction.memory_usage() + arguments * ITEM_MEMORY_OVERHEAD;
    let in_change_stream = cx.server().data.change_stream().map_or(0, |_| bytes);
    if bytes > LARGE_WRITE_BYTES
        && transaction.may_write()
        && cx.server().config.hot_settings().max_client_memory().is_none()
        && !copies.try_charge(bytes + in_change_stream)
    {
        return Err(NO_MEMORY);
    }
    let is_timed = transaction.has_script()
        || cx.turn.access.execution_thread() == ExecutionThread::WorkerInMovableUnit
            && (transaction.commands().len() > UNTIMED_COMMANDS
                || transaction.commands().any(may_take_long));
    let mut allowance = is_timed.then_some(ExecutionTimeBudget::TRANSACTION);
    // The effects of administrative commands cannot be rolled back, so the transaction must finish
    // even if its client is killed.
    if transaction.has_command_with_flag(Flags::ADMIN) {
        cx.data_context().work_budget().ignore_client_kill();
    }
    let mut may_have_changed_users = false;
    let mut elements = 0;
    reply.array_header(transaction.commands().len());
    for (spec, args) in transaction.commands() {
        if elements > MAX_ELEMENTS_ON_WORKER
            && cx.turn.access.execution_thread() == ExecutionThread::WorkerInMovableUnit
        {
            return Err(RestartReason::OtherThread.into());
        }
        if let Some(allowance) = &mut allowance {
            cx.check_limits(allowance)?;
        } else {
            cx.data_context().work_budget().check_client_alive()?;
        }
        // Skip reads once the reply has overflowed, because their results would be dropped.
        if spec.flags.contains(Flags::READONLY) && reply.check_overflow() {
            continue;
        }
        let entry = resolver(args).expect("only known commands are queued");
        let start = reply.buffer().len();
        let result = cx.time_nested_command(entry.0, args, |cx| {
            // The permissions may have changed since the command was queued.
            let permitted = match may_have_changed_users {
                _ if cx.session.request_origin().is_trusted() => Ok(()),
                true => denial::check_permissions(&cx.server().acl, cx.session, entry.0, args),
                false => denial::check_initial_permissions(cx.session, entry.0, args),
            };
            permitted.map_err(|denial| deny(cx, entry.0, args, denial))?;
            cx.run_nested_command(entry, args, reply)
        });
        elements += cx.turn.access.element_reads().count();
        may_have_changed_users |= spec.flags.contains(Flags::ADMIN)
            && spec.has_property(CommandProperties::MANAGES_USERS);
        let Err(error) = result else { continue };
        if is_ended_by(&error, transaction, cx.session) {
            return Err(error);
        }
        let text = error.to_string();
        cx.count_error(&text);
        cx.server().record_error(cx.session.request_origin(), &error);
        reply.buffer().truncate(start);
        reply.error(&text);
    }
    Ok(())
}

/// Returns whether a command's error rolls back its whole transaction.
///
/// An error causes a rollback if it could not occur in Redis, because applications do not expect
/// such a command to fail while the rest of the transaction takes effect.
fn is_ended_by(error: &CommandError, transaction: &Transaction, session: &Session) -> bool {
    match error {
        // Do not roll back a replayed transaction, because the server that it came from has already
        // acknowledged its other writes. The code that replays it reports the error.
        CommandError::Limit(_) | CommandError::SearchTimeout(_) | CommandError::SearchMemory(_) => {
            !session.request_origin().is_trusted()
        }
        // In a read-only transaction, one corrupt record must not prevent reading the other keys.
        CommandError::Store(_) => transaction.may_write(),
        error => error.rolls_back_request(),
    }
}

/// Rejects the whole transaction if the log would currently reject the writes of any of its
/// commands. Without this check, only part of the transaction would take effect.
fn check_log(state: &QueueState, transaction: &Transaction) -> CommandResult {
    let refusal = match (transaction.has_command_with_flag(Flags::DENYOOM), transaction.may_write())
    {
        (true, _) => state.write_admission_error(),
        (false, true) => state.fence_error(),
        (false, false) => None,
    };
    refusal.map_or(Ok(()), |error| Err(exec_abort_error(&error.to_string())))
}

/// Fails if the transaction may write and one of its keys has a corrupt record. This check runs
/// before the transaction's first command.
fn check_keys(cx: &mut ServerContext<'_, '_>, transaction: &Transaction) -> CommandResult {
    if !transaction.may_write() {
        return Ok(());
    }
    let mut database = cx.session.database();
    for (spec, args) in transaction.commands() {
        if spec.special == SpecialCommand::Select {
            // `SELECT` with an invalid number leaves the database unchanged.
            let number = integer::parse_i64(&args[1]);
            database =
                number.and_then(|it| cx.server().data.databases().find(it)).unwrap_or(database);
        }
        let keys = spec.key_names(&args);
        cx.data_context().with_database(database, |cx| cx.check_readable(keys))?;
    }
    Ok(())
}

/// Discards a transaction whose `EXEC` was rejected.
pub(crate) fn abort(session: &mut Session, executor: &mut RequestExecutor<'_>) {
    session.end_transaction();
    executor.unwatch(session);
    executor.access.release_queue();
}

/// Returns `true` if no watched key has been written or has expired since `WATCH`.
fn are_unchanged(data: &Data, watched: &WatchedKeys, flag: &WatchFlag, now: UnixMillis) -> bool {
    if flag.is_triggered() || watched.earliest_expiry().is_some_and(|at| at <= now) {
        return false;
    }
    // Treat a key as changed if a shard split has moved it to another write queue, because the
    // queue in which it is watched no longer sees its writes.
    let has_moved = |(_, key, watched): (Database, &[u8], WatchedKey)| {
        data.queue_for_key(key) != watched.queue_id
    };
    !data.has_multiple_queues() || !watched.iter().any(has_moved)
}

/// Records that a queued command is no longer permitted, and returns its error.
#[cold]
fn deny(
    cx: &mut ServerContext<'_, '_>,
    spec: &CommandSpec,
    args: Args<'_>,
    denial: PermissionDenial,
) -> CommandError {
    let acl = &cx.server().acl;
    if cx.turn.access.register_stats_event() {
        denial::log_acl_denial(acl, cx.session, (spec, args), denial, LogContext::Multi);
    }
    // These messages match the ones that Redis uses in this situation.
    let reason = match denial {
        PermissionDenial::Command => "no permission to execute the command or subcommand",
        PermissionDenial::Database => "no permission to access the database",
        PermissionDenial::Key(_) | PermissionDenial::AllValues => {
            "no permission to touch the specified keys"
        }
        PermissionDenial::Channel(_) => {
            "no permission to access one of the channels used as arguments to the command"
        }
    };
    CommandError::new(format!(
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC \
         call. This command is no longer allowed for the following reason: {reason}"
    ))
}

pub(crate) fn unwatch_all(cx: &mut ServerContext<'_, '_>) {
    if !cx.session.watched_keys().is_empty() {
        cx.turn.unwatch(cx.session);
    }
}

/// Discards the session's transaction and watched keys, as `RESET` requires.
pub(crate) fn discard_and_unwatch(cx: &mut ServerContext<'_, '_>) {
    cx.session.end_transaction();
    unwatch_all(cx);
}
