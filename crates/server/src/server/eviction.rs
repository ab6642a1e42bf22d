//! Removes keys while the data exceeds `maxmemory`, by `maxmemory-policy`.
//!
//! ```text
//!  size > maxmemory ─▶ choose: a walk along the log ─▶ remove: a batch of the write path ─▶ committed
//!                          ▲ marks of the keys             └▶ events, invalidations
//!                      uses: each command that uses a key
//! ```
//!
//! A thread does that. It removes keys like any writer: the removals are in the log, so that evicted keys
//! do not return after a crash, and in a cluster they are gone on all nodes. There, the leader of a shard
//! evicts its keys.
//!
//! The elements of an evicted large collection are removed at once, before any other key is evicted.
//!
//! If clients write faster than this thread removes, their commands wait: see
//! [`data_limit`](super::data_limit).

mod choose;
mod remove;
mod timeline;
mod uses;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use self::choose::{Step, Walk};
use self::remove::{Removed, remove_some};
pub use self::uses::{Kept, Uses, frequency};
use super::data_limit::{Search, Storing, data_bytes};
use super::{Server, removed_collections};
use crate::clock;
use crate::config::{Bytes, EvictionPolicy};
use crate::value::elements::CollectionId;
use crate::write_path::BatchId;

/// How often the size of the data is compared with the limit.
const INTERVAL: Duration = Duration::from_millis(10);
/// Commands that store something wait while the data exceeds the limit by more than one part in this
/// many.
const MARGIN: u64 = 32;
/// Maximum number of batches in flight. Each takes a sync of the disk, or a round trip to other nodes.
const BATCHES: usize = 16;
/// Number of rounds through the log without a removal after which nothing can be evicted. Victims may
/// have changed before they were removed.
const BARREN_ROUNDS: u32 = 10;
/// Number of such rounds after which the next one begins later, when writes in flight have completed.
const QUICK_ROUNDS: u32 = 2;
/// How long commands wait for the leaders of other shards, if only they have keys to evict.
const OTHER_LEADERS: Duration = Duration::from_secs(1);

/// What the eviction shares with the rest of the server.
#[derive(Default)]
pub struct Eviction {
    /// How clients use keys.
    pub uses: Uses,
    /// Number of keys evicted since the start, or since `CONFIG RESETSTAT`.
    pub evicted: AtomicU64,
    signal: Arc<Signal>,
}

/// Wakes the thread when keys may have to be evicted from now on, or when the server ends.
#[derive(Default)]
struct Signal {
    is_needed: Mutex<bool>,
    changed: Condvar,
}

impl Eviction {
    /// Applies the settings.
    pub fn follow(&self, limit: Bytes, policy: EvictionPolicy, store: &aryavarth::KvStore) {
        let is_needed = limit.0 > 0 && policy != EvictionPolicy::NoEviction;
        self.uses.keep(if is_needed { Kept::of(policy) } else { Kept::Nothing }, store);
        store.save_space(is_needed);
        self.set_needed(is_needed);
    }

    fn set_needed(&self, is_needed: bool) {
        *self.signal.is_needed.lock() = is_needed;
        self.signal.changed.notify_all();
    }

    /// Wakes the thread, so that it notices the end of the server.
    pub fn end(&self) {
        self.set_needed(true);
    }
}

impl Drop for Eviction {
    fn drop(&mut self) {
        self.end();
    }
}

/// Starts the thread. It ends with the server.
///
/// # Errors
/// If the operating system refuses a thread.
pub(crate) fn start(server: &Arc<Server>) -> std::io::Result<JoinHandle<()>> {
    let (signal, server) = (Arc::clone(&server.eviction.signal), Arc::downgrade(server));
    std::thread::Builder::new().name("aryavarth-evict".to_owned()).spawn(move || {
        let mut evictor = Evictor::default();
        loop {
            signal.changed.wait_while(&mut signal.is_needed.lock(), |is_needed| !*is_needed);
            let Some(server) = Weak::upgrade(&server).filter(|server| !server.is_ending()) else {
                return;
            };
            while let Some(batches) = evictor.step(&server) {
                let has_failed = |batch: &BatchId| server.await_commit(*batch).is_err();
                let failures = batches.iter().filter(|batch| has_failed(batch)).count();
                evictor.completed(&server, failures == 0);
            }
            if server.ends_within(INTERVAL) {
                return;
            }
        }
    })
}

/// Evicts keys as a task of a simulated machine.
#[cfg(feature = "simulated-cluster")]
pub(crate) async fn run_simulated(server: Weak<Server>) {
    let mut evictor = Evictor::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(server) = server.upgrade() else { return };
        if !*server.eviction.signal.is_needed.lock() {
            tokio::time::sleep(INTERVAL * 20).await;
            continue;
        }
        while let Some(batches) = evictor.step(&server) {
            let mut are_committed = true;
            for batch in batches {
                server.write_queues.completion(batch).await;
                are_committed &= !server.write_queues.has_failed(batch);
            }
            evictor.completed(&server, are_committed);
        }
    }
}

