//! Measures how long a client waits for its replies.

use std::time::Duration;

use super::connection::Connection;
use crate::server::Server;
use crate::stats::Kind;

impl Connection {
    /// Notes the waits that are over, as the replies may be sent `now`.
    pub(super) fn note_waits(&mut self, server: &Server, worker: usize, now: Duration) {
        let stats = server.stats.worker(worker);
        while let Some(answered) = self.output.next_answered() {
            let wait = now.saturating_sub(answered.read_at);
            stats.waited(Kind::Read, wait, answered.reads);
            stats.waited(Kind::Write, wait, answered.writes);
            if answered.writes > 0 {
                server.diagnostics.note_write_delay(wait);
            }
        }
        while let Some(write) = self.output.next_write() {
            let wait = now.saturating_sub(write.read_at);
            server.diagnostics.note_slow_write(wait, self.client(), write.words);
        }
    }
}
