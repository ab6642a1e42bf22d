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

/// Memory overhead of a watched key in bytes, excluding its name. It covers the entries in both the
/// session and the write path.
const OVERHEAD: usize = 160;

/// A watched key.
#[derive(Clone, Copy, Debug)]
pub struct WatchedKey {
    /// The shard queue that detects writes to the key.
    pub queue_id: QueueId,
    /// The key's expiration time when it was watched, or `None` if it had none.
    pub expires_at: Option<UnixMillis>,
}

/// Identifies `WATCH` state that is held on another node.
#[derive(Clone, Copy, Debug)]
pub struct RemoteWatchId {
    pub node: NodeId,
    pub number: u64,
}

/// A handle to the `WATCH` state that another node holds for this client. It is shared with the
/// task that forwards the `WATCH`, and is empty if that state has been lost.
#[derive(Clone, Debug, Default)]
pub struct RemoteWatch(Arc<Mutex<Option<RemoteWatchId>>>);

impl RemoteWatch {
    pub fn set(&self, watch_id: RemoteWatchId) {
        *self.0.lock() = Some(watch_id);
    }
}

#[derive(Debug, Default)]
pub struct WatchedKeys {
    by_key: HashMap<(Database, Box<[u8]>), WatchedKey>,
    memory: usize,
    /// The earliest expiration time among the watched keys.
    first_end: Option<UnixMillis>,
    /// Set if another node watches keys for this client.
    remote: Option<RemoteWatch>,
    /// When the session closes, its `WATCH` state is saved under this ID, so that a later session
    /// can restore it. Only sessions that serve requests from another node have such an ID.
    parking: Option<u64>,
}

impl WatchedKeys {
    /// Records that another node is watching `keys`. Only the first key is stored, since it is
    /// enough to identify the shard.
    fn insert_remote(
        &mut self,
        database: Database,
        keys: Args<'_>,
        queue_id: QueueId,
    ) -> RemoteWatch {
        if !self.contains(database, &keys[0]) {
            self.insert(database, &keys[0], WatchedKey { queue_id, expires_at: None });
        }
        self.memory += keys.starting_at(1).total_bytes() + (keys.len() - 1) * OVERHEAD;
        self.remote.get_or_insert_default().clone()
    }

    #[inline]
    pub fn is_remote(&self) -> bool {
        self.remote.is_some()
    }

    /// Takes the ticket that identifies this client's `WATCH` state on another node, if any. The
    /// caller must either use or release that state.
    pub fn take_remote_watch(&self) -> Option<RemoteWatchId> {
        self.remote.as_ref()?.0.lock().take()
    }

    pub fn saved_watch_id(&self) -> Option<u64> {
        self.parking
    }

    fn unparked(self) -> WatchedKeys {
        WatchedKeys { parking: None, ..self }
    }

    /// Adds a key, which must not be watched already.
    fn insert(&mut self, database: Database, key: &[u8], watched: WatchedKey) {
        self.memory += key.len() + OVERHEAD;
        self.first_end = self.first_end.into_iter().chain(watched.expires_at).min();
        self.by_key.insert((database, key.into()), watched);
    }

    /// Returns whether `key` is watched in `database`.
    pub fn contains(&self, database: Database, key: &[u8]) -> bool {
        self.by_key.contains_key(&(database, key.into()))
    }

    /// Iterates over the watched keys in arbitrary order.
    pub fn iter(&self) -> impl Iterator<Item = (Database, &[u8], WatchedKey)> {
        self.by_key.iter().map(|((database, key), watched)| (*database, &**key, *watched))
    }

    /// Returns the earliest expiration time that any of the keys had when it was watched.
    pub fn earliest_expiry(&self) -> Option<UnixMillis> {
        self.first_end
    }

    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Returns the memory, in bytes, that the watched keys use in the session and in the write
    /// path.
    #[inline]
    pub fn memory_usage(&self) -> usize {
        self.memory
    }
}

impl Session {
    #[inline]
    pub fn watched_keys(&self) -> &WatchedKeys {
        &self.watched
    }

    /// Returns the flag that is set when a watched key is modified.
    #[inline]
    pub fn watch_flag(&self) -> &WatchFlag {
        &self.watch_flag
    }

    /// Adds a key that is not watched yet.
    pub fn watch(&mut self, database: Database, key: &[u8], watched: WatchedKey) {
        self.watched.insert(database, key, watched);
        self.client.watched.store(self.watched.len(), Ordering::Relaxed);
    }

    /// Arranges for the `WATCH` state to be saved under the ID `watch_id` when this session closes,
    /// so that a later session can resume it.
    pub fn save_watch_on_close(&mut self, watch_id: u64) {
        self.watched.parking = Some(watch_id);
    }

    /// Takes the watched keys and their modification flag. The caller must unregister them from the
    /// write path.
    pub fn take_watched_keys(&mut self) -> (WatchedKeys, WatchFlag) {
        self.client.watched.store(0, Ordering::Relaxed);
        (std::mem::take(&mut self.watched), std::mem::take(&mut self.watch_flag))
    }

    /// Continues a watch that was [taken](Session::take_watched_keys) from an earlier session.
    pub fn resume_watch(&mut self, (watched, flag): (WatchedKeys, WatchFlag)) {
        self.watched = watched.unparked();
        self.watch_flag = flag;
    }

    /// Records that another node is watching `keys`, which must not be empty.
    pub fn register_remote_watch(&mut self, keys: Args<'_>, queue_id: QueueId) -> RemoteWatch {
        // This node cannot see writes to remotely watched keys. Mark them as modified, so that the
        // transaction cannot run locally.
        self.watch_flag.trigger();
        self.client.watched.fetch_add(keys.len(), Ordering::Relaxed);
        self.watched.insert_remote(self.database, keys, queue_id)
    }
}
