//! Enforces `maxmemory-clients` by disconnecting the clients with the largest buffers while the
//! total exceeds the limit.
//!
//! ```text
//!  after serving a connection
//!    └▶ if its memory has grown and the total exceeds the limit
//!         └▶ mark the largest clients as killed until the rest fit within the limit
//!              ├ client of this worker: free its buffers immediately
//!              └ client of another worker: notify that worker, which will not serve it again
//! ```
//!
//! The accounting is updated after each connection rather than at the end of the round, so growth
//! across many buffers is stopped early. The total can exceed the limit by one connection's
//! allowance per worker, which is the soft output limit plus one reply.

use aryavarth_connections::net::WorkerMessage;

use super::connections::Connections;

impl Connections {
    /// Updates a connection's memory accounting, and evicts clients if the total has grown beyond
    /// the limit.
    pub(super) fn update_memory_usage(&mut self, token: usize) {
        let connection = &mut self.slab[token];
        let memory = connection.memory_usage();
        let counted = std::mem::replace(&mut connection.counted, memory);
        if memory == counted {
            return;
        }
        // Internal connections that replay a file or replication stream count toward the total
        // client memory, but never trigger a client eviction.
        if !connection.session.request_origin().is_trusted() {
            connection.client().report_memory(memory);
        }
        self.server.data.client_memory().update_usage(counted, memory);
        if memory > counted {
            self.evict_clients();
        }
    }

    /// Disconnects the clients with the largest buffers while the total exceeds the limit.
    pub(super) fn evict_clients(&mut self) {
        let limit = self.server.config.hot_settings().max_client_memory();
        let limit = self.server.data.client_memory().budget(limit).limit;
        let total = self.server.data.client_memory().total_bytes();
        self.server.data.client_memory().record_demand(total);
        if total <= limit {
            return;
        }
        for victim in self.server.clients.evict(limit) {
            tracing::info!(
                client = victim.id().0,
                address = victim.origin().peer_address(),
                bytes = victim.memory_usage(),
                "client disconnected: the total size of client buffers exceeds maxmemory-clients"
            );
            if victim.worker_index() != self.number {
                self.server.workers.all()[victim.worker_index()]
                    .send(WorkerMessage::Kill(victim.id()));
            } else if let Some(token) = self.client_token(victim.id()) {
                self.free_killed_connection(token);
            }
        }
    }

    /// Frees the buffers of a connection that was killed.
    pub(super) fn free_killed_connection(&mut self, token: usize) {
        self.slab[token].discard_and_close();
        // This only lowers the total client memory, so it cannot cause another client to be
        // evicted.
        self.update_memory_usage(token);
        self.mark_ready(token);
    }
}
