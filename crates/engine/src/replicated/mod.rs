//! Stores the Raft logs of all shards on a node in that node's single physical log.
//!
//! Each shard is a Raft group with its own sequence of entries. Interleaving them in one log lets
//! all groups share each sync. An entry is stored as one batch: a header record, followed by the
//! sets and removals that are its *effects*.
//!
//! ```text
//!  shard 1: append ──┐                      ┌─▶ shared sync ─▶ quorum reached ─▶ update the index
//!  shard 2: append ──┼─▶ the physical log ──┤
//!  shard 3: vote   ──┘                      └─▶ read, for followers that are behind
//!
//!  an entry:   ┌ Entry: term, index, committed ┬ Set k v ┬ Remove k ┐      one batch
//! ```
//!
//! Each value is written only once, because applying an entry simply points the index at the
//! entry's own records. Until then, readers cannot see them. If a new leader overrides an entry,
//! the entry is truncated logically: its records stay in the log, but their sequence numbers are
//! marked as *dead*.
//!
//! # Invariants
//! - A shard's applied entries have ascending sequence numbers, so the record with the higher
//!   sequence number is the newer one, as elsewhere in the engine.
//! - The state of every shard is written to each new log segment soon after it is started. A
//!   segment is removed only after newer states are on disk and all of its entries have been
//!   purged.
//! - This module never syncs. Appended data becomes durable with [`KvStore::sync`].
//!
//! Writes to a replicated store go through its replicated logs. Data that belongs to no entry, such
//! as the contents of a snapshot, is written directly, as with [`KvStore::write_unsynced`].

pub mod codec;
pub mod tables;

mod apply;
mod entries;
mod entry_locations;
mod lifecycle;
pub mod replay;
mod states;
mod write;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::error::{Error, Result};
use crate::ids::{EntryId, EntryIndex, ShardId};
use crate::log::WriteEffect;
use crate::manifest::SegmentRole;
use crate::reclaim::pin;
use crate::record::{RecordKind, ValuePointer};
use crate::store::KvStore;
use crate::store::write::batch::WriteBatch;
pub use codec::PriorReplicaState;
use codec::{EntryHeader, PayloadKind, ReplicaPresence};
use tables::EntryLocation;
pub use write::{ReplicatedLogsGuard, check_batch_fits_entry};

/// The payload of an entry to be appended to a replicated log.
#[derive(Clone, Copy, Debug)]
pub enum Payload<'a> {
    /// An entry without a payload.
    NoOp,
    /// A non-empty batch of writes, which become visible when the entry is applied.
    Effects(&'a WriteBatch),
    /// A Raft group configuration, in a format defined by the caller.
    Config(&'a [u8]),
}

/// An entry to be appended to a replicated log.
#[derive(Clone, Copy, Debug)]
pub struct NewEntry<'a> {
    /// The entry's term and index.
    pub id: EntryId,
    /// The writes or configuration that the entry carries.
    pub payload: Payload<'a>,
}

/// The payload of an entry read back from a replicated log.
#[derive(Clone, Debug)]
pub enum LoggedPayload {
    /// An entry without a payload.
    NoOp,
    /// The writes that applying the entry performs.
    Effects(WriteBatch),
    /// A Raft group configuration, in a format defined by the caller.
    Config(Vec<u8>),
}

/// An entry that was read from the log.
#[derive(Clone, Debug)]
pub struct LoggedEntry {
    /// The entry's term and index.
    pub id: EntryId,
    /// The writes or configuration that the entry carries.
    pub payload: LoggedPayload,
}

/// Additional changes to write atomically with a log [reset](ReplicatedLog::reset_with_writes).
#[derive(Clone, Debug, Default)]
pub struct ChangesOnLogReset {
    /// Writes that become visible immediately, without going through a log entry.
    pub effects: WriteBatch,
    /// Shards that have no replica on this node but may have keys stored here.
    pub left_behind: BTreeSet<ShardId>,
}

/// The state of a replicated log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicatedState {
    /// The saved Raft vote, in a format defined by the caller.
    pub vote: Option<Vec<u8>>,
    /// The newest purged entry.
    pub purged: Option<EntryId>,
    /// The last entry in the log, or the same as `purged` if no entries are retained.
    pub last: Option<EntryId>,
    /// The newest entry known to be committed. This may move backwards when the store is reopened.
    pub committed: Option<EntryId>,
    /// The newest entry that has been applied to the index.
    pub applied: Option<EntryId>,
    /// The newest applied configuration, and the id of its entry.
    pub config: Option<(EntryId, Vec<u8>)>,
    /// The latest vote and last log entry of this node's earlier replicas of the shard, which the
    /// current replica must still honor.
    pub pledge: Option<PriorReplicaState>,
}

