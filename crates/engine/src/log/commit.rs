//! The data structures for group commit, in which one sync serves all waiting writers.
//!
//! ```text
//!  writer ─ append ─▶ pending ─┐                 leader (one of the waiting writers)
//!  writer ─ append ─▶ pending ─┼─ take all ─▶ sync ─▶ apply ─▶ hand over ─▶ wake each writer
//!  writer ─ append ─▶ pending ─┘
//! ```
//!
//! At most one writer at a time is the leader. The others wait, and the leader's sync covers
//! everything that was appended before it began. The leader then hands leadership to a writer in
//! the next group before waking its own group, so that the disk is never idle while writers are
//! waiting.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use crate::disk::Disk;
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Location, Sequence};
use crate::index::KeyHash;
use crate::ordered::{PathHint, RecordContent, Target};
use crate::record::RecordKind;
use crate::store::write::deadline::ReusedValues;

/// The cause reported if a panic interrupted a commit.
const PANICKED: &str = "the thread that committed it panicked";

/// The index update for one appended record.
#[derive(Clone, Copy, Debug)]
pub struct RecordIndexUpdate {
    pub keyspace: KeyspaceNumber,
    pub hash: KeyHash,
    pub location: Location,
    pub length: u64,
    pub sequence: Sequence,
    pub kind: RecordKind,
    pub content: RecordContent,
    /// The location and length of the key's previous record. They are valid only while the thread
    /// that looked them up holds its epoch guard.
    pub old: Option<(Location, u64)>,
    /// The search path to the key in an ordered index, saved for the update that follows.
    pub way: PathHint,
    /// Whether reading the key's previous record was skipped because it is not in memory.
    pub is_blind: bool,
}

impl RecordIndexUpdate {
    pub fn target(&self) -> Target {
        Target { location: self.location, content: self.content }
    }
}

/// A batch waiting for a sync.
pub struct UnsyncedBatch {
    /// The changes to apply after the sync, each with its key.
    pub changes: Vec<(Box<[u8]>, RecordIndexUpdate)>,
    /// Guards that keep compaction from moving the existing values that this batch refers to, until
    /// the batch is applied.
    #[expect(dead_code, reason = "held, not read")]
    pub values: ReusedValues,
    pub last: Sequence,
    /// How to notify the writer when the batch commits or fails.
    pub completion: CompletionNotifier,
}

impl UnsyncedBatch {
    /// Creates an empty batch, which only waits for earlier batches to commit.
    pub fn without_changes(completion: CompletionNotifier) -> UnsyncedBatch {
        let changes = Vec::new();
        let values = ReusedValues::default();
        let last = Sequence(0);
        UnsyncedBatch { changes, values, last, completion }
    }
}

/// How to report the result of a batch.
pub enum CompletionNotifier {
    /// Wake a thread that is waiting for the commit group to complete.
    Thread,
    /// Invoke a callback on one of the store's threads.
    Call(Box<dyn FnOnce(Result<Sequence>) + Send>),
}

/// The batches that the next sync makes durable.
#[derive(Default)]
pub struct CommitGroup {
    /// The waiting batches, in log order.
    pub pending: Vec<UnsyncedBatch>,
    /// The threads waiting for these batches.
    pub group: Arc<CommitWaiters>,
}

impl std::fmt::Debug for CommitGroup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gathered").field("pending", &self.pending.len()).finish_non_exhaustive()
    }
}

impl Drop for CommitGroup {
    /// Fails any remaining batches. The committing thread normally takes all of them, so some
    /// remain only if a panic interrupted the commit.
    fn drop(&mut self) {
        if self.pending.is_empty() {
            return;
        }
        let unknown = Error::OutcomeUnknown { cause: PANICKED.to_owned() };
        self.group.finish(Err(unknown.clone()));
        for pending in self.pending.drain(..) {
            if let CompletionNotifier::Call(done) = pending.completion {
                // The callback may panic too, which must not escape from this destructor.
                let _ = catch_unwind(AssertUnwindSafe(|| done(Err(unknown.clone()))));
            }
        }
    }
}

impl CommitGroup {
    /// Returns whether any batch has a blocked thread that could lead the commit.
    pub fn has_waiting_thread(&self) -> bool {
        self.pending.iter().any(|pending| matches!(pending.completion, CompletionNotifier::Thread))
    }
}

