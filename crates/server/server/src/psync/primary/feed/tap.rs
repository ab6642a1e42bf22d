//! A tap that captures the changes in the replication feed, so that they can be appended to a file.
//!
//! The tap is not a replica. It has its own buffer, and does not affect replication offsets, `WAIT`
//! or the replicas listed by `INFO`.

use std::time::Duration;

use aryavarth_resp::cmd;

use super::{History, ReplicationFeed};
use crate::psync::position::ReplicationPosition;

pub(super) struct FeedCapture {
    /// The backlog offset up to which bytes have been copied into the capture buffer.
    pub offset: u64,
    /// The complete commands in the capture buffer, or an error that explains why commands were
    /// lost.
    pub commands: Result<Vec<u8>, &'static str>,
    /// Number of bytes that the last read of the capture buffer returned. These bytes will have
    /// been written to the file by the time the next read begins.
    taken: usize,
}

impl ReplicationFeed {
    /// Starts collecting all later changes, and enables the feed unless it is already relaying a
    /// source's stream. If this server replicates from a source, `applied` is the position up to
    /// which it has applied that source's stream. The caller must have locked all keys.
    pub fn start_capture(&self, applied: Option<ReplicationPosition>) {
        let mut history = self.history.lock();
        if history.relayed.is_some() {
            let start = applied.filter(|it| history.is_relaying_from(it));
            let select =
                start.as_ref().map(|it| cmd("SELECT").number_arg(it.database).to_resp_bytes());
            let commands = select.ok_or("a command of the source is applied in part");
            history.tap =
                Some(FeedCapture { offset: start.map_or(0, |it| it.offset), commands, taken: 0 });
            return;
        }
        self.observed.set_replication_feed_enabled(true);
        history.selected = None;
        history.tap = Some(FeedCapture {
            offset: history.backlog.end_offset(),
            commands: Ok(Vec::new()),
            taken: 0,
        });
    }

    /// Returns the next captured commands, or an empty buffer if none arrive within `timeout`.
    ///
    /// # Errors
    /// Returns the reason if the capture has missed changes.
    pub fn read_captured_commands(&self, timeout: Duration) -> Result<Vec<u8>, &'static str> {
        let mut history = self.history.lock();
        history.tap.iter_mut().for_each(|tap| tap.taken = 0);
        let must_wait = |history: &mut History| {
            history.capture_new_bytes();
            history.tap.as_ref().is_some_and(|it| it.commands.as_ref().is_ok_and(Vec::is_empty))
        };
        self.grown.wait_while_for(&mut history, must_wait, timeout);
        let tap = history.tap.as_mut().ok_or("the feed is not read")?;
        tap.taken = tap.commands.as_ref().map_or(0, Vec::len);
        tap.commands.as_mut().map(std::mem::take).map_err(|why| *why)
    }

    /// Returns the number of collected bytes that may not have been written to the file yet.
    pub fn captured_bytes(&self) -> usize {
        let history = self.history.lock();
        history.tap.as_ref().map_or(0, |tap| tap.taken + tap.commands.as_ref().map_or(0, Vec::len))
    }

    pub fn stop_capture(&self) {
        self.history.lock().tap = None;
    }
}

impl History {
    /// Copies new backlog bytes into the capture buffer. This must be called before the backlog
    /// frees any bytes.
    pub(super) fn capture_new_bytes(&mut self) {
        let Some(FeedCapture { offset, commands: outcome, .. }) = &mut self.tap else { return };
        let Ok(commands) = outcome else { return };
        if commands.len() as u64 + (self.backlog.end_offset() - *offset) > self.max_lag {
            *outcome = Err("the disk does not take the changes in time");
            return;
        }
        while *offset < self.backlog.end_offset() {
            let piece = self.backlog.chunk_at(*offset);
            commands.extend_from_slice(piece);
            *offset += piece.len() as u64;
        }
    }
}
