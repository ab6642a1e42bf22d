//! Implements a node's storage on top of the engine. All Raft groups share one log, and the keys of
//! all shards share one index.
//!
//! ```text
//!  group of shard 1 ─▶ EngineLog ─┐
//!  group of shard 2 ─▶ EngineLog ─┼─▶ KvStore: one log, one index, one sync
//!  snapshots ───────▶ EngineStore ┘     a ShardResolver maps each key to its shard
//! ```
//!
//! | file | content |
//! |---|---|
//! | `mod.rs` | [`EngineStore`]: replicas, splits, scans |
//! | `log.rs` | the log of one shard |
//! | `snapshot.rs` | reading and installing snapshots |
//! | `bookmark.rs` | persisted progress of a new replica's first snapshot |
//! | `horizon.rs` | tracks whether a snapshot has left records that are newer than the log |
//! | `forced.rs` | makes a replica the only member of its group |
//! | `removal.rs` | removing the keys of a replica |

mod bookmark;
pub mod forced;
mod horizon;
mod log;
#[cfg(feature = "simulation")]
mod planted;
mod removal;
mod snapshot;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aryavarth::{
    AvailableSpace, DiskFullness, EntryRef, Error, KvStore, ReplicatedLog, Result, ScanStatus,
    SectionOf, Sequence, ShardScan, SpaceClaim, WriteBatch,
};
use parking_lot::{Mutex, MutexGuard};

use self::log::EngineLog;
use crate::entry_log::{EntryLog, ShardId};
use crate::runtime::BootInstant;
use crate::split;
use crate::store::NodeStore;

/// A function that maps a key to the shard that owns it.
pub type ShardResolver = Arc<dyn Fn(&[u8]) -> ShardId + Send + Sync>;

/// A function that returns the index sections that contain a shard's keys, given the shards that
/// have been split off from it.
pub type ShardSections = Arc<dyn Fn(ShardId, &BTreeSet<ShardId>) -> Vec<Range<u16>> + Send + Sync>;

/// Number of log bytes read by each step of a scan.
const SCAN_STEP_BYTES: u64 = 1 << 20;

/// A callback that is invoked when corruption is detected.
pub type CorruptionCallback = Arc<dyn Fn() + Send + Sync>;

/// Called after each sync with its duration and result.
pub type SyncObserver = Arc<dyn Fn(Duration, &Result<()>) + Send + Sync>;

#[derive(Clone)]
struct Splits {
    listener: split::SplitListener,
    extent: split::ShardExtent,
    /// For each local shard, the splits that have already been reported to the listener.
    notified: Arc<Mutex<BTreeMap<ShardId, BTreeSet<ShardId>>>>,
}

#[derive(Clone)]
pub struct EngineStore {
    store: KvStore,
    owner: ShardResolver,
    /// Maps a shard to the sections of the log's section index that cover its keys. If this is
    /// `None`, scanning a shard reads the entire log.
    sections: Option<ShardSections>,
    alarm: Option<CorruptionCallback>,
    observer: Option<SyncObserver>,
    /// The last synced sequence number.
    synced: Arc<AtomicU64>,
    /// State for tracking shard splits, or `None` if splitting is not enabled.
    splits: Option<Splits>,
    /// Shards that are known to contain no keys. A shard leaves the set when a snapshot or an entry
    /// adds a key.
    empty: Arc<Mutex<BTreeSet<ShardId>>>,
    /// The number of snapshots being received for each shard. There can be two, because the
    /// transfer for a removed replica may finish after the next one has started. The lock is held
    /// while writing a chunk and while removing a replica.
    incoming: Arc<Mutex<BTreeMap<ShardId, usize>>>,
}

impl fmt::Debug for EngineStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EngineStore").field("store", &self.store).finish_non_exhaustive()
    }
}

impl EngineStore {
    /// Wraps `store` for use by Raft groups. `shard_resolver` maps each key to its shard.
    pub fn new(store: KvStore, shard_resolver: ShardResolver) -> EngineStore {
        EngineStore {
            store,
            owner: shard_resolver,
            sections: None,
            alarm: None,
            observer: None,
            synced: Arc::default(),
            splits: None,
            empty: Arc::default(),
            incoming: Arc::default(),
        }
    }