/// The threads waiting for one group commit, all of which are woken by a single system call.
#[derive(Debug, Default)]
pub struct CommitWaiters {
    state: Mutex<GroupState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
enum GroupState {
    #[default]
    Waiting,
    LeaderWanted,
    Done(Result<()>),
}

/// Why a waiting thread was woken.
#[derive(Debug)]
pub enum WakeupReason {
    /// The group is durable and applied, or it has failed.
    Done(Result<()>),
    /// This thread must lead the commit of its own group.
    Lead,
}

impl CommitWaiters {
    pub fn wait(&self) -> WakeupReason {
        let mut state = self.state.lock().expect("no panic while held");
        loop {
            match &*state {
                GroupState::Done(outcome) => return WakeupReason::Done(outcome.clone()),
                GroupState::LeaderWanted => {
                    *state = GroupState::Waiting;
                    return WakeupReason::Lead;
                }
                GroupState::Waiting => {
                    state = self.changed.wait(state).expect("no panic while held");
                }
            }
        }
    }

    /// Wakes one of the waiting threads to lead the group commit.
    pub fn request_leader(&self) {
        *self.state.lock().expect("no panic while held") = GroupState::LeaderWanted;
        self.changed.notify_one();
    }

    /// Publishes the outcome of the commit and wakes all waiting threads.
    pub fn finish(&self, outcome: Result<()>) {
        *self.state.lock().expect("no panic while held") = GroupState::Done(outcome);
        self.changed.notify_all();
    }
}

/// Maximum time that a commit waits for more writes. The wait depends on how long the previous
/// commit took, so without this limit it would be very long after a disk stall.
const MAX_COMMIT_DELAY: Duration = Duration::from_millis(5);

/// Returns how long a commit may be delayed so that it can collect as many writes as the previous
/// commit. `last_commit_duration` is the duration of the previous commit.
///
/// Without this delay, the first client to send its next write would start a commit alone. Clients
/// that write again immediately after each reply would then split into two groups, each waiting for
/// the other's commit.
pub fn group_commit_delay(last_commit_duration: Duration) -> Duration {
    (last_commit_duration / 2).min(MAX_COMMIT_DELAY)
}

/// Delays a commit until as many writers are waiting as took part in the previous group commit. The
/// delay is limited to [`group_commit_delay`].
#[derive(Debug, Default)]
pub struct CommitDelay {
    pending: AtomicUsize,
    last_group: AtomicUsize,
    last_sync_nanos: AtomicU64,
}

impl CommitDelay {
    /// Records the number of pending batches.
    pub fn record_pending_batch_count(&self, pending: usize) {
        self.pending.store(pending, Ordering::Relaxed);
    }

    /// Records the number of batches in a commit and the duration of its sync.
    pub fn record_commit(&self, batch_count: usize, sync_duration: Duration) {
        self.last_group.store(batch_count, Ordering::Relaxed);
        self.last_sync_nanos.store(sync_duration.as_nanos() as u64, Ordering::Relaxed);
    }

    /// Waits until the number of pending batches reaches the size of the previous commit group, or
    /// until the group commit delay has elapsed.
    pub fn wait(&self, disk: &dyn Disk) {
        let expected = self.last_group.load(Ordering::Relaxed);
        if self.pending.load(Ordering::Relaxed) >= expected {
            return;
        }
        let last_sync = Duration::from_nanos(self.last_sync_nanos.load(Ordering::Relaxed));
        let longest = group_commit_delay(last_sync);
        let begun = disk.monotonic();
        while self.pending.load(Ordering::Relaxed) < expected {
            if disk.monotonic().saturating_sub(begun) >= longest {
                return;
            }
            std::thread::yield_now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_waits_for_half_the_time_of_the_last_one_and_not_for_long() {
        let micros = Duration::from_micros;
        assert_eq!(group_commit_delay(Duration::ZERO), Duration::ZERO);
        assert_eq!(group_commit_delay(micros(800)), micros(400));
        assert_eq!(group_commit_delay(micros(9_000)), micros(4_500));
        assert_eq!(group_commit_delay(Duration::from_secs(3)), micros(5_000));
    }
}
