//! The order in which a policy evicts keys.
//!
//! | policy | first | then |
//! |---|---|---|
//! | lru | the last read or write | the last write |
//! | lfu | the counter of uses | the last write |
//! | ttl | the deadline | the last write |
//! | random | a random number | |
//!
//! Ranks do not depend on when they are computed, so those of a long walk can be compared.

use aryavarth::{KvStore, MARKS, Sequence, UnixMillis};
use aryavarth_settings::EvictionPolicy;

use super::uses::{Moment, Uses};

/// The lower, the sooner a key is evicted.
pub type Rank = [u64; 3];

/// Ranks keys by their marks. Valid until the marks age.
pub struct Ranking {
    policy: EvictionPolicy,
    moments: [Moment; MARKS],
}

impl Ranking {
    pub fn new(uses: &Uses, store: &KvStore, policy: EvictionPolicy) -> Ranking {
        Ranking { policy, moments: uses.moments(store) }
    }

    /// Whether the policy evicts only keys that expire.
    pub fn is_volatile(&self) -> bool {
        use EvictionPolicy::{VolatileLfu, VolatileLru, VolatileRandom, VolatileTtl};
        matches!(self.policy, VolatileLfu | VolatileLru | VolatileRandom | VolatileTtl)
    }

    pub fn rank(&self, mark: u8, written: Sequence, deadline: Option<UnixMillis>) -> Rank {
        use EvictionPolicy::{
            AllKeysLfu, AllKeysLru, AllKeysRandom, NoEviction, VolatileLfu, VolatileLru,
            VolatileRandom, VolatileTtl,
        };
        let [first, second] = match self.policy {
            AllKeysLru | VolatileLru => {
                // Versions are the clock that reads and writes share, and it survives a restart.
                let moment = self.moments[usize::from(mark)];
                [written.max(moment.last_version).0, moment.began]
            }
            AllKeysLfu | VolatileLfu => [u64::from(mark), 0],
            VolatileTtl => [deadline.map_or(u64::MAX, |at| at.0), 0],
            AllKeysRandom | VolatileRandom | NoEviction => [fastrand::u64(..), 0],
        };
        [first, second, written.0]
    }

    /// A number that grows only when a key is used, if the policy cares for that.
    pub fn usage(&self, mark: u8) -> u64 {
        use EvictionPolicy::{AllKeysLfu, AllKeysLru, VolatileLfu, VolatileLru};
        match self.policy {
            AllKeysLru | VolatileLru => self.moments[usize::from(mark)].began,
            AllKeysLfu | VolatileLfu => u64::from(mark),
            _ => 0,
        }
    }
}
