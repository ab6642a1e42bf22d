//! Runs transactions with large requests or slow scripts on another thread, so that they do not
//! delay other clients.
//!
//! ```text
//!  EXEC ─▶ other thread: lock the keys, wait for earlier writes ───▶ watched keys unchanged?
//!                                                           null ◀─ no ─┴─ yes ─▶ run ─▶ one batch
//! ```
//!
//! Other clients can concurrently read committed data and write other keys. A transaction that only
//! reads uses a snapshot instead of a lock if it can. One that has to lock all keys is subject to
//! the [read allowance](aryavarth_keyspace::read_allowance).
//!
//! A transaction that changes index definitions first locks the catalog and then edits a copy of
//! it.

use std::sync::{Arc, Weak};

use aryavarth_acl::spec::CommandSpec;
use aryavarth_acl::spec::flags::Flags;
use aryavarth_connections::session::detached::DetachedSession;
use aryavarth_connections::session::loan::SharedSessionHandle;
use aryavarth_connections::session::watched_keys::WatchedKeys;
use aryavarth_connections::session::{Session, Transaction};
use aryavarth_keyspace::Data;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_keyspace::handles::context::CommandMode;
use aryavarth_keyspace::handles::work::exceeds_worker_limits;
use aryavarth_resp::Reply;
use aryavarth_write_path::{QueueId, QueueIds, WatchFlag};

use super::{are_unchanged, can_run_again};
use crate::jobs::Job;
use crate::run::off_worker::{self, Isolation, LockPlan, LockScope, OffloadedRequest};
use crate::run::{Resolver, ServerContext};
use crate::server::Server;

struct LongTransaction {
    transaction: Transaction,
    resolver: Resolver,
    watched: (WatchedKeys, WatchFlag),
    /// Whether the client may cache the keys that it reads. It then cannot use a snapshot, because
    /// a write between the snapshot and the registration of a key would send no invalidation.
    caches_keys: bool,
    /// The session state that the connection has lent to this transaction, or `None` once it has
    /// been given back.
    loan: Option<SharedSessionHandle>,
    server: Weak<Server>,
}

/// Cleanup happens on drop, because a transaction that is cancelled while queued never runs.
impl Drop for LongTransaction {
    fn drop(&mut self) {
        let Some(server) = self.server.upgrade() else { return };
        server.unwatch(std::mem::take(&mut self.watched));
        if let Some(mut session) = self.loan.take().and_then(SharedSessionHandle::release) {
            server.clean_up_session(&mut session);
        }
    }
}

/// Returns whether a transaction runs on another thread because its requests are large.
pub(crate) fn has_large_requests(transaction: &Transaction) -> bool {
    exceeds_worker_limits(transaction.commands().map(|(_, args)| args))
        && can_be_offloaded(transaction)
}

/// Returns whether all commands of a transaction can run on another thread.
pub(super) fn can_be_offloaded(transaction: &Transaction) -> bool {
    transaction.commands().all(|(spec, _)| {
        !spec.flags.intersects(Flags::NOSCRIPT.with(Flags::NO_MULTI))
            && !spec.is_about_all_keys
            && !spec.changes_session()
    })
}

/// Returns whether a transaction only reads, and is atomic without a lock. A search takes its own
/// snapshot, so it must be the only command. Other commands over all keys, which a script may also
/// call, read the latest state.
fn reads_one_snapshot(transaction: &Transaction) -> bool {
    transaction.commands().all(|(spec, _)| {
        let uses_snapshot = match spec.uses_search_indexes() {
            true => transaction.commands().len() == 1,
            false => !spec.is_about_all_keys && !spec.is_script(),
        };
        uses_snapshot && spec.flags.contains(Flags::READONLY) && can_run_again(spec)
    })
}

/// Returns whether a command changes the catalog. A search command with a key writes only that key.
fn is_catalog_edit(spec: &CommandSpec) -> bool {
    spec.uses_search_indexes() && spec.flags.contains(Flags::WRITE) && spec.key_specs.is_empty()
}

