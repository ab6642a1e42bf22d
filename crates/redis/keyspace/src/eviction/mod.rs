//! Evicts keys according to `maxmemory-policy` while the dataset exceeds `maxmemory` or the
//! machine's limits (see [`machine_limits`]).
//!
//! Commands record each key access in a small per-key mark. A background thread scans the log,
//! ranks the keys by these marks, and removes those with the lowest ranks. The same thread measures
//! the dataset at startup, or when a limit is first set.
//!
//! ```text
//!  size > maxmemory ─▶ scan the log to select keys ─▶ remove them in a write batch ─▶ committed
//!                          ▲ per-key access marks          └▶ events, invalidations
//!                      updated whenever a command accesses a key
//! ```
//!
//! Evictions are ordinary logged writes, so evicted keys do not reappear after a crash. In a
//! cluster, each shard's leader evicts its keys, and replication removes them from the other nodes.
//!
//! The elements of an evicted large collection are removed immediately, before any other key is
//! evicted. When the machine is short of resources, the elements of deleted collections are also
//! removed first.
//!
//! If clients write faster than the thread can evict, their commands are delayed. See
//! [`limit`].

mod access_tracking;
mod amount;
mod choose;
pub mod limit;
pub mod machine_limits;
mod rank;
mod remove;
pub mod size;
mod timeline;
mod volume;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::Data;
use aryavarth_base::clock;
use aryavarth_settings::{Bytes, EvictionPolicy};
use aryavarth_types::elements::{CollectionId, CollectionPart};
use aryavarth_write_path::BatchId;
use parking_lot::{Condvar, Mutex};

pub use self::access_tracking::{AccessTracker, AccessTrackingMode, lfu_counter};
use self::amount::DataUsage;
use self::choose::{VictimScan, VictimScanStep};
use self::rank::EvictionRanker;
use self::remove::{EvictedKeys, evict_victims};
use super::scope::KeyScope;
use crate::eviction::limit::{FailedEvictionSearch, WriteAdmission};
use crate::sweep;

/// How often the size of the data is compared with the limit.
const INTERVAL: Duration = Duration::from_millis(10);
/// Number of records to read per step of the initial dataset count.
const COUNTED_AT_ONCE: usize = 4096;
/// Maximum number of eviction batches in flight. Each one costs a disk sync or a round trip to
/// other nodes.
const BATCHES: usize = 16;
/// Number of log scans that may evict nothing before the evictor concludes that no key can be
/// evicted. One scan is not enough, because the selected keys may be modified before they are
/// removed.
const MAX_FRUITLESS_ROUNDS: u32 = 10;
/// Number of log scans that may evict nothing before the next scan is delayed. The delay lets
/// in-flight writes complete.
const QUICK_ROUNDS: u32 = 2;
/// How long commands wait for other nodes to evict keys. This applies when all evictable keys are
/// in shards that other nodes lead.
const OTHER_LEADERS_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of deleted collections to examine per eviction step.
const DELETED_AT_ONCE: usize = 64;
/// How long key eviction is postponed while a lock prevents the elements of deleted collections
/// from being removed.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// State shared between the eviction thread and the rest of the server.
#[derive(Default)]
pub struct EvictionState {
    /// Tracks how recently or how frequently keys are accessed.
    pub uses: AccessTracker,
    /// Number of keys evicted since startup or the last `CONFIG RESETSTAT`.
    pub evicted: AtomicU64,
    /// A progress counter for the watchdog. The eviction thread increments it each time it checks
    /// the limits or polls for its evictions to commit.
    pub(crate) steps: OnceLock<Arc<AtomicU64>>,
    signal: Arc<Signal>,
}

/// Wakes the eviction thread when a limit is set or the server shuts down.
#[derive(Default)]
struct Signal {
    is_needed: Mutex<bool>,
    changed: Condvar,
}

impl EvictionState {
    /// Records progress for the watchdog. Only the eviction thread may call this.
    fn record_progress(&self) {
        self.steps.get_or_init(Data::commit_wait_heartbeat).fetch_add(1, Ordering::Relaxed);
    }

    /// Applies the `maxmemory` and `maxmemory-policy` settings.
    pub fn apply_settings(&self, limit: Bytes, policy: EvictionPolicy, store: &aryavarth::KvStore) {
        let evicts = limit.0 > 0 && policy != EvictionPolicy::NoEviction;
        self.uses.set_tracking_mode(
            if evicts {
                AccessTrackingMode::for_policy(policy)
            } else {
                AccessTrackingMode::Nothing
            },
            store,
        );
        self.set_needed(limit.0 > 0);
    }

    /// Returns whether the eviction thread has a limit to enforce.
    pub(crate) fn has_limit_to_enforce(&self) -> bool {
        *self.signal.is_needed.lock()
    }

    fn set_needed(&self, is_needed: bool) {
        *self.signal.is_needed.lock() = is_needed;
        self.signal.changed.notify_all();
    }

