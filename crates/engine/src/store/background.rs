//! The two background threads of a store.
//!
//! *commit* does short work that writers may wait for. It commits for callers that do not block,
//! syncs at intervals, creates the next segment ahead of need, seals full ones, and removes keys
//! whose deadlines have just passed. *maintenance* does long work: checkpoints, compaction,
//! gathering, and the search for keys that expire. Both stop when the store is closed.
//!
//! Both have the same priority as writers. They hold locks that writers need, also while they sync.
//! On a busy machine, a thread of low priority would hold them for long. Long work pauses instead,
//! without these locks (see `throttle`).

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, ThreadId};
use std::time::Duration;

use crate::compaction::{Effort, Gathering};
use crate::disk::return_free_memory;
use crate::error::Error;
use crate::expiry;
use crate::keyspaces::blind;
use crate::log::{Segment, sections};
use crate::options::Durability;
use crate::reclaim;
use crate::store::contents::Contents;
use crate::store::core::Core;
use crate::store::group_commit::{Leader, PanicGuard};

/// How often the maintenance thread runs without being woken.
const TICK: Duration = Duration::from_millis(250);
/// Number of rounds between two checks that the store's files still exist.
const FILE_CHECK_ROUNDS: u32 = 8;
/// Number of rounds between two checks whether the indexes have freed much memory.
const MEMORY_CHECK_ROUNDS: u32 = 8;
/// Free memory that ordered indexes may keep in an idle store, in percent of their memory in use.
const TOLERATED_IDLE: u64 = 20;
/// The same during writes, which use free memory again.
const TOLERATED_BUSY: u64 = 50;
/// Displaced entries are verified each time the log has grown by 1/n of its size.
const UNVERIFIED_PART: u64 = 8;
/// How often the commit thread runs without being woken.
const COMMIT_TICK: Duration = Duration::from_millis(50);

/// The background threads.
#[derive(Debug, Default)]
pub struct Threads {
    handles: Mutex<Vec<JoinHandle<()>>>,
    ids: Vec<ThreadId>,
}

impl Threads {
    /// Starts both threads.
    ///
    /// # Errors
    /// If the operating system cannot start a thread.
    pub fn start(core: &Core) -> std::io::Result<Threads> {
        let spawn = |name: &str, body: fn(&Core)| {
            let core = core.clone();
            std::thread::Builder::new().name(name.to_owned()).spawn(move || {
                let _guard = PanicGuard::new(&core.committer);
                body(&core);
            })
        };
        let commit = spawn("aryavarth-commit", commit_loop)?;
        let ids = vec![commit.thread().id()];
        let mut threads = Threads { handles: Mutex::new(vec![commit]), ids };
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

    /// Whether the current thread is one of them. That is the case in a completion function.
    pub fn are_here(&self) -> bool {
        self.ids.contains(&std::thread::current().id())
    }

    /// Stops both threads and waits for them.
    pub fn stop(&self, core: &Core) {
        core.signals.stop();
        let handles = std::mem::take(&mut *self.handles.lock().expect("no panic while held"));
        for handle in handles {
            // A completion function on one of these threads may drop the last handle of the store.
            if handle.thread().id() != std::thread::current().id() {
                // A panic there has raised the fence.
                let _ = handle.join();
            }
        }
    }
}

fn commit_loop(core: &Core) {
    let tick = match core.options.durability {
        Durability::Interval(interval) => interval.min(COMMIT_TICK),
        _ => COMMIT_TICK,
    };
    while !core.signals.is_stopping() {
        core.signals.wait_for_commit(tick);
        if core.signals.take_commit_request() {
            core.committer.lead(Leader::Free);
        }
        core.syncer.sync_at_interval();
        core.syncer.upkeep();
        core.compactor.update_pressure_if_due();
        if core.contents.segments.fence.check().is_ok() {
            core.expirer.remove_due();
        }
        // The maintenance thread may be waiting for the end of a long backup.
        if core.contents.segments.clock.is_ahead_of_record() {
            expiry::record_clock(&core.contents.segments);
        }
    }
    if core.signals.take_commit_request() {
        core.committer.lead(Leader::Free);
    }
}

fn maintenance_loop(core: &Core) {
    let mut work = Work::default();
    if !core.contents.segments.all().is_empty() {
        // A restored store has no reserve. After a power failure, another program may
        // have used its space.
        let _ = core.contents.segments.restore_reserve(0);
    }
    while !core.signals.is_stopping() {
        if !std::mem::take(&mut work.has_more) {
            core.signals.wait_for_maintenance(TICK);
        }
        if core.contents.segments.fence.check().is_ok() {
            work.round(core);
        }
        core.contents.segments.delete_unneeded();
        if core.contents.segments.snapshots.limits.use_memory() {
            core.contents.keyspaces.free_history();
        }
        core.contents.segments.release_retired();
        reclaim::collect();
    }
}

/// The state of the maintenance thread between rounds.
#[derive(Default)]
struct Work {
    appended: u64,
    /// The value of `appended` when the displaced entries were last verified.
    verified_at: Option<u64>,
    rounds: u32,
    idle_rounds: u32,
    sweep: expiry::Sweep,
    gathering: Gathering,
    /// Whether long work has more steps, so that the next round begins at once.
    has_more: bool,
    /// Size of all indexes at the last check, in bytes.
    index_bytes: u64,
    /// Size of all indexes when free memory was last returned, in bytes.
    returned_at: u64,
}

/// Stops all writes if files of the open store were deleted. Later writes would be lost when the
/// process ends.
fn check_files(core: &Core) {
    let segments = core.contents.segments.all();
    let names = &core.contents.segments.names;
    let files = match core.options.disk.list(names.folder()) {
        Ok(files) => files,
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        // This error does not mean that files are missing.
        Err(_) => return,
    };
    // The names are sorted, and a large store has thousands of them.
    let exists = |path: &Path| {
        let name = path.file_name().and_then(OsStr::to_str);
        name.is_some_and(|name| files.binary_search_by(|file| file.as_str().cmp(name)).is_ok())
    };
    // Compaction also deletes segments, but removes them from the list first.
    let is_deleted = |segment: &Arc<Segment>| {
        !exists(&segment.path) && core.contents.segments.by_id(segment.id).is_some()
    };
    let segment = segments.iter().find(|segment| is_deleted(segment));
    let deleted = match segment {
        Some(segment) => segment.path.clone(),
        None if !exists(&names.manifest()) => names.manifest(),
        None => return,
    };
    // Check the file itself, because a listing may miss it.
    if core.options.disk.links(&deleted).is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        let error = Error::corrupt(&deleted, 0, "the file was deleted while in use");
        core.contents.segments.fence.raise(&error);
    }
}