/// A handle to the replicated log of one shard.
///
/// # Errors
/// Methods that modify the log can fail like [`append`](crate::KvStore::append), and methods that
/// read it like [`Keyspace::get`](crate::Keyspace::get). Both return
/// [`NoReplica`](crate::Error::NoReplica) if the store has no replica of the shard.
#[derive(Clone, Debug)]
pub struct ReplicatedLog {
    store: KvStore,
    shard: ShardId,
}

#[cfg(feature = "server")]
impl KvStore {
    /// Opens the replicated log of `shard`, creating it if necessary. Do not combine replicated
    /// logs with [`append`](KvStore::append) and [`apply`](KvStore::apply), which assume that
    /// nothing else writes to the store.
    pub fn create_replica(&self, shard: ShardId) -> Result<ReplicatedLog> {
        ReplicatedLogsGuard::with_lock(self.core(), |logs| logs.ensure_replica(shard))?;
        Ok(ReplicatedLog { store: self.clone(), shard })
    }

    /// Returns the replicated log of `shard`, or `None` if this node has no replica of it.
    pub fn existing_replica(&self, shard: ShardId) -> Option<ReplicatedLog> {
        let is_here = self.core().replicas.lock().local_shard_log(shard).is_ok();
        is_here.then(|| ReplicatedLog { store: self.clone(), shard })
    }

    /// Returns whether this node has, or ever had, a replica of `shard`.
    pub fn has_ever_had_replica(&self, shard: ShardId) -> bool {
        self.core().replicas.lock().shards.contains_key(&shard)
    }

    /// Returns whether the store has, or ever had, a replicated log.
    pub fn is_replicated(&self) -> bool {
        self.core().replicas.is_in_use()
    }

    /// Returns the shards whose replicas were removed from this node but which may still have keys
    /// here.
    pub fn shards_with_leftover_keys(&self) -> Vec<ShardId> {
        let tables = self.core().replicas.lock();
        let gone =
            tables.shards.iter().filter(|(_, log)| log.state.presence == ReplicaPresence::Gone);
        gone.map(|(shard, _)| *shard).collect()
    }

    /// Records that `shard` may have keys on this node even though it has no replica here. Does not
    /// sync.
    ///
    /// # Errors
    /// Fails if the store is fenced or full.
    pub fn mark_has_leftover_keys(&self, shard: ShardId) -> Result<()> {
        ReplicatedLogsGuard::with_lock(self.core(), |logs| logs.mark_has_leftover_keys(shard))
    }

    /// Records that all keys left over from a removed replica of `shard` have been deleted. Does
    /// not sync.
    ///
    /// # Errors
    /// Fails if the store is fenced or full.
    pub fn mark_leftover_keys_cleared(&self, shard: ShardId) -> Result<()> {
        ReplicatedLogsGuard::with_lock(self.core(), |logs| logs.mark_leftover_keys_cleared(shard))
    }

    /// Creates the replicated log for `new_shard`, a shard split off from `shard`. Call this after
    /// `shard` has applied the entry that orders the split.
    ///
    /// The new log is empty and uses `config` as its configuration. It starts after an entry of
    /// term 0 that counts as applied and purged. Nothing happens if `new_shard` has, or ever had, a
    /// log.
    ///
    /// This does not sync. However, the new log is written atomically with a record that marks all
    /// applied entries of `shard` as committed.
    pub fn split_replica(&self, shard: ShardId, new_shard: ShardId, config: &[u8]) -> Result<()> {
        codec::check_length("configuration", config.len(), crate::limits::MAX_CONFIG_LENGTH)?;
        ReplicatedLogsGuard::with_lock(self.core(), |logs| {
            logs.split_replica(shard, new_shard, config)
        })
    }

    /// Returns a purge point for each replicated log. The purge point is the log's last entry in
    /// the old segments. A segment counts as old if the total size of the later segments exceeds
    /// `bytes`. Until such old entries are purged, their segments cannot be compacted.
    pub fn purge_points_for_retention(&self, bytes: u64) -> BTreeMap<ShardId, EntryIndex> {
        let core = self.core();
        let mut logs = core.contents.segments.all();
        logs.retain(|segment| segment.role == SegmentRole::Log);
        logs.sort_by_key(|segment| Reverse(segment.id));
        let mut length = 0;
        let behind = logs.iter().find(|segment| {
            length += segment.end_offset();
            length > bytes
        });
        behind
            .map(|segment| core.replicas.last_entries_before_segment(segment.id))
            .unwrap_or_default()
    }

    /// Returns the approximate memory used to track each replicated log's entries, in bytes.
    pub fn entry_memory_by_shard(&self) -> BTreeMap<ShardId, u64> {
        let tables = self.core().replicas.lock();
        let here = tables.shards.iter().filter(|(_, log)| log.has_local_replica());
        here.map(|(shard, log)| (*shard, log.entries.memory_usage() as u64)).collect()
    }

