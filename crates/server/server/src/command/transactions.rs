//! The transaction commands: `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.
//! [`crate::run::transaction`] executes the queued commands atomically and writes them to disk as
//! one batch.

use aryavarth_acl::spec::{CommandProperties, SpecialCommand, arg};
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_resp::{Args, Reply};

use super::registry::QUEUED_RESOLVER;
use crate::command::Command;
use crate::run::ServerContext;
use crate::run::transaction::{self, unwatch_all};

pub(super) const COMMANDS: &[Command] = &[
    Command::new("multi", multi)
        .special_case(SpecialCommand::Multi)
        .property(CommandProperties::REPLAYABLE)
        .arity(1)
        .flags("fast noscript loading stale allow_busy")
        .runs_in_multi()
        .docs("Begins to queue commands for a transaction", "1.2.0", "O(1)"),
    Command::new("exec", exec)
        .special_case(SpecialCommand::Exec)
        .property(CommandProperties::REPLAYABLE)
        .arity(1)
        .flags("noscript loading stale skip_slowlog")
        .runs_in_multi()
        .docs(
            "Runs the queued commands as one step, unless a watched key has changed",
            "1.2.0",
            "The sum of the queued commands",
        ),
    Command::new("discard", discard)
        .arity(1)
        .flags("fast noscript loading stale allow_busy")
        .runs_in_multi()
        .docs(
            "Drops the queued commands, and stops watching keys",
            "2.0.0",
            "O(N) for N queued commands and watched keys",
        ),
    Command::new("watch", watch)
        .special_case(SpecialCommand::Watch)
        .arity(-2)
        .flags("fast noscript loading stale allow_busy")
        .keys_in_range(1, -1, 1, "RO")
        .runs_in_multi()
        .docs(
            "Lets the next EXEC run only if these keys stay unchanged",
            "2.2.0",
            "O(N) for N keys",
        )
        .arguments(&[arg::KEYS]),
    Command::new("unwatch", unwatch).arity(1).flags("fast noscript loading stale allow_busy").docs(
        "Ends each WATCH of this connection",
        "2.2.0",
        "O(N) for N watched keys",
    ),
];

/// `MULTI`
fn multi(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if cx.session.is_in_transaction() {
        return Err(CommandError::text("ERR MULTI calls can not be nested"));
    }
    cx.session.begin_transaction();
    reply.ok();
    Ok(())
}

/// `DISCARD`
fn discard(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Some(transaction) = cx.session.end_transaction() else {
        return Err(CommandError::text("ERR DISCARD without MULTI"));
    };
    cx.server().drop_transaction(transaction);
    unwatch_all(cx);
    reply.ok();
    Ok(())
}

/// `WATCH key [key …]`
fn watch(cx: &mut ServerContext<'_, '_>, args: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    if cx.session.is_in_transaction() {
        return Err(CommandError::text("ERR WATCH inside MULTI is not allowed"));
    }
    transaction::watch(cx, args.starting_at(1), reply)
}

/// `UNWATCH`
fn unwatch(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    unwatch_all(cx);
    reply.ok();
    Ok(())
}

/// `EXEC`
fn exec(cx: &mut ServerContext<'_, '_>, _: Args<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let Some(transaction) = cx.session.end_transaction() else {
        return Err(CommandError::text("ERR EXEC without MULTI"));
    };
    transaction::run(cx, transaction, QUEUED_RESOLVER, reply)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering;

    use aryavarth_connections::session::Transaction;
    use aryavarth_keyspace::batch_size::MAX_BEFORE_LAST;
    use aryavarth_resp::OwnedRequest;

    use crate::command::client_for_tests::with_client;
    use crate::command::registry;

    #[test]
    fn a_refused_write_to_a_watched_key_ends_a_large_transaction() {
        with_client(|client, refuses| {
            client.run(&["SET", "a", "1"]);
            client.run(&["WATCH", "a"]);
            refuses.store(true, Ordering::SeqCst);
            let mut transaction = Transaction::default();
            let request = OwnedRequest::from_arguments([&b"SET"[..], b"b", b"1"]);
            transaction.push(registry::find(b"set").unwrap(), request.args());
            transaction.charge_memory(MAX_BEFORE_LAST as usize);
            client.session.resume_transaction(transaction);
            assert_eq!(client.run(&["EXEC"]), "*-1\r\n");
        });
    }
}
