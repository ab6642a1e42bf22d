//! Replicated logs: the logs of many Raft groups, one for each shard, stored in the log of one
//! node.
//!
//! ```text
//!  shard 1: append ──┐                      ┌─▶ sync, one for all ─▶ (a majority has it) ─▶ apply: index
//!  shard 2: append ──┼─▶ the node's one log ┤
//!  shard 3: vote   ──┘                      └─▶ read, for followers that are behind
//!
//!  an entry:   ┌ Entry: term, index, committed ┬ Set k v ┬ Remove k ┐      one batch
//! ```
//!
//! Each value is written only once: when an entry is applied, the index refers to the records of
//! the entry itself. Readers do not see entries before that. If a new leader replaces an entry, the
//! entry is truncated. Its records stay in the log, but their sequences are marked as *dead*.
//!
//! # Invariants
//! - The applied entries of a shard have ascending sequences. So the record with the higher
//!   sequence is the newer one, as everywhere in the engine.
//! - Each new segment of the log soon contains the state of all shards. A segment is removed only
//!   after newer states are on disk, and all its entries were purged.
//! - This module does not sync. Appended data is durable after [`KvStore::sync`].
//!
//! A store with replicated logs is written through them. Data that belongs to no entry, such as a
//! snapshot, is written like [`KvStore::write_unsynced`].

pub mod codec;
pub mod tables;

mod apply;
mod entries;
mod lifecycle;
mod places;
pub mod replay;
mod states;
mod write;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::error::{Error, Result};
use crate::ids::{EntryId, EntryIndex, ShardId};
use crate::log::Effect;
use crate::manifest::Role;
use crate::reclaim::pin;
use crate::record::{Kind, ValuePlace};
use crate::store::KvStore;
use crate::store::batch::WriteBatch;
pub use codec::Pledge;
use codec::{Carries, EntryHeader, Presence};
use tables::Place;
pub use write::{LockedLogs, check_effects};

/// The content of an entry.
#[derive(Clone, Copy, Debug)]
pub enum Payload<'a> {
    /// Nothing.
    NoOp,
    /// Writes. They become visible when the entry is applied. Not empty.
    Effects(&'a WriteBatch),
    /// A configuration in a format of the caller.
    Config(&'a [u8]),
}

/// An entry to append.
#[derive(Clone, Copy, Debug)]
pub struct NewEntry<'a> {
    /// The id.
    pub id: EntryId,
    /// The content.
    pub payload: Payload<'a>,
}

/// The content of an entry that was read.
#[derive(Clone, Debug)]
pub enum LoggedPayload {
    /// Nothing.
    NoOp,
    /// Effects.
    Effects(WriteBatch),
    /// A configuration.
    Config(Vec<u8>),
}

/// An entry that was read from the log.
#[derive(Clone, Debug)]
pub struct LoggedEntry {
    /// The id.
    pub id: EntryId,
    /// The content.
    pub payload: LoggedPayload,
}

/// What is written atomically with a [reset](ReplicatedLog::reset_with).
#[derive(Clone, Debug, Default)]
pub struct ResetWrites {
    /// Writes that are visible at once.
    pub effects: WriteBatch,
    /// Shards without a replicated log on this node that may have keys here.
    pub left_behind: BTreeSet<ShardId>,
}

/// The state of a replicated log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicatedState {
    /// The saved vote, in a format of the caller.
    pub vote: Option<Vec<u8>>,
    /// The newest purged entry.
    pub purged: Option<EntryId>,
    /// The newest entry; `purged` if there are no others.
    pub last: Option<EntryId>,
    /// The newest entry known to be committed. After the store is opened, this may be an older one
    /// than before.
    pub committed: Option<EntryId>,
    /// The newest entry that the index reflects.
    pub applied: Option<EntryId>,
    /// The newest applied configuration, and the id of its entry.
    pub config: Option<(EntryId, Vec<u8>)>,
    /// The promises of earlier replicas of the shard on this node.
    pub pledge: Option<Pledge>,
}

