//! Prevents a restarted request from being counted more than once in statistics and logs.

/// Prevents a restarted request from recording its events twice. Events include key lookups, and
/// the commands and errors of a script or transaction. If `n` events were recorded before the
/// restart, the first `n` after it are skipped.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestEventDeduplicator {
    events: u32,
    earlier: u32,
}

impl RequestEventDeduplicator {
    /// Counts an event. Returns `true` if it should be recorded, or `false` if it was already
    /// recorded before the request was restarted.
    #[inline]
    pub fn register_event(&mut self) -> bool {
        self.events = self.events.wrapping_add(1);
        self.events > self.earlier
    }

    /// Returns the state with which the next run of the same request starts.
    pub fn for_retry(self) -> RequestEventDeduplicator {
        RequestEventDeduplicator { events: 0, earlier: self.events.max(self.earlier) }
    }
}
