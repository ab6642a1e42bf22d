//! The two background threads of a store.
//!
//! The *commit* thread does short tasks that writers may be waiting for. It commits on behalf of
//! non-blocking callers, syncs periodically, preallocates the next segment, seals full segments,
//! and removes keys that have just expired. The *maintenance* thread does long-running work:
//! checkpoints, compaction, defragmentation, and scanning for expiring keys. Both exit when the
//! store is closed.
//!
//! Both threads run at the same priority as writers to avoid priority inversion. They hold locks
//! that writers need, even while syncing, and on a busy machine a low-priority thread would hold
//! them for a long time. Long-running work instead throttles itself by pausing while it holds none
//! of these locks (see `throttle`).

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, ThreadId};
use std::time::Duration;

use crate::compaction::{CompactionGoal, Defragmenter};
use crate::disk::return_free_memory;
use crate::error::Error;
use crate::expiry;
use crate::keyspaces::blind;
use crate::log::{Segment, sections};
use crate::options::Durability;
use crate::reclaim;
use crate::store::contents::StoreContents;
use crate::store::core::StoreCore;
use crate::store::write::group_commit::{CommitLeaderKind, PanicGuard};

/// How long the maintenance thread sleeps between rounds unless it is woken.
const TICK: Duration = Duration::from_millis(250);
/// Number of maintenance rounds between checks that the store's files still exist.
const FILE_CHECK_ROUNDS: u32 = 8;
/// Number of maintenance rounds between two attempts to return unused index memory to the operating
/// system.
const MEMORY_CHECK_ROUNDS: u32 = 8;
/// Free memory that ordered indexes may retain while the store is idle, as a percentage of the
/// memory that they use.
const TOLERATED_IDLE: u64 = 20;
/// Free memory that ordered indexes may retain under write load, as a percentage of the memory that
/// they use. The limit is higher than for an idle store, because writes reuse the free memory.
const TOLERATED_BUSY: u64 = 50;
/// Blind writes are verified each time the log grows by `1 / UNVERIFIED_PART` of its size. A blind
/// write replaces an index entry without reading the old record.
const UNVERIFIED_PART: u64 = 8;
/// How long the commit thread sleeps between iterations unless it is woken.
const COMMIT_TICK: Duration = Duration::from_millis(50);

/// Handles to a store's commit and maintenance threads.
#[derive(Debug, Default)]
pub struct BackgroundThreads {
    handles: Mutex<Vec<JoinHandle<()>>>,
    ids: Vec<ThreadId>,
}

impl BackgroundThreads {
    /// Starts the commit and maintenance threads.
    ///
    /// # Errors
    /// Fails if the operating system cannot spawn a thread.
    pub fn start(core: &StoreCore) -> std::io::Result<BackgroundThreads> {
        let spawn = |name: &str, body: fn(&StoreCore)| {
            let core = core.clone();
            std::thread::Builder::new().name(name.to_owned()).spawn(move || {
                let _guard = PanicGuard::new(&core.committer);
                body(&core);
            })
        };
        let commit = spawn("aryavarth-commit", commit_loop)?;
        let ids = vec![commit.thread().id()];
        let mut threads = BackgroundThreads { handles: Mutex::new(vec![commit]), ids };
        match spawn("aryavarth-maint", maintenance_loop) {
            Ok(handle) => {
                threads.ids.push(handle.thread().id());
                threads.handles.lock().expect("no panic while held").push(handle);
            }
            Err(error) => {
                threads.stop(core);
                return Err(error);
            }
        }
        Ok(threads)
    }

    /// Returns whether the caller is running on one of the background threads, as a completion
    /// callback does.
    pub fn includes_current_thread(&self) -> bool {
        self.ids.contains(&std::thread::current().id())
    }

    /// Signals both background threads to stop and waits for them to exit.
    pub fn stop(&self, core: &StoreCore) {
        core.signals.stop();
        let handles = std::mem::take(&mut *self.handles.lock().expect("no panic while held"));
        for handle in handles {
            // Do not join the current thread. A completion callback on a background thread may have
            // dropped the last handle to the store.
            if handle.thread().id() != std::thread::current().id() {
                // The result can be ignored because a panic on that thread has already fenced the
                // store.
                let _ = handle.join();
            }
        }
    }
}

