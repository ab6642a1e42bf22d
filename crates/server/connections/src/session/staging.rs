//! Tracks a new dataset while it is being loaded into the staging databases, before it replaces the
//! current data. The server's `replacement` module does the loading on behalf of a connection or
//! thread.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use aryavarth_keyspace::error::CommandResult;
use aryavarth_keyspace::memory::{ClientMemory, OwnedMemoryCharge};
use aryavarth_topology::Database;
use aryavarth_types::catalog::CatalogEntry;
use parking_lot::Mutex;

use super::Session;

/// A new dataset that is being loaded alongside the current one. Dropping this value discards the
/// staged data.
#[derive(Debug)]
pub struct StagedDataset {
    /// A random ID for this dataset replacement. It is also stored in the replacement marker.
    id: u64,
    /// The entries of the new catalog.
    catalog: Mutex<StagedCatalog>,
    /// The database that is selected at the start of the next `REPLACEDATA ADD`.
    database: Mutex<Database>,
    /// Data buffered by `REPLACEDATA PART`, to be prepended to the payload of the next `ADD`.
    parts: Mutex<Parts>,
    /// The monotonic time since which the server has been waiting for the client's next
    /// `REPLACEDATA`.
    idle_since: Mutex<Option<Duration>>,
    /// Total size of the commands loaded so far, in bytes.
    bytes: AtomicU64,
    /// Size of the longest command loaded so far, in bytes.
    longest: AtomicU64,
    has_ended: AtomicBool,
}

#[derive(Debug, Default)]
struct StagedCatalog {
    /// The entries in the order of their arrival.
    entries: Vec<Arc<CatalogEntry>>,
    known: HashSet<Arc<CatalogEntry>>,
    encoded_bytes: usize,
}

#[derive(Debug, Default)]
struct Parts {
    bytes: Vec<u8>,
    /// The reservation that charges the buffered bytes to client memory.
    memory: Option<OwnedMemoryCharge>,
}

impl StagedDataset {
    pub fn new(id: u64) -> StagedDataset {
        let (catalog, database, parts, idle_since, bytes, longest, has_ended) = Default::default();
        StagedDataset { id, catalog, database, parts, idle_since, bytes, longest, has_ended }
    }

    pub fn record_command_size(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.longest.fetch_max(bytes as u64, Ordering::Relaxed);
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn total_bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub fn max_command_size(&self) -> u64 {
        self.longest.load(Ordering::Relaxed)
    }

    /// Adds an entry to the new catalog if `check` accepts the resulting count and encoded size.
    /// Duplicates are ignored because every master of a Redis Cluster sends all function libraries.
    pub fn add_entry(
        &self,
        entry: CatalogEntry,
        check: impl FnOnce(usize, usize) -> CommandResult,
    ) -> CommandResult {
        let mut catalog = self.catalog.lock();
        if !catalog.known.contains(&entry) {
            let encoded_bytes = catalog.encoded_bytes + entry.max_encoded_length();
            check(catalog.entries.len() + 1, encoded_bytes)?;
            let entry = Arc::new(entry);
            catalog.encoded_bytes = encoded_bytes;
            catalog.known.insert(Arc::clone(&entry));
            catalog.entries.push(entry);
        }
        Ok(())
    }

    pub fn catalog_entries(&self) -> Vec<Arc<CatalogEntry>> {
        self.catalog.lock().entries.clone()
    }

    /// Returns the number of bytes buffered for the next `REPLACEDATA ADD`.
    pub fn buffered_bytes(&self) -> usize {
        self.parts.lock().bytes.len()
    }

    /// Buffers the payload of a `REPLACEDATA PART` and charges it to client memory.
    pub fn buffer_part(&self, bytes: &[u8], memory: &Arc<ClientMemory>) {
        let mut parts = self.parts.lock();
        parts.memory = None;
        parts.memory = Some(memory.charge_owned(parts.bytes.len() + bytes.len()));
        parts.bytes.extend_from_slice(bytes);
    }

    /// Passes the buffered bytes to `load` along with the selected database, which `load` updates.
    /// The bytes stay charged to client memory until `load` returns, to account for the copy that
    /// it makes.
    pub fn load_buffered_parts<R>(&self, load: impl FnOnce(Vec<u8>, &mut Database) -> R) -> R {
        let mut database = self.database.lock();
        let Parts { bytes, memory: _memory } = std::mem::take(&mut *self.parts.lock());
        load(bytes, &mut database)
    }

    /// Starts the idle timer while the server waits for the client's next `REPLACEDATA`.
    pub fn start_idle_timer(&self, now: Duration) {
        *self.idle_since.lock() = Some(now);
    }

    pub fn stop_idle_timer(&self) {
        *self.idle_since.lock() = None;
    }

    pub fn is_idle_for(&self, timeout: Duration, now: Duration) -> bool {
        self.idle_since.lock().is_some_and(|since| now > since + timeout)
    }

    /// Stops accepting data and discards anything that has not been committed.
    pub fn end(&self) {
        self.has_ended.store(true, Ordering::Relaxed);
        *self.parts.lock() = Parts::default();
    }

    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }
}

impl Session {
    /// Attaches a replacement dataset to the session. The session keeps it until
    /// `take_staged_dataset` is called, or until the session is reset or dropped.
    pub fn begin_staging(&mut self, staging: Arc<StagedDataset>) {
        self.staging = Some(staging);
    }

    pub fn staged_dataset(&self) -> Option<&Arc<StagedDataset>> {
        self.staging.as_ref()
    }

    /// Detaches the replacement so that it can be committed or aborted, and stops its idle timer.
    pub fn take_staged_dataset(&mut self) -> Option<Arc<StagedDataset>> {
        self.staging.take().inspect(|staging| staging.stop_idle_timer())
    }
}
