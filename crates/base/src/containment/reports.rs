//! Counts contained panics, and limits their lines in the log: a client can repeat its request.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// So many panics at one place are logged; later ones only if their number is a power of two.
const ALWAYS_LOGGED: u64 = 100;

/// The number of panics at each place in the code.
static COUNTS: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

/// Whether the log gets a contained panic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// The panic is logged.
    Logged {
        /// The number of panics at its place so far.
        times: u64,
    },
    /// The log has enough of them.
    Skipped,
}

pub(crate) fn add(place: &str) -> Report {
    let mut counts = COUNTS.lock().unwrap_or_else(PoisonError::into_inner);
    let times = *counts.entry(place.to_owned()).and_modify(|times| *times += 1).or_insert(1);
    match times <= ALWAYS_LOGGED || times.is_power_of_two() {
        true => Report::Logged { times },
        false => Report::Skipped,
    }
}

/// The number of contained panics since the start of the process.
pub fn count() -> u64 {
    COUNTS.lock().unwrap_or_else(PoisonError::into_inner).values().sum()
}