/// The replicated log of one shard.
///
/// # Errors
/// Changes have the errors of [`append`](crate::KvStore::append), and reads those of
/// [`Keyspace::get`](crate::Keyspace::get). Both return [`NoReplica`](crate::Error::NoReplica) if
/// the store has no replica of the shard.
#[derive(Clone, Debug)]
pub struct ReplicatedLog {
    store: KvStore,
    shard: ShardId,
}

#[cfg(feature = "server")]
impl KvStore {
    /// Opens the replicated log of `shard`, and creates it if necessary. Must not be combined with
    /// [`append`](KvStore::append) and [`apply`](KvStore::apply), which require that they are the
    /// only writers.
    pub fn create_replica(&self, shard: ShardId) -> Result<ReplicatedLog> {
        LockedLogs::change(self.core(), |logs| logs.make_replica(shard))?;
        Ok(ReplicatedLog { store: self.clone(), shard })
    }

    /// The replicated log of `shard`, if there is one.
    pub fn existing_replica(&self, shard: ShardId) -> Option<ReplicatedLog> {
        let is_here = self.core().replicas.lock().replica(shard).is_ok();
        is_here.then(|| ReplicatedLog { store: self.clone(), shard })
    }

    /// Whether `shard` has or had a replicated log on this node.
    pub fn had_replica(&self, shard: ShardId) -> bool {
        self.core().replicas.lock().shards.contains_key(&shard)
    }

    /// Whether the store has or had a replicated log.
    pub fn is_replicated(&self) -> bool {
        self.core().replicas.in_use()
    }

    /// The shards that had a replicated log on this node and may still have keys here.
    pub fn left_behind(&self) -> Vec<ShardId> {
        let tables = self.core().replicas.lock();
        let gone = tables.shards.iter().filter(|(_, log)| log.state.presence == Presence::Gone);
        gone.map(|(shard, _)| *shard).collect()
    }

    /// Records that a shard without a replicated log on this node may have keys here. Not synced.
    ///
    /// # Errors
    /// If the store is fenced or full.
    pub fn note_left_behind(&self, shard: ShardId) -> Result<()> {
        LockedLogs::change(self.core(), |logs| logs.note_left_behind(shard))
    }

    /// Records that all keys were deleted of a shard that had a replicated log on this node. Not
    /// synced.
    ///
    /// # Errors
    /// If the store is fenced or full.
    pub fn note_cleared(&self, shard: ShardId) -> Result<()> {
        LockedLogs::change(self.core(), |logs| logs.note_cleared(shard))
    }

    /// Creates the replicated log of `into` by splitting that of `shard`, after `shard` has applied
    /// the entry that decides this. The new log is empty and has `config` as its configuration. It
    /// starts after an entry of term 0 that counts as applied and purged. Does nothing if `into`
    /// has or had a log.
    ///
    /// Not synced. But if the new log is on disk, so is the fact that everything `shard` has
    /// applied by now is committed.
    pub fn split_replica(&self, shard: ShardId, into: ShardId, config: &[u8]) -> Result<()> {
        codec::check_length("configuration", config.len(), crate::limits::MAX_CONFIG_LENGTH)?;
        LockedLogs::change(self.core(), |logs| logs.split_replica(shard, into, config))
    }

    /// For each replicated log, the last entry that is more than `bytes` before the end of the
    /// store's log. Segments with such entries cannot be compacted.
    pub fn entries_behind(&self, bytes: u64) -> BTreeMap<ShardId, EntryIndex> {
        let core = self.core();
        let mut logs = core.contents.segments.all();
        logs.retain(|segment| segment.role == Role::Log);
        logs.sort_by_key(|segment| Reverse(segment.id));
        let mut length = 0;
        let behind = logs.iter().find(|segment| {
            length += segment.end();
            length > bytes
        });
        behind.map(|segment| core.replicas.entries_before(segment.id)).unwrap_or_default()
    }

    /// For each replicated log, the approximate bytes of memory that its entries take.
    pub fn memory_of_entries(&self) -> BTreeMap<ShardId, u64> {
        let tables = self.core().replicas.lock();
        let here = tables.shards.iter().filter(|(_, log)| log.is_here());
        here.map(|(shard, log)| (*shard, log.entries.memory() as u64)).collect()
    }

