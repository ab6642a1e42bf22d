//! `maxmemory`, as the server sets and reports it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_settings::{Bytes, EvictionPolicy};

use super::Data;
use crate::caller::Sender;
use crate::eviction::limit::Storing;

impl Data {
    pub fn set_limit(&self, limit: Bytes, policy: EvictionPolicy) {
        self.eviction.follow(limit, policy, &self.store);
        self.limit.apply(self, limit, policy);
    }

    /// The size that is compared with the limit. `None` without a limit: nothing is counted then.
    pub fn counted_bytes(&self) -> Option<u64> {
        self.limit.used(self)
    }

    /// Whether that size is still too low, because the first count has not ended.
    pub fn is_counting(&self) -> bool {
        self.store.is_counting()
    }

    /// What happens to new commands that store something.
    #[inline]
    pub fn storing(&self) -> Storing {
        self.limit.storing()
    }

    /// The same for a command that arrived at this moment of the monotonic clock.
    #[inline]
    pub fn storing_since(&self, arrived: Duration) -> Storing {
        self.limit.verdict(self, arrived)
    }

    /// Whether commands that store something are refused.
    #[inline]
    pub fn exceeds_limit(&self) -> bool {
        self.storing() == Storing::Refused
    }

    /// Whether the scripts of a sender may store nothing.
    #[inline]
    pub fn refuses_scripts_of(&self, sender: Sender) -> bool {
        self.exceeds_limit() && !sender.is_trusted()
    }

    /// For how long the data has exceeded the limit now, and in total.
    pub fn limit_exceeded_for(&self) -> (Duration, Duration) {
        self.limit.exceeded_for()
    }

    pub fn evicted_keys(&self) -> u64 {
        self.eviction.evicted.load(Ordering::Relaxed)
    }

    pub fn reset_evicted_keys(&self) {
        self.eviction.evicted.store(0, Ordering::Relaxed);
    }
}
