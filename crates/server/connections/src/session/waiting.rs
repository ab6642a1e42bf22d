//! What the next command of a session has waited for, and the leadership that it relies on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::Term;
use aryavarth_keyspace::handles::tally::Tally;
use aryavarth_topology::ShardId;

/// Maximum number of fetches for one request. Each attempt finds only the misses that do not depend on
/// others.
const MAX_FETCHES: u8 = 32;

/// The leadership that a command relies on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NeededLeadership {
    /// The command has no keys, or this is a single server.
    None,
    /// The leadership of a shard.
    Of(Leading),
}

/// A leadership, and the version of the slot map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leading {
    pub shard: ShardId,
    pub term: Term,
    /// Number of splits of shards at the time.
    pub splits: u32,
}

/// What the next command of a session has waited for.
#[derive(Debug, Default)]
pub struct Waiting {
    /// When it began to wait for a leader.
    since: Option<Duration>,
    /// The number of changes of routes at the last such wait, also of an earlier command.
    route_changes: u32,
    /// The confirmation of the leadership that it has requested.
    confirmation: Option<Arc<Confirmation>>,
    /// Whether the command has found a large collection on a follower. It then runs again with the
    /// records locked, so that all of them belong to the same moment.
    reads_elements: bool,
    /// Number of keys that an unfinished `WATCH` has passed.
    watched: usize,
    /// How often records were fetched from the disk for it.
    fetches: u8,
    /// How often it has waited for the repair of a corrupt record.
    repairs: u8,
    /// What its earlier runs have added to the statistics.
    tally: Tally,
    /// Set if the command was admitted, and then delayed.
    #[cfg(feature = "simulated-cluster")]
    delayed: Option<NeededLeadership>,
}

impl Waiting {
    /// Called after each command. A confirmation is valid for a single command, even if it was not
    /// needed.
    #[inline]
    pub(super) fn end(&mut self) {
        self.confirmation = None;
        self.reads_elements = false;
        self.watched = 0;
        self.fetches = 0;
        self.repairs = 0;
        self.tally = Tally::default();
    }

    /// Counts a wait for a repair. Returns the number of earlier ones.
    pub fn count_repair(&mut self) -> u8 {
        let earlier = self.repairs;
        self.repairs = earlier.saturating_add(1);
        earlier
    }

    /// Begins or continues to wait for a leader. Returns how long the command has waited.
    pub fn wait_for_leader(&mut self, now: Duration) -> Duration {
        now.saturating_sub(*self.since.get_or_insert(now))
    }

    /// Records the number of changes of routes, and returns the previous one.
    pub fn replace_route_changes(&mut self, count: u32) -> u32 {
        std::mem::replace(&mut self.route_changes, count)
    }

    /// `None` unless the command waits for a leader.
    pub fn time_without_leader(&self, now: Duration) -> Option<Duration> {
        self.since.map(|since| now.saturating_sub(since))
    }

    #[inline]
    pub fn end_wait_for_leader(&mut self) {
        self.since = None;
    }

    /// Makes the next runs of the command lock the records of the follower.
    #[inline]
    pub fn require_records_lock(&mut self) {
        self.reads_elements = true;
    }

    #[inline]
    pub fn needs_records_lock(&self) -> bool {
        self.reads_elements
    }

    /// Interrupts a `WATCH` after `passed` keys. Its next run continues there.
    pub fn interrupt_watch(&mut self, passed: usize) {
        self.watched = passed;
    }

    pub fn passed_by_watch(&self) -> usize {
        self.watched
    }

    /// Keeps what an undone run has added to the statistics, so that it counts once.
    #[inline]
    pub fn note_undone_run(&mut self, tally: Tally) {
        self.tally = tally.for_next_run();
    }

    #[inline]
    pub fn tally(&self) -> Tally {
        self.tally
    }

    /// Records that records are fetched from the disk for the command.
    pub fn note_fetch(&mut self) {
        self.fetches += 1;
    }

    #[inline]
    pub fn has_fetched(&self) -> bool {
        self.fetches > 0
    }

    /// Makes the next run of the command one that may wait for the disk.
    pub fn end_attempts(&mut self) {
        self.fetches = MAX_FETCHES;
    }

    /// Whether the command must now run where it may wait for the disk.
    #[inline]
    pub fn has_fetched_enough(&self) -> bool {
        self.fetches >= MAX_FETCHES
    }

    /// Begins to wait for the confirmation that this node may answer for a shard.
    pub fn request_confirmation(&mut self, shard: ShardId) -> Arc<Confirmation> {
        let confirmation = Arc::new(Confirmation { shard, is_given: AtomicBool::new(false) });
        self.confirmation = Some(Arc::clone(&confirmation));
        confirmation
    }

    /// Takes the requested confirmation. Returns whether it was given.
    pub fn take_confirmation(&mut self, shard: ShardId) -> bool {
        self.confirmation.take().is_some_and(|confirmation| {
            confirmation.shard == shard && confirmation.is_given.load(Ordering::Acquire)
        })
    }
}

/// Whether this node may answer for a shard.
#[derive(Debug)]
pub struct Confirmation {
    shard: ShardId,
    is_given: AtomicBool,
}

impl Confirmation {
    pub fn give(&self) {
        self.is_given.store(true, Ordering::Release);
    }
}

#[cfg(feature = "simulated-cluster")]
impl Waiting {
    /// Delays a command that was admitted under a leadership.
    pub fn delay(&mut self, needed: NeededLeadership) {
        self.delayed = Some(needed);
    }

    pub fn end_delay(&mut self) -> Option<NeededLeadership> {
        self.delayed.take()
    }
}