    /// Returns the shards that have a replica on this node.
    pub fn replicated_shards(&self) -> Vec<ShardId> {
        let tables = self.core().replicas.lock();
        let here = tables.shards.iter().filter(|(_, log)| log.has_local_replica());
        here.map(|(shard, _)| *shard).collect()
    }
}

impl ReplicatedLog {
    /// Returns the shard that this log belongs to.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// Returns the current state of this log.
    ///
    /// # Errors
    /// Returns [`Error::NoReplica`] if the replica has been removed.
    pub fn state(&self) -> Result<ReplicatedState> {
        let mut tables = self.store.core().replicas.lock();
        let log = tables.local_shard_log(self.shard)?;
        Ok(ReplicatedState {
            vote: (!log.state.vote.is_empty()).then(|| log.state.vote.clone()),
            purged: log.state.purged,
            last: log.last_entry_id(),
            committed: log.state.committed,
            applied: log.applied,
            config: log.state.config.clone(),
            pledge: log.state.pledge.clone(),
        })
    }

    /// Saves a Raft vote, which becomes durable with the next [`sync`](KvStore::sync).
    ///
    /// # Errors
    /// Returns [`Error::TooLarge`] if the vote exceeds
    /// [`MAX_VOTE_LENGTH`](crate::limits::MAX_VOTE_LENGTH), and can otherwise fail like
    /// [`append`](ReplicatedLog::append).
    pub fn save_vote(&self, vote: &[u8]) -> Result<()> {
        codec::check_length("vote", vote.len(), crate::limits::MAX_VOTE_LENGTH)?;
        ReplicatedLogsGuard::with_lock(self.store.core(), |logs| {
            logs.update_shard_state(self.shard, |state| state.vote = vote.to_vec())
        })
    }

    /// Removes all entries after `last`, or all entries if `last` is `None`. The truncation becomes
    /// durable with the next [`sync`](KvStore::sync).
    ///
    /// # Panics
    /// Panics if any of the removed entries has been applied.
    pub fn truncate_after(&self, last: Option<EntryIndex>) -> Result<()> {
        ReplicatedLogsGuard::with_lock(self.store.core(), |logs| {
            logs.truncate_entries(self.shard, last)
        })
    }

    /// Discards the entries up to and including `up_to`, so that they can no longer be read. Their
    /// values remain for as long as the index refers to them.
    ///
    /// # Panics
    /// Panics if any of the entries has not been applied.
    pub fn purge(&self, up_to: EntryId) -> Result<()> {
        ReplicatedLogsGuard::with_lock(self.store.core(), |logs| {
            logs.purge_entries(self.shard, up_to)
        })
    }

    /// Returns the ID of the entry at `index`, or `None` if it does not exist or has been purged.
    ///
    /// # Errors
    /// Returns [`Error::NoReplica`] if the replica has been removed.
    pub fn entry_id_at(&self, index: EntryIndex) -> Result<Option<EntryId>> {
        let mut tables = self.store.core().replicas.lock();
        let log = tables.local_shard_log(self.shard)?;
        Ok(log.entry_location(index).map(|place| place.id))
    }

    /// Reads the entries in `indexes`, stopping at roughly `max_bytes` of records. The first entry
    /// is returned even if it exceeds that limit.
    pub fn read(
        &self,
        indexes: std::ops::Range<EntryIndex>,
        max_bytes: u64,
    ) -> Result<Vec<LoggedEntry>> {
        let core = self.store.core();
        core.contents.check_open()?;
        let mut bytes = 0;
        let places: Vec<EntryLocation> = {
            let mut tables = core.replicas.lock();
            let log = tables.local_shard_log(self.shard)?;
            let fits = |place: &EntryLocation| {
                bytes += place.total_read_bytes();
                bytes <= max_bytes || bytes == place.total_read_bytes()
            };
            log.entry_locations(indexes.start, indexes.end).take_while(fits).collect()
        };
        read_ahead(&places);
        places.iter().map(read_entry).collect()
    }

    /// Returns the number of bytes that [`read`](ReplicatedLog::read) would read for all retained
    /// entries starting at `index`.
    ///
    /// # Errors
    /// Returns [`Error::NoReplica`] if the replica has been removed.
    pub fn total_bytes_from(&self, index: EntryIndex) -> Result<u64> {
        let mut tables = self.store.core().replicas.lock();
        let log = tables.local_shard_log(self.shard)?;
        Ok(log.entries.total_bytes_from(log.count_entries_before(index)))
    }

    /// Checks that `effects` could be applied to the index.
    ///
    /// # Errors
    /// Fails if an existing record that may belong to one of the keys cannot be read.
    pub fn check_keys_readable(&self, effects: &WriteBatch) -> Result<()> {
        self.store.core().writer.check_keys_readable(&effects.to_vec())
    }

