//! The real engine on a simulated disk, which loses unsynced writes in a crash.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use aryavarth::disk::sim::{CallKind, CrashPlan, Fault, SimDisk, SyncFailureMode};
use aryavarth::{Durability, KvStore, Options};

use crate::engine::EngineStore;
use crate::entry_log::ShardId;
use crate::store::NodeStore;

pub type Records = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Clone, Debug)]
pub struct SimStore {
    disk: SimDisk,
    store: KvStore,
    nodes: EngineStore,
}

impl SimStore {
    /// Creates an empty store in which all keys belong to `shard`.
    pub fn new(shard: ShardId) -> SimStore {
        SimStore::on(SimDisk::new(), shard)
    }

    /// Creates an empty store like `new`, but with segments large enough to hold the state of many
    /// groups.
    pub fn with_large_segments(shard: ShardId) -> SimStore {
        SimStore::with(Options::tiny_for_tests().segment_size(256 << 10), SimDisk::new(), shard)
    }

    fn on(disk: SimDisk, shard: ShardId) -> SimStore {
        SimStore::with(Options::tiny_for_tests(), disk, shard)
    }

    fn with(options: Options, disk: SimDisk, shard: ShardId) -> SimStore {
        let options = options.durability(Durability::Os).disk(Arc::new(disk.clone()));
        let store = KvStore::open_with(Path::new("/node"), options).expect("it opens");
        let nodes = EngineStore::new(store.clone(), Arc::new(move |_: &[u8]| shard));
        SimStore { disk, store, nodes }
    }

    /// Returns the store through the interface that a node uses.
    pub fn node_store(&self) -> Arc<dyn NodeStore> {
        Arc::new(self.nodes.clone())
    }

    /// Returns the store as it would be recovered after a power failure at this point.
    pub fn after_crash(&self, shard: ShardId) -> SimStore {
        let image = self.disk.crashed_image(CrashPlan::LoseUnsynced);
        SimStore::on(image, shard)
    }

    /// Makes the next sync fail, and all later ones.
    pub fn fail_syncs(&self) {
        self.disk.fail_next(CallKind::Sync, Fault::SyncFails(SyncFailureMode::Dropped));
    }

    pub fn fill_disk(&self) {
        self.disk.fill();
    }

    pub fn sync_count(&self) -> usize {
        self.disk.trace().iter().filter(|call| call.kind == CallKind::Sync).count()
    }

    pub fn bytes_read(&self) -> u64 {
        self.disk.bytes_read()
    }

    /// Sets the store's memory budget to zero and evicts all of its cached pages.
    pub fn simulate_memory_pressure(&self) {
        self.store.set_memory_budget(0);
        self.disk.evict_pages();
    }

    pub fn thread_cold_read_count(&self) -> u64 {
        self.disk.cold_reads_on_thread(std::thread::current().name().expect("a test has a name"))
    }

    pub fn records(&self) -> Records {
        let entries = self.store.iter().map(|entry| entry.expect("it can be read"));
        entries.map(|entry| (entry.key, entry.value)).collect()
    }

    /// Corrupts all records that contain `bytes`.
    pub fn corrupt_records_containing(&self, bytes: &[u8]) {
        for (path, _) in self.disk.files() {
            let contents = self.disk.contents(&path);
            let found = contents.windows(bytes.len()).enumerate();
            for (place, _) in found.filter(|(_, window)| *window == bytes) {
                self.disk.flip_bit(&path, place as u64, 0);
            }
        }
    }

    pub fn compact(&self) {
        self.store.compact().expect("there is room");
    }
}
