//! Decides what a place without a valid record means: the end of the log, a torn tail, or
//! corruption.
//!
//! A torn tail and corruption look the same at the place itself, so other evidence decides. If the
//! bytes are known to have been synced, they are corrupt. Otherwise the writes were never
//! acknowledged as durable.
//!
//! | segment | place is below the synced offset | data after it | verdict |
//! |---|---|---|---|
//! | sealed | – | – | corruption: all of it was synced |
//! | open | yes | – | corruption |
//! | open | no | a record that says this place was synced | corruption |
//! | open | no | the search gave up | corruption |
//! | open | no | no such record, but not only zeros | torn tail |
//! | open | no | only zeros, after a complete batch | clean end |
//! | open | no | only zeros, after an incomplete batch | torn tail |

use crate::log::scan::Beyond;
use crate::manifest::State;

/// The place relative to the offset below which everything is known to be synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// Below it: the bytes were synced.
    Synced,
    /// At or above it.
    Unknown,
}

/// The records before the place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Before {
    /// A complete batch, or the start of the segment.
    WholeBatch,
    /// The first records of a batch whose last record is missing.
    PartOfBatch,
}

/// The meaning of a place without a valid record.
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

/// Classifies a place without a valid record. `beyond` searches for a later record that says this
/// place was synced. It is called only if the result matters.
///
/// # Errors
/// The errors of the search.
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
