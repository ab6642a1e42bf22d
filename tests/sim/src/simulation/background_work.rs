//! Triggers background work on simulated nodes.
//!
//! Nodes normally compact and write checkpoints only when their logs have grown, and evict keys
//! only when they hold too much data. Some runs trigger this work constantly, so that segments and
//! keys disappear early. In low-memory runs, the operating system's page cache is evicted too.

use aryavarth::disk::sim::Random;

use super::cluster::{Cluster, FIRST_LOW_MEMORY_SEED};

/// One in this many seeds triggers background work constantly.
const SEED_INTERVAL: u64 = 4;
/// Probability that a machine runs a compaction in a tick, in thousandths.
const COMPACTION: u64 = 150;
const CHECKPOINT: u64 = 50;
/// Probability per tick, in thousandths, that a machine's data limit is set below the current size
/// of its data, which triggers eviction. Only keys with an expiry are evicted. Their values may
/// therefore vanish at any time, but must not reappear.
const LIMIT: u64 = 20;
const NO_LIMIT: u64 = 200;
/// When the simulation imposes a data limit, it sets the limit at most this many bytes below the
/// current data size.
const EXCESS: u64 = 400;
/// Probability that a low-memory machine loses its page cache in a tick, in thousandths.
const PAGE_EVICTION: u64 = 300;

#[derive(Debug)]
pub struct BackgroundWork {
    /// A separate random number generator, so that background work does not affect the other random
    /// decisions for a seed. `None` if background work is disabled for this seed.
    random: Option<Random>,
    /// Decides when page caches are evicted. `None` if the logs fit into memory.
    page_evictions: Option<Random>,
}

impl BackgroundWork {
    /// Creates the background work schedule for a seed.
    pub fn new(seed: u64) -> BackgroundWork {
        let random = seed.is_multiple_of(SEED_INTERVAL).then(|| Random::new(!seed));
        let page_evictions =
            (seed >= FIRST_LOW_MEMORY_SEED).then(|| Random::new(seed.rotate_left(32)));
        BackgroundWork { random, page_evictions }
    }

    /// Returns whether this run evicts keys.
    pub fn evicts_keys(&self) -> bool {
        self.random.is_some()
    }

    /// Triggers one tick's worth of background work on randomly chosen machines.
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
                process.running.server.set_maxmemory_below_usage(Some(random.below(EXCESS)));
            } else if random.chance(NO_LIMIT) {
                process.running.server.set_maxmemory_below_usage(None);
            }
            process.running.host.enter(|| {
                // Ignore errors, which are expected from a store that is full, corrupt or fenced.
                let _ = compacts.then(|| process.store.compact());
                let _ = writes.then(|| process.store.checkpoint());
            });
        }
    }
}

/// Sets every machine's data limit to `excess` bytes below its current data size, or removes the
/// limit if `excess` is `None`.
pub fn set_maxmemory_below_usage(cluster: &Cluster, excess: Option<u64>) {
    for process in cluster.machines.values().filter_map(|machine| machine.process()) {
        process.running.server.set_maxmemory_below_usage(excess);
    }
}
