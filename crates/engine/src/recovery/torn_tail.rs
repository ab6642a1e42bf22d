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

use crate::log::scan::Beyond;
use crate::manifest::State;

/// Whether the position of an invalid record is known to have been synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The position is below the segment's known synced offset.
    Synced,
    /// The position is at or above the known synced offset, so it may never have been synced.
    Unknown,
}

/// What immediately precedes the position of an invalid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Before {
    /// A complete batch, or the start of the segment.
    WholeBatch,
    /// The first records of a batch whose last record is missing.
    PartOfBatch,
}

/// Recovery's conclusion about a position without a valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The log ends here.
    CleanEnd,
    /// The log ends with the last complete batch. Everything after it was never acknowledged as
    /// synced.
    TornTail,
    /// Bytes that were synced have changed or are missing.
    Corruption,
}

/// Classifies a position without a valid record. `beyond` searches for a later record proving that
/// the position was synced, and is called only if its result is needed.
///
/// # Errors
/// Returns any error from `beyond`.
pub fn classify<E>(
    state: State,
    side: Side,
    before: Before,
    beyond: impl FnOnce() -> Result<Beyond, E>,
) -> Result<Verdict, E> {
    if state == State::Sealed || side == Side::Synced {
        return Ok(Verdict::Corruption);
    }
    Ok(match (beyond()?, before) {
        (Beyond::Record { .. } | Beyond::Unclear, _) => Verdict::Corruption,
        (Beyond::Zeros, Before::WholeBatch) => Verdict::CleanEnd,
        (Beyond::Zeros, Before::PartOfBatch) | (Beyond::Garbage, _) => Verdict::TornTail,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_of_the_table() {
        let record = Beyond::Record { offset: 8, synced_to: 8 };
        for state in [State::Open, State::Sealed] {
            for side in [Side::Synced, Side::Unknown] {
                for before in [Before::WholeBatch, Before::PartOfBatch] {
                    for beyond in [record, Beyond::Garbage, Beyond::Zeros, Beyond::Unclear] {
                        let rows = [
                            (state == State::Sealed, Verdict::Corruption),
                            (state == State::Open && side == Side::Synced, Verdict::Corruption),
                            (
                                (state, side) == (State::Open, Side::Unknown)
                                    && matches!(beyond, Beyond::Record { .. } | Beyond::Unclear),
                                Verdict::Corruption,
                            ),
                            (
                                (state, side) == (State::Open, Side::Unknown)
                                    && (beyond == Beyond::Garbage
                                        || (beyond, before)
                                            == (Beyond::Zeros, Before::PartOfBatch)),
                                Verdict::TornTail,
                            ),
                            (
                                (state, side, before, beyond)
                                    == (
                                        State::Open,
                                        Side::Unknown,
                                        Before::WholeBatch,
                                        Beyond::Zeros,
                                    ),
                                Verdict::CleanEnd,
                            ),
                        ];
                        let hit: Vec<_> = rows.iter().filter(|row| row.0).collect();
                        assert_eq!(hit.len(), 1, "{state:?} {side:?} {before:?} {beyond:?}");
                        let verdict =
                            classify(state, side, before, || Ok::<_, ()>(beyond)).unwrap();
                        assert_eq!(verdict, hit[0].1, "{state:?} {side:?} {before:?} {beyond:?}");
                    }
                }
            }
        }
    }
}
