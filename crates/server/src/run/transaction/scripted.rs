//! Runs transactions with scripts, so that a worker stays free for `SCRIPT KILL` and `SHUTDOWN`.
//!
//! ```text
//!  EXEC ─┬─ all commands can be undone ─▶ on the worker ─ takes long ─▶ undone ─┐
//!        ├─ some cannot, as CONFIG SET ─────────────────▶ a thread for scripts ◀─┘
//!        └─ some need the connection, as SUBSCRIBE ─▶ on the worker, with one time limit for all
//! ```

use std::time::Duration;

use super::{long, run_while};
use crate::clock;
use crate::data::context::Context;
use crate::data::turn::Source;
use crate::error::CommandResult;
use crate::resp::Reply;
use crate::run::Resolver;
use crate::run::script::longest_in_transaction;
use crate::scripting::running::Allowance;
use crate::session::Transaction;
use crate::spec::flags::Flags;
use crate::spec::{CommandId, Spec};

/// Time after which a transaction of many short scripts moves.
const TIME_ON_WORKER: Duration = Duration::from_millis(50);

/// When a command can move to another thread.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Movable {
    Never,
    BeforeItRuns,
    Always,
}

pub(super) fn movable(spec: &Spec) -> Movable {
    let (container, subcommand) = spec.full_name.split_once('|').unwrap_or((spec.full_name, ""));
    match (container, subcommand) {
        _ if spec.is_script() || spec.id == CommandId::SELECT => Movable::Always,
        ("acl" | "config" | "function" | "script" | "unwatch" | "role", _)
        | ("client", "getname" | "id" | "info" | "kill" | "list" | "setinfo" | "setname") => {
            Movable::BeforeItRuns
        }
        _ if spec.changes_session() || spec.flags.contains(Flags::NOSCRIPT) => Movable::Never,
        _ if spec.flags.contains(Flags::ADMIN) => Movable::BeforeItRuns,
        _ => Movable::Always,
    }
}

/// Runs a transaction whose watched keys are unchanged, and still watched.
pub(super) fn run(
    cx: &mut Context<'_, '_>,
    transaction: Transaction,
    resolver: Resolver,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let movable = transaction.commands().map(|(spec, _)| movable(spec)).min();
    let began = clock::monotonic();
    let took = || clock::monotonic().saturating_sub(began);
    match movable.filter(|_| cx.turn.source != Source::Follower) {
        Some(Movable::BeforeItRuns) => {}
        Some(Movable::Always) => {
            let (savepoint, published) = (cx.queue().savepoint(), cx.turn.published.len());
            let (database, start) = (cx.session.database, reply.buffer().len());
            let mut is_short = true;
            cx.turn.allowance = Allowance::Trial;
            run_while(cx, &transaction, resolver, reply, |allowance| {
                is_short = *allowance == Allowance::Trial && took() < TIME_ON_WORKER;
                is_short
            })?;
            if is_short {
                return Ok(());
            }
            cx.queue().roll_back(savepoint);
            cx.turn.published.truncate(published);
            cx.session.select(database);
            reply.buffer().truncate(start);
            // The queue was locked, so only the undone writes can have raised the flag.
            cx.session.watch_flag.lower();
        }
        Some(Movable::Never) | None => {
            let longest = longest_in_transaction(cx.server().config.hot().busy_reply_threshold());
            cx.turn.allowance = Allowance::Full;
            return run_while(cx, &transaction, resolver, reply, |allowance| {
                if took() > longest {
                    *allowance = Allowance::Spent;
                }
                true
            });
        }
    }
    long::start(cx, transaction, resolver, reply)
}
