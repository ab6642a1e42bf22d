//! Where the catalog is stored, and how a change is committed.
//!
//! ```text
//!  single server   in its store, at a reserved key; if it is a restored node of a cluster,
//!                  in that cluster's topology until it is changed
//!  cluster         in the topology, as a shared setting: each node gets it with its heartbeats
//! ```

mod transaction;

use std::sync::Arc;

use aryavarth::WriteBatch;
use aryavarth_indexer::Definition;
use aryavarth_keyspace::Data;
use aryavarth_keyspace::changes::records;
use aryavarth_keyspace::error::{CommandError, CommandResult};
use aryavarth_node::{Clustered, reserved};
use aryavarth_topology::reserved::{FUNCTIONS, FUNCTIONS_SETTING};
use aryavarth_topology::{MAX_SETTING_VALUE, Topology};
use aryavarth_types::catalog::{Entry, decode, encode};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use parking_lot::{Mutex, RwLock};

use super::Catalog;
use crate::psync::primary::state::Primary;
use crate::topology_settings;

pub(crate) use self::transaction::CatalogLock;

/// Maximum bytes of the catalog of a cluster. A restore keeps it in one setting, in Base64, after a header
/// of less than 64 bytes.
const MAX_CLUSTERED: usize = (MAX_SETTING_VALUE - 64) / 4 * 3;
const TOO_LARGE_FOR_CLUSTER: CommandError = CommandError::text(
    "ERR the functions and indexes are too long for a cluster: together they have less than 384 KiB",
);
/// Maximum bytes of a stored catalog that a worker decodes.
const DECODED_ON_WORKER: usize = 512 << 10;

#[derive(Default)]
pub(crate) struct CatalogStore {
    /// The cluster whose topology stores the catalog, or `None` on a standalone server.
    cluster: Option<Arc<Clustered>>,
    known: RwLock<Option<Known>>,
    /// Held while libraries are loaded, so that only one thread does that. No worker takes it.
    loading: Mutex<()>,
    load: Mutex<Load>,
    /// Held while the catalog is changed. It is taken before the lock of any key.
    changing: Mutex<()>,
    /// On a replicated server: the setting that the feed has got last.
    described: Mutex<Described>,
}

/// The load that workers have asked for.
#[derive(Default)]
enum Load {
    #[default]
    Idle,
    Started,
    /// The next request gets the error, and the one after it tries again.
    Failed(CommandError),
}

enum Found {
    Known(Arc<Catalog>),
    /// The epoch and the payload of a catalog that is not loaded yet.
    Changed(u64, Option<Vec<u8>>),
}

#[derive(Default)]
struct Described {
    setting: Option<String>,
    /// Whether replicas may have another catalog, from an earlier leader.
    is_in_doubt: bool,
}

struct Known {
    /// The epoch of the topology; 0 for a single server.
    epoch: u64,
    payload: Option<Vec<u8>>,
    catalog: Arc<Catalog>,
    /// The catalog in the batch of a transaction, while that batch is in flight.
    proposed: Option<Box<Known>>,
}

impl Known {
    fn new(epoch: u64, payload: Option<Vec<u8>>, catalog: Arc<Catalog>) -> Known {
        Known { epoch, payload, catalog, proposed: None }
    }

    /// A client that has seen the keys of a transaction must see its catalog, too.
    fn newest(&self, data: &Data) -> &Arc<Catalog> {
        let Some(proposed) = &self.proposed else { return &self.catalog };
        let payload = proposed.payload.as_deref();
        let is_applied = data.read_reserved(FUNCTIONS, |value| Some(value) == payload);
        if matches!(is_applied, Ok(Some(true))) { &proposed.catalog } else { &self.catalog }
    }
}

impl CatalogStore {
    pub(crate) fn new(cluster: Option<Arc<Clustered>>) -> CatalogStore {
        CatalogStore { cluster, ..CatalogStore::default() }
    }

    /// The current catalog. It may have to load libraries, so this is not for workers.
    ///
    /// # Errors
    /// If the stored one cannot be read.
    pub(crate) fn current(&self, data: &Data) -> Result<Arc<Catalog>, CommandError> {
        if let Some(catalog) = self.up_to_date(data) {
            return Ok(catalog);
        }
        let _loading = self.loading.lock();
        match self.look_up(data)? {
            Found::Known(catalog) => Ok(catalog),
            Found::Changed(epoch, payload) => {
                let entries = decoded(payload.as_deref())?;
                Ok(self.install(data, (epoch, payload), entries))
            }
        }
    }

