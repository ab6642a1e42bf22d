//! The goal that no client delays another one for more than 100 ms.
//!
//! Only an optimised build on a quiet machine can show that: `.ci/run goals`. In other builds, the
//! same tests only require a reply.

use std::time::Duration;

use crate::wait::TIMEOUT;

const GOAL: Duration = Duration::from_millis(100);

/// Asserts the goal, in an optimised build.
#[track_caller]
pub fn assert_undisturbed(waited: Duration) {
    let limit = if cfg!(debug_assertions) { TIMEOUT } else { GOAL };
    // `.ci/run goals` knows a missed goal by the first words.
    assert!(waited < limit, "another client waited {waited:?}; the limit is {limit:?}");
}
