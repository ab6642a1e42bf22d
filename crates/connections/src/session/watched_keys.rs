//! The keys that a connection watches between `WATCH` and `EXEC`.

use std::collections::HashMap;

use aryavarth::UnixMillis;
use aryavarth_topology::Database;
use aryavarth_write_path::QueueId;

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

#[derive(Debug, Default)]
pub struct WatchedKeys {
    by_key: HashMap<(Database, Box<[u8]>), Watched>,
    memory: usize,
    /// When the first of their values expires.
    first_end: Option<UnixMillis>,
}

impl WatchedKeys {
    /// Adds a key that is not among them.
    pub fn insert(&mut self, database: Database, key: &[u8], watched: Watched) {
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
