//! Helpers that poll until a condition holds.

use std::time::{Duration, Instant};

use crate::watch::assert_no_process_failed;

/// How long any operation may take before a test fails. The limit is generous so that a busy
/// machine does not cause spurious failures.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// The minimum and maximum pause between polling attempts. The pause grows with the time already
/// spent waiting.
const PAUSES: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(50)];

/// Calls `find` until it returns a value, or returns `None` once `timeout` has elapsed. Panics if a
/// server fails during the wait.
pub fn poll<T>(timeout: Duration, mut find: impl FnMut() -> Option<T>) -> Option<T> {
    let begun = Instant::now();
    loop {
        let found = find();
        if found.is_some() || begun.elapsed() >= timeout {
            return found;
        }
        assert_no_process_failed();
        std::thread::sleep((begun.elapsed() / 10).clamp(PAUSES[0], PAUSES[1]));
    }
}

/// Waits until `find` returns a value. Panics with `what` after [`TIMEOUT`].
#[track_caller]
pub fn wait_for_value<T>(what: &str, find: impl FnMut() -> Option<T>) -> T {
    let Some(found) = poll(TIMEOUT, find) else { panic!("timeout: {what}") };
    found
}

/// Waits until a condition holds. Panics with `description` after [`TIMEOUT`].
#[track_caller]
pub fn eventually(description: &str, mut condition: impl FnMut() -> bool) {
    wait_for_value(description, || condition().then_some(()));
}
