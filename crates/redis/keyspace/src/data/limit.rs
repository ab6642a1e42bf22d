//! `maxmemory` and the room of the machine, as the server sets and reports them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth_settings::{Bytes, EvictionPolicy};

use super::Data;
use crate::caller::Sender;
use crate::error::{CommandError, FILES_FILL_MEMORY, INDEX_FULL, OUT_OF_MEMORY};
use crate::eviction::limit::Storing;
use crate::eviction::room::{ENTRIES_OF_ELEMENT, INDEX_ENTRY, Room};
use crate::handles::copies::COPIES;

impl Data {
    pub fn set_limit(&self, limit: Bytes, policy: EvictionPolicy) {
        self.eviction.follow(limit, policy, &self.store);
        self.limit.apply(self, limit, policy);
    }

    /// Applies a new measurement of the machine.
    pub fn set_room(&self, room: Room) {
        self.limit.set_room(self, room);
    }

    /// Number of entries in the index.
    pub fn indexed_records(&self) -> u64 {
        self.store.indexed_records() + (ENTRIES_OF_ELEMENT - 1) * self.databases.elements().len()
    }

    /// The memory that the index counts for its limit, and that limit, in bytes.
    pub fn index_memory(&self) -> (u64, u64) {
        (self.indexed_records() * INDEX_ENTRY, self.limit.index_room().saturating_mul(INDEX_ENTRY))
    }

    pub fn is_index_full(&self) -> bool {
        self.indexed_records() > self.limit.index_room()
    }

    /// Whether the index is so far above its limit that not even a load or a source may add to it.
    pub fn index_overflows(&self) -> bool {
        self.limit.index_overflows(self)
    }

    /// The number of entries above which the index [overflows](Data::index_overflows).
    pub fn index_capacity(&self) -> u64 {
        self.limit.index_capacity()
    }

    /// The reply to a command that is [refused](Storing::Refused).
    #[cold]
    pub fn refusal(&self) -> CommandError {
        if self.is_index_full() {
            INDEX_FULL
        } else if self.limit.files_fill_memory() {
            FILES_FILL_MEMORY
        } else {
            OUT_OF_MEMORY
        }
    }

    /// Whether commands that store something should wait, because they have outrun compaction.
    #[inline]
    pub fn slows_writers(&self) -> bool {
        self.store.slows_writers()
    }

    /// Makes files in memory give way to a write of `bytes`, if it needs their memory. Returns whether
    /// the write should wait for that, because it would be refused now.
    #[cold]
    pub fn request_room_for_write(&self, bytes: usize) -> bool {
        let copies = COPIES + usize::from(self.write_queues.observed().wants_descriptions());
        self.config.hot().clients_memory().is_none()
            && self.memory.request_room(bytes, bytes.saturating_mul(copies))
    }

    /// Returns a counter of the eviction's progress, or `None` unless writes are waiting for it.
    pub fn awaited_eviction_steps(&self) -> Option<u64> {
        let steps = self.eviction.steps.get()?.load(std::sync::atomic::Ordering::Relaxed);
        // Without `maxmemory`, the eviction is idle, and writes can only be waiting for compaction.
        (self.storing() == Storing::Waiting && self.eviction.is_needed()).then_some(steps)
    }

    /// Called before a command runs. `stores` returns whether it may store something.
    #[inline]
    pub fn watch_volume(&self, stores: impl FnOnce() -> bool) {
        if self.limit.watches_volume() && stores() {
            self.limit.check_volume(self);
        }
    }

    /// The size that is compared with the limit. `None` without a limit: nothing is counted then.
    pub fn counted_bytes(&self) -> Option<u64> {
        self.limit.used()
    }

    /// Returns the highest value that [`counted_bytes`](Data::counted_bytes) has had.
    pub fn peak_counted_bytes(&self) -> u64 {
        self.limit.size.peak()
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

    pub fn reset_eviction_stats(&self) {
        self.limit.reset_exceeded_time();
        self.eviction.evicted.store(0, Ordering::Relaxed);
    }
}