    /// Wakes the eviction thread so that it notices the shutdown.
    pub fn shutdown(&self) {
        self.set_needed(true);
    }
}

impl Drop for EvictionState {
    fn drop(&mut self) {
        self.shutdown();
    }
}

/// Spawns the eviction thread, which exits when the server shuts down.
///
/// # Errors
/// Fails if the operating system cannot create the thread.
pub fn start(data: &Arc<Data>) -> std::io::Result<JoinHandle<()>> {
    let signal = Arc::clone(&data.eviction.signal);
    let data = Arc::downgrade(data);
    std::thread::Builder::new().name("aryavarth-evict".to_owned()).spawn(move || {
        let mut evictor = Evictor::default();
        loop {
            signal.changed.wait_while(&mut signal.is_needed.lock(), |is_needed| !*is_needed);
            let Some(data) = Weak::upgrade(&data).filter(|data| !data.shutdown.is_requested())
            else {
                return;
            };
            while let Some(batches) = evictor.step(&data) {
                let has_failed = |batch: &BatchId| data.await_commit(*batch).is_err();
                let failures = batches.iter().filter(|batch| has_failed(batch)).count();
                evictor.completed(&data, failures == 0);
            }
            if data.shutdown.wait_timeout(INTERVAL) {
                return;
            }
        }
    })
}

/// Runs the eviction loop as an async task on a simulated machine.
#[cfg(feature = "simulated-cluster")]
pub async fn run_simulated(data: Weak<Data>) {
    let mut evictor = Evictor::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(data) = data.upgrade() else { return };
        if !*data.eviction.signal.is_needed.lock() {
            tokio::time::sleep(INTERVAL * 20).await;
            continue;
        }
        while let Some(batches) = evictor.step(&data) {
            let mut are_committed = true;
            for batch in batches {
                data.write_queues.wait_for_completion(batch).await;
                are_committed &= !data.write_queues.has_failed(batch);
            }
            evictor.completed(&data, are_committed);
        }
    }
}

/// The state of the eviction loop, which removes keys in batches.
#[derive(Default)]
struct Evictor {
    policy: Option<EvictionPolicy>,
    walk: VictimScan,
    /// Evicted large collections whose elements are not removed yet.
    collections: Vec<CollectionId>,
    /// Number of keys being evicted by the batches in flight.
    removed: u64,
    /// Number of passes over the log since a key was last evicted.
    barren_rounds: u32,
    /// Whether the current step has already searched for victims.
    has_searched: bool,
    /// The time and store version at which the current pass over the log began.
    round: Option<FailedEvictionSearch>,
    /// The monotonic time since which a lock has prevented the cleanup of deleted collections.
    locked_since: Option<Duration>,
    /// The monotonic time at which writes started waiting for eviction.
    waiting_since: Option<Duration>,
}

impl Evictor {
    /// Proposes evictions if the dataset exceeds its limit, or returns `None` if there is nothing
    /// to do. The caller must wait for the returned batches and then call
    /// [`completed`](Evictor::completed).
    fn step(&mut self, data: &Data) -> Option<Vec<BatchId>> {
        if data.shutdown.is_requested() {
            return None;
        }
        data.eviction.uses.decay_access_stats(&data.store);
        if data.store.is_meter_scan_running() {
            data.store.advance_meter_scan(COUNTED_AT_ONCE);
            data.eviction.record_progress();
            data.limit.check_limits(data);
            return Some(Vec::new());
        }
        self.walk.drop_outdated_victims();
        self.has_searched = false;
        let excess = self.excess(data);
        let mut batches = self.remove_elements(data);
        if batches.is_empty() && (excess.records > 0 || excess.logged > 0) {
            batches = self.remove_deleted(data)?;
        } else {
            self.locked_since = None;
        }
        if batches.is_empty() && !excess.is_zero() {
            batches = self.remove(data);
        }
        (!batches.is_empty()).then_some(batches)
    }

    /// Removes some elements of deleted collections. Returns `None` if a command has locked them
    /// and eviction should wait for the lock.
    fn remove_deleted(&mut self, data: &Data) -> Option<Vec<BatchId>> {
        let led = KeyScope::leader_shards(data);
        self.collections = data.limit.size.unreferenced_collections(DELETED_AT_ONCE);
        self.collections.retain(|id| led.contains(&id.element_key(CollectionPart::Owner, &[])));
        let has_deleted = !self.collections.is_empty();
        let batches = self.remove_elements(data);
        let now = clock::monotonic_now();
        let is_locked = has_deleted && batches.is_empty();
        self.locked_since = is_locked.then(|| self.locked_since.unwrap_or(now));
        self.locked_since.is_none_or(|since| now >= since + LOCK_TIMEOUT).then_some(batches)
    }

