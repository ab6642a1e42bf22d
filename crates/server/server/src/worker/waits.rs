//! Measures how long a client waits for its replies.

use std::time::Duration;

use aryavarth_connections::stats::diagnostics::Diagnostics;
use aryavarth_connections::stats::{Kind, Stats};

use super::connection::Connection;

impl Connection {
    /// Records the latency of the requests whose replies are ready to be sent at `now`.
    pub(super) fn note_waits(
        &mut self,
        diagnostics: &Diagnostics,
        stats: &Stats,
        worker: usize,
        now: Duration,
    ) {
        let stats = stats.worker(worker);
        while let Some(answered) = self.output.next_answered() {
            let wait = now.saturating_sub(answered.read_at);
            stats.waited(Kind::Read, wait, answered.reads);
            stats.waited(Kind::Write, wait, answered.writes);
            if answered.writes > 0 {
                diagnostics.note_write_delay(wait);
            }
        }
        while let Some(write) = self.output.next_write() {
            let wait = now.saturating_sub(write.read_at);
            diagnostics.note_slow_write(wait, self.client(), write.words);
        }
    }
}
