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
use aryavarth_connections::session::Transaction;
use aryavarth_connections::session::loan::Loan;
use aryavarth_connections::session::watched_keys::WatchedKeys;
use aryavarth_data::error::CommandResult;
use aryavarth_data::handles::context::Mode;
use aryavarth_data::handles::work::MAX_ARGUMENTS_ON_WORKER;
use aryavarth_data::write_lock::WriteLock;
use aryavarth_resp::Reply;
use aryavarth_write_path::{Locked, QueueIds, WatchFlag};

use super::are_unchanged;
use crate::run::detached::Detached;
use crate::run::{Resolver, ServerContext};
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
        let done = lock.and_then(|lock| self.perform(server, lock, reply));
        server.unwatch(self.watched);
        if let Some(mut session) = self.loan.end() {
            server.leave(&mut session);
        }
        done
    }

    /// The keys of the commands, and the watched ones.
    fn keys(&self) -> Vec<&[u8]> {
        self.watched.0.iter().map(|(_, key, _)| key).chain(self.transaction.keys()).collect()
    }

    fn keys_to_lock(&self) -> Locked {
        let uses_any = |spec: &Spec| {
            spec.is_script() || spec.may_use_undeclared_keys() || spec.is_about_all_keys
        };
        match self.transaction.commands().any(|(spec, _)| uses_any(spec)) {
            true => Locked::All,
            false => Locked::keys(self.keys()),
        }
    }

    /// Runs the commands, and commits them.
    fn perform(
        &self,
        server: &Arc<Server>,
        lock: WriteLock<'_>,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let (watched, flag) = &self.watched;
        if !are_unchanged(&server.data.write_queues, watched, flag, server.data.store.now()) {
            reply.null_array();
            return Ok(());
        }
        super::check_log(
            &server.data.write_queues.of(self.detached.queue_id).lock(),
            &self.transaction,
        )?;
        let session = &mut self.loan.session();
        let (result, finished) = self.detached.run_in(server, session, Mode::Transaction, |cx| {
            super::run_all(cx, &self.transaction, self.resolver, reply)
        });
        result.and_then(|()| self.detached.commit(server, lock, &self.keys(), finished))
    }
}
