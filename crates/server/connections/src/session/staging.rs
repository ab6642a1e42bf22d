//! The claim of a connection or a thread to the staged databases. The server's `replacement` uses it.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use aryavarth_keyspace::error::CommandResult;
use aryavarth_keyspace::memory::{ClientMemory, Held};
use aryavarth_topology::Database;
use aryavarth_types::catalog::Entry;
use parking_lot::Mutex;

use super::Session;

/// New data that is being loaded beside the old. Dropping this discards that data.
#[derive(Debug)]
pub struct Staging {
    /// A random number that names the replacement in its mark.
    id: u64,
    /// The entries of the new catalog.
    catalog: Mutex<Vec<Entry>>,
    /// The database in which the next `REPLACEDATA ADD` begins.
    database: Mutex<Database>,
    /// The bytes of `REPLACEDATA PART` that precede those of the next `ADD`.
    parts: Mutex<Parts>,
    /// Since when the server waits for the next `REPLACEDATA` of the client, by the monotonic clock.
    idle_since: Mutex<Option<Duration>>,
    /// Bytes of all commands so far.
    bytes: AtomicU64,
    /// Bytes of the longest command so far.
    longest: AtomicU64,
    has_ended: AtomicBool,
}

#[derive(Debug, Default)]
struct Parts {
    bytes: Vec<u8>,
    /// They count as memory of clients.
    memory: Option<Held>,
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

    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn total_bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn longest_command(&self) -> u64 {
        self.longest.load(Ordering::Relaxed)
    }

    /// Adds an entry to the new catalog, if `check` accepts it beside the others. Ignores a
    /// duplicate, as each master of a Redis Cluster sends all libraries.
    pub fn add_entry(
        &self,
        entry: Entry,
        check: impl FnOnce(&[Entry], &Entry) -> CommandResult,
    ) -> CommandResult {
        let mut entries = self.catalog.lock();
        if !entries.contains(&entry) {
            check(&entries, &entry)?;
            entries.push(entry);
        }
        Ok(())
    }

    pub fn entries(&self) -> impl Deref<Target = Vec<Entry>> {
        self.catalog.lock()
    }

    /// Bytes of the parts that wait for their `ADD`.
    pub fn parts_length(&self) -> usize {
        self.parts.lock().bytes.len()
    }

    /// Appends a part, which counts as memory of clients.
    pub fn keep_part(&self, bytes: &[u8], memory: &Arc<ClientMemory>) {
        let mut parts = self.parts.lock();
        parts.memory = None;
        parts.memory = Some(memory.hold(parts.bytes.len() + bytes.len()));
        parts.bytes.extend_from_slice(bytes);
    }

    /// Passes the parts to `load`, with the database in which they begin; it leaves there the one in
    /// which they end. They count as memory until it returns, for the copy that it makes.
    pub fn load_parts<R>(&self, load: impl FnOnce(Vec<u8>, &mut Database) -> R) -> R {
        let mut database = self.database.lock();
        let Parts { bytes, memory: _memory } = std::mem::take(&mut *self.parts.lock());
        load(bytes, &mut database)
    }

    /// The server waits for the next `REPLACEDATA` of the client.
    pub fn begin_idle(&self, now: Duration) {
        *self.idle_since.lock() = Some(now);
    }

    pub fn end_idle(&self) {
        *self.idle_since.lock() = None;
    }

    pub fn is_idle_for(&self, timeout: Duration, now: Duration) -> bool {
        self.idle_since.lock().is_some_and(|since| now > since + timeout)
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

impl Session {
    /// Keeps the claim to a replacement until it is taken, or the session is reset or dropped.
    pub fn begin_staging(&mut self, staging: Arc<Staging>) {
        self.staging = Some(staging);
    }

    pub fn staging(&self) -> Option<&Arc<Staging>> {
        self.staging.as_ref()
    }

    /// Takes the replacement to commit or abort it. It no longer waits for the client.
    pub fn take_staging(&mut self) -> Option<Arc<Staging>> {
        self.staging.take().inspect(|staging| staging.end_idle())
    }
}
