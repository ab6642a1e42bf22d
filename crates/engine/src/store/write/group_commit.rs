//! Group commit, which lets concurrent writers share one sync.
//!
//! Each writer appends its batch and joins the pending group. One thread, the *leader*, syncs the
//! log for the whole group, applies its batches to the index, and notifies the writers. Batches
//! that arrive during that sync form the next group, and the leader either commits it too or hands
//! over to another thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, MutexGuard};

use crate::error::Result;
use crate::log::Appender;
use crate::log::commit::{
    CommitDelay, CommitGroup, CommitWaiters, CompletionNotifier, UnsyncedBatch, WakeupReason,
};
use crate::log::end::LogEnd;
use crate::options::Maintenance;
use crate::reclaim::pin;
use crate::replicated::tables::Replicas;
use crate::store::contents::StoreContents;
use crate::store::maintenance::signals::Signals;
use crate::store::write::syncer::{Syncer, segments_to_sync};

/// Commits the batches that are queued in the appender awaiting a sync.
pub struct Committer {
    maintenance: Maintenance,
    contents: Arc<StoreContents>,
    replicas: Arc<Replicas>,
    log_end: Arc<LogEnd>,
    syncer: Arc<Syncer>,
    signals: Arc<Signals>,
    /// Statistics about recent commits, used to decide how long to wait for more writers.
    gathering: CommitDelay,
}

/// The kind of thread that leads a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitLeaderKind {
    /// A writer that is waiting for its own batch to commit.
    Waiting,
    /// A thread that is not waiting for a batch of its own.
    Free,
}

/// The thread that will lead the next group commit.
enum Next {
    /// There is nothing to commit.
    Nobody,
    /// One of the writers waiting on this group takes over.
    Waiting(Arc<CommitWaiters>),
    /// The background commit thread takes over.
    Committer,
    /// The thread that led the current group commit also commits the next group.
    Continue,
}

/// A guard held by a thread that others may be waiting on. If the thread panics, the guard fences
/// the store and fails all waiting writers, so that none waits forever for a commit.
pub struct PanicGuard<'a> {
    committer: &'a Committer,
    /// Whether the thread was already panicking when the guard was created, which can happen if it
    /// uses the store while unwinding.
    was_panicking: bool,
}

impl<'a> PanicGuard<'a> {
    pub fn new(committer: &'a Committer) -> PanicGuard<'a> {
        PanicGuard { committer, was_panicking: std::thread::panicking() }
    }
}

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if self.was_panicking || !std::thread::panicking() {
            return;
        }
        self.committer.contents.segments.fence.reject_writes_after_panic();
        let mut appender = self.committer.log_end.lock();
        // No more batches can join this group, because the store is now fenced and appends fail.
        let gathered = std::mem::take(&mut appender.gathered);
        appender.has_leader = false;
        drop(appender);
        drop(gathered);
    }
}

impl Committer {
    pub fn new(
        maintenance: Maintenance,
        contents: Arc<StoreContents>,
        replicas: Arc<Replicas>,
        log_end: Arc<LogEnd>,
        syncer: Arc<Syncer>,
        signals: Arc<Signals>,
    ) -> Committer {
        let gathering = CommitDelay::default();
        Committer { maintenance, contents, replicas, log_end, syncer, signals, gathering }
    }

    /// Adds a batch that was just appended to the next group.
    pub(in crate::store) fn add(&self, appender: &mut Appender, batch: UnsyncedBatch) {
        let pending = &mut appender.gathered.pending;
        pending.push(batch);
        self.gathering.record_pending_batch_count(pending.len());
    }

    /// Waits until the batches that were added so far are committed.
    pub(in crate::store) fn wait_for_earlier_commits(
        &self,
        mut appender: MutexGuard<'_, Appender>,
    ) -> Result<()> {
        appender.gathered.pending.push(UnsyncedBatch::without_changes(CompletionNotifier::Thread));
        self.wait_for_commit(appender)
    }

    /// Waits until all previously appended batches have been applied.
    pub fn flush(&self) -> Result<()> {
        let appender = self.log_end.lock();
        self.contents.check_open()?;
        self.contents.segments.fence.check_syncs_allowed()?;
        // The thread leading a group commit keeps that role until all batches are applied. If there
        // is no such thread, there is nothing to wait for.
        if !appender.has_leader {
            return Ok(());
        }
        self.wait_for_earlier_commits(appender)
    }

    /// Waits until the batch that was just added is committed. Leads the commit if no other thread
    /// does.
    pub(in crate::store) fn wait_for_commit(
        &self,
        mut appender: MutexGuard<'_, Appender>,
    ) -> Result<()> {
        let leads = !std::mem::replace(&mut appender.has_leader, true);
        let group = Arc::clone(&appender.gathered.group);
        drop(appender);
        if leads {
            self.commit_as_leader(CommitLeaderKind::Waiting);
        }
        let outcome = loop {
            match group.wait() {
                WakeupReason::Done(outcome) => break outcome,
                WakeupReason::Lead => self.commit_as_leader(CommitLeaderKind::Waiting),
            }
        };
        self.syncer.run_post_write_maintenance();
        outcome
    }