    /// Enables the section index, so that taking a snapshot or removing a replica only has to read
    /// the sections that belong to its shard. A section is a group of keys, all of which must
    /// belong to the same shard.
    #[must_use]
    pub fn with_sections(
        mut self,
        section_for_key: SectionOf,
        sections_for_shard: ShardSections,
    ) -> EngineStore {
        self.store.enable_section_index(section_for_key);
        self.sections = Some(sections_for_shard);
        self
    }

    /// Sets a callback that is invoked if corruption is detected while reading a snapshot,
    /// installing a snapshot or removing a replica. It is also invoked for the first log entry that
    /// cannot be applied.
    #[must_use]
    pub fn with_corruption_callback(mut self, callback: CorruptionCallback) -> EngineStore {
        self.alarm = Some(callback);
        self
    }

    /// Calls `observer` after each sync.
    #[must_use]
    pub fn with_observer(mut self, observer: SyncObserver) -> EngineStore {
        self.observer = Some(observer);
        self
    }

    /// Enables shard splits, so that the store creates replicas for shards that are split off.
    ///
    /// `listener` is called immediately for all existing splits, and later for each split that a
    /// local replica applies or receives in a snapshot. A split does not count as applied until the
    /// listener has returned. `extent` determines which keys belong to a shard before and after a
    /// split.
    ///
    /// # Errors
    /// Fails if the store is not accepting writes.
    pub fn with_splits(
        mut self,
        listener: split::SplitListener,
        extent: split::ShardExtent,
    ) -> Result<EngineStore> {
        self.splits = Some(Splits { listener, extent, notified: Arc::default() });
        for shard in self.store.replicated_shards() {
            self.check_for_splits(shard)?;
        }
        Ok(self)
    }

    /// Returns the splits of `shard` that have been reported to the listener.
    pub fn known_splits(&self, shard: ShardId) -> BTreeSet<ShardId> {
        let notified = self.splits.as_ref().map(|splits| &splits.notified);
        let notified = notified.map(|notified| notified.lock());
        notified.and_then(|notified| notified.get(&shard).cloned()).unwrap_or_default()
    }

    /// Reports any new splits of `shard` to the listener.
    ///
    /// A corrupt split record can safely be skipped. Either it was reported earlier, or it will be
    /// reported after its repair, because every new leader repeats this check.
    fn check_for_splits(&self, shard: ShardId) -> Result<()> {
        let Some(splits) = &self.splits else { return Ok(()) };
        let mut notified = splits.notified.lock();
        self.notify_splits(shard, splits, &mut notified)
    }

    fn notify_splits(
        &self,
        shard: ShardId,
        splits: &Splits,
        notified: &mut BTreeMap<ShardId, BTreeSet<ShardId>>,
    ) -> Result<()> {
        let into = match split::child_shards(&self.store, shard) {
            Err(error) if error.is_corruption() || error.is_unreadable() => {
                self.raise_alarm();
                return Ok(());
            }
            into => into?,
        };
        if notified.get(&shard).is_some_and(|notified| *notified == into) {
            return Ok(());
        }
        split::create_child_replicas(&self.store, shard, &into)?;
        self.empty().retain(|shard| !into.contains(shard));
        (splits.listener)(&into);
        notified.insert(shard, into.clone());
        // Also report the splits of each new replica. Those splits determine where the replica's
        // key range ends, so it would otherwise appear to own too many keys.
        let is_here = |shard: &ShardId| self.store.existing_replica(*shard).is_some();
        into.into_iter()
            .filter(is_here)
            .try_for_each(|new| self.notify_splits(new, splits, notified))
    }

    /// Returns the shards whose replicas have been removed but whose keys may not all have been
    /// deleted yet.
    pub fn shards_pending_cleanup(&self) -> Vec<ShardId> {
        self.store.shards_with_leftover_keys()
    }

    fn raise_alarm(&self) {
        self.alarm.iter().for_each(|alarm| alarm());
    }

