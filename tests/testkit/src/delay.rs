//! Checks the latency goal that no client may delay another for more than 100 ms.
//!
//! This can only be measured with an optimised build on an idle machine, using `.ci/run goals`. In
//! other builds, the same tests only require that a reply arrives.

use std::time::Duration;

use crate::wait::TIMEOUT;

const GOAL: Duration = Duration::from_millis(100);

/// Asserts that another client's latency, `waited`, is below 100 ms. Debug builds only enforce the
/// general test timeout.
#[track_caller]
pub fn assert_low_latency(waited: Duration) {
    let limit = if cfg!(debug_assertions) { TIMEOUT } else { GOAL };
    // `.ci/run goals` recognizes a missed goal by the first words of this message.
    assert!(waited < limit, "another client waited {waited:?}; the limit is {limit:?}");
}
