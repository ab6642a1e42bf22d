//! Handles to all of a server's workers, for use by other threads.

use std::sync::{Arc, OnceLock};

use super::{WorkerHandle, WorkerMessage};
use crate::clients::{Client, UnblockReply};

#[derive(Default)]
pub struct Workers(OnceLock<Vec<Arc<WorkerHandle>>>);

impl Workers {
    /// Returns the handles of all workers, or an empty slice if they have not started yet.
    #[inline]
    pub fn all(&self) -> &[Arc<WorkerHandle>] {
        self.0.get().map_or(&[], Vec::as_slice)
    }

    /// Registers the workers at startup.
    ///
    /// # Panics
    /// Panics if called more than once.
    pub fn set(&self, workers: Vec<Arc<WorkerHandle>>) {
        self.0.set(workers).ok().expect("workers are started once");
    }

    /// Wakes all workers so that they retry waiting commands.
    pub fn wake_all(&self) {
        self.all().iter().for_each(|worker| worker.send(WorkerMessage::Resume));
    }

    /// Closes the connection of a client.
    pub fn kill_client(&self, client: &Client) {
        client.mark_killed();
        if let Some(worker) = self.all().get(client.worker) {
            worker.send(WorkerMessage::Kill(client.id));
        }
    }

    /// Unblocks a client that is blocked on keys, and returns whether it was blocked.
    pub fn unblock_client(&self, client: &Client, reply: UnblockReply) -> bool {
        let was_blocked = client.blocked.clear_blocked();
        if was_blocked && let Some(worker) = self.all().get(client.worker) {
            worker.send(WorkerMessage::Unblock(client.id, reply));
        }
        was_blocked
    }
}