/// Evicts keys, one batch after the other.
#[derive(Default)]
struct Evictor {
    policy: Option<EvictionPolicy>,
    walk: Walk,
    /// Evicted large collections whose elements are not removed yet.
    collections: Vec<CollectionId>,
    /// Number of keys that the batches in flight remove.
    removed: u64,
    /// Rounds through the log since the last removal.
    barren_rounds: u32,
    /// The state before the current round through the log.
    round: Option<Search>,
    /// Since when commands wait, by the monotonic clock.
    waiting_since: Option<Duration>,
}

impl Evictor {
    /// Removes some keys if the data exceeds the limit. The caller must wait until the batches have
    /// completed, and then call [`completed`](Evictor::completed). `None` if there is nothing to do at the
    /// moment.
    fn step(&mut self, server: &Server) -> Option<Vec<BatchId>> {
        let config = server.config.current();
        let (limit, policy) = (config.maxmemory.0, config.maxmemory_policy);
        if limit == 0 || policy == EvictionPolicy::NoEviction {
            return None;
        }
        if self.policy.replace(policy) != Some(policy) {
            (self.walk, self.round, self.barren_rounds) = (Walk::default(), None, 0);
        }
        server.eviction.uses.age(&server.store);
        let mut batches = self.remove_elements(server);
        if batches.is_empty() {
            let excess = self.excess(server, limit);
            batches = self.remove(server, policy, excess);
        }
        (!batches.is_empty()).then_some(batches)
    }

    /// Removes some elements of evicted large collections.
    fn remove_elements(&mut self, server: &Server) -> Vec<BatchId> {
        let mut batches = Vec::new();
        for index in (0..self.collections.len()).rev() {
            if batches.len() == BATCHES || server.is_ending() {
                break;
            }
            match removed_collections::remove_some(server, self.collections[index]) {
                Ok(Some(batch)) => batches.push(batch),
                // An error is left to the sweep that looks for such elements.
                _ => _ = self.collections.swap_remove(index),
            }
        }
        batches
    }

    /// Number of bytes to evict now. Lets commands that store something wait, if necessary.
    fn excess(&mut self, server: &Server, limit: u64) -> u64 {
        let excess = data_bytes(server).saturating_sub(limit);
        server.data_limit.note_excess(excess > 0, clock::monotonic());
        if excess > 0 && server.data_limit.storing() == Storing::Refused {
            // Nothing could be evicted. Only a write can change that.
            let last = server.data_limit.last_search().map(|search| search.version);
            let is_same = last == Some(server.store.last_version());
            return if self.round.is_none() && is_same { 0 } else { excess };
        }
        if excess == 0 {
            self.round = None;
        }
        let is_far_above = excess > limit / MARGIN;
        let storing = if is_far_above { Storing::Waiting } else { Storing::Allowed };
        server.data_limit.set_storing(storing);
        self.waiting_since =
            is_far_above.then(|| self.waiting_since.unwrap_or_else(clock::monotonic));
        excess
    }

    /// Removes keys with so many bytes, or as many as it can at once.
    fn remove(&mut self, server: &Server, policy: EvictionPolicy, mut excess: u64) -> Vec<BatchId> {
        let mut proposed = Vec::new();
        while excess > 0 && proposed.len() < BATCHES && !server.is_ending() {
            let Ok(removed) = remove_some(server, &mut self.walk, policy, excess) else { break };
            let Removed { batches, keys, bytes, collections } = removed;
            // Victims may be outdated. A search before all are tried would count as a barren round.
            if keys == 0 && !self.walk.has_victims() && !self.search(server, policy) {
                break;
            }
            proposed.extend(batches);
            self.removed += keys;
            self.collections.extend(collections);
            excess = excess.saturating_sub(bytes);
        }
        proposed
    }

    /// Called when the batches of a step have completed.
    fn completed(&mut self, server: &Server, is_committed: bool) {
        let removed = std::mem::take(&mut self.removed);
        if is_committed && removed > 0 {
            server.eviction.evicted.fetch_add(removed, Ordering::Relaxed);
            self.barren_rounds = 0;
            if server.data_limit.storing() == Storing::Refused {
                server.data_limit.set_storing(Storing::Waiting);
            }
        }
    }

    /// Whether the leaders of other shards had their time to evict keys.
    fn has_waited_in_vain(&self, server: &Server) -> bool {
        let is_over = |since| clock::monotonic().saturating_sub(since) >= OTHER_LEADERS;
        server.data_limit.is_exceeded() || self.waiting_since.is_some_and(is_over)
    }

    /// Searches for victims. Returns false if nothing can be evicted at the moment.
    fn search(&mut self, server: &Server, policy: EvictionPolicy) -> bool {
        let round = *self.round.get_or_insert_with(|| Search {
            began: clock::monotonic(),
            version: server.store.last_version(),
        });
        match self.walk.step(server, policy) {
            Ok(Step::Within) => true,
            Ok(Step::AtEnd { met }) => {
                self.round = None;
                if self.removed > 0 {
                    // What is left may be on its way out.
                    return false;
                }
                self.barren_rounds += 1;
                let is_over = !met.own || self.barren_rounds >= BARREN_ROUNDS;
                if is_over {
                    self.barren_rounds = 0;
                    if !met.foreign || self.has_waited_in_vain(server) {
                        server.data_limit.refuse_after(round);
                    }
                }
                !is_over && self.barren_rounds <= QUICK_ROUNDS
            }
            Err(_closed) => false,
        }
    }
}