    /// The current catalog, for a worker. `None` while another thread has to load it: the first such
    /// call runs `start_load`, which must lead to a call of [`load`](CatalogStore::load).
    ///
    /// # Errors
    /// If the stored one cannot be read.
    pub(crate) fn loaded(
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
            Found::Known(catalog) => return Ok(Some(catalog)),
            Found::Changed(epoch, payload) => (epoch, payload),
        };
        if payload.as_ref().is_none_or(|payload| payload.len() <= DECODED_ON_WORKER) {
            let entries = decoded(payload.as_deref())?;
            if !self.last_known().lacks_libraries(&entries) {
                return Ok(Some(self.install(data, (epoch, payload), entries)));
            }
        }
        *load = Load::Started;
        start_load();
        Ok(None)
    }

    /// Loads the catalog for the workers that wait for it.
    pub(crate) fn load(&self, data: &Data) {
        let outcome = self.current(data);
        *self.load.lock() = outcome.map_or_else(Load::Failed, |_| Load::Idle);
    }

    /// Whether workers must wait for [`load`](CatalogStore::load).
    pub(crate) fn is_loading(&self) -> bool {
        matches!(*self.load.lock(), Load::Started)
    }

    /// The catalog that was loaded last. It may be outdated, and is empty after a start.
    pub(crate) fn last_known(&self) -> Arc<Catalog> {
        self.known.read().as_ref().map(|known| Arc::clone(&known.catalog)).unwrap_or_default()
    }

    fn up_to_date(&self, data: &Data) -> Option<Arc<Catalog>> {
        let epoch = self.cluster.as_deref().map_or(0, epoch_of);
        let known = self.known.read();
        known.as_ref().filter(|known| known.epoch == epoch).map(|it| Arc::clone(it.newest(data)))
    }

    /// Compares the stored catalog with the known one.
    fn look_up(&self, data: &Data) -> Result<Found, CommandError> {
        let epoch = self.cluster.as_deref().map_or(0, epoch_of);
        let payload = match self.cluster.as_deref() {
            None => stored(data)?,
            Some(cluster) => setting(cluster).and_then(|text| BASE64.decode(text).ok()),
        };
        if let Some(known) = &mut *self.known.write()
            && (known.epoch == epoch || known.payload == payload)
        {
            known.epoch = epoch;
            return Ok(Found::Known(Arc::clone(&known.catalog)));
        }
        Ok(Found::Changed(epoch, payload))
    }

    /// Makes the catalog of these entries the known one. Readers do not wait for its libraries.
    fn install(
        &self,
        data: &Data,
        (epoch, payload): (u64, Option<Vec<u8>>),
        entries: Vec<Entry>,
    ) -> Arc<Catalog> {
        let catalog = Arc::new(self.last_known().successor(data.config(), entries));
        let mut known = self.known.write();
        // A change may have come first.
        if let Some(known) = known.as_ref().filter(|known| known.epoch == epoch) {
            return Arc::clone(&known.catalog);
        }
        *known = Some(Known::new(epoch, payload, Arc::clone(&catalog)));
        catalog
    }

    /// Changes the catalog, and returns once the change is durable. Blocks. If another node changes
    /// it at the same time, `change` is called again.
    ///
    /// # Errors
    /// That of `change`, or if the change cannot be stored.
    pub(crate) fn change(
        &self,
        data: &Data,
        primary: &Primary,
        change: impl Fn(&mut Catalog) -> CommandResult,
    ) -> CommandResult {
        let _changing = self.changing.lock();
        let Some(cluster) = self.cluster.as_deref() else {
            let catalog = self.changed(data, &change)?;
            let payload = catalog.to_stored()?;
            store_alone(data, &payload)?;
            *self.known.write() = Some(Known::new(0, Some(payload), Arc::new(catalog)));
            return Ok(());
        };
        let outcome = topology_settings::update(cluster, FUNCTIONS_SETTING, || {
            let catalog = self.changed(data, &change)?;
            setting_of(&catalog.to_stored()?)
        });
        self.announce(data, primary, cluster, outcome)
    }

    /// Ends a change in a cluster. One that has failed may still be committed.
    fn announce(
        &self,
        data: &Data,
        primary: &Primary,
        cluster: &Clustered,
        outcome: CommandResult,
    ) -> CommandResult {
        self.describe(data, primary);
        // The next command of the client may go to another node.
        outcome.inspect(|()| topology_settings::broadcast(cluster))
    }

    /// What `change` makes of the current catalog.
    fn changed(
        &self,
        data: &Data,
        change: impl Fn(&mut Catalog) -> CommandResult,
    ) -> Result<Catalog, CommandError> {
        let mut catalog = match self.current(data) {
            // An invalid one is replaced.
            Err(CommandError::Text(_)) => Catalog::default(),
            catalog => Catalog::clone(&*catalog?),
        };
        change(&mut catalog)?;
        Ok(catalog)
    }

    /// Adds the catalog of a replicated server to its feed, if it has changed since the last call.
    /// It is in no batch, and this node may learn of a change late.
    pub(crate) fn describe(&self, data: &Data, primary: &Primary) {
        let Some(cluster) = self.cluster.as_deref().filter(|_| primary.feed.is_on()) else {
            return;
        };
        let mut described = self.described.lock();
        let view = cluster.views.newest();
        let setting = view.topology.as_ref().and_then(|it| it.settings().get(FUNCTIONS_SETTING));
        if described.is_in_doubt || described.setting.as_ref() != setting {
            let added = entries_of_setting(setting.map(String::as_str))
                .and_then(|entries| primary.feed.add_change(data, &[records::functions(&entries)]));
            *described = Described { setting: setting.cloned(), is_in_doubt: added.is_err() };
        }
    }

    /// Adds the catalog to a feed that continues that of an earlier leader.
    pub(crate) fn describe_again(&self, data: &Data, primary: &Primary) {
        self.described.lock().is_in_doubt = true;
        self.describe(data, primary);
    }

    /// The entries for a dump. If the feed is on, it gets all later changes.
    pub(crate) fn for_snapshot(
        &self,
        data: &Data,
        primary: &Primary,
    ) -> Result<Vec<Entry>, CommandError> {
        let Some(cluster) = self.cluster.as_deref() else { return entries_of(stored(data)?) };
        if !primary.feed.is_on() {
            return entries_of_setting(setting(cluster).as_deref());
        }
        self.describe(data, primary);
        entries_of_setting(self.described.lock().setting.as_deref())
    }
}

