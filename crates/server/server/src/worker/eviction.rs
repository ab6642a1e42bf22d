//! `maxmemory-clients`: disconnects the clients with the largest buffers while all buffers together
//! exceed the limit.
//!
//! ```text
//!  a connection was served
//!    └▶ its memory grew, and the total exceeds the limit?
//!         └▶ mark the largest clients as killed until the others are within the limit
//!              ├ served by this worker: free their buffers at once
//!              └ served by another one: notify it; it checks the mark before it serves the client
//! ```
//!
//! Memory is updated after each connection, not at the end of the round. So a round in which many
//! buffers grow stops early. The total can exceed the limit by what each worker allows a single
//! connection: the soft limit of its output, and one reply.

use aryavarth_connections::net::Message;

use super::connections::Connections;

impl Connections {
    /// Updates the memory of a connection. Evicts clients if the total grew beyond the limit.
    pub(super) fn update_memory(&mut self, token: usize) {
        let connection = &mut self.slab[token];
        let memory = connection.memory();
        let counted = std::mem::replace(&mut connection.counted, memory);
        if memory == counted {
            return;
        }
        // The memory of a replay counts, but causes no disconnection of the replay or a client.
        if !connection.session.sender().is_trusted() {
            connection.client().report_memory(memory);
        }
        self.server.data.memory().change(counted, memory);
        if memory > counted {
            self.evict();
        }
    }

    /// Disconnects the clients with the largest buffers while the total exceeds the limit.
    pub(super) fn evict(&mut self) {
        let limit = self.server.config.hot().clients_memory();
        let limit = self.server.data.memory().budget(limit).limit;
        let total = self.server.data.memory().total();
        self.server.data.memory().note_demand(total);
        if total <= limit {
            return;
        }
        for victim in self.server.clients.evict(limit) {
            tracing::info!(
                client = victim.id().0,
                address = victim.origin().peer(),
                bytes = victim.memory(),
                "client disconnected: the total size of client buffers exceeds maxmemory-clients"
            );
            if victim.worker() != self.number {
                self.server.workers.all()[victim.worker()].send(Message::Kill(victim.id()));
            } else if let Some(token) = self.token_of(victim.id()) {
                self.abandon(token);
            }
        }
    }

    /// Frees the buffers of a connection that was killed.
    pub(super) fn abandon(&mut self, token: usize) {
        self.slab[token].abandon();
        // The total shrinks, so this evicts no other client.
        self.update_memory(token);
        self.list(token);
    }
}
