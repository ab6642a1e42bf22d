//! The trace of a run, which keeps a hash of all events and the first violated guarantee.

use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TraceMode {
    /// Events are only added to the trace hash.
    #[default]
    Hashed,
    /// Events are added to the trace hash and printed to standard error.
    Printed,
}

/// Collects the events and violations of a run. Clones share the same trace.
#[derive(Clone, Debug)]
pub struct Trace(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    events: TraceMode,
    begun: Instant,
    count: u64,
    hash: FnvHasher,
    violation: Option<String>,
}

/// An FNV-1a hasher, chosen because it is simple and gives the same result on every platform.
#[derive(Clone, Copy, Debug)]
pub struct FnvHasher(u64);

impl Default for FnvHasher {
    fn default() -> FnvHasher {
        FnvHasher(0xcbf2_9ce4_8422_2325)
    }
}

impl FnvHasher {
    /// Feeds `bytes` into the hash.
    pub fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    /// Returns the hash of all bytes added so far.
    pub fn value(self) -> u64 {
        self.0
    }
}

impl fmt::Write for FnvHasher {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.add(text.as_bytes());
        Ok(())
    }
}

impl Trace {
    /// Creates an empty trace whose timestamps are relative to the current time.
    pub fn new(mode: TraceMode) -> Trace {
        let begun = Instant::now();
        let hash = FnvHasher::default();
        Trace(Arc::new(Mutex::new(State { events: mode, begun, count: 0, hash, violation: None })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Returns the simulated time since the trace was created, in microseconds.
    pub fn now(&self) -> u64 {
        u64::try_from(self.state().begun.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// Records an event with the current timestamp.
    pub fn record(&self, event: fmt::Arguments<'_>) {
        let mut state = self.state();
        state.count += 1;
        let at = state.begun.elapsed().as_micros();
        // Hashing cannot fail.
        let _ = fmt::write(&mut state.hash, format_args!("{at} {event}\n"));
        if state.events == TraceMode::Printed {
            eprintln!("{:>12.6} {event}", at as f64 / 1e6);
        }
    }

    /// Records a violated guarantee. Only the first violation is reported as the result of the run.
    pub fn record_violation(&self, description: fmt::Arguments<'_>) {
        self.record(format_args!("VIOLATION {description}"));
        let mut state = self.state();
        let at = state.begun.elapsed().as_millis();
        state.violation.get_or_insert_with(|| format!("at {at} ms: {description}"));
    }

    /// Returns the first recorded violation, if any.
    pub fn first_violation(&self) -> Option<String> {
        self.state().violation.clone()
    }

    /// Consumes the trace and checks that the run has been freed. Every component of a run holds a
    /// clone of the trace, so a remaining clone indicates a leak.
    ///
    /// # Errors
    /// Fails if a clone still exists. This points to a reference cycle, which makes memory use grow
    /// when one process runs many seeds.
    pub fn check_no_leaks(self) -> Result<(), String> {
        match Arc::strong_count(&self.0) {
            1 => Ok(()),
            count => Err(format!("the run is over, and {} parts of it are still there", count - 1)),
        }
    }

    /// Returns the number of recorded events and their hash.
    pub fn fingerprint(&self) -> (u64, u64) {
        let state = self.state();
        (state.count, state.hash.value())
    }
}
