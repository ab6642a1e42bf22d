//! Prevents a restarted request from being counted more than once in statistics and logs.

/// Counts the events of a request, such as key lookups and the commands and errors of a script or
/// transaction. A restarted request repeats the events of its earlier runs, so that many are
/// skipped.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestEventTally {
    events: u32,
    earlier: u32,
}

impl RequestEventTally {
    /// Counts an event, and returns whether it should be recorded because no earlier run has done
    /// so.
    #[inline]
    pub fn count_and_check_new(&mut self) -> bool {
        self.events = self.events.wrapping_add(1);
        self.events > self.earlier
    }

    /// Returns the state with which the next run of the same request starts.
    pub fn for_next_run(self) -> RequestEventTally {
        RequestEventTally { events: 0, earlier: self.events.max(self.earlier) }
    }
}
