//! Group commit: a single thread syncs the log on behalf of all shards on a node.
//!
//! The thread takes all waiting requests, syncs once, and completes them in order. Requests that
//! arrive during a sync are served by the next one.
//!
//! ```text
//!  shard 1 ── append ──▶ waiting ┐
//!  shard 2 ── append ──▶ waiting ├─ take all ─▶ sync ONCE ─▶ complete all, in order
//!  shard 9 ── vote ────▶ waiting ┘      ▲                        │
//!                                       └── requests since then ─┘
//! ```
//!
//! A failed sync is permanent, and all waiting and future requests receive its error. The sync is
//! not retried, because the operating system may have dropped the dirty pages.

use std::fmt;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;

use aryavarth::{Error, Result};
use aryavarth_base::progress::{OperationGuard, Progress};
use parking_lot::Mutex;
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::sync::oneshot;

#[cfg(feature = "simulation")]
use crate::simulation::Host;
use crate::watchdog::{Activity, Watchdog};

/// The lowest disk throughput that is not considered a stall, in bytes per second.
pub(crate) const MIN_DISK_THROUGHPUT: u64 = 4 << 20;

type Completion = Box<dyn FnOnce(std::result::Result<(), &Error>) + Send>;

enum Request {
    Sync(Completion),
    /// Wakes the idle sync thread so that the watchdog can see that it is still running.
    Ping,
}

/// Reports the sync thread's progress to the watchdog.
struct Reporter {
    watchdog: Arc<Watchdog>,
    rounds: AtomicU64,
    syncs: Arc<Progress>,
    /// Bytes that were appended since the last sync began.
    unsynced_bytes: AtomicU64,
    is_ping_queued: AtomicBool,
}

impl Reporter {
    fn new(watchdog: &Arc<Watchdog>) -> Arc<Reporter> {
        let reporter = Arc::new(Reporter {
            watchdog: Arc::clone(watchdog),
            rounds: AtomicU64::new(0),
            syncs: watchdog.track(Activity::Disk),
            unsynced_bytes: AtomicU64::new(0),
            is_ping_queued: AtomicBool::new(false),
        });
        let weak = Arc::downgrade(&reporter);
        // Only expect progress while a ping is queued. Otherwise, if the ticker that sends the
        // pings got stuck, the watchdog would wrongly report the sync thread as stalled.
        watchdog.watch(Activity::SyncThread, move || {
            let reporter = weak.upgrade()?;
            let is_due = reporter.is_ping_queued.load(Ordering::Relaxed);
            is_due.then(|| reporter.rounds.load(Ordering::Relaxed))
        });
        reporter
    }

    /// Records the start of a sync, and extends the watchdog's time limit according to the number
    /// of bytes to flush.
    fn begin_sync(&self) -> OperationGuard<'_> {
        let bytes = self.unsynced_bytes.swap(0, Ordering::Relaxed);
        self.watchdog.extend_sync_time_limit(bytes);
        self.syncs.begin_operation()
    }

    fn end_sync(&self, running: OperationGuard<'_>) {
        drop(running);
        self.watchdog.extend_sync_time_limit(0);
    }
}

/// A cheaply cloneable handle to the sync thread. The thread exits when the last handle is dropped.
#[derive(Clone)]
pub(crate) struct Syncer(Arc<Shared>);

struct Shared {
    waiting: Mutex<Option<UnboundedSender<Request>>>,
    reporter: Arc<Reporter>,
    failed: Arc<OnceLock<Error>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Syncer {
    /// Starts the sync thread.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn start(
        watchdog: &Arc<Watchdog>,
        sync: impl Fn() -> Result<()> + Send + 'static,
    ) -> io::Result<Syncer> {
        let (waiting, queue) = mpsc::unbounded_channel();
        let failed = Arc::new(OnceLock::new());
        let reporter = Reporter::new(watchdog);
        #[cfg(feature = "simulation")]
        if let Some(host) = Host::current() {
            let task = serve_simulated(
                host.clone(),
                queue,
                sync,
                Arc::clone(&failed),
                Arc::clone(&reporter),
            );
            host.spawn(task);
            let waiting = Mutex::new(Some(waiting));
            return Ok(Syncer(Arc::new(Shared {
                waiting,
                reporter,
                failed,
                thread: Mutex::default(),
            })));
        }
        let thread = {
            let failed = Arc::clone(&failed);
            let reporter = Arc::clone(&reporter);
            std::thread::Builder::new()
                .name("aryavarth-raft-sync".into())
                .spawn(move || serve(queue, &sync, &failed, &reporter))?
        };
        let waiting = Mutex::new(Some(waiting));
        let thread = Mutex::new(Some(thread));
        Ok(Syncer(Arc::new(Shared { waiting, reporter, failed, thread })))
    }