    /// Checks that this node's indexes have capacity for the keys that `effects` would add. The
    /// leader calls this before creating an entry, because replicas cannot reject one.
    ///
    /// # Errors
    /// Returns [`Error::KeyspaceFull`] if an index lacks the capacity.
    pub fn check_index_capacity(&self, effects: &WriteBatch) -> Result<()> {
        self.store.contents().check_index_capacity(effects.operations())
    }

    /// Removes this log, so that the node no longer has a replica of the shard. The shard's keys
    /// are not deleted.
    pub fn remove_replica(&self) -> Result<()> {
        ReplicatedLogsGuard::with_lock(self.store.core(), |logs| logs.remove_replica(self.shard))
    }
}

/// Issues read-ahead for the given entries, because reading through the memory mapping would
/// otherwise fault in one page at a time.
fn read_ahead(places: &[EntryLocation]) {
    const MAX_GAP: u64 = 4 << 10;
    let are_close = |place: &EntryLocation, next: &EntryLocation| {
        place.segment.id == next.segment.id && next.offset <= place.offset + place.length + MAX_GAP
    };
    for close in places.chunk_by(are_close) {
        let first = &close[0];
        let last = &close[close.len() - 1];
        let length = last.offset + last.length - first.offset;
        first.segment.file().will_need(first.offset, length as usize);
    }
}

/// Reads and decodes the log entry stored at `location`.
pub(crate) fn read_entry(location: &EntryLocation) -> Result<LoggedEntry> {
    let guard = pin();
    let mut header = None;
    let mut config = Vec::new();
    location.segment.with_record(&guard, location.offset, |_, record| {
        header = (record.kind == RecordKind::Entry).then(|| EntryHeader::decode(record.key));
        config = record.value.to_vec();
    })?;
    let corrupt = |detail| Error::corrupt(&location.segment.path, location.offset, detail);
    let header = header.unwrap_or(Err("this is not the header of an entry")).map_err(corrupt)?;
    if header.id != location.id {
        return Err(corrupt("this is the header of another entry"));
    }
    let payload = match header.carries {
        PayloadKind::Nothing => LoggedPayload::NoOp,
        PayloadKind::Config => LoggedPayload::Config(config),
        PayloadKind::Effects => {
            let mut batch = WriteBatch::new();
            for_each_write_record(location, |record, _, _| {
                batch.in_keyspace(record.keyspace);
                let tag = record.tag;
                let expires_at = record.expires_at;
                if let Some(value) = ValuePointer::from_record(record) {
                    let value = &read_value(location, value)?;
                    batch.push(record.key, WriteEffect::Set { value, tag, expires_at });
                    return Ok(());
                }
                let effect = match record.kind {
                    RecordKind::Set => WriteEffect::Set { value: record.value, tag, expires_at },
                    _ => WriteEffect::Remove,
                };
                batch.push(record.key, effect);
                Ok(())
            })?;
            LoggedPayload::Effects(batch)
        }
    };
    Ok(LoggedEntry { id: header.id, payload })
}

/// Reads the older value that one of an entry's deadline records points to.
fn read_value(entry: &EntryLocation, place: ValuePointer) -> Result<Vec<u8>> {
    let mut held = entry.values.iter().flat_map(|values| values.iter());
    let held = held.find(|held| held.place == place);
    let lost = || {
        let detail = "the value that the entry refers to is missing";
        Error::corrupt(&entry.segment.path, entry.offset, detail)
    };
    let value = held.ok_or_else(lost)?.segment.with_record(&pin(), place.offset, |_, record| {
        (record.sequence == place.sequence).then(|| record.value.to_vec())
    })?;
    value.ok_or_else(lost)
}

/// Calls `show` with each write record in an entry, along with the record's offset and length.
///
/// # Errors
/// Fails if a record cannot be read or if `show` fails.
pub fn for_each_write_record(
    place: &EntryLocation,
    mut show: impl FnMut(&crate::record::Record<'_>, u64, u64) -> Result<()>,
) -> Result<()> {
    let mut offset = place.offset + place.header;
    while offset < place.offset + place.length {
        let mut length = 0;
        let mut shown = None;
        // Pin the epoch separately for each record. A single long pin would prevent old index nodes
        // from being freed while the entry is replayed.
        place.segment.with_record(&pin(), offset, |header, record| {
            length = header.record_length();
            shown = Some(match shown {
                None => show(record, offset, length),
                // The read was retried after a device error. Fail here, because calling `show`
                // again would duplicate the effect.
                Some(_) => Err(Error::corrupt(&place.segment.path, offset, "the device failed")),
            });
        })?;
        shown.unwrap_or(Ok(()))?;
        offset += length;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
