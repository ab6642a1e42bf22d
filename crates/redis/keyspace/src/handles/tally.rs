//! Keeps a request that runs several times from counting several times in the statistics and logs.

/// Numbers the events of a request: its lookups, and the commands and errors of a script or a
/// transaction. A new run repeats the events of the earlier ones, so it skips as many.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tally {
    events: u32,
    earlier: u32,
}

impl Tally {
    /// Called for each event. Returns whether to record it.
    #[inline]
    pub fn is_new(&mut self) -> bool {
        self.events = self.events.wrapping_add(1);
        self.events > self.earlier
    }

    /// The tally with which the next run of the same request begins.
    pub fn for_next_run(self) -> Tally {
        Tally { events: 0, earlier: self.events.max(self.earlier) }
    }
}
