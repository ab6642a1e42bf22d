//! Decides whether a position without a valid record is the clean end of the log, a torn tail, or
//! corruption.
//!
//! A torn tail and corruption look identical at the position itself, so the decision relies on
//! other evidence. If the bytes are known to have been synced, they are corrupt. Otherwise they are
//! treated as writes that were never acknowledged as durable.
//!
//! | segment | position is below the synced offset | data after the position | verdict |
//! |---|---|---|---|
//! | sealed | – | – | corruption, because the whole segment was synced |
//! | open | yes | – | corruption |
//! | open | no | a record proving that the position was synced | corruption |
//! | open | no | unknown, because the search gave up | corruption |
//! | open | no | nonzero bytes, but no such record | torn tail |
//! | open | no | only zeros, after a complete batch | clean end |
//! | open | no | only zeros, after an incomplete batch | torn tail |

use crate::log::scan::ResyncOutcome;
use crate::manifest::SegmentState;

/// Whether the position of an invalid record is known to have been synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncStatus {
    /// The position is below the segment's known synced offset.
    Synced,
    /// The position is at or above the known synced offset, so it may never have been synced.
    Unknown,
}

/// What immediately precedes the position of an invalid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrecedingRecords {
    /// A complete batch, or the start of the segment.
    WholeBatch,
    /// The first records of a batch whose last record is missing.
    PartOfBatch,
}

/// Recovery's conclusion about a position without a valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TailClassification {
    /// The log ends here.
    CleanEnd,
    /// The log ends with the last complete batch. Everything after it was never acknowledged as
    /// synced.
    TornTail,
    /// Bytes that were synced have changed or are missing.
    Corruption,
}

/// Decides whether a log position with no valid record is a clean end, a torn tail or corruption.
/// `beyond` searches for a later record that proves the position was synced. It is called only if
/// its result is needed.
///
/// # Errors
/// Returns any error from `beyond`.
pub fn classify_tail<E>(
    state: SegmentState,
    side: SyncStatus,
    before: PrecedingRecords,
    beyond: impl FnOnce() -> Result<ResyncOutcome, E>,
) -> Result<TailClassification, E> {
    if state == SegmentState::Sealed || side == SyncStatus::Synced {
        return Ok(TailClassification::Corruption);
    }
    Ok(match (beyond()?, before) {
        (ResyncOutcome::Record { .. } | ResyncOutcome::Unclear, _) => {
            TailClassification::Corruption
        }
        (ResyncOutcome::Zeros, PrecedingRecords::WholeBatch) => TailClassification::CleanEnd,
        (ResyncOutcome::Zeros, PrecedingRecords::PartOfBatch) | (ResyncOutcome::Garbage, _) => {
            TailClassification::TornTail
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_of_the_table() {
        let record = ResyncOutcome::Record { offset: 8, synced_to: 8 };
        for state in [SegmentState::Open, SegmentState::Sealed] {
            for side in [SyncStatus::Synced, SyncStatus::Unknown] {
                for before in [PrecedingRecords::WholeBatch, PrecedingRecords::PartOfBatch] {
                    for beyond in [
                        record,
                        ResyncOutcome::Garbage,
                        ResyncOutcome::Zeros,
                        ResyncOutcome::Unclear,
                    ] {
                        let rows = [
                            (state == SegmentState::Sealed, TailClassification::Corruption),
                            (
                                state == SegmentState::Open && side == SyncStatus::Synced,
                                TailClassification::Corruption,
                            ),
                            (
                                (state, side) == (SegmentState::Open, SyncStatus::Unknown)
                                    && matches!(
                                        beyond,
                                        ResyncOutcome::Record { .. } | ResyncOutcome::Unclear
                                    ),
                                TailClassification::Corruption,
                            ),
                            (
                                (state, side) == (SegmentState::Open, SyncStatus::Unknown)
                                    && (beyond == ResyncOutcome::Garbage
                                        || (beyond, before)
                                            == (
                                                ResyncOutcome::Zeros,
                                                PrecedingRecords::PartOfBatch,
                                            )),
                                TailClassification::TornTail,
                            ),
                            (
                                (state, side, before, beyond)
                                    == (
                                        SegmentState::Open,
                                        SyncStatus::Unknown,
                                        PrecedingRecords::WholeBatch,
                                        ResyncOutcome::Zeros,
                                    ),
                                TailClassification::CleanEnd,
                            ),
                        ];
                        let hit: Vec<_> = rows.iter().filter(|row| row.0).collect();
                        assert_eq!(hit.len(), 1, "{state:?} {side:?} {before:?} {beyond:?}");
                        let verdict =
                            classify_tail(state, side, before, || Ok::<_, ()>(beyond)).unwrap();
                        assert_eq!(verdict, hit[0].1, "{state:?} {side:?} {before:?} {beyond:?}");
                    }
                }
            }
        }
    }
}
