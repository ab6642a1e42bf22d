//! Decides what happens to a record when its segment is rewritten.
//!
//! ```text
//!  ┌───────┬───────┬──────────┐ ┌───────┐ ┌───────┬──────────┐
//!  │ Entry │ Set a │ Remove b │ │ Set c │ │ Set d │ Remove e │     c, d and e do not belong to an entry. They stay
//!  └───────┴───────┴──────────┘ └───────┘ └───────┴──────────┘     valid if entries of their shard are truncated
//! ```

use std::ops::Range;

use crate::error::Result;
use crate::ids::{Location, Sequence};
use crate::log::Segment;
use crate::reclaim::pin;
use crate::record::{Batch, Kind, Record};
use crate::replicated::tables::Replicas;
use crate::store::contents::Contents;
use crate::store::deadline::NewerDeadline;
use crate::store::meter::Reporter;

/// What to do with a record of the segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// Copy it.
    Keep,
    /// Copy it with a newer deadline. The copy replaces the record that has this deadline.
    KeepUntil(NewerDeadline),
    /// Replace it by a tombstone.
    KeepAsTombstone,
    Drop,
}

/// What a record belongs to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Origin {
    /// An entry of a replicated log.
    Entry,
    /// A batch that took effect when it was written, such as part of a snapshot.
    #[default]
    Write,
}

/// Determines the origin of records that are read in order, from the first record of each batch.
#[derive(Debug, Default)]
pub(super) struct Origins {
    current: Origin,
}

impl Origins {
    /// The origin of the next record.
    pub(super) fn next(&mut self, record: &Record<'_>) -> Origin {
        let origin = if record.kind == Kind::Entry { Origin::Entry } else { self.current };
        self.current = if record.batch == Batch::Ends { Origin::Write } else { origin };
        origin
    }

    /// Call this after skipped data, which may include the first record of a batch. The rest is
    /// treated as part of an entry: its tombstones must not be kept if the entry was truncated.
    /// Other tombstones in such a segment hide nothing (see [`can_discard`]).
    pub(super) fn skip_corruption(&mut self) {
        self.current = Origin::Entry;
    }
}

/// Whether a corrupt part of a segment can be discarded without losing data, whatever it contained.
///
/// | possible content | not needed because |
/// |---|---|
/// | a current set | the index has no record there |
/// | a replaced set | a newer record of its key hides older ones |
/// | a tombstone | no tombstone counted in this segment hides anything any more |
/// | an expired set that was removed from the index | no record with an expiry time was ever counted in it |
/// | entries and states of replicated logs | segments with needed ones are not rewritten |
/// | a value that a later record refers to | no such record was ever found for this segment |
pub(super) fn can_discard(
    contents: &Contents,
    victim: &Segment,
    part: Range<u64>,
    floor: Sequence,
) -> bool {
    let usage = victim.usage();
    let hides_nothing = usage.tombstones == 0 || usage.newest_tombstone < floor;
    hides_nothing
        && usage.expiring == 0
        && !usage.is_referenced
        && contents.live_records_in(victim, part).next().is_none()
}

/// Decides about the record at `location`. Tombstones older than `floor` hide nothing.
///
/// # Errors
/// If another record may refer to the value of this one, and cannot be read.
pub(super) fn fate(
    contents: &Contents,
    replicas: &Replicas,
    record: &Record<'_>,
    origin: Origin,
    location: Location,
    floor: Sequence,
) -> Result<Fate> {
    // Segments with entries that are still needed are not rewritten. Newer states exist elsewhere.
    // The output has its own dictionary.
    if matches!(record.kind, Kind::Entry | Kind::State | Kind::Dictionary) {
        return Ok(Fate::Drop);
    }
    let hash = contents.hash(record.key);
    let guard = pin();
    let Some(keyspace) = contents.keyspaces.get(record.keyspace, &guard) else {
        return Ok(Fate::Drop);
    };
    let live =
        record.kind.gives_value() && keyspace.index.contains(&guard, hash, record.key, location);
    if record.kind == Kind::Set
        && !live
        && let Some(newer) = contents.newer_deadline(record, location)?
    {
        return Ok(Fate::KeepUntil(newer));
    }
    if keyspace.is_removed(record.key, record.sequence) {
        return Ok(Fate::Drop);
    }
    // A truncated entry must never take effect.
    if !live && origin == Origin::Entry && replicas.is_dead(record.shard, record.sequence) {
        return Ok(Fate::Drop);
    }
    let hides_nothing = record.sequence < floor;
    if record.kind == Kind::Remove {
        return Ok(if hides_nothing { Fate::Drop } else { Fate::Keep });
    }
    Ok(match (live, contents.is_expired(record.expires_at)) {
        (true, true) if hides_nothing => {
            if Reporter(contents).remove_expired(keyspace, (hash, record.key), location, &guard) {
                contents.count_value_stale(&guard, location);
            }
            Fate::Drop
        }
        (true, _) => Fate::Keep,
        (false, true) if !hides_nothing => Fate::KeepAsTombstone,
        (false, _) => Fate::Drop,
    })
}
