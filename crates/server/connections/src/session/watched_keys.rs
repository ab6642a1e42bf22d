//! The keys that a connection watches between `WATCH` and `EXEC`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use aryavarth::UnixMillis;
use aryavarth_resp::Args;
use aryavarth_topology::{Database, NodeId};
use aryavarth_write_path::{QueueId, WatchFlag};
use parking_lot::Mutex;

use super::Session;

/// Memory of a watched key in addition to its bytes: its entry here, and its entry in the write path.
const OVERHEAD: usize = 160;

/// A watched key.
#[derive(Clone, Copy, Debug)]
pub struct Watched {
    /// The shard queue that detects writes to the key.
    pub queue_id: QueueId,
    /// When the value expires that the key had at `WATCH`; `None` if it does not expire.
    pub expires_at: Option<UnixMillis>,
}

/// Names a watch that another node keeps.
#[derive(Clone, Copy, Debug)]
pub struct Ticket {
    pub node: NodeId,
    pub number: u64,
}

/// The ticket of a client, shared with the task that forwards its `WATCH`. Empty if the watch is lost.
#[derive(Clone, Debug, Default)]
pub struct RemoteWatch(Arc<Mutex<Option<Ticket>>>);

impl RemoteWatch {
    pub fn set(&self, ticket: Ticket) {
        *self.0.lock() = Some(ticket);
    }
}

#[derive(Debug, Default)]
pub struct WatchedKeys {
    by_key: HashMap<(Database, Box<[u8]>), Watched>,
    memory: usize,
    /// When the first of their values expires.
    first_end: Option<UnixMillis>,
    /// Set if another node watches keys for this client.
    remote: Option<RemoteWatch>,
    /// The number under which the watch outlives its session, which serves another node.
    parking: Option<u64>,
}

impl WatchedKeys {
    /// Records that another node watches `keys`. Keeps only the first one, which names their shard.
    fn insert_remote(
        &mut self,
        database: Database,
        keys: Args<'_>,
        queue_id: QueueId,
    ) -> RemoteWatch {
        if !self.contains(database, &keys[0]) {
            self.insert(database, &keys[0], Watched { queue_id, expires_at: None });
        }
        self.memory += keys.from(1).bytes() + (keys.len() - 1) * OVERHEAD;
        self.remote.get_or_insert_default().clone()
    }

    #[inline]
    pub fn is_remote(&self) -> bool {
        self.remote.is_some()
    }

    /// The caller must use the ticket or release it.
    pub fn take_ticket(&self) -> Option<Ticket> {
        self.remote.as_ref()?.0.lock().take()
    }

    pub fn parking(&self) -> Option<u64> {
        self.parking
    }

    fn unparked(self) -> WatchedKeys {
        WatchedKeys { parking: None, ..self }
    }

    /// Adds a key that is not among them.
    fn insert(&mut self, database: Database, key: &[u8], watched: Watched) {
        self.memory += key.len() + OVERHEAD;
        self.first_end = self.first_end.into_iter().chain(watched.expires_at).min();
        self.by_key.insert((database, key.into()), watched);
    }

    /// Whether the key is watched.
    pub fn contains(&self, database: Database, key: &[u8]) -> bool {
        self.by_key.contains_key(&(database, key.into()))
    }

    /// All keys, in no order.
    pub fn iter(&self) -> impl Iterator<Item = (Database, &[u8], Watched)> {
        self.by_key.iter().map(|((database, key), watched)| (*database, &**key, *watched))
    }

    /// When the first of the values expires that the keys had at `WATCH`.
    pub fn first_end(&self) -> Option<UnixMillis> {
        self.first_end
    }

    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Bytes of memory that they take, here and in the write path.
    #[inline]
    pub fn memory(&self) -> usize {
        self.memory
    }
}

impl Session {
    #[inline]
    pub fn watched(&self) -> &WatchedKeys {
        &self.watched
    }

    /// The flag that a write to a watched key raises.
    #[inline]
    pub fn watch_flag(&self) -> &WatchFlag {
        &self.watch_flag
    }

    /// Adds a key that is not watched yet.
    pub fn watch(&mut self, database: Database, key: &[u8], watched: Watched) {
        self.watched.insert(database, key, watched);
        self.client.watched.store(self.watched.len(), Ordering::Relaxed);
    }

    /// The watch will outlive this session under `number`.
    pub fn park_watch_as(&mut self, number: u64) {
        self.watched.parking = Some(number);
    }

    /// Takes the watched keys with their flag. The caller has to
    /// unwatch them.
    pub fn take_watched(&mut self) -> (WatchedKeys, WatchFlag) {
        self.client.watched.store(0, Ordering::Relaxed);
        (std::mem::take(&mut self.watched), std::mem::take(&mut self.watch_flag))
    }

    /// Continues a watch that was [taken](Session::take_watched) from an earlier session.
    pub fn resume_watch(&mut self, (watched, flag): (WatchedKeys, WatchFlag)) {
        self.watched = watched.unparked();
        self.watch_flag = flag;
    }

    /// Records that another node watches `keys`, which are not empty.
    pub fn watch_remotely(&mut self, keys: Args<'_>, queue_id: QueueId) -> RemoteWatch {
        // This node sees no writes to them, so the transaction must not run here.
        self.watch_flag.raise();
        self.client.watched.fetch_add(keys.len(), Ordering::Relaxed);
        self.watched.insert_remote(self.database, keys, queue_id)
    }
}
