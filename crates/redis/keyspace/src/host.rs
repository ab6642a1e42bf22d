//! The callbacks through which the keyspace layer reaches the server. An ordinary read or write
//! uses none of them.

use aryavarth_settings::KeyEvents;
use aryavarth_topology::Database;
use aryavarth_write_path::{ClientId, QueueId};

pub trait Host: Send + Sync {
    /// Publishes a keyspace event that is not tied to a write. Inside a script or transaction, the
    /// event is held until the commit.
    fn publish_event(&self, class: KeyEvents, event: &'static str, database: Database, key: &[u8]);

    /// Returns whether the workers are falling behind in delivering messages to clients.
    fn is_congested(&self) -> bool;

    /// Records that `client` wrote `key` and does not want an invalidation message for its own
    /// write.
    fn note_own_write(&self, client: ClientId, key: &[u8]);

    /// Wakes all workers, so that they retry the commands that are waiting for a lock or for
    /// eviction.
    fn wake_workers(&self);

    /// Asks a worker to serve the clients that are blocked on recently written keys of this queue.
    fn serve_waiters(&self, queue_id: QueueId);

    /// Returns whether eviction is suspended because the server is loading data or replicating. If
    /// a key were evicted then, a later replayed command could recreate it with only part of its
    /// contents.
    fn suspends_eviction(&self) -> bool;
}
