//! The claim of a connection or a thread to the staged databases. The server's `replacement` uses it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use aryavarth_data::memory::Held;
use aryavarth_topology::Database;
use aryavarth_values::catalog::Entry;
use parking_lot::Mutex;

/// New data that is being loaded beside the old. Dropping this discards that data.
#[derive(Debug)]
pub struct Staging {
    /// A random number that names the replacement in its mark.
    pub id: u64,
    /// The entries of the new catalog.
    pub catalog: Mutex<Vec<Entry>>,
    /// The database in which the next `REPLACEDATA ADD` begins.
    pub database: Mutex<Database>,
    /// The bytes of `REPLACEDATA PART` that precede those of the next `ADD`.
    pub parts: Mutex<Parts>,
    /// Since when the server waits for the next `REPLACEDATA` of the client, by the monotonic clock.
    pub idle_since: Mutex<Option<Duration>>,
    /// Bytes of all commands so far.
    pub bytes: AtomicU64,
    /// Bytes of the longest command so far.
    pub longest: AtomicU64,
    has_ended: AtomicBool,
}

#[derive(Debug, Default)]
pub struct Parts {
    pub bytes: Vec<u8>,
    /// They count as memory of clients.
    pub memory: Option<Held>,
}

impl Staging {
    pub fn new(id: u64) -> Staging {
        let (catalog, database, parts, idle_since, bytes, longest, has_ended) = Default::default();
        Staging { id, catalog, database, parts, idle_since, bytes, longest, has_ended }
    }

    pub fn note_command(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.longest.fetch_max(bytes as u64, Ordering::Relaxed);
    }

    /// Accepts no more data. Data that is not committed is discarded.
    pub fn end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
        *self.parts.lock() = Parts::default();
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }
}
