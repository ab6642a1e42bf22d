//! Work that nodes do in the background: compaction and checkpoints when their logs have grown, and the
//! eviction of keys when they have too much data. In some runs it happens all the time, so that segments
//! and keys disappear early. Where memory is short, the operating system also evicts its page cache.

use aryavarth::disk::sim::Random;

use super::cluster::{Cluster, FIRST_COLD_SEED};

/// One of so many seeds has such a world.
const WORLDS: u64 = 4;
/// How likely each is for a machine within a tick, in thousandths.
const COMPACTION: u64 = 150;
const CHECKPOINT: u64 = 50;
/// The same for a limit below the present size of the data, and for its end. Only keys that expire are
/// evicted: a value may then go at any time, but must not return.
const LIMIT: u64 = 20;
const NO_LIMIT: u64 = 200;
/// Maximum number of bytes by which such a limit is lower.
const EXCESS: u64 = 400;
/// How likely a machine with little memory loses its page cache within a tick, in thousandths.
const PAGE_EVICTION: u64 = 300;

#[derive(Debug)]
pub struct BackgroundWork {
    /// Its own, so that the other worlds are what they are without.
    random: Option<Random>,
    /// Decides when page caches are evicted. `None` if the logs fit into memory.
    page_evictions: Option<Random>,
}

impl BackgroundWork {
    /// Those of the world of a seed.
    pub fn new(seed: u64) -> BackgroundWork {
        let random = seed.is_multiple_of(WORLDS).then(|| Random::new(!seed));
        let page_evictions = (seed >= FIRST_COLD_SEED).then(|| Random::new(seed.rotate_left(32)));
        BackgroundWork { random, page_evictions }
    }

    /// Whether keys are evicted.
    pub fn evicts(&self) -> bool {
        self.random.is_some()
    }

    /// Does the work of one tick on random machines.
    pub fn tick(&mut self, cluster: &Cluster) {
        if let Some(random) = &mut self.page_evictions {
            for machine in cluster.machines.values().filter(|_| random.chance(PAGE_EVICTION)) {
                machine.disk().evict_pages();
            }
        }
        let Some(random) = &mut self.random else { return };
        for machine in cluster.machines.values() {
            let Some(process) = machine.process() else { continue };
            let compacts = random.chance(COMPACTION);
            let writes = random.chance(CHECKPOINT);
            if random.chance(LIMIT) {
                process.running.server.limit_data(Some(random.below(EXCESS)));
            } else if random.chance(NO_LIMIT) {
                process.running.server.limit_data(None);
            }
            process.running.host.enter(|| {
                // A store that is full, corrupt or fenced does what it can.
                let _ = compacts.then(|| process.store.compact());
                let _ = writes.then(|| process.store.checkpoint());
            });
        }
    }
}

/// Sets the limit of all machines so many bytes below the size of their data, or ends it.
pub fn limit_data(cluster: &Cluster, excess: Option<u64>) {
    for process in cluster.machines.values().filter_map(|machine| machine.process()) {
        process.running.server.limit_data(excess);
    }
}
