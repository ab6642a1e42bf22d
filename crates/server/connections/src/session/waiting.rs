//! The state that a command keeps across waits and retries. This module also describes the shard
//! leadership that a command relies on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::Term;
use aryavarth_keyspace::handles::tally::RequestEventDeduplicator;
use aryavarth_topology::ShardId;

/// Maximum number of times that records are fetched from disk for one request. A request may need
/// several fetches, because reading one record can reveal that it needs another.
const MAX_FETCHES: u8 = 32;

/// The shard leadership that must still hold for a command to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredLeadership {
    /// No leadership is needed, because the command has no keys or the server is standalone.
    None,
    /// This node must still lead the given shard in the given term.
    Of(ShardLeadershipTerm),
}

/// Identifies one term of a shard's leadership, together with the version of the slot map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardLeadershipTerm {
    pub shard: ShardId,
    pub term: Term,
    /// The number of shard splits that had occurred when leadership was checked. It serves as the
    /// version of the slot map.
    pub splits: u32,
}

/// Records what a session's current command has waited for, across all its attempts to run.
#[derive(Debug, Default)]
pub struct CommandWaitState {
    /// The time at which the command started waiting for a leader.
    since: Option<Duration>,
    /// The number of routing changes that had occurred when this session last waited for a leader.
    /// The value persists between commands.
    route_changes: u32,
    /// The leadership confirmation that the command has requested, if any.
    confirmation: Option<Arc<LeadershipConfirmation>>,
    /// Whether the command encountered a large collection on a follower. If so, it is retried with
    /// the records locked so that it reads a consistent snapshot.
    reads_elements: bool,
    /// Number of keys that an interrupted `WATCH` has already processed.
    watched: usize,
    /// Number of times that records were fetched from disk for the command.
    fetches: u8,
    /// Number of times that the command has waited for a corrupt record to be repaired.
    repairs: u8,
    /// The statistics already recorded by earlier attempts of the command.
    tally: RequestEventDeduplicator,
    /// Set if the simulation delayed the command after admitting it. The value is the leadership
    /// that the command requires.
    #[cfg(feature = "simulated-cluster")]
    delayed: Option<RequiredLeadership>,
}

impl CommandWaitState {
    /// Resets the state after each command. A leadership confirmation is discarded even if it was
    /// not used, because it is valid only for the command that requested it.
    #[inline]
    pub(super) fn reset(&mut self) {
        self.confirmation = None;
        self.reads_elements = false;
        self.watched = 0;
        self.fetches = 0;
        self.repairs = 0;
        self.tally = RequestEventDeduplicator::default();
    }

    /// Records that the command is waiting for a corrupt record to be repaired, and returns how
    /// many times it has done so before.
    pub fn record_repair_wait(&mut self) -> u8 {
        let earlier = self.repairs;
        self.repairs = earlier.saturating_add(1);
        earlier
    }

    /// Starts or continues waiting for a leader, and returns how long the command has waited.
    pub fn record_leader_wait(&mut self, now: Duration) -> Duration {
        now.saturating_sub(*self.since.get_or_insert(now))
    }

    /// Stores the current route change counter and returns its previous value.
    pub fn swap_route_change_count(&mut self, count: u32) -> u32 {
        std::mem::replace(&mut self.route_changes, count)
    }

    /// Returns how long the command has been waiting for a leader, or `None` if it is not waiting.
    pub fn leader_wait_time(&self, now: Duration) -> Option<Duration> {
        self.since.map(|since| now.saturating_sub(since))
    }

    #[inline]
    pub fn end_leader_wait(&mut self) {
        self.since = None;
    }

    /// Requires retries of this command to hold the records lock when they read on a follower.
    #[inline]
    pub fn require_replica_lock(&mut self) {
        self.reads_elements = true;
    }

    #[inline]
    pub fn needs_replica_lock(&self) -> bool {
        self.reads_elements
    }

    /// Records that `WATCH` was interrupted after `keys_processed` keys, so that its next attempt
    /// resumes from there.
    pub fn save_watch_progress(&mut self, keys_processed: usize) {
        self.watched = keys_processed;
    }

    pub fn watch_progress(&self) -> usize {
        self.watched
    }

    /// Saves the statistics recorded by a rolled-back attempt, so that the retry does not count
    /// them twice.
    #[inline]
    pub fn save_stats_for_retry(&mut self, stats: RequestEventDeduplicator) {
        self.tally = stats.for_retry();
    }

    #[inline]
    pub fn saved_stats(&self) -> RequestEventDeduplicator {
        self.tally
    }

    /// Counts one round of fetching records from disk for the command.
    pub fn record_disk_fetch(&mut self) {
        self.fetches += 1;
    }

    #[inline]
    pub fn has_fetched_from_disk(&self) -> bool {
        self.fetches > 0
    }

    /// Lets the command's next attempt block on disk reads, by marking its background fetches as
    /// exhausted.
    pub fn allow_blocking_reads(&mut self) {
        self.fetches = MAX_FETCHES;
    }

    /// Returns whether the command has used up its background disk fetches. It must then run on a
    /// thread that may block on disk reads.
    #[inline]
    pub fn has_reached_fetch_limit(&self) -> bool {
        self.fetches >= MAX_FETCHES
    }

    /// Starts waiting for confirmation that this node may serve `shard`.
    pub fn request_leader_confirmation(&mut self, shard: ShardId) -> Arc<LeadershipConfirmation> {
        let confirmation =
            Arc::new(LeadershipConfirmation { shard, is_given: AtomicBool::new(false) });
        self.confirmation = Some(Arc::clone(&confirmation));
        confirmation
    }

    /// Takes the result of the leadership check that was requested earlier, and returns whether it
    /// confirmed that this node may serve `shard`.
    pub fn take_leader_confirmation(&mut self, shard: ShardId) -> bool {
        self.confirmation.take().is_some_and(|confirmation| {
            confirmation.shard == shard && confirmation.is_given.load(Ordering::Acquire)
        })
    }
}

/// A shared flag that is set once it has been confirmed that this node may serve a shard.
#[derive(Debug)]
pub struct LeadershipConfirmation {
    shard: ShardId,
    is_given: AtomicBool,
}

impl LeadershipConfirmation {
    pub fn mark_confirmed(&self) {
        self.is_given.store(true, Ordering::Release);
    }
}

#[cfg(feature = "simulated-cluster")]
impl CommandWaitState {
    /// Marks a command as delayed after it has been admitted, and saves the leadership requirement
    /// that applied at admission.
    pub fn mark_delayed(&mut self, leadership: RequiredLeadership) {
        self.delayed = Some(leadership);
    }

    pub fn clear_delayed(&mut self) -> Option<RequiredLeadership> {
        self.delayed.take()
    }
}
