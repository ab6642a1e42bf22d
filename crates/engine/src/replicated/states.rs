//! Writes the state records of replicated logs. The state of every shard is repeated in the newest
//! segment, so that older segments can be removed.

use std::sync::Arc;

use super::codec::{ReplicaMetadata, TruncatedRange};
use super::write::{RecordDraft, ReplicatedLogsGuard, WrittenBatch, write};
use crate::error::Result;
use crate::ids::{Sequence, ShardId};
use crate::log::append::{RecordPlacement, space_claim_for_batch};
use crate::log::commit::RecordIndexUpdate;
use crate::log::{Operation, Segment, WriteEffect};
use crate::manifest::SegmentRole;
use crate::ordered::{PathHint, RecordContent};
use crate::reclaim::pin;
use crate::record::RecordKind;
use crate::store::write::batch::WriteBatch;
use crate::store::write::deadline::PendingLogOperation;

impl ReplicatedLogsGuard<'_> {
    /// Applies `change` to the state of `shard` and appends the result to the log.
    pub(super) fn update_shard_state(
        &mut self,
        shard: ShardId,
        change: impl FnOnce(&mut ReplicaMetadata),
    ) -> Result<()> {
        let mut state = self.tables.local_shard_log(shard)?.state.clone();
        change(&mut state);
        self.write_state(shard, state)
    }

    /// Writes a shard's new state. If the active segment does not yet contain the states of all
    /// shards, writes those too.
    pub(super) fn write_state(&mut self, shard: ShardId, state: ReplicaMetadata) -> Result<()> {
        self.write_shard_states_with_batch(vec![(shard, state)], &WriteBatch::default())
    }

    /// Atomically appends new shard states together with key writes that are not part of any
    /// replicated log entry. The writes are visible in the index when this returns.
    pub(super) fn write_shard_states_with_batch(
        &mut self,
        states: Vec<(ShardId, ReplicaMetadata)>,
        effects: &WriteBatch,
    ) -> Result<()> {
        let record = |(shard, state): &(ShardId, ReplicaMetadata)| RecordDraft::State {
            shard: *shard,
            value: state.encode(),
        };
        let mut records: Vec<RecordDraft<'_>> = states.iter().map(record).collect();
        let operations = effects.operations();
        let effect = |operation| {
            let draft = PendingLogOperation::new(operation, None);
            RecordDraft::Effect { shard: ShardId(0), draft }
        };
        records.extend(operations.clone().map(effect));
        let mut written = None;
        let mut changes = Vec::new();
        self.appender.append(
            &records,
            space_claim_for_batch(&records),
            |number, segment, placed| {
                let RecordPlacement { offset, length, sequence } = placed;
                if let Some(effect) = number.checked_sub(states.len()) {
                    let Operation { keyspace, key, effect } = effects.operation(effect);
                    let kind = if effect == WriteEffect::Remove {
                        RecordKind::Remove
                    } else {
                        RecordKind::Set
                    };
                    let hash = self.contents.hash(key);
                    let location = segment.location(offset);
                    let old = None;
                    let way = PathHint::UNKNOWN;
                    let change = RecordIndexUpdate {
                        keyspace,
                        hash,
                        location,
                        length,
                        sequence,
                        kind,
                        content: RecordContent::from_effect(kind, effect),
                        old,
                        way,
                        is_blind: false,
                    };
                    changes.push(change);
                } else {
                    let new = WrittenBatch {
                        segment: Arc::clone(segment),
                        first: sequence,
                        offset,
                        header: length,
                        length: 0,
                    };
                    written.get_or_insert(new).length += length;
                }
            },
        )?;
        let keys = operations.map(|operation| operation.key);
        self.contents
            .apply(keys.zip(changes.iter().copied()), &pin())
            .inspect_err(|error| self.contents.segments.fence.raise(error))?;
        self.track_state_records(&written.expect("there is a state"));
        for (shard, state) in states {
            self.tables.shards.entry(shard).or_default().state = state;
        }
        self.ensure_shard_states_written();
        Ok(())
    }

    /// Ensures that the active segment contains the state of every shard, which makes older state
    /// records obsolete.
    pub fn ensure_shard_states_written(&mut self) {
        let active = self.appender.active_segment().map(|segment| segment.id);
        if self.tables.states_from != active {
            // A failure, such as a full disk, can be ignored. The next write tries again, and no
            // segment is removed until the shard states have been written.
            let _ = self.write_all_shard_states();
        }
    }

    /// Writes the state of every shard, so that recovery finds the current commit indexes.
    pub fn write_all_shard_states(&mut self) -> Result<()> {
        self.forget_dead();
        let state = |(shard, log): (&ShardId, &super::tables::ShardLog)| RecordDraft::State {
            shard: *shard,
            value: log.state.encode(),
        };
        let records: Vec<RecordDraft<'_>> = self.tables.shards.iter().map(state).collect();
        if records.is_empty() {
            // There are no shards yet, because creating the first replica failed for lack of space.
            return Ok(());
        }
        let written = write(&mut self.appender, &records)?;
        self.track_state_records(&written);
        self.tables.states_from = Some(written.segment.id);
        self.tables.has_unstored_commits = false;
        Ok(())
    }

    pub(super) fn track_state_records(&mut self, written: &WrittenBatch) {
        // Count state records as stale immediately. Only the newest ones matter, so compaction
        // never needs to copy them.
        written.segment.add_stale_bytes(written.length);
        self.tables.newest_state =
            Some((Arc::clone(&written.segment), written.offset + written.length));
        self.update_applied_offsets(std::iter::once(&written.segment));
    }

    /// Forgets truncated sequence ranges whose records can no longer exist in any segment.
    fn forget_dead(&mut self) {
        if self.tables.shards.values().all(|log| log.state.dead.is_empty()) {
            return;
        }
        let of_log = |segment: &Arc<Segment>| segment.role == SegmentRole::Log;
        let logs = self.contents.segments.all().into_iter().filter(of_log);
        let mut born: Vec<Sequence> = logs.map(|segment| segment.born).collect();
        born.sort();
        let may_hold = |dead: &TruncatedRange, number: usize| {
            // Bound this segment's sequence numbers by the creation of the segment after next. The
            // next segment gives no such bound, because it may have been created in advance, while
            // this one was still being written.
            let end = born.get(number + 2);
            born[number] <= dead.last && end.is_none_or(|end| dead.first < *end)
        };
        for log in self.tables.shards.values_mut() {
            log.state.dead.retain(|dead| (0..born.len()).any(|number| may_hold(dead, number)));
        }
    }
}
