//! The order in which each policy evicts keys.
//!
//! | policy | ordered by | ties broken by |
//! |---|---|---|
//! | lru | the last read or write | the last write |
//! | lrm | the last write | |
//! | lfu | the access counter | the last write |
//! | ttl | the expiration time | the last write |
//! | random | a random number | |
//!
//! A rank does not depend on when it is computed, so ranks from different stages of a long scan are
//! comparable.

use aryavarth::{KvStore, MARKS, Sequence, UnixMillis};
use aryavarth_settings::EvictionPolicy;

use super::access_tracking::{AccessPeriod, AccessTracker};

/// A key's eviction priority. Keys with lower ranks are evicted first.
pub type EvictionRank = [u64; 3];

/// Computes eviction ranks from the keys' access marks. A ranking is valid only until the marks are
/// next aged.
pub struct EvictionRanker {
    policy: EvictionPolicy,
    moments: [AccessPeriod; MARKS],
}

impl EvictionRanker {
    pub fn new(
        access_tracker: &AccessTracker,
        store: &KvStore,
        policy: EvictionPolicy,
    ) -> EvictionRanker {
        EvictionRanker { policy, moments: access_tracker.access_periods(store) }
    }

    /// Returns whether the policy evicts only keys that have an expiration time.
    pub fn evicts_only_volatile_keys(&self) -> bool {
        use EvictionPolicy::{VolatileLfu, VolatileLrm, VolatileLru, VolatileRandom, VolatileTtl};
        matches!(
            self.policy,
            VolatileLfu | VolatileLrm | VolatileLru | VolatileRandom | VolatileTtl
        )
    }

    pub fn rank(
        &self,
        access_mark: u8,
        write_sequence: Sequence,
        deadline: Option<UnixMillis>,
    ) -> EvictionRank {
        use EvictionPolicy::{
            AllKeysLfu, AllKeysLrm, AllKeysLru, AllKeysRandom, NoEviction, VolatileLfu,
            VolatileLrm, VolatileLru, VolatileRandom, VolatileTtl,
        };
        let [first, second] = match self.policy {
            AllKeysLru | VolatileLru => {
                // Sequence numbers act as a logical clock that orders both reads and writes and
                // survives restarts.
                let moment = self.moments[usize::from(access_mark)];
                [write_sequence.max(moment.last_version).0, moment.began]
            }
            AllKeysLfu | VolatileLfu => [u64::from(access_mark), 0],
            AllKeysLrm | VolatileLrm => [write_sequence.0, 0],
            VolatileTtl => [deadline.map_or(u64::MAX, |at| at.0), 0],
            AllKeysRandom | VolatileRandom | NoEviction => [fastrand::u64(..), 0],
        };
        [first, second, write_sequence.0]
    }

    /// Returns a number that increases only when the key is accessed, or 0 if the policy ignores
    /// accesses.
    pub fn access_score(&self, mark: u8) -> u64 {
        use EvictionPolicy::{AllKeysLfu, AllKeysLru, VolatileLfu, VolatileLru};
        match self.policy {
            AllKeysLru | VolatileLru => self.moments[usize::from(mark)].began,
            AllKeysLfu | VolatileLfu => u64::from(mark),
            _ => 0,
        }
    }
}
