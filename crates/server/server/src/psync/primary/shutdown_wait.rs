//! Pauses writes and waits up to `shutdown-timeout` for replicas to catch up before a standalone
//! server shuts down.
//!
//! ```text
//!  pause writes ─▶ commit in-flight writes ─▶ wait for acknowledgements ─▶ `close_feed`
//!                  └──────── SHUTDOWN ABORT resumes writes ──────────┘
//! ```

use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_keyspace::error::CommandError;
use parking_lot::Mutex;

use super::role_change;
use crate::server::Server;

/// Interval between checks of the replicas' acknowledgements.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

const ABORTED: CommandError = CommandError::text("ERR Errors trying to SHUTDOWN. Check logs.");

#[derive(Default)]
pub(crate) struct ShutdownWait(Mutex<Progress>);

#[derive(Default)]
struct Progress {
    /// When to stop waiting for replicas, on the monotonic clock. Concurrent shutdown requests
    /// share this deadline.
    deadline: Option<Duration>,
    is_concluded: bool,
    /// Number of shutdowns that have been aborted.
    aborted: u64,
}

/// Proof that the wait for replicas has finished. Writes stay paused until the server shuts down or
/// the caller [aborts](abort).
pub(crate) struct ShutdownPauseToken {
    deadline: Duration,
    /// The abort count when this wait began, used to detect a later `SHUTDOWN ABORT`.
    number: u64,
}

impl ShutdownWait {
    /// Returns how much longer the shutdown will wait for replicas, or `None` if no wait has begun.
    pub fn remaining_wait(&self) -> Option<Duration> {
        self.0.lock().deadline.map(|deadline| deadline.saturating_sub(clock::monotonic_now()))
    }

    /// Returns the number of shutdowns that have been aborted.
    pub fn abort_count(&self) -> u64 {
        self.0.lock().aborted
    }
}

/// Returns whether a shutdown must wait for replicas. Cluster nodes hand their clients over
/// instead.
pub(crate) fn must_wait_for_replicas(server: &Server) -> bool {
    server.cluster.is_none()
        && !server.config.snapshot().shutdown_timeout.duration().is_zero()
        && server.primary.feed.status().replicas.iter().any(|replica| replica.acknowledges)
}

/// Pauses writes and blocks until the replicas have acknowledged all of them or the timeout
/// expires.
///
/// # Errors
/// Fails if `SHUTDOWN ABORT` cancels the wait.
pub(crate) fn wait_for_replicas(server: &Server) -> Result<ShutdownPauseToken, CommandError> {
    let timeout = server.config.snapshot().shutdown_timeout.duration();
    let mut progress = server.primary.shutdown_wait.0.lock();
    let deadline = *progress.deadline.get_or_insert(clock::monotonic_now() + timeout);
    let paused = ShutdownPauseToken { deadline, number: progress.aborted };
    server.clients.pause_state().begin_shutdown_pause();
    drop(progress);
    tracing::info!(seconds = timeout.as_secs(), "stopping: writes paused, waiting for replicas");
    // Wait for pending commits before listing the jobs that write, because a command that holds the
    // write queue's lock may be about to start such a job.
    paused.await_commits(server)?;
    let writers = server.jobs.pending_write_jobs();
    paused.until(server, || writers.all_finished())?;
    paused.await_commits(server)?;
    paused.await_replicas(server)?;
    Ok(paused)
}

/// Cancels the shutdown wait and lets clients write again. Returns whether there was a wait to
/// cancel.
pub(crate) fn abort(server: &Server) -> bool {
    let mut progress = server.primary.shutdown_wait.0.lock();
    if progress.is_concluded || progress.deadline.take().is_none() {
        return false;
    }
    progress.aborted += 1;
    server.clients.pause_state().end_shutdown_pause();
    tracing::warn!("shutdown aborted: accepting writes again");
    true
}

impl ShutdownPauseToken {
    /// Closes the feed so that the replicas can resume after a restart. The server must shut down
    /// afterwards.
    ///
    /// # Errors
    /// Fails if `SHUTDOWN ABORT` has already cancelled the shutdown.
    pub fn close_feed(self, server: &Server) -> Result<(), CommandError> {
        let mut progress = server.primary.shutdown_wait.0.lock();
        if progress.aborted != self.number {
            return Err(ABORTED);
        }
        progress.is_concluded = true;
        drop(progress);
        let feed = &server.primary.feed;
        for replica in feed.replicas_behind(feed.last_change_offset()) {
            let address = replica.client.origin().peer_address();
            let offset = replica.offset();
            tracing::warn!(replica = address, offset, "replica may be missing the latest writes");
        }
        feed.close();
        // As a side effect, computing the final replication position adds the deletions of any
        // remaining expired keys to the feed.
        role_change::freeze_final_position(server);
        self.await_replicas(server)
    }

    fn await_commits(&self, server: &Server) -> Result<(), CommandError> {
        server.data.propose_all_open_batches();
        let queue_ids = || server.data.queue_ids();
        self.until(server, || queue_ids().all(|queue_id| server.data.is_queue_idle(queue_id)))
    }

    fn await_replicas(&self, server: &Server) -> Result<(), CommandError> {
        let feed = &server.primary.feed;
        let end = feed.status().offset;
        if !feed.replicas_behind(end).is_empty() {
            feed.request_acks();
        }
        self.until(server, || feed.replicas_behind(end).is_empty())
    }

    /// Blocks until `is_done` returns `true`, the deadline passes, or a client sends
    /// `SHUTDOWN NOW`.
    fn until(&self, server: &Server, is_done: impl Fn() -> bool) -> Result<(), CommandError> {
        while server.primary.shutdown_wait.abort_count() == self.number {
            if is_done()
                || clock::monotonic_now() >= self.deadline
                || server.data.shutdown_signal().wait_timeout(POLL_INTERVAL)
            {
                return Ok(());
            }
        }
        Err(ABORTED)
    }
}