    fn empty(&self) -> MutexGuard<'_, BTreeSet<ShardId>> {
        self.empty.lock()
    }

    /// Returns a predicate for the keys that remain in `shard` once the shards in `split_off` are
    /// split off. Any later splits are ignored even if this node knows of them, because in the
    /// local store the affected keys still belong to `shard`.
    fn keys_of(&self, shard: ShardId, split_off: &BTreeSet<ShardId>) -> split::KeyPredicate {
        if let Some(splits) = &self.splits {
            return (splits.extent)(shard, split_off);
        }
        let owner = Arc::clone(&self.owner);
        Arc::new(move |key| owner(key) == shard)
    }

    /// Returns the index sections that contain the shard's [keys](EngineStore::keys_of).
    fn sections_of(
        &self,
        shard: ShardId,
        split_off: &BTreeSet<ShardId>,
    ) -> Option<Vec<Range<u16>>> {
        self.sections.as_ref().map(|sections| sections(shard, split_off))
    }

    /// Returns the log of the local replica of `shard`.
    fn replica(&self, shard: ShardId) -> Result<ReplicatedLog> {
        self.store.existing_replica(shard).ok_or(Error::NoReplica { shard })
    }

    fn incoming(&self) -> MutexGuard<'_, BTreeMap<ShardId, usize>> {
        self.incoming.lock()
    }

    /// Returns the last sequence number synced on behalf of the Raft groups, or 0 if there is none.
    /// Writes up to this number survive any crash.
    pub fn synced_sequence(&self) -> Sequence {
        Sequence(self.synced.load(Ordering::Acquire))
    }

    /// Returns the sequence number of the most recent write.
    fn newest(&self) -> Result<Sequence> {
        // Writing an empty batch stores nothing but returns the current sequence number.
        self.store.write_unsynced(&WriteBatch::new())
    }

    /// Starts a scan of the logs that may contain keys of `shard`. These include the logs of all
    /// preceding shards, because it may have been split off from any of them.
    fn begin_shard_scan(
        &self,
        shard: ShardId,
        sections: Option<Vec<Range<u16>>>,
        older_than: Sequence,
    ) -> Result<ShardScan> {
        let first = if self.splits.is_some() { ShardId(1).min(shard) } else { shard };
        #[cfg(feature = "simulation")]
        let first = if planted::is_split_copy_bug_enabled() { shard } else { first };
        let scan = self.store.begin_shard_scan(first..=shard, older_than)?;
        Ok(match sections {
            Some(sections) => scan.restrict_to_sections(sections),
            None => scan,
        })
    }

    /// Continues a scan, and passes each record whose key matches the `keys` predicate to the
    /// callback.
    fn scan_shard(
        &self,
        keys: &dyn Fn(&[u8]) -> bool,
        scan: &mut ShardScan,
        show: impl FnMut(EntryRef<'_>),
    ) -> Result<ScanStatus> {
        let status = self.store.scan_shard(scan, SCAN_STEP_BYTES, keys, show);
        if let Err(error) = &status
            && error.is_corruption()
        {
            self.raise_alarm();
        }
        status
    }
}

impl NodeStore for EngineStore {
    fn log(&self, shard: ShardId) -> Result<Arc<dyn EntryLog>> {
        let log = self.store.create_replica(shard)?;
        Ok(Arc::new(EngineLog { store: self.clone(), log, is_stuck: false.into() }))
    }

    fn shards(&self) -> Vec<ShardId> {
        self.store.replicated_shards()
    }

    fn can_install_snapshot(&self, shard: ShardId, split_off: &BTreeSet<ShardId>) -> bool {
        let end = split_off.iter().copied().find(|other| *other > shard);
        let is_within = |other: &ShardId| *other > shard && end.is_none_or(|end| *other < end);
        // Group 0 has no client keys and is never split.
        self.splits.is_none()
            || shard == ShardId(0)
            || !self
                .store
                .replicated_shards()
                .iter()
                .chain(&self.store.shards_with_leftover_keys())
                .any(is_within)
    }

    fn slows_writers(&self) -> bool {
        self.store.is_throttling_writes()
    }

    fn fullness(&self) -> DiskFullness {
        self.store.disk_fullness()
    }

    fn room(&self) -> AvailableSpace {
        self.store.available_space()
    }

    fn request_room(&self, claim: SpaceClaim, bytes: u64) -> bool {
        self.store.request_space(claim, bytes)
    }

    fn failure(&self) -> Option<Error> {
        self.store.failure()
    }

    fn sync(&self) -> Result<()> {
        let begun = BootInstant::now();
        // Read the sequence number first, so that the sync is guaranteed to cover it.
        let newest = self.newest();
        let synced = self.store.sync();
        if let (Ok(newest), Ok(())) = (newest, &synced) {
            self.synced.fetch_max(newest.0, Ordering::AcqRel);
        }
        if let Some(observer) = &self.observer {
            observer(BootInstant::now() - begun, &synced);
        }
        synced
    }
}
