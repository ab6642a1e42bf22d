//! Cleans up a closed session's watched keys, subscriptions, queued commands and jobs. Large
//! amounts are cleaned up in the background, so that the worker can keep serving other clients.

use std::sync::Arc;

use aryavarth_connections::session::watched_keys::{Watched, WatchedKeys};
use aryavarth_connections::session::{Session, Transaction};
use aryavarth_write_path::{QueueId, WatchFlag};

use super::Server;
use crate::proxy::watch;

/// Maximum number of keys, subscriptions or commands that a worker cleans up inline.
const AT_ONCE: usize = 500;
/// Number of keys that are unwatched per acquisition of a queue lock.
const WHILE_LOCKED: usize = 100;

impl Server {
    /// Releases everything that a session holds after its connection has closed.
    pub(crate) fn leave(&self, session: &mut Session) {
        self.jobs.cancel(session.client().id());
        session.end_loan();
        self.unwatch(session.take_watched());
        if let Some(transaction) = session.end_transaction() {
            self.discard(transaction);
        }
        let Some(receiver) = session.take_receiver() else { return };
        let client = Arc::clone(session.client());
        if self.notifier.entries_of(&receiver) <= AT_ONCE {
            return self.notifier.end_receiver(&client, &receiver);
        }
        self.jobs.run_in_background(Box::new(move |server| {
            server.notifier.end_receiver(&client, &receiver);
        }));
    }

    /// Unwatches keys that were [taken](Session::take_watched) from a session. Concurrent writes
    /// may still raise the flag, which is harmless.
    pub(crate) fn unwatch(&self, watched: (WatchedKeys, WatchFlag)) {
        let mut guard = self.data.queue_guard();
        self.unwatch_by(watched, |queue_id, key, flag| guard.lock(queue_id).unwatch(key, flag));
    }

    /// Unwatches keys for a caller that may already hold a queue lock. A small set is removed
    /// inline through `remove`, and a large one in the background.
    pub(crate) fn unwatch_by(
        &self,
        (watched, flag): (WatchedKeys, WatchFlag),
        mut remove: impl FnMut(QueueId, &[u8], &WatchFlag),
    ) {
        if let Some(ticket) = watched.take_ticket() {
            watch::release(self, ticket);
        }
        if watched.len() <= AT_ONCE {
            for (_, key, Watched { queue_id, .. }) in watched.iter() {
                remove(queue_id, key, &flag);
            }
            return;
        }
        self.jobs.run_in_background(Box::new(move |server| {
            let mut guard = server.data.queue_guard();
            for (number, (_, key, Watched { queue_id, .. })) in watched.iter().enumerate() {
                if number % WHILE_LOCKED == 0 {
                    guard.release();
                }
                guard.lock(queue_id).unwatch(key, &flag);
            }
        }));
    }

    /// Frees a transaction's commands, in the background if there are many.
    pub(crate) fn discard(&self, transaction: Transaction) {
        if transaction.commands().len() > AT_ONCE {
            self.jobs.run_in_background(Box::new(move |_| drop(transaction)));
        }
    }
}