    /// Calls `done` once all earlier writes are durable, or with the error if they never will be.
    pub fn on_next_sync(
        &self,
        done: impl FnOnce(std::result::Result<(), &Error>) + Send + 'static,
    ) {
        let waiting = self.0.waiting.lock();
        match waiting.as_ref().map(|waiting| waiting.send(Request::Sync(Box::new(done)))) {
            Some(Err(mpsc::error::SendError(Request::Sync(done)))) => done(Err(&Error::Closed)),
            Some(_) => {}
            None => unreachable!("taken only when the last handle is dropped"),
        }
    }

    /// Adds `bytes` to the amount of data that the next sync has to flush.
    pub fn record_appended(&self, bytes: u64) {
        self.0.reporter.unsynced_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Wakes the thread without a sync, so that the watchdog sees its progress.
    pub fn ping(&self) {
        if !self.0.reporter.is_ping_queued.swap(true, Ordering::Relaxed)
            && let Some(waiting) = &*self.0.waiting.lock()
        {
            // Sending only fails if the sync thread has exited, which the watchdog reports.
            let _ = waiting.send(Request::Ping);
        }
    }

    /// Waits until all previous writes are durable.
    ///
    /// # Errors
    /// Fails if this or an earlier sync has failed, or if the sync thread has exited.
    pub async fn sync(&self) -> Result<()> {
        let (done, result) = oneshot::channel();
        self.on_next_sync(move |outcome| {
            // Ignore send errors, because the caller may have stopped waiting.
            let _ = done.send(outcome.map_err(Error::clone));
        });
        result.await.unwrap_or(Err(Error::Closed))
    }

    pub fn failure(&self) -> Option<&Error> {
        self.0.failed.get()
    }
}

impl fmt::Debug for Syncer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Syncer").field("failure", &self.failure()).finish_non_exhaustive()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let queue = self.waiting.get_mut().take();
        drop(queue);
        let thread = self.thread.get_mut().take();
        // If a completion callback held the last handle, this code runs on the sync thread, which
        // must not join itself.
        if let Some(thread) = thread
            && thread.thread().id() != std::thread::current().id()
        {
            // If the thread panicked, the panic has already been reported.
            let _ = thread.join();
        }
    }
}

fn serve(
    mut queue: UnboundedReceiver<Request>,
    sync: &impl Fn() -> Result<()>,
    failed: &OnceLock<Error>,
    reporter: &Reporter,
) {
    let mut group = Vec::new();
    while let Some(first) = queue.blocking_recv() {
        collect_requests(&mut group, first, &mut queue, reporter);
        if !group.is_empty() {
            let running = reporter.begin_sync();
            sync_unless_failed(sync, failed);
            reporter.end_sync(running);
            complete(&mut group, failed);
        }
    }
}

/// Takes all waiting requests, and adds those that need a sync to `group`.
fn collect_requests(
    group: &mut Vec<Completion>,
    first: Request,
    queue: &mut UnboundedReceiver<Request>,
    reporter: &Reporter,
) {
    reporter.rounds.fetch_add(1, Ordering::Relaxed);
    for request in std::iter::once(first).chain(std::iter::from_fn(|| queue.try_recv().ok())) {
        match request {
            Request::Sync(done) => group.push(done),
            Request::Ping => reporter.is_ping_queued.store(false, Ordering::Relaxed),
        }
    }
}

