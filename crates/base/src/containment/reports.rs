//! Counts contained panics and limits how often they are logged, because a client can repeat the
//! offending request indefinitely.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// Number of panics per source location that are always logged. After that, a panic is logged only
/// when the count reaches a power of two.
const ALWAYS_LOGGED: u64 = 100;

/// The number of contained panics at each source location.
static COUNTS: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

/// Whether a contained panic should be logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PanicReport {
    /// The panic is logged.
    Logged {
        /// The number of panics at this source location so far.
        times: u64,
    },
    /// The panic is not logged, because enough similar panics have been logged already.
    Skipped,
}

pub(crate) fn count_panic_at(source_location: &str) -> PanicReport {
    let mut counts = COUNTS.lock().unwrap_or_else(PoisonError::into_inner);
    let times =
        *counts.entry(source_location.to_owned()).and_modify(|times| *times += 1).or_insert(1);
    match times <= ALWAYS_LOGGED || times.is_power_of_two() {
        true => PanicReport::Logged { times },
        false => PanicReport::Skipped,
    }
}

/// Returns the number of contained panics since the process started.
pub fn contained_panic_count() -> u64 {
    COUNTS.lock().unwrap_or_else(PoisonError::into_inner).values().sum()
}