    /// Ensures that a thread commits the batch that was just added.
    pub(in crate::store) fn ensure_leader(&self, mut appender: MutexGuard<'_, Appender>) {
        if std::mem::replace(&mut appender.has_leader, true) {
            return;
        }
        if self.maintenance == Maintenance::Background {
            // Signal while holding the appender lock, which ensures that the store is still open
            // and the commit thread will see the signal.
            return self.signals.wake_committer();
        }
        drop(appender);
        self.commit_as_leader(CommitLeaderKind::Free);
        self.syncer.run_post_write_maintenance();
    }

    /// Commits pending batches as the leader of the group commit. If the caller is a writer that is
    /// waiting for its own batch, it commits only the group containing that batch, and then passes
    /// the leader role on. Any other caller continues until no batches are pending.
    pub fn commit_as_leader(&self, leader: CommitLeaderKind) {
        let _guard = PanicGuard::new(self);
        loop {
            let (mut gathered, outcome) = self.commit_group();
            let next = self.hand_over(&gathered.pending, &outcome, leader);
            if let Next::Waiting(group) = &next {
                group.request_leader();
            }
            gathered.group.finish(outcome.clone());
            for pending in std::mem::take(&mut gathered.pending) {
                if let CompletionNotifier::Call(done) = pending.completion {
                    let outcome = outcome.clone().map(|()| pending.last);
                    // Catch a panic in the callback, because other writers depend on this thread.
                    // The panic message has already been printed.
                    crate::store::transaction::turns::run_outside_transaction(|| {
                        _ = catch_unwind(AssertUnwindSafe(|| done(outcome)))
                    });
                }
            }
            if !matches!(next, Next::Continue) {
                return;
            }
            if leader == CommitLeaderKind::Free && self.maintenance == Maintenance::Background {
                // This loop can run for a long time, so do the commit thread's periodic upkeep here
                // as well.
                self.syncer.preallocate_and_seal();
            }
        }
    }

    /// Takes all pending batches, syncs them, and applies them to the index.
    fn commit_group(&self) -> (CommitGroup, Result<()>) {
        let clock = &*self.contents.segments.disk;
        self.gathering.wait(clock);
        let syncing = self.syncer.lock();
        let mut appender = self.log_end.lock();
        let gathered = std::mem::take(&mut appender.gathered);
        self.gathering.record_pending_batch_count(0);
        let targets = segments_to_sync(&appender);
        drop(appender);
        let begun = clock.monotonic();
        let synced = self.syncer.sync_segments(&targets);
        let took = clock.monotonic().saturating_sub(begun);
        self.gathering.record_commit(gathered.pending.len(), took);
        drop(syncing);
        let applied = synced.and_then(|()| {
            let guard = pin();
            gathered.pending.iter().try_for_each(|pending| {
                self.contents
                    .apply(pending.changes.iter().map(|(key, change)| (&**key, *change)), &guard)
            })
        });
        (gathered, applied)
    }

    fn hand_over(
        &self,
        group: &[UnsyncedBatch],
        outcome: &Result<()>,
        leader: CommitLeaderKind,
    ) -> Next {
        let mut appender = self.log_end.lock();
        if outcome.is_ok() {
            self.mark_applied(group);
        }
        for (key, change) in group.iter().flat_map(|pending| &pending.changes) {
            appender.in_flight.remove(change.keyspace, key, change.sequence);
        }
        if appender.gathered.pending.is_empty() {
            appender.has_leader = false;
            return Next::Nobody;
        }
        match (leader, self.maintenance) {
            (CommitLeaderKind::Free, Maintenance::Background) => Next::Continue,
            _ if appender.gathered.has_waiting_thread() => {
                Next::Waiting(Arc::clone(&appender.gathered.group))
            }
            (CommitLeaderKind::Waiting, Maintenance::Background)
                if self.contents.check_open().is_ok() =>
            {
                self.signals.wake_committer();
                Next::Committer
            }
            _ => Next::Continue,
        }
    }

    /// Records that a group of batches has been applied to the index, after which compaction may
    /// move its records.
    ///
    /// The caller must hold the appender lock. This makes the update atomic with removing the
    /// records from the in-flight writes. It also ensures that a checkpoint sees the group as
    /// applied either in all of its segments or in none.
    fn mark_applied(&self, group: &[UnsyncedBatch]) {
        let guard = pin();
        for pending in group {
            let Some((_, change)) = pending.changes.last() else { continue };
            let end = change.location.offset() + change.length;
            self.contents.segment(change.location, &guard).set_applied_offset(end);
            self.contents
                .segments
                .set_applied_sequence(self.replicas.applied_sequence(pending.last));
        }
    }
}
