//! Applies committed entries of replicated logs to the index.
//!
//! ```text
//!  collect the entry's records ─▶ prefetch index buckets ─▶ prefetch old records
//!                              ─▶ look up all keys ─▶ update the index
//! ```
//!
//! Each write in an entry is called an effect. Applying an effect to a key that is not in the CPU
//! cache costs three cache misses. An entry's effects are therefore collected first and looked up
//! together, so that their misses overlap. All lookups finish before the index is modified, so a
//! failed read never leaves an entry partly applied. A `Set` [skips](crate::keyspaces::blind)
//! reading the old record if that record is not in memory.
//!
//! Lock order: the appender, then the tables.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::codec::{EntryHeader, PayloadKind};
use super::tables::{EntryLocation, Replicas};
use super::{ReplicatedLog, ReplicatedLogsGuard, for_each_write_record, read_ahead};
use crate::error::Result;
use crate::ids::{EntryId, EntryIndex};
use crate::log::Segment;
use crate::log::commit::RecordIndexUpdate;
use crate::log::misses::CacheMisses;
use crate::ordered::{LOOKUP_BATCH_SIZE, PathHint, RecordContent};
use crate::reclaim::{Guard, pin};
use crate::record::RecordKind;
use crate::store::contents::StoreContents;
use crate::store::write::previous;

/// Number of entries to apply before yielding to waiting writers.
const APPLY_BATCH_SIZE: usize = 64;

/// The writes of a committed log entry that are about to be applied to the index.
#[derive(Default)]
struct PendingEffects {
    /// All keys, concatenated.
    keys: Vec<u8>,
    changes: Vec<(Range<usize>, RecordIndexUpdate)>,
}

impl PendingEffects {
    fn push(&mut self, key: &[u8], change: RecordIndexUpdate) {
        let begin = self.keys.len();
        self.keys.extend_from_slice(key);
        self.changes.push((begin..self.keys.len(), change));
    }

    /// Applies all of the entry's writes to the index, or none of them if an error occurs.
    fn apply(mut self, contents: &StoreContents, replicas: &Replicas, guard: &Guard) -> Result<()> {
        let mut wanted = Vec::new();
        let mut found = Vec::new();
        for changes in self.changes.chunks_mut(LOOKUP_BATCH_SIZE) {
            wanted.clear();
            for (key, change) in &mut *changes {
                let keyspace = contents.keyspace(change.keyspace, guard)?;
                let key = (keyspace, change.hash, &self.keys[key.clone()]);
                change.is_blind = change.kind == RecordKind::Set
                    && previous::should_skip_read(contents, replicas, guard, key);
                if !change.is_blind {
                    wanted.push(key);
                }
            }
            if contents.segments.memory.is_exceeded() {
                // Submit all disk reads together, so that they run in parallel.
                wanted.iter().for_each(|(keyspace, _, key)| {
                    contents.record_cache_misses_for_key(keyspace, key, guard)
                });
                CacheMisses::take().fetch(&contents.segments);
            }
            contents.prefetch(wanted.iter().copied(), guard);
            previous::find_previous_records(contents, guard, &wanted, &mut found)?;
            let looked_up = changes.iter_mut().filter(|(_, change)| !change.is_blind);
            for ((_, change), previous) in looked_up.zip(found.drain(..)) {
                (change.old, change.way) = (previous.record, previous.way);
            }
        }
        let PendingEffects { keys, changes } = self;
        contents.try_apply(changes.iter().map(|(key, change)| (&keys[key.clone()], *change)), guard)
    }
}