/// Starts a transaction on another thread while the connection waits.
pub(super) fn offload_transaction(
    cx: &mut ServerContext<'_, '_>,
    transaction: Transaction,
    resolver: Resolver,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let watched = cx.session.take_watched_keys();
    let caches_keys = cx.session.tracking_mode().is_some() && !transaction.keys().is_empty();
    let loan = Some(cx.session.share_state());
    let server = Arc::downgrade(cx.server());
    let long = LongTransaction { transaction, resolver, watched, caches_keys, loan, server };
    off_worker::offload_request(cx, long, reply)
}

impl OffloadedRequest for LongTransaction {
    const MODE: CommandMode = CommandMode::Transaction;

    fn locks(&self, data: &Data, queue_id: QueueId) -> LockPlan {
        // Run administrative commands without locking any keys, so that a user's script cannot
        // delay them.
        if super::is_admin_only(&self.transaction) && self.watched.0.is_empty() {
            return LockPlan::NONE;
        }
        let uses_any_key = self.transaction.commands().any(|(spec, _)| {
            spec.is_script() || spec.may_use_undeclared_keys() || spec.is_about_all_keys
        });
        let edits_catalog = self.transaction.commands().any(|(spec, _)| is_catalog_edit(spec));
        let scope = if uses_any_key { LockScope::Shard } else { LockScope::Keys };
        // A sharded cluster has no shard to take a snapshot of unless the transaction names a key.
        let needs_no_lock = self.watched.0.is_empty()
            && !self.caches_keys
            && reads_one_snapshot(&self.transaction)
            && !(data.is_sharded() && self.keys().is_empty());
        let isolation = match needs_no_lock {
            true => Isolation::Snapshot(QueueIds::single(queue_id)),
            false => Isolation::Lock,
        };
        LockPlan { isolation, scope, edits_catalog }
    }

    fn run(
        &self,
        cx: &mut ServerContext<'_, '_>,
        reply: &mut Reply<'_>,
    ) -> Result<Option<Job>, CommandError> {
        super::run_all(cx, &self.transaction, self.resolver, reply).map(|()| None)
    }

    /// Returns the keys of all commands, plus the watched keys.
    fn keys(&self) -> Vec<&[u8]> {
        self.watched.0.iter().map(|(_, key, _)| key).chain(self.transaction.keys()).collect()
    }

    fn may_run(
        &self,
        data: &Data,
        queue_id: QueueId,
        reply: &mut Reply<'_>,
    ) -> Result<bool, CommandError> {
        let (watched, flag) = &self.watched;
        if !are_unchanged(data, watched, flag, data.now()) {
            reply.null_array();
            return Ok(false);
        }
        super::check_log(&data.lock_queue(queue_id), &self.transaction)?;
        Ok(true)
    }

    /// Runs `work` in the session borrowed from the connection, and restores the session's previous
    /// state if the transaction fails.
    fn with_session(
        &self,
        server: &Server,
        _: &DetachedSession,
        work: impl FnOnce(&mut Session) -> CommandResult,
    ) -> CommandResult {
        let session = &mut self.loan.as_ref().expect("only the drop ends the loan").session();
        super::save_session(session, &self.transaction);
        let result = work(session);
        super::end_savepoint(&server.notifier, session, &result);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::is_catalog_edit;
    use crate::command::registry::find;

    #[test]
    fn writing_a_document_is_not_a_catalog_edit() {
        for name in ["ft.add", "ft.del", "ft.sugadd", "ft.search"] {
            assert!(!is_catalog_edit(find(name.as_bytes()).unwrap()), "{name}");
        }
        for name in ["ft.create", "ft.dropindex", "ft.aliasadd", "ft.synupdate", "ft.dictadd"] {
            assert!(is_catalog_edit(find(name.as_bytes()).unwrap()), "{name}");
        }
    }
}
