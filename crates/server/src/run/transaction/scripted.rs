//! Runs transactions with scripts, so that a worker stays free for `SCRIPT KILL` and `SHUTDOWN`.
//!
//! ```text
//!  EXEC ─┬─ all commands can be undone ─▶ on the worker ─ takes long ─▶ undone ─┐
//!        └─ some cannot, as CONFIG SET or HELLO ────────▶ a thread for scripts ◀─┘
//! ```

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

/// Runs a transaction whose watched keys are unchanged, and still watched.
pub(super) fn run(
    cx: &mut ServerContext<'_, '_>,
    transaction: Transaction,
    resolver: Resolver,
    reply: &mut Reply<'_>,
) -> CommandResult {
    if transaction.commands().all(|(spec, _)| can_be_undone(spec)) {
        let (undo, until) = (UndoPoint::new(cx, reply), clock::monotonic() + TIME_ON_WORKER);
        let mut is_short = true;
        cx.turn.allowance = Allowance::Trial;
        run_while(cx, &transaction, resolver, reply, |allowance| {
            is_short = allowance == Allowance::Trial && clock::monotonic() < until;
            is_short
        })?;
        if is_short {
            return Ok(());
        }
        undo.restore(cx, reply);
        // The queue was locked, so only the undone writes can have raised the flag.
        cx.session.watch_flag.lower();
    }
    long::start(cx, transaction, resolver, reply)
}
