//! Group commit: one sync for all writers that are waiting. This module has the data that writers,
//! the leader and the index exchange.
//!
//! ```text
//!  writer ─ append ─▶ pending ─┐                 leader (the first writer to find none)
//!  writer ─ append ─▶ pending ─┼─ take all ─▶ sync ─▶ apply ─▶ hand over ─▶ wake each writer
//!  writer ─ append ─▶ pending ─┘
//! ```
//!
//! There is at most one leader. Other writers wait, and the leader's sync covers everything
//! appended before it began. The leader then hands over to a writer of the next group before it
//! wakes its own group. So the disk is never idle while writers are waiting.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use crate::disk::Disk;
use crate::error::{Error, Result};
use crate::ids::{KeyspaceNumber, Location, Sequence};
use crate::index::KeyHash;
use crate::ordered::{Content, Target, Way};
use crate::record::Kind;
use crate::store::deadline::HeldValues;

/// The cause reported if a panic interrupted a commit.
const PANICKED: &str = "the thread that committed it panicked";

/// The change of the index for one appended record.
#[derive(Clone, Copy, Debug)]
pub struct Change {
    pub keyspace: KeyspaceNumber,
    pub hash: KeyHash,
    pub location: Location,
    pub length: u64,
    pub sequence: Sequence,
    pub kind: Kind,
    pub content: Content,
    /// The previous record of the key and its length. Valid only while the thread that looked it up
    /// stays pinned.
    pub old: Option<(Location, u64)>,
    /// Where the key was searched for, in an ordered index.
    pub way: Way,
    /// Whether the previous record was not looked up, because it is not in memory.
    pub is_blind: bool,
}

impl Change {
    pub fn target(&self) -> Target {
        Target { location: self.location, content: self.content }
    }
}

/// A batch waiting for a sync.
pub struct Pending {
    /// The changes to apply after the sync, each with its key.
    pub changes: Vec<(Box<[u8]>, Change)>,
    /// Values that the records refer to. They must stay in place until the batch is applied.
    #[expect(dead_code, reason = "held, not read")]
    pub values: HeldValues,
    pub last: Sequence,
    /// Whom to notify.
    pub completion: Completion,
}

impl Pending {
    /// Writes nothing, and only waits for the commit of earlier batches.
    pub fn without_changes(completion: Completion) -> Pending {
        let changes = Vec::new();
        let values = HeldValues::default();
        let last = Sequence(0);
        Pending { changes, values, last, completion }
    }
}

/// How to report the result of a batch.
pub enum Completion {
    /// Wake a thread that waits on the group.
    Thread,
    /// Call a function on a thread of the store.
    Call(Box<dyn FnOnce(Result<Sequence>) + Send>),
}

/// The batches that the next sync makes durable.
#[derive(Default)]
pub struct Gathered {
    /// In the order of the log.
    pub pending: Vec<Pending>,
    /// The threads waiting for these batches.
    pub group: Arc<Group>,
}

impl std::fmt::Debug for Gathered {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gathered").field("pending", &self.pending.len()).finish_non_exhaustive()
    }
}

impl Drop for Gathered {
    /// The committing thread takes all batches out. Some are left only if a panic interrupted the
    /// commit.
    fn drop(&mut self) {
        if self.pending.is_empty() {
            return;
        }
        let unknown = Error::OutcomeUnknown { cause: PANICKED.to_owned() };
        self.group.finish(Err(unknown.clone()));
        for pending in self.pending.drain(..) {
            if let Completion::Call(done) = pending.completion {
                // This call may panic as well.
                let _ = catch_unwind(AssertUnwindSafe(|| done(Err(unknown.clone()))));
            }
        }
    }
}

impl Gathered {
    /// Whether a waiting thread could lead the commit.
    pub fn has_thread(&self) -> bool {
        self.pending.iter().any(|pending| matches!(pending.completion, Completion::Thread))
    }
}

/// The waiting threads of one group. One system call wakes all of them.
#[derive(Debug, Default)]
pub struct Group {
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
pub enum Wakeup {
    /// The group is durable and applied, or it has failed.
    Done(Result<()>),
    /// This thread must lead the commit of its own group.
    Lead,
}

impl Group {
    pub fn wait(&self) -> Wakeup {
        let mut state = self.state.lock().expect("no panic while held");
        loop {
            match &*state {
                GroupState::Done(outcome) => return Wakeup::Done(outcome.clone()),
                GroupState::LeaderWanted => {
                    *state = GroupState::Waiting;
                    return Wakeup::Lead;
                }
                GroupState::Waiting => {
                    state = self.changed.wait(state).expect("no panic while held");
                }
            }
        }
    }

    /// Makes one of the waiting threads the leader.
    pub fn want_leader(&self) {
        *self.state.lock().expect("no panic while held") = GroupState::LeaderWanted;
        self.changed.notify_one();
    }

    /// Wakes all threads with the result.
    pub fn finish(&self, outcome: Result<()>) {
        *self.state.lock().expect("no panic while held") = GroupState::Done(outcome);
        self.changed.notify_all();
    }
}

/// Maximum time that a commit waits for more writes. Limits the wait after a disk has stalled.
const MAX_GATHERING: Duration = Duration::from_millis(5);

/// The maximum time that a commit waits until it has as many writes as the last one. `last` is the
/// duration of the last commit.
///
/// Without this wait, clients that write again as soon as they are answered would split into two
/// groups, each waiting for the commit of the other: the first client to return would start a
/// commit alone.
pub fn gathering_time(last: Duration) -> Duration {
    (last / 2).min(MAX_GATHERING)
}

/// Delays a commit until as many writers have arrived as last time, at most for the
/// [`gathering_time`] of the last sync.
#[derive(Debug, Default)]
pub struct Gathering {
    pending: AtomicUsize,
    last_group: AtomicUsize,
    last_sync_nanos: AtomicU64,
}

impl Gathering {
    /// Records the number of pending batches.
    pub fn arrived(&self, pending: usize) {
        self.pending.store(pending, Ordering::Relaxed);
    }

    /// Records the number of batches in a commit and the duration of its sync.
    pub fn committed(&self, group: usize, sync: Duration) {
        self.last_group.store(group, Ordering::Relaxed);
        self.last_sync_nanos.store(sync.as_nanos() as u64, Ordering::Relaxed);
    }

    /// Waits until as many batches are pending as in the last group, up to the time limit.
    pub fn wait(&self, disk: &dyn Disk) {
        let expected = self.last_group.load(Ordering::Relaxed);
        if self.pending.load(Ordering::Relaxed) >= expected {
            return;
        }
        let last_sync = Duration::from_nanos(self.last_sync_nanos.load(Ordering::Relaxed));
        let longest = gathering_time(last_sync);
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
        assert_eq!(gathering_time(Duration::ZERO), Duration::ZERO);
        assert_eq!(gathering_time(micros(800)), micros(400));
        assert_eq!(gathering_time(micros(9_000)), micros(4_500));
        assert_eq!(gathering_time(Duration::from_secs(3)), micros(5_000));
    }
}
