//! Monitors a server's threads and disk with its [`Watchdog`], and reports the result to systemd.
//!
//! Workers and Raft threads register their own progress counters. This module adds the counters
//! that need to be sampled from outside, and runs two threads:
//!
//! - `aryavarth-watch` checks the watchdog, and sends systemd a keep-alive unless the server is
//!   stalled. It takes no lock of the server and never touches the disk, so it keeps running during
//!   any stall.
//! - `aryavarth-probe` writes and syncs one block each second. An idle server syncs nothing else,
//!   so without this, a hung disk would only be noticed by the next client that writes.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use aryavarth::Durability;
use aryavarth_os::service_manager::KeepAlive;
use aryavarth_replication::{Activity, Watchdog};
use aryavarth_write_path::SyncQueue;

use crate::server::Server;

/// The interval between two checks of the watchdog.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between two test writes to the disk.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The size of a test write: a whole page, so that the kernel need not read it first.
const PROBE_BYTES: usize = 4096;

/// A handle to a periodic thread, which exits when the handle is dropped. The thread is never
/// joined, because it may be stuck in a sync.
pub(crate) struct PeriodicThread {
    _stop: mpsc::Sender<()>,
}

impl PeriodicThread {
    /// Starts a thread that calls `run` with a sleep function. That function sleeps for `interval`
    /// and then returns whether the thread should continue.
    fn start(
        name: &str,
        interval: Duration,
        run: impl FnOnce(&dyn Fn() -> bool) + Send + 'static,
    ) -> io::Result<PeriodicThread> {
        let (stop, stopped) = mpsc::channel();
        let sleep = move || stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout);
        thread::Builder::new().name(name.to_owned()).spawn(move || run(&sleep))?;
        Ok(PeriodicThread { _stop: stop })
    }
}

/// Registers the committer's thread and its syncs with `watchdog`.
fn watch_committer(watchdog: &Arc<Watchdog>, sync_queue: &Arc<SyncQueue>) {
    let listener = Arc::clone(watchdog);
    sync_queue.set_sync_size_listener(move |bytes| listener.extend_sync_time_limit(bytes));
    let queue = Arc::downgrade(sync_queue);
    watchdog.watch(Activity::SyncThread, move || queue.upgrade()?.loop_progress().sample());
    let queue = Arc::downgrade(sync_queue);
    watchdog.watch(Activity::Disk, move || queue.upgrade()?.sync_progress().sample());
}

/// Registers the server's remaining progress counters and starts the thread that checks them. The
/// server's threads must already be running.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub(crate) fn start(server: &Server) -> io::Result<PeriodicThread> {
    let watchdog = Arc::clone(&server.watchdog);
    server.jobs.register_pools_with_watchdog(&watchdog);
    let data = Arc::downgrade(&server.data);
    watchdog.watch(Activity::Eviction, move || data.upgrade()?.eviction_progress_if_stalled());
    match &server.cluster {
        Some(cluster) => watch_runtime(&watchdog, &cluster.runtime),
        None => watch_committer(&watchdog, &server.log.sync_queue),
    }
    let keep_alive = KeepAlive::from_env();
    let interval = keep_alive.as_ref().map_or(CHECK_INTERVAL, KeepAlive::interval);
    PeriodicThread::start("aryavarth-watch", interval.min(CHECK_INTERVAL), move |sleep| {
        let mut keep_alive = keep_alive;
        while sleep() {
            watchdog.check_for_stall();
            if let Some(keep_alive) =
                keep_alive.as_mut().filter(|_| watchdog.current_stall().is_none())
            {
                keep_alive.send_if_due();
            }
        }
    })
}

/// Registers each thread of the async runtime with the watchdog. Heartbeats alone would not reveal
/// a stuck thread: the other threads keep sending them, even if the stuck task is the one that
/// writes a shard's log.
fn watch_runtime(watchdog: &Watchdog, runtime: &tokio::runtime::Handle) {
    for thread in 0..runtime.metrics().num_workers() {
        let metrics = runtime.metrics();
        watchdog.watch(Activity::Replication, move || {
            // The park count is odd while the thread is parked. A thread that is too busy to park
            // leaves the count unchanged, so its busy time counts as progress too. Tokio updates
            // that time every few dozen tasks.
            let count = metrics.worker_park_unpark_count(thread);
            let busy = metrics.worker_total_busy_duration(thread).as_nanos() as u64;
            count.is_multiple_of(2).then_some(count.wrapping_add(busy))
        });
    }
}

/// Starts the thread that periodically tests the disk. The server's directory must be on the real
/// file system.
///
/// # Errors
/// Fails if the thread cannot be spawned.
pub(crate) fn start_disk_probe(server: &Arc<Server>) -> io::Result<PeriodicThread> {
    let progress = server.watchdog.track(Activity::Disk);
    let directory = server.data.directory().to_owned();
    let server = Arc::downgrade(server);
    let is_wanted = move || server.upgrade().is_some_and(|server| needs_probe(&server));
    PeriodicThread::start("aryavarth-probe", PROBE_INTERVAL, move |sleep| {
        let mut file = None;
        while sleep() {
            if !is_wanted() {
                continue;
            }
            let _running = progress.begin_operation();
            if let Err(error) = probe(&mut file, &directory) {
                tracing::error!(%error, directory = %directory.display(), "disk failed a test write");
                // A failed probe does not count as progress, so the watchdog sees the operation as
                // running until a probe succeeds.
                while sleep() && is_wanted() && probe(&mut file, &directory).is_err() {}
            }
        }
    })
}

/// Returns whether the disk should be probed. It should if writes wait for syncs and no disk
/// failure has been detected yet. A known failure is reported separately, while the server
/// continues to serve reads.
fn needs_probe(server: &Server) -> bool {
    // A cluster node always syncs, regardless of its durability setting.
    let syncs = server.cluster.is_some() || server.log.durability.get() != Durability::Os;
    syncs && !server.data.is_fenced() && !server.transience.is_transient()
}

/// Overwrites one block of `file` and syncs it. The file is created if necessary. It has no name,
/// so it never appears in a copy of the directory and is never left behind.
///
/// # Errors
/// Fails if the write or the sync fails, unless the cause is a lack of space, which is reported
/// elsewhere. Failure to create the file is not an error either, because the store needs no new
/// files in this directory.
fn probe(file: &mut Option<File>, directory: &Path) -> io::Result<()> {
    let file = match file {
        Some(file) => file,
        None => match tempfile::tempfile_in(directory) {
            Ok(created) => file.insert(created),
            Err(_) => return Ok(()),
        },
    };
    // Fill the block with a random byte, because some file systems skip a write that does not
    // change the block's content.
    let block = [fastrand::u8(1..); PROBE_BYTES];
    match file.write_all_at(&block, 0).and_then(|()| file.sync_data()) {
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            Ok(())
        }
        result => result,
    }
}
