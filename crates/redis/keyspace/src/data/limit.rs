//! Methods through which the server sets and reports `maxmemory` and the limits imposed by the
//! machine.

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

    /// Updates the limits derived from the machine's available memory and disk space.
    pub fn set_room(&self, room: Room) {
        self.limit.set_room(self, room);
    }

    /// Returns the number of index entries, counting each record of a large collection as several.
    pub fn indexed_records(&self) -> u64 {
        self.store.indexed_records() + (ENTRIES_OF_ELEMENT - 1) * self.databases.elements().len()
    }

    /// Returns the estimated memory usage of the index and its limit, both in bytes.
    pub fn index_memory(&self) -> (u64, u64) {
        (self.indexed_records() * INDEX_ENTRY, self.limit.index_room().saturating_mul(INDEX_ENTRY))
    }

    pub fn is_index_full(&self) -> bool {
        self.indexed_records() > self.limit.index_room()
    }

    /// Returns whether the index is so far above its limit that even data from a load or a
    /// replication source is rejected.
    pub fn index_overflows(&self) -> bool {
        self.limit.index_overflows(self)
    }

    /// Returns the number of entries above which the index [overflows](Data::index_overflows).
    pub fn index_capacity(&self) -> u64 {
        self.limit.index_capacity()
    }

    /// Returns the `OOM` error for a [rejected](Storing::Refused) write, naming the limit that was
    /// exceeded.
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

    /// Returns whether commands that add data should wait because compaction has fallen behind.
    #[inline]
    pub fn slows_writers(&self) -> bool {
        self.store.slows_writers()
    }

    /// Requests that in-memory files release memory if a write of `bytes` needs it. Returns whether
    /// the write should wait for this, because it would be rejected now.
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

    /// Rechecks the free disk space before a command runs, if necessary. `stores` returns whether
    /// the command may add data.
    #[inline]
    pub fn watch_volume(&self, stores: impl FnOnce() -> bool) {
        if self.limit.watches_volume() && stores() {
            self.limit.check_volume(self);
        }
    }

    /// Returns the dataset size that is compared with `maxmemory`, or `None` if no limit is set, in
    /// which case the size is not tracked.
    pub fn counted_bytes(&self) -> Option<u64> {
        self.limit.used()
    }

    /// Returns the highest value that [`counted_bytes`](Data::counted_bytes) has had.
    pub fn peak_counted_bytes(&self) -> u64 {
        self.limit.size.peak()
    }

    /// Returns whether the initial count of the dataset is still running, so that the reported size
    /// is too low.
    pub fn is_counting(&self) -> bool {
        self.store.is_counting()
    }

    /// Returns whether new commands that add data are allowed, delayed or rejected.
    #[inline]
    pub fn storing(&self) -> Storing {
        self.limit.storing()
    }

    /// Returns whether a command that adds data is allowed, delayed or rejected, given its arrival
    /// time on the monotonic clock.
    #[inline]
    pub fn storing_since(&self, arrived: Duration) -> Storing {
        self.limit.verdict(self, arrived)
    }

    /// Returns whether commands that add data are currently rejected.
    #[inline]
    pub fn exceeds_limit(&self) -> bool {
        self.storing() == Storing::Refused
    }

    /// Returns whether scripts from `sender` are barred from adding data because a memory limit is
    /// exceeded.
    #[inline]
    pub fn refuses_scripts_of(&self, sender: Sender) -> bool {
        self.exceeds_limit() && !sender.is_trusted()
    }

    /// Returns how long the dataset has exceeded `maxmemory`, both in the current period and in
    /// total.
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