fn decoded(stored: Option<&[u8]>) -> Result<Vec<Entry>, CommandError> {
    stored.map_or(Ok(Vec::new()), decode).map_err(|error| invalid(CommandError::because(error)))
}

fn entries_of(stored: Option<Vec<u8>>) -> Result<Vec<Entry>, CommandError> {
    let mut entries = decoded(stored.as_deref())?;
    // An import into a directory does not check definitions. An invalid one would fail each restore.
    entries.retain(|entry| !matches!(entry, Entry::Index(it) if Definition::of_entry(it).is_err()));
    Ok(entries)
}

fn entries_of_setting(setting: Option<&str>) -> Result<Vec<Entry>, CommandError> {
    entries_of(setting.and_then(|text| BASE64.decode(text).ok()))
}

/// An empty catalog needs no setting.
fn setting_of(stored: &[u8]) -> Result<Option<String>, CommandError> {
    check_cluster_size(stored)?;
    Ok((stored != encode(&[])).then(|| BASE64.encode(stored)))
}

/// The same limit applies to each change and to a restore, so a cluster can restore its backups.
pub(crate) fn check_cluster_size(stored: &[u8]) -> CommandResult {
    if stored.len() > MAX_CLUSTERED { Err(TOO_LARGE_FOR_CLUSTER) } else { Ok(()) }
}

fn invalid(error: CommandError) -> CommandError {
    let error = error.to_string();
    let why = error.strip_prefix("ERR ").unwrap_or(&error);
    CommandError::new(format!(
        "ERR the stored functions are invalid ({why}): remove them with FUNCTION FLUSH, then load them again"
    ))
}

/// The catalog in the store of a single server.
fn stored(data: &Data) -> Result<Option<Vec<u8>>, CommandError> {
    if let Some(payload) = data.reserved_value(FUNCTIONS)? {
        return Ok(Some(payload));
    }
    let topology =
        data.reserved_value(reserved::TOPOLOGY)?.and_then(|it| Topology::decode(&it).ok());
    let setting = topology.and_then(|it| it.settings().get(FUNCTIONS_SETTING).cloned());
    Ok(setting.and_then(|text| BASE64.decode(text).ok()))
}

fn epoch_of(cluster: &Clustered) -> u64 {
    cluster.views.newest().topology.as_ref().map_or(0, |topology| topology.epoch().0)
}

fn setting(cluster: &Clustered) -> Option<String> {
    topology_settings::get(cluster, FUNCTIONS_SETTING)
}

/// Writes the catalog to the store of a single server.
fn store_alone(data: &Data, payload: &[u8]) -> CommandResult {
    let mut batch = WriteBatch::new();
    batch.set(FUNCTIONS, payload);
    // The size of the catalog is limited, so all its changes may use the reserve of a full disk.
    let shrinks = data.reserved_value(FUNCTIONS)?.is_some_and(|old| payload.len() <= old.len());
    batch.set_claim(if shrinks { aryavarth::Claim::Remove } else { aryavarth::Claim::Update });
    Ok(data.commit_reserved(batch)?)
}
