//! The libraries of functions, and where they are stored.
//!
//! ```text
//!  single server   in its store, at a reserved key; if it is a restored node of a cluster,
//!                  in that cluster's topology until they are changed
//!  cluster         in the topology, as a shared setting: each node gets it with its heartbeats
//! ```
//!
//! Both have the bytes of `FUNCTION DUMP`.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::{KvStore, WriteBatch};
use aryavarth_cluster::{Clustered, reserved};
use aryavarth_data::Data;
use aryavarth_data::changes::records;
use aryavarth_data::error::{CommandError, CommandResult};
use aryavarth_topology::Topology;
use aryavarth_topology::reserved::{FUNCTIONS, FUNCTIONS_SETTING};
use aryavarth_write_path::QueueId;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use parking_lot::{Mutex, RwLock};

use crate::psync::primary::state::Primary;
use crate::scripting::functions::Libraries;
use crate::topology_settings;

const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const BUSY: CommandError = CommandError::text(
    "ERR another client is changing functions or indexes: send the command again",
);

/// Whether the caller has locked keys, as a transaction does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Locks {
    Free,
    Held,
}

#[derive(Default)]
pub struct FunctionStore {
    known: RwLock<Option<Known>>,
    /// Held while the libraries are changed.
    changing: Mutex<()>,
    /// On a replicated server: the setting that the feed has got last.
    described: Mutex<Described>,
}

#[derive(Default)]
struct Described {
    setting: Option<String>,
    /// Whether replicas may have other libraries, from an earlier leader.
    is_in_doubt: bool,
}

struct Known {
    /// The epoch of the topology; 0 for a single server.
    epoch: u64,
    payload: Option<Vec<u8>>,
    libraries: Arc<Libraries>,
}

impl FunctionStore {
    /// The current libraries.
    ///
    /// # Errors
    /// If the stored ones cannot be read.
    pub(crate) fn libraries(&self, data: &Data) -> Result<Arc<Libraries>, CommandError> {
        let epoch = data.cluster.as_deref().map_or(0, epoch_of);
        if let Some(known) = &*self.known.read()
            && known.epoch == epoch
        {
            return Ok(Arc::clone(&known.libraries));
        }
        let payload = match &data.cluster {
            None => stored(&data.store)?,
            Some(cluster) => setting(cluster).and_then(|text| BASE64.decode(text).ok()),
        };
        let mut known = self.known.write();
        // A change may have come first.
        if let Some(known) = &mut *known
            && (known.epoch == epoch || known.payload == payload)
        {
            known.epoch = epoch;
            return Ok(Arc::clone(&known.libraries));
        }
        let libraries = match &payload {
            Some(payload) => Libraries::restore(&data.config, payload).map_err(invalid)?,
            None => Libraries::default(),
        };
        let libraries = Arc::new(libraries);
        *known = Some(Known { epoch, payload, libraries: Arc::clone(&libraries) });
        Ok(libraries)
    }

    /// Changes the libraries, and returns once the change is durable. Blocks. If another node changes
    /// them at the same time, `change` is called again.
    ///
    /// # Errors
    /// That of `change`, or if the change cannot be stored.
    pub(crate) fn change(
        &self,
        data: &Data,
        primary: &Primary,
        change: impl Fn(&mut Libraries) -> CommandResult,
    ) -> CommandResult {
        self.change_with(data, primary, Locks::Free, change)
    }

    /// As [`change`](FunctionStore::change), also in a transaction on its own thread.
    pub(crate) fn change_with(
        &self,
        data: &Data,
        primary: &Primary,
        locks: Locks,
        change: impl Fn(&mut Libraries) -> CommandResult,
    ) -> CommandResult {
        let _changing = match locks {
            Locks::Free => self.changing.lock(),
            // Another change may wait for the keys that the transaction has locked.
            Locks::Held => self.changing.try_lock_for(LOCK_TIMEOUT).ok_or(BUSY)?,
        };
        let Some(cluster) = &data.cluster else {
            let libraries = self.changed(data, &change)?;
            let payload = libraries.to_stored();
            store_alone(data, &payload, locks)?;
            let (payload, libraries) = (Some(payload), Arc::new(libraries));
            *self.known.write() = Some(Known { epoch: 0, payload, libraries });
            return Ok(());
        };
        let outcome = topology_settings::update(cluster, FUNCTIONS_SETTING, || {
            let libraries = self.changed(data, &change)?;
            Ok((!libraries.is_empty()).then(|| BASE64.encode(libraries.to_stored())))
        });
        self.describe(data, primary);
        // The next command of the client may go to another node.
        outcome.inspect(|()| topology_settings::broadcast(cluster))
    }

