//! Replays batches of records: ordinary write batches, replicated log entries, and replicated log
//! states.

use std::sync::Arc;

use super::is_user_record;
use crate::error::{Error, Result};
use crate::log::Segment;
use crate::manifest::SegmentRole;
use crate::reclaim::pin;
use crate::record::{Record, RecordKind, ValuePointer};
use crate::recovery::Recovery;
use crate::replicated::codec::{self, EntryHeader};
use crate::replicated::for_each_write_record;
use crate::replicated::replay::CheckpointCoverage;
use crate::replicated::tables::EntryLocation;
use crate::store::write::deadline::ReusedValues;

impl Recovery<'_> {
    /// Replays a batch, given the offset and length of each record. If the batch is a replicated
    /// log entry, its effects are deferred until the entry is known to be committed.
    pub(super) fn replay_batch(
        &mut self,
        segment: &Arc<Segment>,
        batch: &[(u64, u64)],
        covered: u64,
    ) -> Result<()> {
        let Some((offset, length)) = batch.first().copied() else { return Ok(()) };
        let coverage = CheckpointCoverage::for_offset(offset, covered);
        let mut first = None;
        // Pin for this record only, so that old index nodes can be freed while a large batch is
        // replayed.
        segment.with_record(&pin(), offset, |_, record| {
            first = Some((record.kind, record.shard, record.sequence, Vec::new()));
            if !is_user_record(record) {
                let bytes =
                    if record.kind == RecordKind::Entry { record.key } else { record.value };
                first = Some((record.kind, record.shard, record.sequence, bytes.to_vec()));
            }
        })?;
        let (kind, shard, sequence, bytes) = first.expect("the record was shown");
        let malformed = |detail| Error::corrupt(&segment.path, offset, detail);
        match kind {
            RecordKind::Entry => {
                let header = match EntryHeader::decode(&bytes) {
                    Ok(header) => header,
                    Err(detail) => return self.handle_corruption(malformed(detail)),
                };
                let end = batch.last().map_or(offset, |(offset, length)| offset + length);
                let values = self.count_records(segment, batch)?;
                let place = EntryLocation {
                    id: header.id,
                    first: sequence,
                    segment: Arc::clone(segment),
                    offset,
                    length: end - offset,
                    header: length,
                    carries: header.carries,
                    values: (!values.is_empty()).then(|| Arc::new(values)),
                };
                let due = self.replicated.replay_entry(shard, place, &header, coverage);
                self.replay_entries(&due)
            }
            // The dictionary was already loaded when the segment was opened.
            RecordKind::Dictionary => Ok(()),
            RecordKind::State => {
                self.count_records(segment, batch)?;
                for (offset, length) in batch {
                    self.replay_with_state(segment, (*offset, *length), coverage)?;
                }
                Ok(())
            }
            RecordKind::Set | RecordKind::Remove | RecordKind::Deadline
                if coverage == CheckpointCoverage::Reflected =>
            {
                self.count_records(segment, batch).map(drop)
            }
            RecordKind::Set | RecordKind::Remove | RecordKind::Deadline => {
                for (offset, length) in batch {
                    self.replay_again(segment, *offset, *length)?;
                }
                Ok(())
            }
        }
    }

    /// Replays one record of a batch that begins with a state record. The record being replayed is
    /// either a state record or a write that was made atomically with the batch's state records.
    fn replay_with_state(
        &mut self,
        segment: &Arc<Segment>,
        (offset, length): (u64, u64),
        coverage: CheckpointCoverage,
    ) -> Result<()> {
        let guard = pin();
        let mut outcome = Ok(());
        segment.with_record(&guard, offset, |_, record| {
            if record.kind == RecordKind::State {
                if coverage == CheckpointCoverage::Unknown {
                    segment.add_stale_bytes(length);
                }
                outcome = self.replay_state(segment, offset, record);
            } else if coverage == CheckpointCoverage::Unknown {
                outcome = self.replay_record(segment, (offset, length), record, coverage);
            }
        })?;
        outcome
    }

    fn replay_state(
        &mut self,
        segment: &Arc<Segment>,
        offset: u64,
        record: &Record<'_>,
    ) -> Result<()> {
        match codec::ReplicaMetadata::decode(record.value) {
            Ok(state) => {
                let due = self.replicated.replay_state_record(record.shard, state, segment.id);
                self.replay_entries(&due)
            }
            Err(detail) => self.handle_corruption(Error::corrupt(&segment.path, offset, detail)),
        }
    }

    /// Applies the effects of committed entries to the index.
    pub(in crate::recovery) fn replay_entries(&mut self, places: &[EntryLocation]) -> Result<()> {
        for place in places {
            for_each_write_record(place, |record, offset, length| {
                self.replay_record(
                    &place.segment,
                    (offset, length),
                    record,
                    CheckpointCoverage::Unknown,
                )
            })?;
        }
        Ok(())
    }

    /// Updates the replay counters for a batch without applying it. The batch's `Deadline` records
    /// point to older values, and the returned guards keep compaction from moving those values.
    fn count_records(
        &mut self,
        segment: &Arc<Segment>,
        batch: &[(u64, u64)],
    ) -> Result<ReusedValues> {
        let guard = pin();
        let mut values = Vec::new();
        for (number, (offset, _)) in batch.iter().enumerate() {
            let place = segment.with_record(&guard, *offset, |_, record| {
                self.update_record_stats(segment, record);
                ValuePointer::from_record(record)
            })?;
            if let Some(place) = place
                && let Some(owner) = self.segments.get_by_id(place.segment)
            {
                values.push((number, self.segments.prevent_value_relocation(&owner, place)));
            }
        }
        Ok(values.into_iter().collect())
    }

    pub(super) fn update_record_stats(&mut self, segment: &Segment, record: &Record<'_>) {
        self.report.records_replayed += 1;
        self.newest = self.newest.max(record.sequence);
        if segment.role == SegmentRole::Log {
            self.last_in_log = Some((segment.id, record.sequence));
        }
        if let Some(place) = ValuePointer::from_record(record) {
            segment.set_has_deadline_records();
            if let Some(owner) = self.segments.get_by_id(place.segment) {
                self.segments.mark_referenced(&owner);
            }
        }
    }

    fn replay_again(&mut self, segment: &Arc<Segment>, offset: u64, length: u64) -> Result<()> {
        let guard = pin();
        let mut outcome = Ok(());
        segment.with_record(&guard, offset, |_, record| {
            self.update_record_stats(segment, record);
            outcome =
                self.replay_record(segment, (offset, length), record, CheckpointCoverage::Unknown);
        })?;
        outcome
    }
}