impl ReplicatedLog {
    /// Applies the entries up to and including `up_to`, which must be committed. Only one thread
    /// may call this at a time.
    ///
    /// # Errors
    /// Returns [`Error::NoReplica`](crate::Error::NoReplica) if the replica has been removed. Also
    /// fails if an entry, or a record that may belong to one of its keys, cannot be read, in which
    /// case [`has_unreadable_keys`](crate::KvStore::has_unreadable_keys) becomes true. All earlier
    /// entries remain applied, and the call can be retried.
    pub fn apply(&self, up_to: EntryIndex) -> Result<()> {
        let core = self.store.core();
        core.contents.check_open()?;
        loop {
            let mut places = {
                let mut tables = core.replicas.lock();
                let log = tables.local_shard_log(self.shard)?;
                let next = log.applied.map_or(EntryIndex(0), |applied| applied.index.next());
                let due = log.entry_locations(next, up_to.next()).take(APPLY_BATCH_SIZE);
                let due: Vec<EntryLocation> = due.collect();
                // Advance the commit index before changing any keys, because compaction must
                // persist it before discarding the records that these entries replace.
                log.state.committed = log.state.committed.max(due.last().map(|place| place.id));
                tables.has_unstored_commits |= !due.is_empty();
                due
            };
            if places.is_empty() {
                return Ok(());
            }
            // Read ahead if the backlog is long, because its entries may have been evicted from the
            // page cache.
            if places.len() == APPLY_BATCH_SIZE && core.contents.segments.memory.is_exceeded() {
                read_ahead(&places);
            }
            let mut applied = 0;
            let mut config = None;
            let mut outcome = Ok(());
            for place in &places {
                match self.apply_entry(place) {
                    Ok(carried) => config = carried.map(|bytes| (place.id, bytes)).or(config),
                    Err(error) => {
                        outcome = Err(error);
                        break;
                    }
                }
                applied += 1;
            }
            places.truncate(applied);
            self.mark_entries_applied(&places, config)?;
            outcome.inspect_err(|error| {
                let hides = error.is_corruption() || error.is_unreadable();
                core.contents.hides_keys.fetch_or(hides, Ordering::AcqRel);
            })?;
        }
    }

    /// Marks these entries as applied, and records the newest configuration among them.
    fn mark_entries_applied(
        &self,
        places: &[EntryLocation],
        config: Option<(EntryId, Vec<u8>)>,
    ) -> Result<()> {
        let Some(last) = places.last() else { return Ok(()) };
        let core = self.store.core();
        // Holding the appender lock ensures that a checkpoint sees the entries as applied in either
        // all segments or none.
        let mut logs =
            ReplicatedLogsGuard::new(&core.contents, core.log_end.lock(), &core.replicas);
        logs.tables.mark_applied(self.shard, places);
        let log = logs.tables.local_shard_log(self.shard)?;
        log.applied = Some(last.id);
        log.state.config = config.or(log.state.config.take());
        logs.update_applied_offsets(places.iter().map(|place| &place.segment));
        Ok(())
    }

    /// Applies all effects of an entry, or none if an error occurs. Returns the entry's
    /// configuration, if it carries one.
    fn apply_entry(&self, place: &EntryLocation) -> Result<Option<Vec<u8>>> {
        let core = self.store.core();
        let guard = pin();
        let mut config = None;
        place.segment.with_record(&guard, place.offset, |_, record| {
            let header = EntryHeader::decode(record.key).ok();
            let carries_config = header.is_some_and(|header| header.carries == PayloadKind::Config);
            config = carries_config.then(|| record.value.to_vec());
        })?;
        let mut gathered = PendingEffects::default();
        let shown = for_each_write_record(place, |record, offset, length| {
            let change = RecordIndexUpdate {
                keyspace: record.keyspace,
                hash: core.contents.hash(record.key),
                location: place.segment.location(offset),
                length,
                sequence: record.sequence,
                kind: record.kind,
                content: RecordContent::from_record(record),
                old: None,
                way: PathHint::UNKNOWN,
                is_blind: false,
            };
            if let Some(deadline) = record.expires_at {
                core.expirer.record_deadline(record.key, &change, deadline);
            }
            gathered.push(record.key, change);
            Ok(())
        });
        shown.and_then(|()| gathered.apply(&core.contents, &core.replicas, &guard))?;
        Ok(config)
    }
}

impl ReplicatedLogsGuard<'_> {
    /// Updates the applied offset of each given segment, and the applied sequence number of the
    /// whole log.
    pub(super) fn update_applied_offsets<'a>(
        &self,
        segments: impl Iterator<Item = &'a Arc<Segment>>,
    ) {
        let mut seen = BTreeSet::new();
        for segment in segments.filter(|segment| seen.insert(segment.id)) {
            segment.set_applied_offset(
                self.tables.applied_end_offset(segment.id, segment.end_offset()),
            );
        }
        let last = self.contents.segments.last_sequence();
        self.contents.segments.set_applied_sequence(self.tables.applied_sequence(last));
    }
}