    /// The shards with a replicated log on this node.
    pub fn replicated_shards(&self) -> Vec<ShardId> {
        let tables = self.core().replicas.lock();
        let here = tables.shards.iter().filter(|(_, log)| log.is_here());
        here.map(|(shard, _)| *shard).collect()
    }
}

impl ReplicatedLog {
    /// The shard of this log.
    pub fn shard(&self) -> ShardId {
        self.shard
    }

    /// The state of this log.
    ///
    /// # Errors
    /// [`Error::NoReplica`].
    pub fn state(&self) -> Result<ReplicatedState> {
        let mut tables = self.store.core().replicas.lock();
        let log = tables.replica(self.shard)?;
        Ok(ReplicatedState {
            vote: (!log.state.vote.is_empty()).then(|| log.state.vote.clone()),
            purged: log.state.purged,
            last: log.last(),
            committed: log.state.committed,
            applied: log.applied,
            config: log.state.config.clone(),
            pledge: log.state.pledge.clone(),
        })
    }

    /// Saves a vote. It is durable after the next [`sync`](KvStore::sync).
    ///
    /// # Errors
    /// [`Error::TooLarge`] above [`MAX_VOTE_LENGTH`](crate::limits::MAX_VOTE_LENGTH); as
    /// [`append`](ReplicatedLog::append).
    pub fn save_vote(&self, vote: &[u8]) -> Result<()> {
        codec::check_length("vote", vote.len(), crate::limits::MAX_VOTE_LENGTH)?;
        LockedLogs::change(self.store.core(), |logs| {
            logs.change_state(self.shard, |state| state.vote = vote.to_vec())
        })
    }

    /// Removes all entries after `last`, or all entries if it is `None`. Durable after the next
    /// [`sync`](KvStore::sync).
    ///
    /// # Panics
    /// If one of them was applied.
    pub fn truncate_after(&self, last: Option<EntryIndex>) -> Result<()> {
        LockedLogs::change(self.store.core(), |logs| logs.truncate_entries(self.shard, last))
    }

    /// Removes the entries up to `up_to`, which must be applied. They can no longer be read. Their
    /// values remain as long as the index refers to them.
    ///
    /// # Panics
    /// If one of them was not applied.
    pub fn purge(&self, up_to: EntryId) -> Result<()> {
        LockedLogs::change(self.store.core(), |logs| logs.purge_entries(self.shard, up_to))
    }

    /// The id of the entry at `index`, if it exists and is not purged.
    ///
    /// # Errors
    /// [`Error::NoReplica`].
    pub fn id_at(&self, index: EntryIndex) -> Result<Option<EntryId>> {
        let mut tables = self.store.core().replicas.lock();
        let log = tables.replica(self.shard)?;
        Ok(log.place(index).map(|place| place.id))
    }

    /// Reads the entries with these indexes, up to about `max_bytes` of records, but at least one.
    pub fn read(
        &self,
        indexes: std::ops::Range<EntryIndex>,
        max_bytes: u64,
    ) -> Result<Vec<LoggedEntry>> {
        let core = self.store.core();
        core.contents.check_open()?;
        let mut bytes = 0;
        let places: Vec<Place> = {
            let mut tables = core.replicas.lock();
            let log = tables.replica(self.shard)?;
            let fits = |place: &Place| {
                bytes += place.read_length();
                bytes <= max_bytes || bytes == place.read_length()
            };
            log.places(indexes.start, indexes.end).take_while(fits).collect()
        };
        read_ahead(&places);
        places.iter().map(read_entry).collect()
    }

    /// The bytes that [`read`](ReplicatedLog::read) reads for all kept entries from `index` on.
    ///
    /// # Errors
    /// [`Error::NoReplica`].
    pub fn bytes_from(&self, index: EntryIndex) -> Result<u64> {
        let mut tables = self.store.core().replicas.lock();
        let log = tables.replica(self.shard)?;
        Ok(log.entries.bytes_from(log.count_before(index)))
    }

    /// Checks that these effects could be applied.
    ///
    /// # Errors
    /// If a record that may belong to one of the keys cannot be read.
    pub fn check(&self, effects: &WriteBatch) -> Result<()> {
        self.store.core().writer.check_keys(&effects.to_vec())
    }