fn sync_unless_failed(sync: &impl Fn() -> Result<()>, failed: &OnceLock<Error>) {
    if failed.get().is_none()
        && let Err(error) = sync()
    {
        tracing::error!(%error, "fsync failed: this node accepts no more writes");
        failed.get_or_init(|| error);
    }
}

/// Completes all requests after a sync.
fn complete(group: &mut Vec<Completion>, failed: &OnceLock<Error>) {
    let outcome = failed.get().map_or(Ok(()), Err);
    for done in group.drain(..) {
        done(outcome);
    }
}

/// The simulated counterpart of [`serve`], which runs as an async task instead of a thread.
#[cfg(feature = "simulation")]
async fn serve_simulated(
    host: Host,
    mut queue: UnboundedReceiver<Request>,
    sync: impl Fn() -> Result<()>,
    failed: Arc<OnceLock<Error>>,
    reporter: Arc<Reporter>,
) {
    use aryavarth::planted::{PlantedBug, is_planted};

    let mut group = Vec::new();
    while let Some(first) = queue.recv().await {
        host.wait_while_frozen(Activity::SyncThread).await;
        collect_requests(&mut group, first, &mut queue, &reporter);
        if group.is_empty() {
            continue;
        }
        if is_planted(PlantedBug::AckBeforeSync) {
            group.drain(..).for_each(|done| done(Ok(())));
        }
        let running = reporter.begin_sync();
        tokio::time::sleep(host.next_sync_duration()).await;
        host.wait_while_frozen(Activity::Disk).await;
        sync_unless_failed(&sync, &failed);
        reporter.end_sync(running);
        complete(&mut group, &failed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    fn watchdog() -> Arc<Watchdog> {
        Arc::new(Watchdog::for_standalone_server())
    }

    #[test]
    fn one_sync_completes_all_waiting_requests_in_order() {
        let syncs = Arc::new(AtomicUsize::new(0));
        let (release, released) = mpsc::channel::<()>();
        let syncer = {
            let syncs = Arc::clone(&syncs);
            Syncer::start(&watchdog(), move || {
                syncs.fetch_add(1, Ordering::SeqCst);
                // Block the first sync until all requests have been queued.
                let _ = released.recv();
                Ok(())
            })
            .unwrap()
        };
        let (order, done) = mpsc::channel();
        for number in 0..100 {
            let order = order.clone();
            syncer.on_next_sync(move |outcome| order.send((number, outcome.is_ok())).unwrap());
        }
        drop(order);
        drop(release);
        let done: Vec<_> = done.iter().collect();
        assert_eq!(done, (0..100).map(|number| (number, true)).collect::<Vec<_>>());
        assert!(syncs.load(Ordering::SeqCst) <= 2, "syncs are shared");
    }

    #[test]
    fn a_request_needs_a_sync_that_begins_after_it() {
        let syncs = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&syncs);
        let (begun, begins) = mpsc::channel();
        let syncer = Syncer::start(&watchdog(), move || {
            begun.send(()).unwrap();
            std::thread::sleep(Duration::from_millis(20));
            counter.fetch_add(1, Ordering::SeqCst);
            Ok(())
        })
        .unwrap();
        syncer.on_next_sync(|_| {});
        begins.recv().unwrap();
        let (done, result) = mpsc::channel();
        let seen = Arc::clone(&syncs);
        syncer.on_next_sync(move |_| done.send(seen.load(Ordering::SeqCst)).unwrap());
        assert_eq!(result.recv().unwrap(), 2);
    }

    #[tokio::test]
    async fn all_requests_fail_after_a_failed_sync() {
        let calls = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&calls);
        let syncer = Syncer::start(&watchdog(), move || {
            if counter.fetch_add(1, Ordering::SeqCst) == 1 {
                return Err(Error::Fenced { cause: "planted".into() });
            }
            Ok(())
        })
        .unwrap();
        assert!(syncer.sync().await.is_ok());
        assert!(syncer.failure().is_none());
        for _ in 0..3 {
            assert!(matches!(syncer.sync().await, Err(Error::Fenced { .. })));
        }
        assert_eq!(calls.load(Ordering::SeqCst), 2, "no retry");
        assert!(syncer.failure().is_some());
    }
}
