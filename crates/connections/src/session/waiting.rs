//! What the next command of a session has waited for, and the leadership that it relies on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::Term;
use aryavarth_data::handles::tally::Tally;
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
    pub since: Option<Duration>,
    /// The confirmation of the leadership that it has requested.
    confirmation: Option<Arc<Confirmation>>,
    /// Whether the command has found a large collection on a follower. It then runs again with the
    /// records locked, so that all of them belong to the same moment.
    pub reads_elements: bool,
    /// Number of keys that an unfinished `WATCH` has passed.
    pub watched: usize,
    /// How often records were fetched from the disk for it.
    pub fetches: u8,
    /// How often it has waited for the repair of a corrupt record.
    repairs: u8,
    /// What its earlier runs have added to the statistics.
    pub tally: Tally,
    /// Set if the command was admitted, and then delayed.
    #[cfg(feature = "simulated-cluster")]
    pub delayed: Option<NeededLeadership>,
}

impl Waiting {
    /// Called after each command. A confirmation is valid for a single command, even if it was not
    /// needed.
    #[inline]
    pub fn end(&mut self) {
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
