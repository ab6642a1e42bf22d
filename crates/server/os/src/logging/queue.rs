//! The bounded queue between the threads that log and the one thread that writes the log.
//!
//! A write to standard error blocks while its pipe is full, and a write to a file blocks while its
//! disk hangs. A thread that logs may hold locks on which all clients depend, so it must never do
//! that write itself. It appends to this queue instead. If the queue is full, the line is dropped
//! and counted, and the log reports the number once it has caught up.
//!
//! A process has one log, so the state is global. That also lets a signal handler [`flush`] it.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use super::AUDIT;

/// Lines are dropped while the queue holds this many bytes.
const CAPACITY: usize = 1 << 20;
/// The memory that an entry needs in addition to its text, in bytes.
const ENTRY_OVERHEAD: usize = 128;
/// How often [`flush`] checks the queue.
const FLUSH_INTERVAL: Duration = Duration::from_millis(1);
/// [`flush`] gives up after this many consecutive checks find that no further line has been
/// written.
const FLUSH_CHECKS_WITHOUT_PROGRESS: u32 = 1_000;
/// Maximum number of times that [`flush`] polls the queue, even if the log is still making slow
/// progress.
const FLUSH_CHECKS: u32 = 5_000;

struct Entry {
    bytes: usize,
    write: Box<dyn FnOnce() -> io::Result<()> + Send>,
}

static SENDER: OnceLock<Sender<Entry>> = OnceLock::new();
static QUEUED_BYTES: AtomicUsize = AtomicUsize::new(0);
static ACCEPTED: AtomicU64 = AtomicU64::new(0);
static FINISHED: AtomicU64 = AtomicU64::new(0);
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Starts the log writer thread unless it is already running.
pub(super) fn start() -> io::Result<()> {
    if SENDER.get().is_none() {
        let (sender, receiver) = mpsc::channel();
        thread::Builder::new().name("aryavarth-log".to_owned()).spawn(|| write_all(receiver))?;
        // If another caller won the race, dropping this sender makes the redundant thread exit.
        let _ = SENDER.set(sender);
    }
    Ok(())
}

/// Queues `write`, which outputs a log line of length `line_length`. The line is dropped if the
/// queue is full.
pub(super) fn push(line_length: usize, write: impl FnOnce() -> io::Result<()> + Send + 'static) {
    if QUEUED_BYTES.load(Ordering::Relaxed) >= CAPACITY {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    } else {
        send(Entry { bytes: line_length + ENTRY_OVERHEAD, write: Box::new(write) });
    }
}

/// Runs `print` on the log writer thread after all lines queued so far, or immediately if logging
/// is not initialized yet.
///
/// This is for the few messages that the server prints outside its log, such as the startup banner.
/// They are never dropped.
pub fn enqueue_print(print: impl FnOnce() + Send + 'static) {
    let write = move || {
        print();
        Ok(())
    };
    send(Entry { bytes: 0, write: Box::new(write) });
}

fn send(entry: Entry) {
    let Some(sender) = SENDER.get() else { return drop((entry.write)()) };
    QUEUED_BYTES.fetch_add(entry.bytes, Ordering::Relaxed);
    ACCEPTED.fetch_add(1, Ordering::SeqCst);
    // Sending cannot fail, because the receiver lives as long as the process.
    let _ = sender.send(entry);
}

fn write_all(entries: Receiver<Entry>) {
    let mut reported = 0;
    for Entry { bytes, write } in entries {
        let is_written = write().is_ok();
        let is_drained = QUEUED_BYTES.fetch_sub(bytes, Ordering::Relaxed) - bytes < CAPACITY / 2;
        if !is_written {
            DROPPED.fetch_add(1, Ordering::Relaxed);
        } else if is_drained && dropped_lines() > reported {
            let lines = dropped_lines() - reported;
            reported += lines;
            // The dropped lines may include audit events, so this warning must appear at every log
            // level.
            tracing::warn!(
                target: AUDIT,
                lines,
                "log lines dropped because the log could not be written fast enough: check the \
                 program that reads it, or the disk of `logfile`"
            );
        }
        FINISHED.fetch_add(1, Ordering::SeqCst);
    }
}

/// Returns the number of lines that were lost because the queue was full or their write failed.
pub fn dropped_lines() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

/// Waits until all currently queued lines have been written. Call this before the process exits.
///
/// This function gives up after about one second if the log is blocked, and after about five
/// seconds if the log is merely slow. It neither locks nor allocates, so a signal handler may call
/// it.
pub fn flush() {
    let accepted = ACCEPTED.load(Ordering::SeqCst);
    let mut finished = FINISHED.load(Ordering::SeqCst);
    let mut checks_without_progress = 0;
    for _ in 0..FLUSH_CHECKS {
        if finished >= accepted || checks_without_progress == FLUSH_CHECKS_WITHOUT_PROGRESS {
            return;
        }
        thread::sleep(FLUSH_INTERVAL);
        let before = std::mem::replace(&mut finished, FINISHED.load(Ordering::SeqCst));
        checks_without_progress = if finished == before { checks_without_progress + 1 } else { 0 };
    }
}