    /// Removes some elements of evicted large collections.
    fn remove_elements(&mut self, data: &Data) -> Vec<BatchId> {
        let mut batches = Vec::new();
        let mut unfinished = Vec::new();
        self.collections.sort_by_cached_key(|id| sweep::queue_for_collection(data, *id));
        while !self.collections.is_empty()
            && batches.len() < BATCHES
            && !data.shutdown.is_requested()
        {
            // Errors are ignored here, because the background sweep will find these elements again.
            let removal = sweep::deleted::sweep_deleted_collections(data, &mut self.collections);
            batches.extend(removal.batch.map(|it| it.batch));
            unfinished.extend(removal.unfinished);
        }
        self.collections.append(&mut unfinished);
        batches
    }

    /// Returns how much this node must evict now, and applies backpressure to writes if necessary.
    fn excess(&mut self, data: &Data) -> DataUsage {
        data.eviction.record_progress();
        let (excess, policy) = data.limit.check_limits(data);
        if self.policy.replace(policy) != Some(policy) {
            (self.walk, self.round, self.barren_rounds) = (VictimScan::default(), None, 0);
        }
        let storing = data.limit.write_admission();
        self.waiting_since = (storing == WriteAdmission::Waiting)
            .then(|| self.waiting_since.unwrap_or_else(clock::monotonic_now));
        // If the last search found nothing to evict, there is no point in searching again until
        // something is written.
        let last = data.limit.last_failed_eviction_search().map(|search| search.version);
        if excess.is_zero() || (self.round.is_none() && last == Some(data.store.last_version())) {
            self.round = None;
            return DataUsage::default();
        }
        // Evict only this node's share of the excess data. The leaders of the other shards see the
        // same excess and evict the rest.
        let led = KeyScope::leader_shards(data).shard_count();
        let held = KeyScope::local_shards(data).shard_count();
        excess.fraction(led.max(1), held.max(1))
    }

    /// Evicts keys until the dataset is within its limit or the maximum number of batches is in
    /// flight.
    fn remove(&mut self, data: &Data) -> Vec<BatchId> {
        let mut proposed = Vec::new();
        let mut proposed_size = DataUsage::default();
        while proposed.len() < BATCHES && !data.shutdown.is_requested() {
            // Recompute the excess on every iteration, because clients write and delete keys
            // concurrently.
            let excess = self.excess(data).excess_over(proposed_size);
            let Some(policy) = self.policy.filter(|_| !excess.is_zero()) else { break };
            let ranking = EvictionRanker::new(&data.eviction.uses, &data.store, policy);
            let Ok(removed) = evict_victims(data, &mut self.walk, &ranking, excess) else { break };
            let EvictedKeys { batches, keys, size, collections } = removed;
            // Some candidates may have changed since they were selected. Try the remaining ones
            // before searching again, or the scan would wrongly be counted as having found nothing
            // to evict.
            if keys == 0 && !self.walk.has_victims() && !self.search(data, &ranking) {
                break;
            }
            proposed.extend(batches);
            self.removed += keys;
            self.collections.extend(collections);
            proposed_size = proposed_size.plus(size);
        }
        proposed
    }

    /// Updates the eviction counters once the batches of a step have completed.
    fn completed(&mut self, data: &Data, is_committed: bool) {
        let removed = std::mem::take(&mut self.removed);
        if is_committed && removed > 0 {
            data.eviction.evicted.fetch_add(removed, Ordering::Relaxed);
            self.barren_rounds = 0;
            data.limit.clear_failed_eviction_search();
        }
    }

    /// Returns whether the leaders of other shards have had enough time to evict keys.
    fn has_waited_in_vain(&self, data: &Data) -> bool {
        let is_over = |since| clock::monotonic_now().saturating_sub(since) >= OTHER_LEADERS_TIMEOUT;
        data.exceeds_limit() || self.waiting_since.is_some_and(is_over)
    }

    /// Continues the search for keys to evict. Returns `false` if nothing can be evicted right now.
    fn search(&mut self, data: &Data, ranking: &EvictionRanker) -> bool {
        // Avoid starting a new pass too soon, because it would select keys that are already being
        // evicted or that were in use a moment ago.
        let is_too_soon =
            self.removed > 0 || (self.has_searched && self.barren_rounds > QUICK_ROUNDS);
        if is_too_soon && self.walk.is_between_passes() {
            return false;
        }
        self.has_searched = true;
        let round = *self.round.get_or_insert_with(|| FailedEvictionSearch {
            began: clock::monotonic_now(),
            version: data.store.last_version(),
        });
        match self.walk.step(data, ranking, self.barren_rounds) {
            Ok(VictimScanStep::Within) => true,
            Ok(VictimScanStep::AtEnd { met }) => {
                self.round = None;
                if self.removed > 0 {
                    return true;
                }
                self.barren_rounds += 1;
                if !met.own || self.barren_rounds >= MAX_FRUITLESS_ROUNDS {
                    self.barren_rounds = 0;
                    if !met.foreign || self.has_waited_in_vain(data) {
                        data.limit.record_failed_eviction_search(data, round);
                    }
                    return false;
                }
                true
            }
            Err(_closed) => false,
        }
    }
}
