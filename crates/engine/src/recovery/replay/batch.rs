//! Replays batches of records: ordinary write batches, replicated log entries, and replicated log
//! states.

use std::sync::Arc;

use super::is_of_key;
use crate::error::{Error, Result};
use crate::log::Segment;
use crate::manifest::Role;
use crate::reclaim::pin;
use crate::record::{Kind, Record, ValuePlace};
use crate::recovery::Recovery;
use crate::replicated::codec::{self, EntryHeader};
use crate::replicated::each_effect;
use crate::replicated::replay::Coverage;
use crate::replicated::tables::Place;
use crate::store::deadline::HeldValues;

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
        let coverage = Coverage::of(offset, covered);
        let mut first = None;
        // Pin for this record only, so that old index nodes can be freed while a large batch is
        // replayed.
        segment.record(&pin(), offset, |_, record| {
            first = Some((record.kind, record.shard, record.sequence, Vec::new()));
            if !is_of_key(record) {
                let bytes = if record.kind == Kind::Entry { record.key } else { record.value };
                first = Some((record.kind, record.shard, record.sequence, bytes.to_vec()));
            }
        })?;
        let (kind, shard, sequence, bytes) = first.expect("the record was shown");
        let malformed = |detail| Error::corrupt(&segment.path, offset, detail);
        match kind {
            Kind::Entry => {
                let header = match EntryHeader::decode(&bytes) {
                    Ok(header) => header,
                    Err(detail) => return self.note_corruption(malformed(detail)),
                };
                let end = batch.last().map_or(offset, |(offset, length)| offset + length);
                let values = self.count_records(segment, batch)?;
                let place = Place {
                    id: header.id,
                    first: sequence,
                    segment: Arc::clone(segment),
                    offset,
                    length: end - offset,
                    header: length,
                    carries: header.carries,
                    values: (!values.is_empty()).then(|| Arc::new(values)),
                };
                let due = self.replicated.entry(shard, place, &header, coverage);
                self.replay_entries(&due)
            }
            // The dictionary was already loaded when the segment was opened.
            Kind::Dictionary => Ok(()),
            Kind::State => {
                self.count_records(segment, batch)?;
                for (offset, length) in batch {
                    self.replay_with_state(segment, (*offset, *length), coverage)?;
                }
                Ok(())
            }
            Kind::Set | Kind::Remove | Kind::Deadline if coverage == Coverage::Reflected => {
                self.count_records(segment, batch).map(drop)
            }
            Kind::Set | Kind::Remove | Kind::Deadline => {
                for (offset, length) in batch {
                    self.replay_again(segment, *offset, *length)?;
                }
                Ok(())
            }
        }
    }

    /// Replays one record of a batch that begins with a state record. The record is either another
    /// state or a write made atomically with the states.
    fn replay_with_state(
        &mut self,
        segment: &Arc<Segment>,
        (offset, length): (u64, u64),
        coverage: Coverage,
    ) -> Result<()> {
        let guard = pin();
        let mut outcome = Ok(());
        segment.record(&guard, offset, |_, record| {
            if record.kind == Kind::State {
                if coverage == Coverage::Unknown {
                    segment.add_stale(length);
                }
                outcome = self.replay_state(segment, offset, record);
            } else if coverage == Coverage::Unknown {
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
        match codec::State::decode(record.value) {
            Ok(state) => {
                let due = self.replicated.state(record.shard, state, segment.id);
                self.replay_entries(&due)
            }
            Err(detail) => self.note_corruption(Error::corrupt(&segment.path, offset, detail)),
        }
    }

    /// Applies the effects of committed entries to the index.
    pub(in crate::recovery) fn replay_entries(&mut self, places: &[Place]) -> Result<()> {
        for place in places {
            each_effect(place, |record, offset, length| {
                self.replay_record(&place.segment, (offset, length), record, Coverage::Unknown)
            })?;
        }
        Ok(())
    }

    /// Updates the replay counters for a batch without applying it. Returns holds on the older
    /// values that its deadline records point to.
    fn count_records(
        &mut self,
        segment: &Arc<Segment>,
        batch: &[(u64, u64)],
    ) -> Result<HeldValues> {
        let guard = pin();
        let mut values = Vec::new();
        for (number, (offset, _)) in batch.iter().enumerate() {
            let place = segment.record(&guard, *offset, |_, record| {
                self.count_record(segment, record);
                ValuePlace::of(record)
            })?;
            if let Some(place) = place
                && let Some(owner) = self.segments.by_id(place.segment)
            {
                values.push((number, self.segments.hold_value(&owner, place)));
            }
        }
        Ok(values.into_iter().collect())
    }

    pub(super) fn count_record(&mut self, segment: &Segment, record: &Record<'_>) {
        self.report.records_replayed += 1;
        self.newest = self.newest.max(record.sequence);
        if segment.role == Role::Log {
            self.last_in_log = Some((segment.id, record.sequence));
        }
        if let Some(place) = ValuePlace::of(record) {
            segment.note_deadlines();
            if let Some(owner) = self.segments.by_id(place.segment) {
                self.segments.note_referenced(&owner);
            }
        }
    }

    fn replay_again(&mut self, segment: &Arc<Segment>, offset: u64, length: u64) -> Result<()> {
        let guard = pin();
        let mut outcome = Ok(());
        segment.record(&guard, offset, |_, record| {
            self.count_record(segment, record);
            outcome = self.replay_record(segment, (offset, length), record, Coverage::Unknown);
        })?;
        outcome
    }
}
