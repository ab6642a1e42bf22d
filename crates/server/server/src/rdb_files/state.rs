//! Serializes the checkpoints written by `SAVE` and `BGSAVE`, and keeps statistics about them.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use aryavarth::Sequence;
use aryavarth_base::clock;
use aryavarth_keyspace::{Data, bookkeeping};
use parking_lot::{Condvar, Mutex};

/// The error returned when another checkpoint is already being written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SaveInProgressError;

/// Whether the RDB file is written at shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SaveOnShutdown {
    #[default]
    IfConfigured,
    Always,
    Never,
}

#[derive(Debug, Default)]
pub struct Checkpoints {
    /// Whether `SAVE` writes an RDB file. This is `false` in a sharded cluster and on a simulated
    /// disk.
    pub writes_rdb_file: AtomicBool,
    /// Time of the last `SAVE` or `BGSAVE`, or of startup, in seconds since the Unix epoch.
    pub last_save: AtomicU64,
    final_save: Mutex<SaveOnShutdown>,
    /// Sequence number of the last write included in the RDB file.
    saved: AtomicU64,
    /// Number of changes since the last save that may not have produced a log record. `SWAPDB` is
    /// one such change.
    unlogged: AtomicU64,
    under_way: Mutex<bool>,
    ended: Condvar,
    /// Why the last save failed, if it did.
    failure: Mutex<Option<String>>,
    /// Whether a save is due regardless of the save points.
    is_requested: AtomicBool,
    saves: AtomicU64,
    /// When the current or most recent checkpoint began, in milliseconds on the monotonic clock.
    began: AtomicU64,
    /// Duration of the last checkpoint, in milliseconds.
    took: AtomicU64,
}

pub struct CheckpointPauseGuard<'a>(&'a Checkpoints);

impl Drop for CheckpointPauseGuard<'_> {
    fn drop(&mut self) {
        self.0.admit_next();
    }
}

impl Checkpoints {
    pub fn new() -> Checkpoints {
        Checkpoints {
            last_save: AtomicU64::new(clock::wall_clock_now().as_secs()),
            ..Checkpoints::default()
        }
    }

    pub fn is_file_saving_enabled(&self) -> bool {
        self.writes_rdb_file.load(Ordering::Relaxed)
    }

    /// Begins a checkpoint. The caller must call [`end`](Checkpoints::end).
    pub fn begin(&self) -> Result<(), SaveInProgressError> {
        if std::mem::replace(&mut *self.under_way.lock(), true) {
            return Err(SaveInProgressError);
        }
        self.record_start();
        Ok(())
    }

    /// Waits for any checkpoint in progress to finish, then begins a new one.
    pub fn begin_blocking(&self) {
        let mut under_way = self.under_way.lock();
        self.ended.wait_while(&mut under_way, |under_way| *under_way);
        *under_way = true;
        self.record_start();
    }

    /// Waits for any checkpoint in progress to finish, and blocks new ones until the returned guard
    /// is dropped.
    pub fn pause(&self) -> CheckpointPauseGuard<'_> {
        self.begin_blocking();
        CheckpointPauseGuard(self)
    }

    fn record_start(&self) {
        self.began.store(clock::monotonic_now().as_millis() as u64, Ordering::Relaxed);
    }

    /// Finishes a checkpoint. If `outcome` is an error, its text is shown by `INFO` and the
    /// console.
    pub fn end(&self, outcome: Result<(), String>) {
        let now = clock::monotonic_now().as_millis() as u64;
        self.took.store(now.saturating_sub(self.began.load(Ordering::Relaxed)), Ordering::Relaxed);
        if outcome.is_ok() {
            self.saves.fetch_add(1, Ordering::Relaxed);
        }
        *self.failure.lock() = outcome.err().map(|why| why.replace(char::is_control, " "));
        self.admit_next();
    }

    fn admit_next(&self) {
        *self.under_way.lock() = false;
        self.ended.notify_one();
    }

    /// Requests an immediate save, which happens only if the server keeps its RDB file up to date.
    pub fn request_save(&self) {
        self.is_requested.store(true, Ordering::Relaxed);
    }

    pub fn is_save_requested(&self) -> bool {
        self.is_requested.load(Ordering::Relaxed)
    }

    pub fn clear_save_request(&self) {
        self.is_requested.store(false, Ordering::Relaxed);
    }

    pub fn shutdown_save_mode(&self) -> SaveOnShutdown {
        *self.final_save.lock()
    }

    pub fn set_shutdown_save_mode(&self, choice: SaveOnShutdown) {
        *self.final_save.lock() = choice;
    }

    pub fn record_unlogged_change(&self) {
        self.unlogged.fetch_add(1, Ordering::Relaxed);
    }

    pub fn unlogged_changes(&self) -> u64 {
        self.unlogged.load(Ordering::Relaxed)
    }

    /// Returns the sequence number of the last write included in the RDB file.
    pub fn saved_sequence(&self) -> Sequence {
        Sequence(self.saved.load(Ordering::Relaxed))
    }

    /// Records that the RDB file includes all writes up to `sequence`, plus `unlogged_changes`
    /// changes that have no log record.
    pub fn mark_saved_up_to(&self, sequence: Sequence, unlogged_changes: u64) {
        self.saved.store(sequence.0, Ordering::Relaxed);
        self.unlogged.fetch_sub(unlogged_changes, Ordering::Relaxed);
    }

    /// Returns the number of changes missing from the RDB file. The absolute difference is used,
    /// because a file from another store may have a higher sequence number.
    pub fn unsaved_changes(&self, data: &Data) -> u64 {
        let saved = self.saved.load(Ordering::Relaxed);
        let last = data.last_sequence();
        let unchanged = bookkeeping::latest_bookkeeping_range(data);
        let saved = if unchanged.contains(&saved) { unchanged.end.min(last.0) } else { saved };
        last.0.abs_diff(saved).saturating_add(self.unlogged_changes())
    }

    /// Returns for how many seconds the current checkpoint has been running, if there is one.
    pub fn current_save_seconds(&self) -> Option<u64> {
        let began = self.is_in_progress().then(|| self.began.load(Ordering::Relaxed))?;
        Some((clock::monotonic_now().as_millis() as u64).saturating_sub(began) / 1000)
    }

    pub fn is_in_progress(&self) -> bool {
        *self.under_way.lock()
    }

    /// Returns whether the last save succeeded, or `true` if there has been none.
    pub fn last_save_succeeded(&self) -> bool {
        self.failure.lock().is_none()
    }

    /// Returns why the last save failed, on one line.
    pub fn last_save_error(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    /// Reports that the last save of an earlier process did not succeed.
    pub fn restore_last_save_error(&self, message: String) {
        *self.failure.lock() = Some(message);
    }

    /// Returns the number of successful saves.
    pub fn save_count(&self) -> u64 {
        self.saves.load(Ordering::Relaxed)
    }

    /// Returns the duration of the last save in seconds, or `None` if no save has succeeded yet.
    pub fn last_save_duration_seconds(&self) -> Option<u64> {
        (self.save_count() > 0).then(|| self.took.load(Ordering::Relaxed) / 1000)
    }
}