    /// What `change` makes of the current libraries.
    fn changed(
        &self,
        data: &Data,
        change: impl Fn(&mut Libraries) -> CommandResult,
    ) -> Result<Libraries, CommandError> {
        let mut libraries = match self.libraries(data) {
            // Invalid ones are replaced.
            Err(CommandError::Text(_)) => Libraries::default(),
            libraries => Libraries::clone(&*libraries?),
        };
        change(&mut libraries)?;
        Ok(libraries)
    }

    /// Adds the libraries of a replicated server to its feed, if they have changed since the last call.
    /// They are in no batch, and this node may learn of a change late.
    pub(crate) fn describe(&self, data: &Data, primary: &Primary) {
        let Some(cluster) = data.cluster.as_deref().filter(|_| primary.feed.is_on()) else {
            return;
        };
        let mut described = self.described.lock();
        let view = cluster.views.newest();
        let setting = view.topology.as_ref().and_then(|it| it.settings().get(FUNCTIONS_SETTING));
        if described.is_in_doubt || described.setting.as_ref() != setting {
            let dump = setting.and_then(|text| BASE64.decode(text).ok());
            let added = primary.feed.add_change(data, &[records::functions(dump.as_deref())]);
            *described = Described { setting: setting.cloned(), is_in_doubt: added.is_err() };
        }
    }

    /// Adds the libraries to a feed that continues that of an earlier leader.
    pub(crate) fn describe_again(&self, data: &Data, primary: &Primary) {
        self.described.lock().is_in_doubt = true;
        self.describe(data, primary);
    }

    /// The libraries for a dump, as `FUNCTION DUMP` replies. If the feed is on, it gets all later changes.
    pub(crate) fn for_snapshot(
        &self,
        data: &Data,
        primary: &Primary,
    ) -> Result<Option<Vec<u8>>, CommandError> {
        let Some(cluster) = &data.cluster else { return stored(&data.store) };
        if !primary.feed.is_on() {
            return Ok(setting(cluster).and_then(|text| BASE64.decode(text).ok()));
        }
        self.describe(data, primary);
        Ok(self.described.lock().setting.as_ref().and_then(|text| BASE64.decode(text).ok()))
    }
}

fn invalid(error: CommandError) -> CommandError {
    let error = error.to_string();
    let why = error.strip_prefix("ERR ").unwrap_or(&error);
    CommandError::new(format!(
        "ERR the stored functions are invalid ({why}): remove them with FUNCTION FLUSH, then load them again"
    ))
}

/// The libraries in the store of a single server.
fn stored(store: &KvStore) -> Result<Option<Vec<u8>>, CommandError> {
    if let Some(payload) = store.get(FUNCTIONS)? {
        return Ok(Some(payload));
    }
    let topology = store.get(reserved::TOPOLOGY)?.and_then(|it| Topology::decode(&it).ok());
    let setting = topology.and_then(|it| it.settings().get(FUNCTIONS_SETTING).cloned());
    Ok(setting.and_then(|text| BASE64.decode(text).ok()))
}

fn epoch_of(cluster: &Clustered) -> u64 {
    cluster.views.newest().topology.as_ref().map_or(0, |topology| topology.epoch().0)
}

fn setting(cluster: &Clustered) -> Option<String> {
    topology_settings::get(cluster, FUNCTIONS_SETTING)
}

/// Writes the libraries to the store of a single server.
fn store_alone(data: &Data, payload: &[u8], locks: Locks) -> CommandResult {
    let mut batch = WriteBatch::new();
    batch.set(FUNCTIONS, payload);
    let queue = data.write_queues.of(QueueId::FIRST);
    let proposed =
        queue.lock_when(|state| locks == Locks::Held || !state.locks().cover_all()).propose(batch);
    Ok(data.await_commit(proposed)?)
}
