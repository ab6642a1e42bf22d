//! Commits groups of writers: syncs their batches, applies them and notifies the writers.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, MutexGuard};

use crate::error::Result;
use crate::log::Appender;
use crate::log::commit::{Completion, Gathered, Gathering, Group, Pending, Wakeup};
use crate::log::end::LogEnd;
use crate::options::Maintenance;
use crate::reclaim::pin;
use crate::replicated::tables::Replicas;
use crate::store::contents::Contents;
use crate::store::signals::Signals;
use crate::store::syncer::{Syncer, sync_targets};

/// Commits the batches that wait for a sync. They are in the appender.
pub struct Committer {
    maintenance: Maintenance,
    contents: Arc<Contents>,
    replicas: Arc<Replicas>,
    log_end: Arc<LogEnd>,
    syncer: Arc<Syncer>,
    signals: Arc<Signals>,
    /// Statistics of the last commits.
    gathering: Gathering,
}

/// The kind of thread that leads a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leader {
    /// A thread that waits for its own batch.
    Waiting,
    /// A thread without a batch of its own.
    Free,
}

/// Who commits the next group.
enum Next {
    /// There is nothing to commit.
    Nobody,
    /// A waiting thread of this group.
    Waiting(Arc<Group>),
    /// The commit thread.
    Committer,
    /// The current thread.
    Continue,
}

/// Held by a thread for which others may wait. If it panics, the store refuses further writes, and
/// all waiting threads get an error. So no thread waits forever for a commit.
pub struct PanicGuard<'a> {
    committer: &'a Committer,
    /// Whether the thread was already panicking. It may use the store while it unwinds.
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
        self.committer.contents.segments.fence.raise_after_panic();
        let mut appender = self.committer.log_end.lock();
        // No later batch joins this group, because appends fail at the fence.
        let gathered = std::mem::take(&mut appender.gathered);
        appender.has_leader = false;
        drop(appender);
        drop(gathered);
    }
}

impl Committer {
    pub fn new(
        maintenance: Maintenance,
        contents: Arc<Contents>,
        replicas: Arc<Replicas>,
        log_end: Arc<LogEnd>,
        syncer: Arc<Syncer>,
        signals: Arc<Signals>,
    ) -> Committer {
        let gathering = Gathering::default();
        Committer { maintenance, contents, replicas, log_end, syncer, signals, gathering }
    }

    /// Adds a batch that was just appended to the next group.
    pub(super) fn add(&self, appender: &mut Appender, batch: Pending) {
        let pending = &mut appender.gathered.pending;
        pending.push(batch);
        self.gathering.arrived(pending.len());
    }

    /// Waits until the batches that were added so far are committed.
    pub(super) fn await_earlier(&self, mut appender: MutexGuard<'_, Appender>) -> Result<()> {
        appender.gathered.pending.push(Pending::without_changes(Completion::Thread));
        self.await_commit(appender)
    }

    /// Waits until all batches that were appended before are applied.
    pub fn flush(&self) -> Result<()> {
        let appender = self.log_end.lock();
        self.contents.check_open()?;
        self.contents.segments.fence.check_syncs()?;
        // The leader leaves only after all batches are applied.
        if !appender.has_leader {
            return Ok(());
        }
        self.await_earlier(appender)
    }

    /// Waits until the batch that was just added is committed. Leads the commit if no other thread
    /// does.
    pub(super) fn await_commit(&self, mut appender: MutexGuard<'_, Appender>) -> Result<()> {
        let leads = !std::mem::replace(&mut appender.has_leader, true);
        let group = Arc::clone(&appender.gathered.group);
        drop(appender);
        if leads {
            self.lead(Leader::Waiting);
        }
        let outcome = loop {
            match group.wait() {
                Wakeup::Done(outcome) => break outcome,
                Wakeup::Lead => self.lead(Leader::Waiting),
            }
        };
        self.syncer.after_write();
        outcome
    }

    /// Ensures that a thread commits the batch that was just added.
    pub(super) fn find_leader(&self, mut appender: MutexGuard<'_, Appender>) {
        if std::mem::replace(&mut appender.has_leader, true) {
            return;
        }
        if self.maintenance == Maintenance::Background {
            // Done under the lock, so the store is not closed yet, and its thread will see the
            // signal.
            return self.signals.wake_committer();
        }
        drop(appender);
        self.lead(Leader::Free);
        self.syncer.after_write();
    }

    /// Commits the pending batches. A thread with its own batch commits one group, which includes
    /// it, and hands over. Other threads continue until nothing is pending.
    pub fn lead(&self, leader: Leader) {
        let _guard = PanicGuard::new(self);
        loop {
            let (mut gathered, outcome) = self.commit_group();
            let next = self.hand_over(&gathered.pending, &outcome, leader);
            if let Next::Waiting(group) = &next {
                group.want_leader();
            }
            gathered.group.finish(outcome.clone());
            for pending in std::mem::take(&mut gathered.pending) {
                if let Completion::Call(done) = pending.completion {
                    let outcome = outcome.clone().map(|()| pending.last);
                    // Other threads wait for this one. The panic message was already printed.
                    super::turns::outside_transactions(|| {
                        _ = catch_unwind(AssertUnwindSafe(|| done(outcome)))
                    });
                }
            }
            if !matches!(next, Next::Continue) {
                return;
            }
            if leader == Leader::Free && self.maintenance == Maintenance::Background {
                // This loop may run for a long time.
                self.syncer.upkeep();
            }
        }
    }

    /// Takes all pending batches, syncs and applies them.
    fn commit_group(&self) -> (Gathered, Result<()>) {
        let clock = &*self.contents.segments.disk;
        self.gathering.wait(clock);
        let syncing = self.syncer.lock();
        let mut appender = self.log_end.lock();
        let gathered = std::mem::take(&mut appender.gathered);
        self.gathering.arrived(0);
        let targets = sync_targets(&appender);
        drop(appender);
        let begun = clock.monotonic();
        let synced = self.syncer.sync_targets(&targets);
        let took = clock.monotonic().saturating_sub(begun);
        self.gathering.committed(gathered.pending.len(), took);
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

    fn hand_over(&self, group: &[Pending], outcome: &Result<()>, leader: Leader) -> Next {
        let mut appender = self.log_end.lock();
        if outcome.is_ok() {
            self.note_applied(group);
        }
        for (key, change) in group.iter().flat_map(|pending| &pending.changes) {
            appender.in_flight.remove(change.keyspace, key, change.sequence);
        }
        if appender.gathered.pending.is_empty() {
            appender.has_leader = false;
            return Next::Nobody;
        }
        match (leader, self.maintenance) {
            (Leader::Free, Maintenance::Background) => Next::Continue,
            _ if appender.gathered.has_thread() => {
                Next::Waiting(Arc::clone(&appender.gathered.group))
            }
            (Leader::Waiting, Maintenance::Background) if self.contents.check_open().is_ok() => {
                self.signals.wake_committer();
                Next::Committer
            }
            _ => Next::Continue,
        }
    }

    /// Records that the index reflects a group. The caller holds the appender. From now on
    /// compaction may move these records, so they must no longer be found as in flight. A
    /// checkpoint must see the group in all segments or in none.
    fn note_applied(&self, group: &[Pending]) {
        let guard = pin();
        for pending in group {
            let Some((_, change)) = pending.changes.last() else { continue };
            let end = change.location.offset() + change.length;
            self.contents.segment(change.location, &guard).set_applied(end);
            self.contents.segments.set_applied(self.replicas.reflected(pending.last));
        }
    }
}
