//! Measures how long a client waits for its replies.

use std::time::Duration;

use aryavarth_connections::stats::diagnostics::Diagnostics;
use aryavarth_connections::stats::{Stats, TimedRequestKind};

use super::connection::Connection;

impl Connection {
    /// Records the latency of the requests whose replies are ready to be sent at `now`.
    pub(super) fn record_latencies(
        &mut self,
        diagnostics: &Diagnostics,
        stats: &Stats,
        worker: usize,
        now: Duration,
    ) {
        let stats = stats.worker(worker);
        while let Some(answered) = self.output.pop_answered_requests() {
            let wait = now.saturating_sub(answered.read_at);
            stats.record_reply_latency(TimedRequestKind::Read, wait, answered.reads);
            stats.record_reply_latency(TimedRequestKind::Write, wait, answered.writes);
            if answered.writes > 0 {
                diagnostics.record_write_latency(wait);
            }
        }
        while let Some(write) = self.output.next_slowlog_candidate() {
            let wait = now.saturating_sub(write.read_at);
            diagnostics.record_slow_write(wait, self.client(), write.words);
        }
    }
}
