//! All workers of a server, as other threads reach them.

use std::sync::{Arc, OnceLock};

use super::{Message, WorkerHandle};
use crate::clients::{Client, UnblockReply};

#[derive(Default)]
pub struct Workers(OnceLock<Vec<Arc<WorkerHandle>>>);

impl Workers {
    /// Empty until the workers have started.
    #[inline]
    pub fn all(&self) -> &[Arc<WorkerHandle>] {
        self.0.get().map_or(&[], Vec::as_slice)
    }

    /// # Panics
    /// If the workers are set already.
    pub fn set(&self, workers: Vec<Arc<WorkerHandle>>) {
        self.0.set(workers).ok().expect("workers are started once");
    }

    /// Wakes all workers so that they retry waiting commands.
    pub fn wake(&self) {
        self.all().iter().for_each(|worker| worker.send(Message::Resume));
    }

    /// Closes the connection of a client.
    pub fn kill(&self, client: &Client) {
        client.mark_killed();
        if let Some(worker) = self.all().get(client.worker) {
            worker.send(Message::Kill(client.id));
        }
    }

    /// Ends the wait of a client for keys. Returns whether it was waiting.
    pub fn unblock(&self, client: &Client, reply: UnblockReply) -> bool {
        let was_blocked = client.blocked.end();
        if was_blocked && let Some(worker) = self.all().get(client.worker) {
            worker.send(Message::Unblock(client.id, reply));
        }
        was_blocked
    }
}
