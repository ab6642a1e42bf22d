//! Reads and installs shard snapshots.
//!
//! Installing a snapshot replaces all records of a shard. The chunks are written over the existing
//! records, and at the end every record older than the first chunk is removed. A record's age is
//! determined by its version, which compaction preserves.

use std::collections::BTreeSet;
use std::sync::Arc;

use aryavarth::{
    ChangesOnLogReset, EntryRef, Error, PriorReplicaState, ReplicatedLog, Result, ScanStatus,
    ShardScan, WriteBatch, WriteEffect,
};

use super::bookmark::SnapshotResumePoint;
#[cfg(feature = "simulation")]
use super::planted;
use super::{EngineStore, SCAN_STEP_BYTES, horizon};
use crate::entry_log::{EntryId, ShardId};
use crate::split;
use crate::store::{NodeStore, ShardData, SnapshotChunks, SnapshotInstaller};

/// Approximate size of a snapshot chunk, in bytes.
const CHUNK_BYTES: u64 = 256 << 10;
/// Maximum number of log bytes scanned for one chunk. At this limit, the chunk is sent even if it
/// is empty, so that the receiver does not time out.
const MAX_SCAN_BYTES_PER_CHUNK: u64 = 32 << 20;

fn chunk_bytes() -> u64 {
    // Use tiny chunks in simulations. Simulated shards are so small that their snapshots could
    // otherwise never be interrupted midway.
    #[cfg(feature = "simulation")]
    if crate::simulation::Host::current().is_some() {
        return 2 << 10;
    }
    CHUNK_BYTES
}

impl ShardData for EngineStore {
    fn split_off(&self, shard: ShardId) -> Result<BTreeSet<ShardId>> {
        match self.splits {
            Some(_) => split::child_shards(&self.store, shard),
            None => Ok(BTreeSet::new()),
        }
    }

    fn export(&self, shard: ShardId) -> Result<SnapshotChunks> {
        let split_off = self.split_off(shard)?;
        let keys = self.keys_of(shard, &split_off);
        let sections = self.sections_of(shard, &split_off);
        // Exclude records written after this call, which reach the follower as log entries.
        // Otherwise, the scan would find them again each time compaction moved them.
        let older_than = self.store.last_version().next();
        let scan = Some(self.begin_shard_scan(shard, sections, older_than)?);
        Ok(Box::new(Export { from: self.clone(), shard, keys, scan }))
    }

    fn begin_install(&self, shard: ShardId) -> Result<Box<dyn SnapshotInstaller>> {
        let state = self.replica(shard)?.state()?;
        // A new replica is empty, so its first snapshot has no old records to remove. If that
        // snapshot is retried, however, the records left by the failed attempt must be removed.
        let is_new = self.empty().remove(&shard) && state.applied.is_none();
        let before = if is_new { None } else { Some(self.newest()?) };
        *self.incoming().entry(shard).or_default() += 1;
        let pledge = state.pledge;
        let progress = SnapshotResumePoint { before, ..SnapshotResumePoint::default() };
        Ok(Box::new(Install { into: self.clone(), shard, pledge, progress, is_resumable: false }))
    }
}

struct Export {
    from: EngineStore,
    shard: ShardId,
    keys: split::KeyPredicate,
    /// The scan in progress, or `None` once it has finished.
    scan: Option<ShardScan>,
}

impl Iterator for Export {
    type Item = Result<WriteBatch>;

    fn next(&mut self) -> Option<Result<WriteBatch>> {
        self.scan.as_ref()?;
        let mut chunk = WriteBatch::new();
        let mut scanned = 0;
        while let Some(scan) = &mut self.scan
            && chunk.bytes() < chunk_bytes()
            && scanned < MAX_SCAN_BYTES_PER_CHUNK
        {
            scanned += SCAN_STEP_BYTES;
            let status = self.from.scan_shard(&*self.keys, scan, |entry| {
                let EntryRef { value, tag, expires_at, .. } = entry;
                let effect = WriteEffect::Set { value, tag, expires_at };
                chunk.in_keyspace(entry.keyspace).push(entry.key, effect);
            });
            match status {
                Ok(ScanStatus::InProgress) => {}
                Ok(ScanStatus::Complete) => self.scan = None,
                Err(error) => {
                    self.scan = None;
                    return Some(Err(error));
                }
            }
        }
        #[cfg(feature = "simulation")]
        if self.scan.is_none() {
            chunk = planted::maybe_inject_record_loss(chunk);
        }
        // The current commit index is at or beyond every entry whose changes appear in this chunk,
        // because the engine marks an entry as committed before it modifies any key.
        let state = self.from.replica(self.shard).and_then(|log| log.state());
        Some(state.map(|state| {
            self.from.add_snapshot_horizon_record(self.shard, state.committed, &mut chunk);
            chunk
        }))
    }
}

