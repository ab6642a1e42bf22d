//! Runs transactions with many arguments or long scripts on another thread, so that others need not wait.
//!
//! ```text
//!  EXEC ─▶ other thread: lock the keys, wait for earlier writes ───▶ watched keys unchanged?
//!                                                           null ◀─ no ─┴─ yes ─▶ run ─▶ one batch
//! ```
//!
//! Other clients read committed data meanwhile, and write other keys.

use std::sync::Arc;

use aryavarth_acl::spec::Spec;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_connections::clients::Publication;
use aryavarth_connections::session::Transaction;
use aryavarth_connections::session::loan::Loan;
use aryavarth_connections::session::watched_keys::WatchedKeys;
use aryavarth_data::error::{CommandError, CommandResult};
use aryavarth_data::handles::context::Mode;
use aryavarth_data::handles::work::MAX_ARGUMENTS_ON_WORKER;
use aryavarth_data::write_lock::WriteLock;
use aryavarth_resp::Reply;
use aryavarth_write_path::{BatchId, Locked, QueueGuard, QueueIds, WatchFlag};

use super::are_unchanged;
use crate::run::detached::{Detached, publish_after_commit};
use crate::run::script::ENDING;
use crate::run::{Resolver, ServerContext};
use crate::scripting::running::Allowance;
use crate::server::Server;

struct LongTransaction {
    detached: Detached,
    transaction: Transaction,
    resolver: Resolver,
    watched: (WatchedKeys, WatchFlag),
    loan: Loan,
}

/// Whether a transaction runs on another thread because of its many arguments.
pub(crate) fn is_long(transaction: &Transaction) -> bool {
    let arguments: usize = transaction.commands().map(|(_, args)| args.len()).sum();
    arguments > MAX_ARGUMENTS_ON_WORKER && is_movable(transaction)
}

/// Whether all commands of a transaction can run on another thread.
pub(super) fn is_movable(transaction: &Transaction) -> bool {
    transaction.commands().all(|(spec, _)| {
        !spec.flags.intersects(Flags::NOSCRIPT.with(Flags::NO_MULTI))
            && !spec.is_about_all_keys
            && !spec.changes_session()
    })
}

/// Runs a transaction while the connection waits.
pub(super) fn start(
    cx: &mut ServerContext<'_, '_>,
    transaction: Transaction,
    resolver: Resolver,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let (detached, watched) = (Detached::of(cx), cx.session.take_watched());
    let long =
        LongTransaction { detached, transaction, resolver, watched, loan: cx.session.lend() };
    // The other thread waits for earlier writes.
    cx.call.depends = None;
    cx.offload(reply, move |server, reply| long.run(server, reply))
}

impl LongTransaction {
    fn run(self, server: &Arc<Server>, reply: &mut Reply<'_>) -> CommandResult {
        let queue_ids = QueueIds::only(self.detached.queue_id);
        let lock = WriteLock::take(&server.data, queue_ids, self.keys_to_lock());
        let done = lock.and_then(|_lock| self.perform(server, reply));
        server.unwatch(&mut QueueGuard::new(&server.data.write_queues), self.watched);
        if let Some(mut session) = self.loan.end() {
            server.leave(&mut session);
        }
        let (batch, messages) = done?;
        publish_after_commit(server, batch, messages)
    }

    /// The keys of the commands, and the watched ones.
    fn keys(&self) -> Vec<&[u8]> {
        self.watched.0.iter().map(|(_, key, _)| key).chain(self.transaction.keys()).collect()
    }

    fn keys_to_lock(&self) -> Locked {
        if self.transaction.has_script() {
            return Locked::AllForScript;
        }
        let uses_any = |spec: &Spec| spec.may_use_undeclared_keys() || spec.is_about_all_keys;
        match self.transaction.commands().any(|(spec, _)| uses_any(spec)) {
            true => Locked::All,
            false => Locked::keys(self.keys()),
        }
    }

    /// Runs the commands, and proposes their effects. Returns the batch, and the messages to publish
    /// once it is committed.
    fn perform(
        &self,
        server: &Arc<Server>,
        reply: &mut Reply<'_>,
    ) -> Result<(Option<BatchId>, Vec<Publication>), CommandError> {
        let (watched, flag) = &self.watched;
        if !are_unchanged(&server.data.write_queues, watched, flag, server.data.store.now()) {
            reply.null_array();
            return Ok((None, Vec::new()));
        }
        super::check_log(
            &server.data.write_queues.of(self.detached.queue_id).lock(),
            &self.transaction,
        )?;
        let session = &mut self.loan.session();
        let (outcome, mut effects) =
            self.detached.run_in(server, session, Mode::Transaction, |cx| {
                super::run_all(cx, &self.transaction, self.resolver, reply)?;
                let is_cut_short =
                    cx.turn.allowance == Allowance::Spent && server.data.shutdown.is_closing();
                if is_cut_short { Err(ENDING) } else { Ok(()) }
            });
        outcome?;
        let messages = std::mem::take(&mut effects.messages);
        let batch = self.detached.propose(&server.data, &self.keys(), effects)?;
        Ok((batch, messages))
    }
}