impl Work {
    /// Does the work that is due. Failures are left for the next round. A full disk may recover,
    /// corruption is reported when the data is read, and all other errors raise the fence.
    fn round(&mut self, core: &Core) {
        self.rounds = self.rounds.wrapping_add(1);
        if self.rounds.is_multiple_of(FILE_CHECK_ROUNDS) {
            check_files(core);
        }
        if self.rounds.is_multiple_of(MEMORY_CHECK_ROUNDS) {
            self.return_memory(core);
        }
        core.contents.segments.check_memory();
        let appended = core.log_end.lock().appended;
        let quiet = appended - self.appended < core.options.compaction_budget / 400;
        self.idle_rounds = if quiet { self.idle_rounds + 1 } else { 0 };
        self.appended = appended;
        let effort = if self.idle_rounds >= 4 { Effort::Idle } else { Effort::Busy };
        let tolerated = if quiet { TOLERATED_IDLE } else { TOLERATED_BUSY };
        core.contents.segments.clock.update_deviation();
        expiry::record_clock(&core.contents.segments);
        self.verify_displaced(core, effort);
        self.sweep.step(&core.expirer);
        let end = core.options.disk.monotonic() + TICK;
        loop {
            // Done first, because a checkpoint needs space too.
            core.compactor.keep_space();
            core.contents.keyspaces.free_unused(tolerated);
            let step = self.gathering.run_bounded(&core.compactor, effort);
            self.has_more = step.is_ok_and(|step| step.is_continue());
            core.compactor.update_pressure();
            // Checked between segments, because the log grows fastest while compaction is busy.
            if core.checkpointer.is_due() {
                let _ = core.checkpointer.write_slowly();
            }
            self.verify_displaced(core, Effort::Busy);
            sections::extend_all(&core.contents.segments);
            let compacted = core.compactor.run_background(effort);
            let has_compacted = compacted.is_ok_and(|done| done.segments > 0);
            self.has_more |= has_compacted;
            // Both may take hours, and the other work of a round must not wait for them.
            let is_over = core.options.disk.monotonic() >= end || core.signals.is_stopping();
            if is_over && has_compacted {
                // Freeing space comes before compression.
                return;
            }
            if is_over || !self.has_more {
                break;
            }
        }
        // One segment in each round, so that other work never waits for a whole pass.
        self.has_more |= core.compactor.shrink_one().is_ok_and(|done| done.segments > 0);
    }

    /// Verifies the displaced entries if they need much memory, or may hide many stale bytes from
    /// compaction. An idle store verifies any number, which keeps counts quick.
    fn verify_displaced(&mut self, core: &Core, effort: Effort) {
        let Contents { segments, keyspaces, .. } = &*core.contents;
        let appended = core.log_end.lock().appended;
        let is_due = || {
            let log: u64 = segments.all().iter().map(|segment| segment.records_length()).sum();
            appended - self.verified_at.unwrap_or(0) > log / UNVERIFIED_PART
                || keyspaces.backlog.is_large(segments)
                || effort == Effort::Idle && self.verified_at != Some(appended)
        };
        if keyspaces.backlog.is_empty() {
            self.verified_at = Some(appended);
        } else if is_due() {
            self.verified_at = Some(appended);
            // A scrub reports unreadable records.
            let _ = blind::verify_all(segments, keyspaces);
        }
    }

    /// Returns the memory of replaced tables and removed chunks to the operating system, if the
    /// size of the indexes has changed much. The allocator may keep it otherwise.
    fn return_memory(&mut self, core: &Core) {
        // Uses the size at the last check, because readers may still use memory that was replaced
        // since.
        let before =
            std::mem::replace(&mut self.index_bytes, core.contents.keyspaces.index_bytes());
        if before.abs_diff(self.returned_at) > (1 << 20) + before / 8 {
            self.returned_at = before;
            return_free_memory();
        }
    }
}