struct Install {
    into: EngineStore,
    shard: ShardId,
    /// The vote and last log entry inherited from this node's previous replica of the shard. They
    /// change if the replica is removed and recreated, so they identify the replica that this
    /// snapshot is meant for.
    pledge: Option<PriorReplicaState>,
    progress: SnapshotResumePoint,
    /// Whether the progress is stored after each chunk.
    is_resumable: bool,
}

impl Install {
    /// Runs `work` on the snapshot's target replica. Fails if that replica has since been removed
    /// or replaced.
    fn on_replica<T>(&self, work: impl FnOnce(&ReplicatedLog) -> Result<T>) -> Result<T> {
        let _incoming = self.into.incoming();
        let log = self.into.replica(self.shard)?;
        match log.state()?.pledge == self.pledge {
            true => work(&log),
            false => Err(Error::NoReplica { shard: self.shard }),
        }
    }

    fn write(&self, records: &WriteBatch) -> Result<()> {
        self.on_replica(|_| self.into.store.write_unsynced(records).map(drop))
    }

    fn store_progress(&self) -> Result<()> {
        if self.is_resumable {
            self.write(&self.progress.to_write_batch(self.shard))
        } else {
            Ok(())
        }
    }

    fn write_chunk(&mut self, records: &WriteBatch) -> Result<()> {
        let splits = split::split_key(self.shard);
        let horizon = split::snapshot_horizon_key(self.shard);
        let mut others = WriteBatch::new();
        let mut newest = None;
        for operation in records.operations() {
            match operation.effect {
                WriteEffect::Set { value, .. } if operation.key == splits => {
                    self.progress.splits = value.to_vec();
                }
                WriteEffect::Set { value, .. } if operation.key == horizon => {
                    newest = newest.max(horizon::decode(value));
                }
                effect => _ = others.in_keyspace(operation.keyspace).push(operation.key, effect),
            }
        }
        self.into.add_snapshot_horizon_record(self.shard, newest, &mut others);
        self.write(&others)
    }
}

impl Drop for Install {
    fn drop(&mut self) {
        let mut incoming = self.into.incoming();
        let left = incoming.remove(&self.shard).expect("each installation is counted") - 1;
        if left > 0 {
            incoming.insert(self.shard, left);
        }
    }
}

impl SnapshotInstaller for Install {
    fn resume(&mut self, snapshot: u64) -> Result<u64> {
        self.is_resumable = self.on_replica(ReplicatedLog::state)?.last.is_none();
        let replica = self.pledge.as_ref().map_or(0, |pledge| pledge.until.0);
        let stored =
            SnapshotResumePoint::read(&self.into.store, self.shard).filter(|_| self.is_resumable);
        match stored.filter(|it| (it.snapshot, it.replica) == (snapshot, replica)) {
            Some(stored) => self.progress = stored,
            None => {
                (self.progress.snapshot, self.progress.replica) = (snapshot, replica);
                self.store_progress()?;
            }
        }
        Ok(self.progress.chunks)
    }

    fn chunk(&mut self, records: &WriteBatch) -> Result<()> {
        self.write_chunk(records)?;
        self.progress.chunks += 1;
        self.store_progress()
    }

    fn finish(self: Box<Self>, base: EntryId, config: &[u8]) -> Result<()> {
        let shard = self.shard;
        let split_off = split::decode(&self.progress.splits);
        let mut writes = ChangesOnLogReset::default();
        if !split_off.is_empty() {
            writes.effects.set(split::split_key(shard), &self.progress.splits);
        }
        if let Some(before) = self.progress.before {
            let keys = self.into.keys_of(shard, &split_off);
            let key = split::split_key(shard);
            let keys: split::KeyPredicate = Arc::new(move |other| keys(other) && other != key);
            self.into.remove_unowned_keys(shard, &split_off, &keys, before)?;
            // The snapshot may reveal splits that this replica did not know about and will now
            // never apply. Keys of the shards that were split off may still be in the store, so
            // schedule their removal.
            let known = self.into.split_off(shard)?;
            writes.left_behind = split_off.difference(&known).copied().collect();
            self.into.empty().retain(|shard| !writes.left_behind.contains(shard));
        }
        self.on_replica(|log| {
            SnapshotResumePoint::remove(&self.into.store, [shard])?;
            log.reset_with_writes(base, Some((base, config)), &writes)
        })?;
        self.into.remove_obsolete_snapshot_horizon(shard);
        self.into.check_for_splits(shard)?;
        self.into.sync()
    }
}
