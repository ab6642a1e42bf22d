//! Before a single server stops, it pauses writes and waits for its replicas, up to `shutdown-timeout`.
//!
//! ```text
//!  writes pause ─▶ those in flight are committed ─▶ replicas acknowledge them ─▶ `conclude`: the feed ends
//!                                 └─ SHUTDOWN ABORT: writes go on ─┘
//! ```

use std::time::Duration;

use aryavarth_base::clock;
use aryavarth_keyspace::error::CommandError;
use parking_lot::Mutex;

use super::succession;
use crate::server::Server;

/// Interval between checks of the acknowledgements.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

const ABORTED: CommandError = CommandError::text("ERR Errors trying to SHUTDOWN. Check logs.");

#[derive(Default)]
pub(crate) struct Farewell(Mutex<Progress>);

#[derive(Default)]
struct Progress {
    /// The end of the wait, by the monotonic clock. All requests to stop share it.
    deadline: Option<Duration>,
    is_concluded: bool,
    /// Number of waits that were aborted.
    aborted: u64,
}

/// A wait that has ended. Writes are paused until the server stops, or the caller [aborts](abort).
pub(crate) struct Paused {
    deadline: Duration,
    /// Number of earlier waits that were aborted.
    number: u64,
}

impl Farewell {
    /// The time for which the server still waits.
    pub fn remaining(&self) -> Option<Duration> {
        self.0.lock().deadline.map(|deadline| deadline.saturating_sub(clock::monotonic()))
    }

    /// Number of shutdowns that were aborted.
    pub fn aborted(&self) -> u64 {
        self.0.lock().aborted
    }
}

/// Whether a shutdown waits for replicas. The nodes of a cluster hand their clients over instead.
pub(crate) fn is_needed(server: &Server) -> bool {
    server.cluster.is_none()
        && !server.config.current().shutdown_timeout.duration().is_zero()
        && server.primary.feed.status().replicas.iter().any(|replica| replica.acknowledges)
}

/// Pauses writes, and blocks until the replicas have all of them or the time is over.
///
/// # Errors
/// After `SHUTDOWN ABORT`.
pub(crate) fn wait(server: &Server) -> Result<Paused, CommandError> {
    let timeout = server.config.current().shutdown_timeout.duration();
    let mut progress = server.primary.farewell.0.lock();
    let deadline = *progress.deadline.get_or_insert(clock::monotonic() + timeout);
    let paused = Paused { deadline, number: progress.aborted };
    server.clients.pause().begin_for_shutdown();
    drop(progress);
    tracing::info!(seconds = timeout.as_secs(), "stopping: writes paused, waiting for replicas");
    // A command that holds the queue may be about to start a job.
    paused.await_commits(server)?;
    let writers = server.jobs.writers();
    paused.until(server, || writers.have_ended())?;
    paused.await_commits(server)?;
    paused.await_replicas(server)?;
    Ok(paused)
}

/// Ends the wait, and lets clients write again. Returns whether there was one.
pub(crate) fn abort(server: &Server) -> bool {
    let mut progress = server.primary.farewell.0.lock();
    if progress.is_concluded || progress.deadline.take().is_none() {
        return false;
    }
    progress.aborted += 1;
    server.clients.pause().end_for_shutdown();
    tracing::warn!("shutdown aborted: accepting writes again");
    true
}

impl Paused {
    /// Ends the feed, so that the replicas can resume after a restart. The server must stop then.
    ///
    /// # Errors
    /// If `SHUTDOWN ABORT` has come first.
    pub fn conclude(self, server: &Server) -> Result<(), CommandError> {
        let mut progress = server.primary.farewell.0.lock();
        if progress.aborted != self.number {
            return Err(ABORTED);
        }
        progress.is_concluded = true;
        drop(progress);
        let feed = &server.primary.feed;
        for replica in feed.lacking(feed.changed_until()) {
            let address = replica.client.origin().peer();
            let offset = replica.offset();
            tracing::warn!(replica = address, offset, "replica may be missing the latest writes");
        }
        feed.close();
        // Adds the last keys that have expired.
        succession::last_position(server);
        self.await_replicas(server)
    }

    fn await_commits(&self, server: &Server) -> Result<(), CommandError> {
        server.data.propose_all();
        let queue_ids = || server.data.queue_ids();
        self.until(server, || queue_ids().all(|queue_id| server.data.is_quiet(queue_id)))
    }

    fn await_replicas(&self, server: &Server) -> Result<(), CommandError> {
        let feed = &server.primary.feed;
        let end = feed.status().offset;
        if !feed.lacking(end).is_empty() {
            feed.ask_replicas();
        }
        self.until(server, || feed.lacking(end).is_empty())
    }

    /// Blocks until `is_done`, the deadline, or a `SHUTDOWN NOW`.
    fn until(&self, server: &Server, is_done: impl Fn() -> bool) -> Result<(), CommandError> {
        while server.primary.farewell.aborted() == self.number {
            if is_done()
                || clock::monotonic() >= self.deadline
                || server.data.shutdown().is_requested_within(POLL_INTERVAL)
            {
                return Ok(());
            }
        }
        Err(ABORTED)
    }
}
