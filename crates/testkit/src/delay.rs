//! The goal that no client delays another one for more than 100 ms.
//!
//! Only an optimised build on a quiet machine can show that: `.ci/run goals`. In other builds, the
//! same tests only detect stalls.

use std::time::Duration;

const GOAL: Duration = Duration::from_millis(100);

/// Asserts the goal. An unoptimised build must only stay below `stall`.
#[track_caller]
pub fn assert_undisturbed(waited: Duration, stall: Duration) {
    let limit = if cfg!(debug_assertions) { stall } else { GOAL };
    // `.ci/run goals` knows a missed goal by the first words.
    assert!(waited < limit, "another client waited {waited:?}; the limit is {limit:?}");
}
