//! Runs a transaction so that it can be undone: because a script in it may take long, or because it
//! may miss a record.
//!
//! ```text
//!                                                       ┌ a miss ─▶ undone, and queued again
//!  EXEC ─┬─ all commands can be undone ─▶ on the worker ┴ takes long ─▶ undone ─┐
//!        └─ some cannot, as CONFIG SET or HELLO ────────▶ a thread for scripts ◀─┘
//! ```
//!
//! So a worker stays free for other clients, and for `SCRIPT KILL` and `SHUTDOWN`.

use std::time::Duration;

use aryavarth_acl::spec::flags::Flags;
use aryavarth_acl::spec::{Spec, Special};
use aryavarth_cluster::clock;
use aryavarth_connections::session::Transaction;
use aryavarth_data::error::CommandResult;
use aryavarth_resp::Reply;

use super::{long, run_while};
use crate::run::undo::UndoPoint;
use crate::run::{Resolver, ServerContext};
use crate::scripting::running::Allowance;

/// Time after which a transaction of many short scripts moves.
const TIME_ON_WORKER: Duration = Duration::from_millis(50);

fn can_be_undone(spec: &Spec) -> bool {
    let has_other_effects =
        spec.changes_session() || spec.flags.intersects(Flags::NOSCRIPT.with(Flags::ADMIN));
    spec.is_script() || spec.special == Special::Select || !has_other_effects
}

/// Whether a transaction can run again after it has missed a record.
pub(crate) fn is_repeatable(transaction: &Transaction) -> bool {
    transaction.commands().all(|(spec, _)| can_be_undone(spec) && !spec.writes_all_keys())
}

/// Runs a transaction whose watched keys are unchanged, and still watched.
pub(super) fn run(
    cx: &mut ServerContext<'_, '_>,
    transaction: Transaction,
    resolver: Resolver,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if transaction.commands().all(|(spec, _)| can_be_undone(spec)) {
        let (undo, until) = (UndoPoint::new(cx, reply), clock::monotonic() + TIME_ON_WORKER);
        let (mut is_short, has_script) = (true, transaction.has_script());
        cx.turn.allowance = Allowance::Trial;
        let outcome = run_while(cx, &transaction, resolver, reply, |allowance| {
            is_short = !has_script || allowance == Allowance::Trial && clock::monotonic() < until;
            is_short
        });
        let has_missed = cx.turn.access.attempt.has_missed();
        if !has_missed && (is_short || outcome.is_err()) {
            return outcome;
        }
        undo.restore(cx, reply);
        // The queue was locked, so only the undone writes can have raised the flag.
        cx.session.watch_flag.lower();
        if has_missed {
            cx.session.set_transaction(Some(transaction));
            return outcome;
        }
    }
    long::start(cx, transaction, resolver, reply)
}
