//! Decides what happens to a record when its segment is rewritten.
//!
//! ```text
//!  ┌───────┬───────┬──────────┐ ┌───────┐ ┌───────┬──────────┐   c, d and e are not part of a Raft
//!  │ Entry │ Set a │ Remove b │ │ Set c │ │ Set d │ Remove e │   entry, so they stay valid if the
//!  └───────┴───────┴──────────┘ └───────┘ └───────┴──────────┘   shard's Raft log is truncated
//! ```

use std::ops::Range;

use crate::error::Result;
use crate::ids::{Location, Sequence};
use crate::log::Segment;
use crate::reclaim::pin;
use crate::record::{BatchPosition, Record, RecordKind};
use crate::replicated::tables::Replicas;
use crate::store::changes::meter::MeterReporter;
use crate::store::contents::StoreContents;
use crate::store::write::deadline::DeadlineRecordInfo;

/// What compaction does with a record of the segment being rewritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordDisposition {
    /// Copy the record unchanged.
    Keep,
    /// Copy the record, giving it the deadline from a later `Deadline` record. The copy then
    /// replaces that `Deadline` record.
    KeepUntil(DeadlineRecordInfo),
    /// Replace the record with a tombstone.
    KeepAsTombstone,
    Drop,
}

/// The kind of batch in which a record was written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RecordOrigin {
    /// The record is part of an entry in a replicated log.
    Entry,
    /// The record is part of a batch that took effect as soon as it was written, such as a piece of
    /// a snapshot.
    #[default]
    Write,
}

/// Tracks the origin of sequentially read records, based on the first record of each batch.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OriginTracker {
    current: RecordOrigin,
}

impl OriginTracker {
    /// Advances to `record` and returns its origin.
    pub(super) fn classify_next_record(&mut self, record: &Record<'_>) -> RecordOrigin {
        let origin =
            if record.kind == RecordKind::Entry { RecordOrigin::Entry } else { self.current };
        self.current =
            if record.batch == BatchPosition::Ends { RecordOrigin::Write } else { origin };
        origin
    }

    /// Records that corrupt data was skipped.
    ///
    /// The skipped data may have included the first record of a batch, which identifies the kind of
    /// batch. The remaining records are assumed to belong to a replicated log entry, because the
    /// tombstones of a truncated entry must not be kept. A wrong assumption is harmless, since the
    /// other tombstones in such a segment no longer hide any older record (see
    /// [`can_discard_corrupt_range`]).
    pub(super) fn skip_corruption(&mut self) {
        self.current = RecordOrigin::Entry;
    }
}

/// Returns whether a corrupt range of a segment can be discarded without data loss, regardless of
/// what it contained.
///
/// | possible content | why it can be ruled out or is not needed |
/// |---|---|
/// | a live `Set` | no index entry points into the range |
/// | an overwritten `Set` | a newer record of its key shadows older ones |
/// | a tombstone | no tombstone counted in this segment still shadows anything |
/// | an expired `Set` that was removed from the index | no expiring record was ever counted in this segment |
/// | entries and states of replicated logs | a segment is not rewritten while these are needed |
/// | a value that a later record refers to | no reference to this segment was ever found |
pub(super) fn can_discard_corrupt_range(
    contents: &StoreContents,
    victim: &Segment,
    part: Range<u64>,
    floor: Sequence,
) -> bool {
    let usage = victim.usage();
    let hides_nothing = usage.tombstones == 0 || usage.newest_tombstone < floor;
    hides_nothing
        && usage.expiring == 0
        && !usage.is_referenced
        && contents.live_record_offsets(victim, part).next().is_none()
}

/// Decides whether to keep the record at `location`. Tombstones with a sequence number below
/// `floor` can be dropped.
///
/// # Errors
/// Fails if another record that may refer to this record's value cannot be read.
pub(super) fn decide_disposition(
    contents: &StoreContents,
    replicas: &Replicas,
    record: &Record<'_>,
    origin: RecordOrigin,
    location: Location,
    floor: Sequence,
) -> Result<RecordDisposition> {
    // These kinds of records are never copied. A segment is rewritten only after its `Entry`
    // records are no longer needed and its `State` records have been superseded by newer ones in
    // other segments. The `Dictionary` record is not needed either, because the output segment has
    // its own.
    if matches!(record.kind, RecordKind::Entry | RecordKind::State | RecordKind::Dictionary) {
        return Ok(RecordDisposition::Drop);
    }
    let hash = contents.hash(record.key);
    let guard = pin();
    let Some(keyspace) = contents.keyspaces.get(record.keyspace, &guard) else {
        return Ok(RecordDisposition::Drop);
    };
    let live =
        record.kind.has_value() && keyspace.index.contains(&guard, hash, record.key, location);
    if record.kind == RecordKind::Set
        && !live
        && let Some(newer) = contents.find_deadline_record(record, location)?
    {
        return Ok(RecordDisposition::KeepUntil(newer));
    }
    if keyspace.is_removed(record.key, record.sequence) {
        return Ok(RecordDisposition::Drop);
    }
    // An entry that was truncated from its replicated log must never take effect.
    if !live
        && origin == RecordOrigin::Entry
        && replicas.is_truncated(record.shard, record.sequence)
    {
        return Ok(RecordDisposition::Drop);
    }
    let hides_nothing = record.sequence < floor;
    if record.kind == RecordKind::Remove {
        return Ok(if hides_nothing { RecordDisposition::Drop } else { RecordDisposition::Keep });
    }
    Ok(match (live, contents.is_expired(record.expires_at)) {
        (true, true) if hides_nothing => {
            if MeterReporter(contents).remove_expired_key(
                keyspace,
                (hash, record.key),
                location,
                &guard,
            ) {
                contents.mark_value_stale(&guard, location);
            }
            RecordDisposition::Drop
        }
        (true, _) => RecordDisposition::Keep,
        (false, true) if !hides_nothing => RecordDisposition::KeepAsTombstone,
        (false, _) => RecordDisposition::Drop,
    })
}
