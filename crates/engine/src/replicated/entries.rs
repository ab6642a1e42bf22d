//! Appends, truncates and purges the entries of replicated logs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::codec::{self, EntryHeader, PayloadKind, ReplicaMetadata, TruncatedRange};
use super::tables::EntryLocation;
use super::write::{RecordDraft, ReplicatedLogsGuard, WrittenBatch, write};
use super::{ChangesOnLogReset, NewEntry, Payload, ReplicatedLog};
use crate::error::Result;
use crate::ids::{EntryId, EntryIndex, Sequence, ShardId};
use crate::limits::MAX_CONFIG_LENGTH;
use crate::log::reserve::SpaceClaim;
use crate::log::{Operation, Segments, WriteEffect};
use crate::store::write::deadline::ReusedValues;

impl ReplicatedLog {
    /// Appends entries with consecutive indexes. They are readable immediately, and become durable
    /// with the next [`sync`](crate::KvStore::sync).
    ///
    /// # Errors
    /// In addition to the usual write errors, returns [`Error::NoReplica`](crate::Error::NoReplica)
    /// if the replica has been removed. Entries appended before the failure remain in the log.
    ///
    /// # Panics
    /// Panics if an entry's index does not directly follow the previous one.
    pub fn append(&self, entries: &[NewEntry<'_>]) -> Result<()> {
        let core = self.store.core();
        for entry in entries {
            match entry.payload {
                Payload::NoOp => {}
                Payload::Effects(batch) => {
                    batch.assert_unconditional();
                    core.writer.check_operations(&batch.to_vec())?;
                }
                Payload::Config(bytes) => {
                    codec::check_length("configuration", bytes.len(), MAX_CONFIG_LENGTH)?;
                }
            }
        }
        // Look up the keys' current values before taking the lock, because this may read from disk.
        let held = |entry: &NewEntry<'_>| match entry.payload {
            Payload::Effects(batch) => core.writer.hold_reusable_values(batch.operations()),
            Payload::NoOp | Payload::Config(_) => ReusedValues::default(),
        };
        let mut values: Vec<ReusedValues> = entries.iter().map(held).collect();
        let mut appended = 0;
        core.compactor.retry_if_disk_full(
            || SpaceClaim::Remove,
            || {
                ReplicatedLogsGuard::with_lock(core, |logs| {
                    for entry in &entries[appended..] {
                        let values = &mut values[appended];
                        logs.append_entry(self.shard, entry, values, &core.writer.user_bytes)?;
                        appended += 1;
                    }
                    logs.ensure_shard_states_written();
                    Ok(())
                })
            },
        )
    }

    /// Records that the entries up to `id` are committed. The commit index is persisted only with
    /// the next entry, so it may be lower after a restart.
    ///
    /// # Errors
    /// Returns [`Error::NoReplica`](crate::Error::NoReplica) if the replica has been removed.
    pub fn save_commit_index(&self, id: EntryId) -> Result<()> {
        let mut tables = self.store.core().replicas.lock();
        let state = &mut tables.local_shard_log(self.shard)?.state;
        if state.committed.is_none_or(|old| old.index < id.index) {
            state.committed = Some(id);
        }
        Ok(())
    }

    /// Resets the log after a snapshot up to the entry `base` has been installed. Afterwards the
    /// log is empty, `base` counts as applied and purged, and `config` is the current
    /// configuration.
    pub fn reset(&self, base: EntryId, config: Option<(EntryId, &[u8])>) -> Result<()> {
        self.reset_with_writes(base, config, &ChangesOnLogReset::default())
    }

    /// Resets the log like [`reset`](ReplicatedLog::reset) and atomically applies `writes`. After a
    /// crash, either both or neither have taken effect.
    pub fn reset_with_writes(
        &self,
        base: EntryId,
        config: Option<(EntryId, &[u8])>,
        writes: &ChangesOnLogReset,
    ) -> Result<()> {
        let core = self.store.core();
        if let Some((_, bytes)) = config {
            codec::check_length("configuration", bytes.len(), MAX_CONFIG_LENGTH)?;
        }
        core.writer.check_operations(&writes.effects.to_vec())?;
        let config = config.map(|(id, bytes)| (id, bytes.to_vec()));
        let reset = |state: &mut ReplicaMetadata, _| {
            state.purged = Some(base);
            state.committed = Some(base);
            state.config = config;
        };
        ReplicatedLogsGuard::with_lock(core, |logs| logs.clear_entries(self.shard, writes, reset))?;
        if let Some(log) = core.replicas.lock().shards.get_mut(&self.shard) {
            log.applied = Some(base);
        }
        Ok(())
    }
}

