//! Test helpers that create the keyspace layer without a server, for this crate and for command
//! tests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aryavarth::disk::sim::SimDisk;
use aryavarth::{KvStore, Options};
use aryavarth_settings::{Bytes, Config, ConfigSources, EvictionPolicy, KeyEvents, LiveConfig};
use aryavarth_topology::Database;
use aryavarth_write_path::{
    BatchError, BatchNumber, ClientId, Log, ProposalStatus, ProposedBatch, QueueId, QueueRouting,
    WriteQueues,
};

use crate::databases::Databases;
use crate::memory::ClientMemory;
use crate::{Data, DataComponents, Host};

/// A stub host that behaves like a server without clients.
struct NoHost;

impl Host for NoHost {
    fn publish_event(&self, _: KeyEvents, _: &'static str, _: Database, _: &[u8]) {}

    fn is_congested(&self) -> bool {
        false
    }

    fn note_own_write(&self, _: ClientId, _: &[u8]) {}

    fn wake_workers(&self) {}

    fn serve_waiters(&self, _: QueueId) {}

    fn suspends_eviction(&self) -> bool {
        false
    }
}

/// A log that commits batches immediately, or rejects them while `refuses` is set.
pub struct RejectingLog {
    store: KvStore,
    pub refuses: AtomicBool,
}

impl RejectingLog {
    pub fn new(store: KvStore) -> RejectingLog {
        RejectingLog { store, refuses: AtomicBool::new(false) }
    }
}

impl Log for RejectingLog {
    fn propose(&self, proposed: &Arc<ProposedBatch>) -> Result<ProposalStatus, BatchError> {
        if self.refuses.load(Ordering::SeqCst) {
            return Err(BatchError::NotLed);
        }
        self.store.write_unsynced(&proposed.batch)?;
        Ok(ProposalStatus::Committed)
    }

    fn complete_after(&self, number: BatchNumber) {
        unreachable!("no batch is in flight before {}", number.0);
    }
}

/// Creates an empty dataset on a simulated disk, and returns it with the log that `create` builds
/// for its store.
pub fn new_test_dataset<L: Log + 'static>(create: impl FnOnce(KvStore) -> L) -> (Data, Arc<L>) {
    let (parts, log) = new_test_components(create);
    (Data::new(parts, NoHost), log)
}

pub fn new_test_components<L: Log + 'static>(
    create: impl FnOnce(KvStore) -> L,
) -> (DataComponents, Arc<L>) {
    let config = Config::default();
    let options = Options::default().disk(Arc::new(SimDisk::new()));
    let store = KvStore::open_with("/store", options).expect("an empty disk opens");
    let log = Arc::new(create(store.clone()));
    let parts = DataComponents {
        databases: Arc::new(
            Databases::open(&store, config.databases).expect("a new store has room"),
        ),
        config: Arc::new(LiveConfig::new(config, &ConfigSources::default())),
        store,
        write_queues: WriteQueues::new(QueueRouting::One, [Arc::clone(&log) as Arc<dyn Log>]),
        cluster: None,
        memory: Arc::new(ClientMemory::new(16 << 30)),
        changes: None,
    };
    (parts, log)
}

/// Direct access to internals, for tests only.
impl Data {
    pub fn store_for_tests(&self) -> &KvStore {
        &self.store
    }

    pub fn queues_for_tests(&self) -> &WriteQueues {
        &self.write_queues
    }

    pub fn replace_queues(&mut self, write_queues: WriteQueues) {
        self.write_queues = write_queues;
    }

    /// Like [`Data::set_limit`], but leaves the eviction thread's settings unchanged.
    pub fn set_limit_without_eviction(&self, limit: Bytes, policy: EvictionPolicy) {
        self.limit.set_limit_and_policy(self, limit, policy);
    }
}
