//! The real engine on a simulated disk, which loses unsynced writes in a crash.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aryavarth::disk::sim::{CallKind, CrashPlan, FailedSync, Fault, SimDisk};
use aryavarth::{Durability, KvStore, Options, Result, WriteBatch};
use parking_lot::{Condvar, Mutex};

use crate::engine::EngineStore;
use crate::entry_log::{EntryId, EntryLog, ShardId};
use crate::store::{Chunks, NodeStore, ShardData, ShardInstall};

pub type Records = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Clone, Debug)]
pub struct SimStore {
    disk: SimDisk,
    store: KvStore,
    nodes: EngineStore,
    sync_takes: Duration,
    ends: Arc<Ends>,
}

/// Blocks snapshots before their installation finishes.
#[derive(Debug, Default)]
struct Ends {
    state: Mutex<Held>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Held {
    is_held: bool,
    waiting: usize,
}

impl SimStore {
    /// An empty store with the keys of `shard`. Each sync takes `sync_takes`.
    pub fn new(shard: ShardId, sync_takes: Duration) -> SimStore {
        SimStore::on(SimDisk::new(), shard, sync_takes)
    }

    fn on(disk: SimDisk, shard: ShardId, sync_takes: Duration) -> SimStore {
        let options = Options::tiny().durability(Durability::Os).disk(Arc::new(disk.clone()));
        let store = KvStore::open_with(Path::new("/node"), options).expect("it opens");
        let nodes = EngineStore::new(store.clone(), Arc::new(move |_: &[u8]| shard));
        SimStore { disk, store, nodes, sync_takes, ends: Arc::default() }
    }

    /// The store after a power failure now.
    pub fn crashed(&self, shard: ShardId) -> SimStore {
        let image = self.disk.crashed_image(CrashPlan::LoseUnsynced);
        SimStore::on(image, shard, self.sync_takes)
    }

    /// Makes the next sync fail, and all later ones.
    pub fn fail_syncs(&self) {
        self.disk.fail_next(CallKind::Sync, Fault::SyncFails(FailedSync::Dropped));
    }

    pub fn syncs(&self) -> usize {
        self.disk.trace().iter().filter(|call| call.kind == CallKind::Sync).count()
    }

    pub fn bytes_read(&self) -> u64 {
        self.disk.bytes_read()
    }

    /// Leaves the store no memory, and evicts all its pages.
    pub fn exceed_memory(&self) {
        self.store.set_memory_budget(0);
        self.disk.evict_pages();
    }

    pub fn cold_reads_of_this_thread(&self) -> u64 {
        self.disk.cold_reads_of(std::thread::current().name().expect("a test has a name"))
    }

    pub fn records(&self) -> Records {
        let entries = self.store.iter().map(|entry| entry.expect("it can be read"));
        entries.map(|entry| (entry.key, entry.value)).collect()
    }

    /// With [`Ending::Held`], snapshots are received but not finished until [`Ending::Free`] is
    /// set.
    pub fn set_ending(&self, ending: Ending) {
        self.ends.state.lock().is_held = ending == Ending::Held;
        self.ends.changed.notify_all();
    }

    /// Whether a received snapshot is held.
    pub fn has_held_snapshot(&self) -> bool {
        self.ends.state.lock().waiting > 0
    }

    /// Corrupts all records that contain `bytes`.
    pub fn rot(&self, bytes: &[u8]) {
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

/// Whether received snapshots are finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Free,
    Held,
}

struct HeldInstall {
    install: Box<dyn ShardInstall>,
    ends: Arc<Ends>,
}

impl ShardInstall for HeldInstall {
    fn resume(&mut self, snapshot: u64) -> Result<u64> {
        self.install.resume(snapshot)
    }

    fn chunk(&mut self, records: &WriteBatch) -> Result<()> {
        self.install.chunk(records)
    }

    fn finish(self: Box<Self>, base: EntryId, config: &[u8]) -> Result<()> {
        let mut state = self.ends.state.lock();
        state.waiting += 1;
        while state.is_held {
            self.ends.changed.wait(&mut state);
        }
        state.waiting -= 1;
        drop(state);
        self.install.finish(base, config)
    }
}

impl NodeStore for SimStore {
    fn log(&self, shard: ShardId) -> Result<Arc<dyn EntryLog>> {
        self.nodes.log(shard)
    }

    fn shards(&self) -> Vec<ShardId> {
        self.nodes.shards()
    }

    fn sync(&self) -> Result<()> {
        std::thread::sleep(self.sync_takes);
        self.nodes.sync()
    }
}

impl ShardData for SimStore {
    fn export(&self, shard: ShardId) -> Result<Chunks> {
        self.nodes.export(shard)
    }

    fn begin_install(&self, shard: ShardId) -> Result<Box<dyn ShardInstall>> {
        let install = self.nodes.begin_install(shard)?;
        Ok(Box::new(HeldInstall { install, ends: Arc::clone(&self.ends) }))
    }
}