    /// Checks that the indexes of this node have room for the new keys of these effects. The leader
    /// calls this before it creates an entry, because replicas cannot refuse one.
    ///
    /// # Errors
    /// [`Error::KeyspaceFull`].
    pub fn check_room(&self, effects: &WriteBatch) -> Result<()> {
        self.store.contents().check_room(effects.operations())
    }

    /// Removes the log: this node no longer has a replica of the shard. Its keys remain.
    pub fn forget(&self) -> Result<()> {
        LockedLogs::change(self.store.core(), |logs| logs.forget_replica(self.shard))
    }
}

/// Requests entries from the device together. A mapping would wait for each of their pages.
fn read_ahead(places: &[Place]) {
    const MAX_GAP: u64 = 4 << 10;
    let are_close = |place: &Place, next: &Place| {
        place.segment.id == next.segment.id && next.offset <= place.offset + place.length + MAX_GAP
    };
    for close in places.chunk_by(are_close) {
        let first = &close[0];
        let last = &close[close.len() - 1];
        let length = last.offset + last.length - first.offset;
        first.segment.file().will_need(first.offset, length as usize);
    }
}

/// Reads the entry at `place`.
pub(crate) fn read_entry(place: &Place) -> Result<LoggedEntry> {
    let guard = pin();
    let mut header = None;
    let mut config = Vec::new();
    place.segment.record(&guard, place.offset, |_, record| {
        header = (record.kind == Kind::Entry).then(|| EntryHeader::decode(record.key));
        config = record.value.to_vec();
    })?;
    let corrupt = |detail| Error::corrupt(&place.segment.path, place.offset, detail);
    let header = header.unwrap_or(Err("this is not the header of an entry")).map_err(corrupt)?;
    if header.id != place.id {
        return Err(corrupt("this is the header of another entry"));
    }
    let payload = match header.carries {
        Carries::Nothing => LoggedPayload::NoOp,
        Carries::Config => LoggedPayload::Config(config),
        Carries::Effects => {
            let mut batch = WriteBatch::new();
            each_effect(place, |record, _, _| {
                batch.in_keyspace(record.keyspace);
                let tag = record.tag;
                let expires_at = record.expires_at;
                if let Some(value) = ValuePlace::of(record) {
                    let value = &read_value(place, value)?;
                    batch.push(record.key, Effect::Set { value, tag, expires_at });
                    return Ok(());
                }
                let effect = match record.kind {
                    Kind::Set => Effect::Set { value: record.value, tag, expires_at },
                    _ => Effect::Remove,
                };
                batch.push(record.key, effect);
                Ok(())
            })?;
            LoggedPayload::Effects(batch)
        }
    };
    Ok(LoggedEntry { id: header.id, payload })
}

/// Reads a value that an entry refers to.
fn read_value(entry: &Place, place: ValuePlace) -> Result<Vec<u8>> {
    let mut held = entry.values.iter().flat_map(|values| values.iter());
    let held = held.find(|held| held.place == place);
    let lost = || {
        let detail = "the value that the entry refers to is missing";
        Error::corrupt(&entry.segment.path, entry.offset, detail)
    };
    let value = held.ok_or_else(lost)?.segment.record(&pin(), place.offset, |_, record| {
        (record.sequence == place.sequence).then(|| record.value.to_vec())
    })?;
    value.ok_or_else(lost)
}

/// Calls `show` for each effect of an entry, with its offset and length.
///
/// # Errors
/// The errors of `show`, or that a record cannot be read.
pub fn each_effect(
    place: &Place,
    mut show: impl FnMut(&crate::record::Record<'_>, u64, u64) -> Result<()>,
) -> Result<()> {
    let mut offset = place.offset + place.header;
    while offset < place.offset + place.length {
        let mut length = 0;
        let mut shown = None;
        // Pinned for one effect only: the replay applies each one to the index at once.
        place.segment.record(&pin(), offset, |header, record| {
            length = header.record_length();
            shown = Some(match shown {
                None => show(record, offset, length),
                // Showing the record twice would produce two effects.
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
