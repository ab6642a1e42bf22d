//! What the data needs of its server. A plain read or write calls none of it.

use aryavarth_settings::KeyEvents;
use aryavarth_topology::Database;
use aryavarth_write_path::{ClientId, QueueId};

pub trait Host: Send + Sync {
    /// Publishes a keyspace event that belongs to no write. That of a script or a transaction waits
    /// for its commit.
    fn publish_event(&self, class: KeyEvents, event: &'static str, database: Database, key: &[u8]);

    /// Whether workers cannot keep up with the messages for clients.
    fn is_congested(&self) -> bool;

    /// Called when a client writes a key, and wants no invalidation for that.
    fn note_own_write(&self, client: ClientId, key: &[u8]);

    /// Wakes all workers, so that they retry the commands that wait for a lock or for the eviction.
    fn wake_workers(&self);

    /// Asks a worker to serve the commands that wait for written keys of this queue.
    fn serve_waiters(&self, queue_id: QueueId);

    /// Whether the server loads data or follows a source. It must then keep all keys: a later command of
    /// the source would rebuild only a part of an evicted one.
    fn suspends_eviction(&self) -> bool;
}