impl ReplicatedLogsGuard<'_> {
    fn append_entry(
        &mut self,
        shard: ShardId,
        entry: &NewEntry<'_>,
        values: &mut ReusedValues,
        user_bytes: &AtomicU64,
    ) -> Result<()> {
        let log = self.tables.local_shard_log(shard)?;
        let next = log.last_entry_id().map_or(EntryIndex(0), |last| last.index.next());
        // A log that never had an entry may start at any index.
        let is_next = entry.id.index == next || log.last_entry_id().is_none();
        assert!(is_next, "entry {} is appended where {} is due", entry.id, next.0);
        let (carries, config) = match entry.payload {
            Payload::NoOp => (PayloadKind::Nothing, &[][..]),
            Payload::Effects(_) => (PayloadKind::Effects, &[][..]),
            Payload::Config(bytes) => (PayloadKind::Config, bytes),
        };
        let committed = log.state.committed.map(|id| id.index);
        let key = EntryHeader { id: entry.id, committed, carries }.encode();
        let mut records = vec![RecordDraft::Header { shard, key, config }];
        if let Payload::Effects(batch) = entry.payload {
            let effect = |draft| RecordDraft::Effect { shard, draft };
            records.extend(values.to_log_operations(batch.operations()).map(effect));
            user_bytes.fetch_add(batch.bytes(), Ordering::Relaxed);
        }
        let WrittenBatch { segment, first, offset, header, length } =
            write(&mut self.appender, &records)?;
        if let Payload::Effects(batch) = entry.payload {
            let expires = |operation: &Operation<'_>| {
                matches!(operation.effect, WriteEffect::Set { expires_at: Some(_), .. })
            };
            segment.add_expiring_records(batch.operations().filter(expires).count() as u64);
        }
        let values = (!values.is_empty()).then(|| {
            segment.set_has_deadline_records();
            Arc::new(std::mem::take(values))
        });
        let id = entry.id;
        self.tables.push(
            shard,
            EntryLocation { id, first, segment, offset, length, header, carries, values },
        );
        Ok(())
    }

    pub(super) fn truncate_entries(
        &mut self,
        shard: ShardId,
        last: Option<EntryIndex>,
    ) -> Result<()> {
        let log = self.tables.local_shard_log(shard)?;
        let kept =
            last.map_or(0, |last| log.count_entries_before(EntryIndex(last.0.saturating_add(1))));
        let Some(first) = log.entries.get(kept) else { return Ok(()) };
        let applied = log.applied.is_some_and(|applied| applied.index >= first.id.index);
        assert!(!applied, "what is applied is committed, and is never truncated");
        let mut state = log.state.clone();
        state.dead.push(dead_from(&self.contents.segments, first.first));
        self.write_state(shard, state)?;
        self.drop_entries(shard, kept);
        Ok(())
    }

    /// Removes the entries at position `from` and later from the in-memory tables.
    fn drop_entries(&mut self, shard: ShardId, from: usize) {
        let segments = self.tables.drop_entries_from(shard, from);
        self.update_applied_offsets(segments.iter());
    }

    pub(super) fn purge_entries(&mut self, shard: ShardId, up_to: EntryId) -> Result<()> {
        let log = self.tables.local_shard_log(shard)?;
        if log.state.purged.is_some_and(|purged| purged.index >= up_to.index) {
            return Ok(());
        }
        let next = log.applied.map_or(EntryIndex(0), |applied| applied.index.next());
        let unapplied = log.entry_locations(next, up_to.index.next()).next();
        assert!(unapplied.is_none(), "only what is applied is purged");
        let state = ReplicaMetadata { purged: Some(up_to), ..log.state.clone() };
        self.write_state(shard, state)?;
        self.tables.drop_entries_through(shard, up_to.index);
        Ok(())
    }

    /// Updates a shard's state and removes all of its entries. Unapplied entries are truncated and
    /// will never take effect.
    pub(super) fn clear_entries(
        &mut self,
        shard: ShardId,
        writes: &ChangesOnLogReset,
        change: impl FnOnce(&mut ReplicaMetadata, Option<EntryId>),
    ) -> Result<()> {
        let log = self.tables.local_shard_log(shard)?;
        let mut state = log.state.clone();
        let kept = log.applied_entry_count();
        if let Some(first) = log.entries.get(kept) {
            state.dead.push(dead_from(&self.contents.segments, first.first));
        }
        let last_applied = log.entries.get(kept.wrapping_sub(1)).map(|place| place.id.index);
        change(&mut state, log.last_entry_id());
        let mut states = vec![(shard, state)];
        let left =
            |other: &ShardId| Some((*other, self.tables.metadata_for_leftover_keys(*other)?));
        states.extend(writes.left_behind.iter().filter_map(left));
        self.write_shard_states_with_batch(states, &writes.effects)?;
        self.drop_entries(shard, kept);
        if let Some(index) = last_applied {
            self.tables.drop_entries_through(shard, index);
        }
        Ok(())
    }
}

/// Returns the range of sequence numbers from `first` to the end of the log.
fn dead_from(segments: &Segments, first: Sequence) -> TruncatedRange {
    TruncatedRange { first, last: segments.last_sequence() }
}
