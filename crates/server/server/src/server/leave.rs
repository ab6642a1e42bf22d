//! Cleans up a closed session's watched keys, subscriptions, queued commands and jobs. If there are
//! many, they are cleaned up in the background, so that the worker can keep serving other clients.

use std::sync::Arc;

use aryavarth_connections::session::watched_keys::{WatchedKey, WatchedKeys};
use aryavarth_connections::session::{Session, Transaction};
use aryavarth_write_path::{QueueId, WatchFlag};

use super::Server;
use crate::proxy::watch;

/// Maximum number of keys, subscriptions or commands that a worker cleans up inline.
const MAX_INLINE_CLEANUP: usize = 500;
/// Number of keys that are unwatched per acquisition of a queue lock.
const WHILE_LOCKED: usize = 100;

impl Server {
    /// Releases everything that a session holds after its connection has closed.
    pub(crate) fn clean_up_session(&self, session: &mut Session) {
        self.jobs.cancel(session.client().id());
        session.reclaim_shared_state();
        self.unwatch(session.take_watched_keys());
        if let Some(transaction) = session.end_transaction() {
            self.drop_transaction(transaction);
        }
        let Some(receiver) = session.take_push_state() else { return };
        let client = Arc::clone(session.client());
        if self.notifier.cleanup_cost(&receiver) <= MAX_INLINE_CLEANUP {
            return self.notifier.unregister_receiver(&client, &receiver);
        }
        self.jobs.run_in_background(Box::new(move |server| {
            server.notifier.unregister_receiver(&client, &receiver);
        }));
    }

    /// Unwatches keys that were [taken](Session::take_watched_keys) from a session. A concurrent
    /// write may still mark the watch as modified, which is harmless.
    pub(crate) fn unwatch(&self, watched: (WatchedKeys, WatchFlag)) {
        let mut guard = self.data.queue_guard();
        self.unwatch_with_held_lock(watched, |queue_id, key, flag| {
            guard.lock(queue_id).unwatch(key, flag)
        });
    }

    /// Unwatches keys for a caller that may already hold a queue lock. A small set is removed
    /// inline through `remove`, and a large one in the background.
    pub(crate) fn unwatch_with_held_lock(
        &self,
        (watched, flag): (WatchedKeys, WatchFlag),
        mut remove: impl FnMut(QueueId, &[u8], &WatchFlag),
    ) {
        if let Some(ticket) = watched.take_remote_watch() {
            watch::release_remote_watch(self, ticket);
        }
        if watched.len() <= MAX_INLINE_CLEANUP {
            for (_, key, WatchedKey { queue_id, .. }) in watched.iter() {
                remove(queue_id, key, &flag);
            }
            return;
        }
        self.jobs.run_in_background(Box::new(move |server| {
            let mut guard = server.data.queue_guard();
            for (number, (_, key, WatchedKey { queue_id, .. })) in watched.iter().enumerate() {
                if number % WHILE_LOCKED == 0 {
                    guard.release();
                }
                guard.lock(queue_id).unwatch(key, &flag);
            }
        }));
    }

    /// Frees a transaction's commands, in the background if there are many.
    pub(crate) fn drop_transaction(&self, transaction: Transaction) {
        if transaction.commands().len() > MAX_INLINE_CLEANUP {
            self.jobs.run_in_background(Box::new(move |_| drop(transaction)));
        }
    }
}
