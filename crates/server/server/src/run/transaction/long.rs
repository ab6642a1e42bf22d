//! Runs transactions with long requests or long scripts on another thread, so that others need not wait.
//!
//! ```text
//!  EXEC ─▶ other thread: lock the keys, wait for earlier writes ───▶ watched keys unchanged?
//!                                                           null ◀─ no ─┴─ yes ─▶ run ─▶ one batch
//! ```
//!
//! Other clients read committed data meanwhile, and write other keys.
//!
//! A transaction that changes definitions of indexes first locks the catalog, and edits a copy of it.

use std::sync::{Arc, Weak};

use aryavarth_acl::spec::Spec;
use aryavarth_acl::spec::flags::{Categories, Flags};
use aryavarth_connections::session::loan::Loan;
use aryavarth_connections::session::watched_keys::WatchedKeys;
use aryavarth_connections::session::{Session, Transaction};
use aryavarth_keyspace::Sender;
use aryavarth_keyspace::error::CommandResult;
use aryavarth_keyspace::handles::context::Mode;
use aryavarth_keyspace::handles::work::are_long;
use aryavarth_keyspace::write_lock::WriteLock;
use aryavarth_resp::Reply;
use aryavarth_write_path::{Locked, QueueIds, WatchFlag};

use super::{aborted, are_unchanged};
use crate::catalog::{Catalog, CatalogLock};
use crate::run::detached::{Detached, Finished};
use crate::run::{Resolver, ServerContext};
use crate::server::Server;

/// The catalog of a cluster is in the log of the meta group, and keys are in the log of their shard.
const TWO_LOGS: &str = "a cluster or a replicated server cannot change definitions of indexes and \
                        keys in one transaction: send them separately";

struct LongTransaction {
    detached: Detached,
    transaction: Transaction,
    resolver: Resolver,
    watched: (WatchedKeys, WatchFlag),
    /// `None` once it is ended.
    loan: Option<Loan>,
    server: Weak<Server>,
}

/// A transaction that is cancelled in its queue never runs.
impl Drop for LongTransaction {
    fn drop(&mut self) {
        let Some(server) = self.server.upgrade() else { return };
        server.unwatch(std::mem::take(&mut self.watched));
        if let Some(mut session) = self.loan.take().and_then(Loan::end) {
            server.leave(&mut session);
        }
    }
}

/// Whether a transaction runs on another thread because of its long requests.
pub(crate) fn is_long(transaction: &Transaction) -> bool {
    are_long(transaction.commands().map(|(_, args)| args)) && is_movable(transaction)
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
    let detached = Detached::of(cx);
    let watched = cx.session.take_watched();
    let loan = Some(cx.session.lend());
    let server = Arc::downgrade(cx.server());
    let long = LongTransaction { detached, transaction, resolver, watched, loan, server };
    // The other thread waits for earlier writes.
    cx.call.depends = None;
    cx.offload(reply, move |server, reply| long.run(server, reply))
}

impl LongTransaction {
    fn run(self, server: &Arc<Server>, reply: &mut Reply<'_>) -> CommandResult {
        let session = &mut self.loan.as_ref().expect("only the drop ends the loan").session();
        super::save_session(session, &self.transaction);
        let done = match super::only_administers(&self.transaction) && self.watched.0.is_empty() {
            true => self.administer(server, session, reply),
            false => self.perform(server, session, reply),
        };
        super::end_savepoint(&server.notifier, session, &done);
        done
    }

    /// Runs commands that use no keys. A lock would let the script of a user delay them.
    fn administer(
        &self,
        server: &Arc<Server>,
        session: &mut Session,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let (result, finished) = self.detached.run_in(server, session, Mode::Transaction, |cx| {
            super::run_all(cx, &self.transaction, self.resolver, reply)
        });
        result.map(|()| finished.commit_without_writes(server))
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

    fn changes_catalog(&self) -> bool {
        self.transaction.commands().any(|(spec, _)| {
            spec.categories.contains(Categories::SEARCH) && spec.flags.contains(Flags::WRITE)
        })
    }

    /// Takes the locks, runs the commands, and commits them.
    fn perform(
        &self,
        server: &Arc<Server>,
        session: &mut Session,
        reply: &mut Reply<'_>,
    ) -> CommandResult {
        let catalog = self.changes_catalog().then(|| server.catalog.lock(&server.data));
        let catalog = catalog.transpose().map_err(|error| aborted(&error.to_string()))?;
        let queue_ids = QueueIds::only(self.detached.queue_id);
        let lock = WriteLock::take(&server.data, queue_ids, self.keys_to_lock())?;
        let (watched, flag) = &self.watched;
        if !are_unchanged(&server.data, watched, flag, server.data.now()) {
            reply.null_array();
            return Ok(());
        }
        super::check_log(&server.data.lock_queue(self.detached.queue_id), &self.transaction)?;
        let (result, finished) = self.detached.run_in(server, session, Mode::Transaction, |cx| {
            cx.turn.unit.set_catalog(catalog.as_ref().map(|it| Arc::clone(it.catalog())));
            super::run_all(cx, &self.transaction, self.resolver, reply)
                .map(|()| cx.turn.unit.catalog().cloned())
        });
        match catalog.zip(result?) {
            Some((catalog, edited)) if !Arc::ptr_eq(catalog.catalog(), &edited) => self
                .commit_with_catalog(server, (catalog, lock), edited, finished, session.sender()),
            _ => self.detached.commit(server, lock, &self.keys(), finished),
        }
    }

    fn commit_with_catalog(
        &self,
        server: &Arc<Server>,
        (catalog, lock): (CatalogLock<'_>, WriteLock<'_>),
        edited: Arc<Catalog>,
        mut finished: Finished,
        sender: Sender,
    ) -> CommandResult {
        let stored = edited.to_stored().map_err(|error| aborted(&error.to_string()))?;
        let commit = |finished| self.detached.commit(server, lock, &self.keys(), finished);
        let Some(cluster) = server.data.cluster() else {
            finished.add_catalog(&stored);
            return catalog.commit_in_batch(edited, stored, || commit(finished));
        };
        // A source has committed both already, and its commands for indexes can be repeated.
        if finished.has_writes() && !sender.is_trusted() {
            return Err(aborted(TWO_LOGS));
        }
        self.detached.confirm(Some(cluster))?;
        catalog.commit_in_topology(&server.data, &server.primary, cluster, &stored)?;
        if finished.has_writes() {
            return commit(finished);
        }
        finished.commit_without_writes(server);
        Ok(())
    }
}
