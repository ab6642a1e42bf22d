//! Stores and caches the catalog, and commits changes to it. Its location depends on the
//! deployment:
//!
//! ```text
//!  standalone   under a reserved key in the store; a server restored from a cluster node reads
//!               it from that cluster's saved topology until the catalog is first modified
//!  cluster      in a topology setting, which heartbeats distribute to every node
//! ```
//!
//! Loading function libraries can be slow, so workers never do it themselves. If the stored catalog
//! contains new libraries, a worker starts a background load and the request waits for it.

mod transaction;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aryavarth::WriteBatch;
use aryavarth_indexer::IndexDefinition;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::changes::records;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_node::{ClusterHandle, reserved};
use aryavarth_topology::reserved::{FUNCTIONS, FUNCTIONS_SETTING};
use aryavarth_topology::{MAX_SETTING_VALUE, Topology};
use aryavarth_types::catalog::{CatalogEntry, decode, encode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::Catalog;
use crate::psync::primary::state::Primary;
use crate::topology_settings;

pub(crate) use self::transaction::CatalogLock;

/// Maximum size of a cluster's catalog, in bytes. During a restore, the Base64-encoded catalog must
/// fit into a single topology setting, together with a header of less than 64 bytes.
const MAX_CLUSTERED: usize = (MAX_SETTING_VALUE - 64) / 4 * 3;
const TOO_LARGE_FOR_CLUSTER: CommandError = CommandError::text(
    "ERR the functions and indexes are too long for a cluster: together they have less than 384 KiB",
);
/// Maximum size, in bytes, of a stored catalog that is decoded on a worker thread rather than in
/// the background.
const DECODED_ON_WORKER: usize = 512 << 10;

#[derive(Default)]
pub(crate) struct CatalogStore {
    /// The cluster whose topology stores the catalog, or `None` on a standalone server.
    cluster: Option<Arc<ClusterHandle>>,
    known: RwLock<Option<CachedCatalog>>,
    /// Ensures that only one thread loads libraries at a time. Workers never take this lock.
    loading: Mutex<()>,
    load: Mutex<Load>,
    /// Serializes catalog changes. This lock must be acquired before any key lock.
    changing: Mutex<()>,
    /// Number of threads that are waiting for `changing`.
    waiting: AtomicUsize,
    /// On a replicated server, the catalog most recently sent to the replication feed.
    described: Mutex<Described>,
}

/// The state of the background catalog load requested by workers.
#[derive(Default)]
enum Load {
    #[default]
    Idle,
    Started,
    /// The load failed. The next request receives this error, and the request after that retries
    /// the load.
    Failed(CommandError),
}

enum CacheLookup {
    Known(Arc<Catalog>),
    /// The stored catalog has changed and must be reloaded. Holds the topology epoch and the
    /// serialized catalog.
    Changed(u64, Option<Vec<u8>>),
}

#[derive(Default)]
struct Described {
    setting: Option<String>,
    /// Whether replicas may have received a different catalog from an earlier leader.
    is_in_doubt: bool,
}

struct CachedCatalog {
    /// The topology epoch for which this catalog is current, or 0 on a standalone server.
    epoch: u64,
    payload: Option<Vec<u8>>,
    catalog: Arc<Catalog>,
    /// The catalog written by a transaction whose batch is still in flight.
    proposed: Option<Box<CachedCatalog>>,
}

impl CachedCatalog {
    fn new(epoch: u64, payload: Option<Vec<u8>>, catalog: Arc<Catalog>) -> CachedCatalog {
        CachedCatalog { epoch, payload, catalog, proposed: None }
    }

    /// Returns the proposed catalog if its batch has been applied, and the committed one otherwise.
    /// A client that can see a transaction's keys must also see its catalog changes.
    fn newest(&self, data: &Data) -> &Arc<Catalog> {
        let Some(proposed) = &self.proposed else { return &self.catalog };
        let payload = proposed.payload.as_deref();
        let is_applied = data.read_reserved_key(FUNCTIONS, |value| Some(value) == payload);
        if matches!(is_applied, Ok(Some(true))) { &proposed.catalog } else { &self.catalog }
    }
}

impl CatalogStore {
    pub(crate) fn new(cluster: Option<Arc<ClusterHandle>>) -> CatalogStore {
        CatalogStore { cluster, ..CatalogStore::default() }
    }

    /// Returns the current catalog. This may block to load libraries, so workers must not call it.
    ///
    /// # Errors
    /// Fails if the stored catalog cannot be read.
    pub(crate) fn current_catalog(&self, data: &Data) -> Result<Arc<Catalog>, CommandError> {
        if let Some(catalog) = self.up_to_date(data) {
            return Ok(catalog);
        }
        let _loading = self.loading.lock();
        match self.look_up(data)? {
            CacheLookup::Known(catalog) => Ok(catalog),
            CacheLookup::Changed(epoch, payload) => {
                let entries = decoded(payload.as_deref())?;
                Ok(self.install(data, (epoch, payload), entries))
            }
        }
    }

    /// Returns the current catalog without loading libraries, or `None` if a background thread must
    /// load it first. The first call that returns `None` invokes `start_load`, which must arrange
    /// for [`load`](CatalogStore::load) to be called.
    ///
    /// # Errors
    /// Fails if the stored catalog cannot be read.
    pub(crate) fn try_current_catalog(
        &self,
        data: &Data,
        start_load: impl FnOnce(),
    ) -> Result<Option<Arc<Catalog>>, CommandError> {
        if let Some(catalog) = self.up_to_date(data) {
            return Ok(Some(catalog));
        }
        let mut load = self.load.lock();
        match std::mem::take(&mut *load) {
            Load::Idle => {}
            Load::Failed(error) => return Err(error),
            Load::Started => {
                *load = Load::Started;
                return Ok(None);
            }
        }
        let (epoch, payload) = match self.look_up(data)? {
            CacheLookup::Known(catalog) => return Ok(Some(catalog)),
            CacheLookup::Changed(epoch, payload) => (epoch, payload),
        };
        if payload.as_ref().is_none_or(|payload| payload.len() <= DECODED_ON_WORKER) {
            let entries = decoded(payload.as_deref())?;
            if !self.cached_catalog().lacks_libraries(&entries) {
                return Ok(Some(self.install(data, (epoch, payload), entries)));
            }
        }
        *load = Load::Started;
        start_load();
        Ok(None)
    }

    /// Loads the catalog on behalf of the workers that are waiting for it.
    pub(crate) fn load(&self, data: &Data) {
        let outcome = self.current_catalog(data);
        *self.load.lock() = outcome.map_or_else(Load::Failed, |_| Load::Idle);
    }

    /// Returns whether workers must wait for a background [`load`](CatalogStore::load) to finish.
    pub(crate) fn is_loading(&self) -> bool {
        matches!(*self.load.lock(), Load::Started)
    }

    /// Returns the most recently loaded catalog, which may be stale and is empty right after
    /// startup.
    pub(crate) fn cached_catalog(&self) -> Arc<Catalog> {
        self.known.read().as_ref().map(|known| Arc::clone(&known.catalog)).unwrap_or_default()
    }

    fn up_to_date(&self, data: &Data) -> Option<Arc<Catalog>> {
        let epoch = self.cluster.as_deref().map_or(0, epoch_of);
        let known = self.known.read();
        known.as_ref().filter(|known| known.epoch == epoch).map(|it| Arc::clone(it.newest(data)))
    }

    /// Reads the stored catalog and checks whether the cached one still matches it.
    fn look_up(&self, data: &Data) -> Result<CacheLookup, CommandError> {
        let epoch = self.cluster.as_deref().map_or(0, epoch_of);
        let payload = match self.cluster.as_deref() {
            None => stored(data)?,
            Some(cluster) => setting(cluster).and_then(|text| BASE64.decode(text).ok()),
        };
        if let Some(known) = &mut *self.known.write()
            && (known.epoch == epoch || known.payload == payload)
        {
            known.epoch = epoch;
            return Ok(CacheLookup::Known(Arc::clone(&known.catalog)));
        }
        Ok(CacheLookup::Changed(epoch, payload))
    }

    /// Builds a catalog from `entries` and caches it. Libraries are loaded before the lock is
    /// taken, so readers are not blocked.
    fn install(
        &self,
        data: &Data,
        (epoch, payload): (u64, Option<Vec<u8>>),
        entries: Vec<CatalogEntry>,
    ) -> Arc<Catalog> {
        let catalog = Arc::new(self.cached_catalog().successor(data, entries));
        let mut known = self.known.write();
        // A concurrent change may already have cached the catalog for this epoch.
        if let Some(known) = known.as_ref().filter(|known| known.epoch == epoch) {
            return Arc::clone(&known.catalog);
        }
        *known = Some(CachedCatalog::new(epoch, payload, Arc::clone(&catalog)));
        catalog
    }

    fn lock_for_change(&self) -> MutexGuard<'_, ()> {
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let guard = self.changing.lock();
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        guard
    }

    /// Returns whether another change is waiting for the one in progress.
    pub(crate) fn has_waiting_change(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Applies `change` to the catalog, and blocks until the result is durable. If another node
    /// modifies the catalog concurrently, `change` is called again.
    ///
    /// # Errors
    /// Fails if `change` fails or the result cannot be stored.
    pub(crate) fn apply_change(
        &self,
        data: &Data,
        primary: &Primary,
        change: impl Fn(&mut Catalog) -> CommandResult,
    ) -> CommandResult {
        let _changing = self.lock_for_change();
        let Some(cluster) = self.cluster.as_deref() else {
            let catalog = self.changed(data, &change)?;
            let payload = catalog.serialize()?;
            store_standalone(data, &payload)?;
            *self.known.write() = Some(CachedCatalog::new(0, Some(payload), Arc::new(catalog)));
            return Ok(());
        };
        let outcome = topology_settings::update(cluster, FUNCTIONS_SETTING, || {
            let catalog = self.changed(data, &change)?;
            setting_of(&catalog.serialize()?)
        });
        self.announce(data, primary, cluster, outcome)
    }

    /// Propagates a cluster's catalog change to the replication feed and the other nodes. The feed
    /// is updated even after an error, because the change may still have committed.
    fn announce(
        &self,
        data: &Data,
        primary: &Primary,
        cluster: &ClusterHandle,
        outcome: CommandResult,
    ) -> CommandResult {
        self.publish_to_feed(data, primary);
        // Push the change to all nodes now, because the client's next command may go to any of
        // them.
        outcome.inspect(|()| topology_settings::broadcast_topology(cluster))
    }

    /// Returns a copy of the current catalog with `change` applied.
    fn changed(
        &self,
        data: &Data,
        change: impl Fn(&mut Catalog) -> CommandResult,
    ) -> Result<Catalog, CommandError> {
        let mut catalog = match self.current_catalog(data) {
            // If the stored catalog is invalid, start from an empty one so that it can be replaced.
            Err(CommandError::Text(_)) => Catalog::default(),
            catalog => Catalog::clone(&*catalog?),
        };
        change(&mut catalog)?;
        Ok(catalog)
    }

    /// Sends a replicated server's catalog to the replication feed if it has changed since the last
    /// call. This is needed because catalog changes are not part of any write batch, and this node
    /// may learn of them late.
    pub(crate) fn publish_to_feed(&self, data: &Data, primary: &Primary) {
        let Some(cluster) = self.cluster.as_deref().filter(|_| primary.feed.is_enabled()) else {
            return;
        };
        let mut described = self.described.lock();
        let view = cluster.views.latest_view();
        let setting = view.topology.as_ref().and_then(|it| it.settings().get(FUNCTIONS_SETTING));
        if described.is_in_doubt || described.setting.as_ref() != setting {
            let added = entries_of_setting(setting.map(String::as_str)).and_then(|entries| {
                primary.feed.add_change(data, &[records::restore_catalog_command(&entries)])
            });
            *described = Described { setting: setting.cloned(), is_in_doubt: added.is_err() };
        }
    }

    /// Resends the catalog unconditionally, for a replication feed that takes over from an earlier
    /// leader.
    pub(crate) fn republish_to_feed(&self, data: &Data, primary: &Primary) {
        self.described.lock().is_in_doubt = true;
        self.publish_to_feed(data, primary);
    }

    /// Returns the catalog entries to include in a dump. If the replication feed is active, it is
    /// guaranteed to receive all later changes.
    pub(crate) fn snapshot_entries(
        &self,
        data: &Data,
        primary: &Primary,
    ) -> Result<Vec<CatalogEntry>, CommandError> {
        let Some(cluster) = self.cluster.as_deref() else { return entries_of(stored(data)?) };
        if !primary.feed.is_enabled() {
            return entries_of_setting(setting(cluster).as_deref());
        }
        self.publish_to_feed(data, primary);
        entries_of_setting(self.described.lock().setting.as_deref())
    }
}

fn decoded(stored: Option<&[u8]>) -> Result<Vec<CatalogEntry>, CommandError> {
    stored.map_or(Ok(Vec::new()), decode).map_err(|error| invalid(CommandError::from_reason(error)))
}

fn entries_of(stored: Option<Vec<u8>>) -> Result<Vec<CatalogEntry>, CommandError> {
    let mut entries = decoded(stored.as_deref())?;
    // Drop invalid index definitions, because they would make every restore fail. They can exist
    // because an offline import does not validate definitions.
    entries.retain(
        |entry| !matches!(entry, CatalogEntry::Index(it) if IndexDefinition::from_entry(it).is_err()),
    );
    Ok(entries)
}

fn entries_of_setting(setting: Option<&str>) -> Result<Vec<CatalogEntry>, CommandError> {
    entries_of(setting.and_then(|text| BASE64.decode(text).ok()))
}

/// Encodes a stored catalog as the value of a topology setting, or returns `None` if the catalog is
/// empty.
fn setting_of(stored: &[u8]) -> Result<Option<String>, CommandError> {
    check_size_for_cluster(stored)?;
    Ok((stored != encode(&[])).then(|| BASE64.encode(stored)))
}

/// Checks that a catalog is small enough for a cluster. The same limit applies when the catalog is
/// modified and when it is restored, so that a cluster can always restore its own backups.
pub(crate) fn check_size_for_cluster(encoded_catalog: &[u8]) -> CommandResult {
    if encoded_catalog.len() > MAX_CLUSTERED { Err(TOO_LARGE_FOR_CLUSTER) } else { Ok(()) }
}

fn invalid(error: CommandError) -> CommandError {
    let error = error.to_string();
    let why = error.strip_prefix("ERR ").unwrap_or(&error);
    CommandError::new(format!(
        "ERR the stored functions are invalid ({why}): remove them with FUNCTION FLUSH, then load them again"
    ))
}

/// Reads the serialized catalog from a standalone server's store.
fn stored(data: &Data) -> Result<Option<Vec<u8>>, CommandError> {
    if let Some(payload) = data.get_reserved_key(FUNCTIONS)? {
        return Ok(Some(payload));
    }
    let topology =
        data.get_reserved_key(reserved::TOPOLOGY)?.and_then(|it| Topology::decode(&it).ok());
    let setting = topology.and_then(|it| it.settings().get(FUNCTIONS_SETTING).cloned());
    Ok(setting.and_then(|text| BASE64.decode(text).ok()))
}

fn epoch_of(cluster: &ClusterHandle) -> u64 {
    cluster.views.latest_view().topology.as_ref().map_or(0, |topology| topology.epoch().0)
}

fn setting(cluster: &ClusterHandle) -> Option<String> {
    topology_settings::get(cluster, FUNCTIONS_SETTING)
}

/// Writes the serialized catalog to a standalone server's store.
fn store_standalone(data: &Data, payload: &[u8]) -> CommandResult {
    let mut batch = WriteBatch::new();
    batch.set(FUNCTIONS, payload);
    // The catalog's size is bounded, so any change to it may use the reserved space when the disk
    // is full.
    let shrinks = data.get_reserved_key(FUNCTIONS)?.is_some_and(|old| payload.len() <= old.len());
    batch.set_space_claim(if shrinks {
        aryavarth::SpaceClaim::Remove
    } else {
        aryavarth::SpaceClaim::Update
    });
    Ok(data.commit_reserved_keys(batch)?)
}