fn commit_loop(core: &StoreCore) {
    let tick = match core.options.durability {
        Durability::Interval(interval) => interval.min(COMMIT_TICK),
        _ => COMMIT_TICK,
    };
    while !core.signals.is_stopping() {
        core.signals.wait_for_commit_request(tick);
        if core.signals.take_commit_request() {
            core.committer.commit_as_leader(CommitLeaderKind::Free);
        }
        core.syncer.sync_if_due();
        core.syncer.preallocate_and_seal();
        core.compactor.update_pressure_if_due();
        if core.contents.segments.fence.check().is_ok() {
            core.expirer.remove_due_keys();
        }
        // Persist the expiry clock from this thread too. The maintenance thread normally does so,
        // but it may be blocked by a long backup.
        if core.contents.segments.clock.is_ahead_of_manifest() {
            expiry::persist_clock(&core.contents.segments);
        }
    }
    if core.signals.take_commit_request() {
        core.committer.commit_as_leader(CommitLeaderKind::Free);
    }
}

fn maintenance_loop(core: &StoreCore) {
    let mut work = MaintenanceState::default();
    if !core.contents.segments.all().is_empty() {
        // Recreate the disk space reserve. A restored store has none, and after a power failure
        // another program may have taken its space.
        let _ = core.contents.segments.replenish_disk_reserve(0);
    }
    while !core.signals.is_stopping() {
        if !std::mem::take(&mut work.has_more) {
            core.signals.wait_for_maintenance(TICK);
        }
        if core.contents.segments.fence.check().is_ok() {
            work.round(core);
        }
        core.contents.segments.delete_retired_segment_files();
        if core.contents.segments.snapshots.limits.is_using_memory() {
            core.contents.keyspaces.prune_history();
        }
        core.contents.segments.release_retired_segments();
        reclaim::collect();
    }
}

/// The state of the maintenance thread between rounds.
#[derive(Default)]
struct MaintenanceState {
    appended: u64,
    /// The total number of bytes appended to the log, as of the last verification of blind writes.
    /// A blind write replaces an index entry without reading its record.
    verified_at: Option<u64>,
    rounds: u32,
    idle_rounds: u32,
    sweep: expiry::ExpirySweep,
    gathering: Defragmenter,
    /// Whether long-running work remains, in which case the next round starts immediately.
    has_more: bool,
    /// Size of all indexes at the last check, in bytes.
    index_bytes: u64,
    /// The total size of all indexes, in bytes, at the time when free memory was last returned to
    /// the operating system.
    returned_at: u64,
}

/// Fences the store if any of its files have been deleted while it is open, because further writes
/// would be lost when the process exits.
fn check_files(core: &StoreCore) {
    let segments = core.contents.segments.all();
    let names = &core.contents.segments.names;
    let files = match core.options.disk.list(names.folder()) {
        Ok(files) => files,
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        // Other listing errors do not imply that files are missing.
        Err(_) => return,
    };
    // Use binary search, because the names are sorted and a large store has thousands of them.
    let exists = |path: &Path| {
        let name = path.file_name().and_then(OsStr::to_str);
        name.is_some_and(|name| files.binary_search_by(|file| file.as_str().cmp(name)).is_ok())
    };
    // Compaction unregisters a segment before deleting it, so only a missing segment that is still
    // registered is a problem.
    let is_deleted = |segment: &Arc<Segment>| {
        !exists(&segment.path) && core.contents.segments.get_by_id(segment.id).is_some()
    };
    let segment = segments.iter().find(|segment| is_deleted(segment));
    let deleted = match segment {
        Some(segment) => segment.path.clone(),
        None if !exists(&names.manifest_path()) => names.manifest_path(),
        None => return,
    };
    // Confirm by checking the file directly, because a directory listing can miss it.
    if core.options.disk.links(&deleted).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        let error = Error::corrupt(&deleted, 0, "the file was deleted while in use");
        core.contents.segments.fence.raise(&error);
    }
}

impl MaintenanceState {
    /// Runs one round of maintenance. Failed work is retried in the next round. Errors need not be
    /// returned, because a full disk may recover, corruption is reported when the data is read, and
    /// any other error fences the store.
    fn round(&mut self, core: &StoreCore) {
        self.rounds = self.rounds.wrapping_add(1);
        if self.rounds.is_multiple_of(FILE_CHECK_ROUNDS) {
            check_files(core);
        }
        if self.rounds.is_multiple_of(MEMORY_CHECK_ROUNDS) {
            self.return_memory(core);
        }
        core.contents.segments.resize_cache_for_memory_budget();
        let appended = core.log_end.lock().appended;
        let quiet = appended - self.appended < core.options.compaction_budget / 400;
        self.idle_rounds = if quiet { self.idle_rounds + 1 } else { 0 };
        self.appended = appended;
        let effort =
            if self.idle_rounds >= 4 { CompactionGoal::Idle } else { CompactionGoal::Busy };
        let tolerated = if quiet { TOLERATED_IDLE } else { TOLERATED_BUSY };
        core.contents.segments.clock.update_wall_clock_deviation();
        expiry::persist_clock(&core.contents.segments);
        self.verify_displaced(core, effort);
        self.sweep.step(&core.expirer);
        let end = core.options.disk.monotonic() + TICK;
        loop {
            // Free disk space first, because writing a checkpoint needs space too.
            core.compactor.maintain_free_space();
            core.contents.keyspaces.reclaim_unused_index_nodes(tolerated);
            let step = self.gathering.run_within_garbage_limit(&core.compactor, effort);
            self.has_more = step.is_ok_and(|step| step.is_continue());
            core.compactor.update_pressure();
            // Consider a checkpoint after each compacted segment, because the log grows fastest
            // while compaction is busy.
            if core.checkpointer.is_due() {
                let _ = core.checkpointer.write_in_background();
            }
            self.verify_displaced(core, CompactionGoal::Busy);
            sections::extend_all_indexes(&core.contents.segments);
            let compacted = core.compactor.run_background(effort);
            let has_compacted = compacted.is_ok_and(|done| done.segments > 0);
            self.has_more |= has_compacted;
            // Compaction and defragmentation can take hours, so limit each round to avoid starving
            // the other tasks.
            let is_over = core.options.disk.monotonic() >= end || core.signals.is_stopping();
            if is_over && has_compacted {
                // Skip compression in this round, because freeing space has priority.
                return;
            }
            if is_over || !self.has_more {
                break;
            }
        }
        // Compress only one segment per round, so that other tasks never wait for a full pass.
        self.has_more |= core.compactor.compress_next_segment().is_ok_and(|done| done.segments > 0);
    }

    /// Verifies the displaced index entries, which writes have replaced without reading their
    /// records.
    ///
    /// This is done if those entries use too much memory, or if they may account for many stale
    /// bytes that compaction does not know about. An idle store always verifies them, so that
    /// counting the keys stays fast.
    fn verify_displaced(&mut self, core: &StoreCore, effort: CompactionGoal) {
        let StoreContents { segments, keyspaces, .. } = &*core.contents;
        let appended = core.log_end.lock().appended;
        let is_due = || {
            let log: u64 = segments.all().iter().map(|segment| segment.total_record_bytes()).sum();
            appended - self.verified_at.unwrap_or(0) > log / UNVERIFIED_PART
                || keyspaces.backlog.needs_verification(segments)
                || effort == CompactionGoal::Idle && self.verified_at != Some(appended)
        };
        if keyspaces.backlog.is_empty() {
            self.verified_at = Some(appended);
        } else if is_due() {
            self.verified_at = Some(appended);
            // Errors can be ignored here because scrubbing reports unreadable records.
            let _ = blind::verify_all_blind_writes(segments, keyspaces);
        }
    }

    /// Returns freed index memory to the operating system if the size of the indexes has changed
    /// significantly. The allocator might otherwise hold on to replaced tables and removed chunks.
    fn return_memory(&mut self, core: &StoreCore) {
        // Base the decision on the index size at the previous check. Memory that has been replaced
        // since then may still be in use by readers, and cannot be returned yet.
        let before =
            std::mem::replace(&mut self.index_bytes, core.contents.keyspaces.index_bytes());
        if before.abs_diff(self.returned_at) > (1 << 20) + before / 8 {
            self.returned_at = before;
            return_free_memory();
        }
    }
}
