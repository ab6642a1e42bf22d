//! An in-memory cache of a shard's most recent log entries.
//!
//! Right after appending an entry, the leader reads it back once for each follower. The cache
//! avoids decoding the log for each of these reads, and needs little extra memory because it shares
//! the entry's write batch. Older entries are read from the log.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::entry_log::EntryIndex;
use crate::raft::entry::{Entry, approximate_size, entry_cost};

/// Maximum size of the keys and values cached for one shard, in bytes.
const MAX_BYTES: u64 = 2 << 20;
/// Maximum size of the keys and values cached for all shards of a node together, in bytes.
const MAX_TOTAL_BYTES: u64 = 64 << 20;
const MAX_ENTRIES: usize = 4096;

/// Shares a node's memory budget among its entry caches. The reference count of the `Arc` gives the
/// number of caches.
#[derive(Clone, Debug, Default)]
pub(crate) struct EntryCacheBudget(Arc<()>);

impl EntryCacheBudget {
    /// Returns the number of bytes that each cache may currently use.
    fn share(&self) -> u64 {
        let caches = Arc::strong_count(&self.0) as u64 - 1;
        MAX_BYTES.min(MAX_TOTAL_BYTES / caches.max(1))
    }
}

#[derive(Debug)]
pub(crate) struct EntryCache {
    kept: Mutex<CachedEntries>,
    all: EntryCacheBudget,
}

#[derive(Debug, Default)]
struct CachedEntries {
    /// Consecutive log entries, oldest first.
    entries: VecDeque<Entry>,
    bytes: u64,
}

impl EntryCache {
    pub fn new(shared_budget: &EntryCacheBudget) -> EntryCache {
        EntryCache { kept: Mutex::default(), all: shared_budget.clone() }
    }

    fn with<T>(&self, act: impl FnOnce(&mut CachedEntries) -> T) -> T {
        act(&mut self.kept.lock())
    }

    /// Adds entries that were appended to the log.
    pub fn push(&self, entries: Vec<Entry>) {
        let share = self.all.share();
        self.with(|kept| {
            for entry in entries {
                if kept.next().is_some_and(|next| next != entry.id.index) {
                    kept.clear();
                }
                kept.bytes += approximate_size(&entry);
                kept.entries.push_back(entry);
            }
            while kept.bytes > share || kept.entries.len() > MAX_ENTRIES {
                kept.drop_first();
            }
            assert!(!kept.entries.is_empty() || kept.bytes == 0, "the bytes are those of entries");
        });
    }

    /// Returns entries from the start of `indexes`, up to about `max_bytes`. The result is empty if
    /// the first entry is not cached.
    pub fn read(&self, indexes: Range<EntryIndex>, max_bytes: u64) -> Vec<Entry> {
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let before = bytes;
            bytes += approximate_size(entry);
            before < max_bytes
        };
        self.with(|kept| kept.range(indexes).take_while(fits).cloned().collect())
    }

    /// Estimates the cost of applying these entries (see [`entry_cost`]). Returns `None` if the
    /// first entry is not cached.
    pub fn apply_cost(&self, indexes: Range<EntryIndex>) -> Option<usize> {
        self.with(|kept| kept.range(indexes).map(entry_cost).reduce(usize::saturating_add))
    }

    pub fn truncate_after(&self, last: Option<EntryIndex>) {
        self.with(|kept| {
            while kept.entries.back().is_some_and(|entry| Some(entry.id.index) > last) {
                kept.drop_last();
            }
        });
    }

    /// Removes all cached entries up to and including the given one.
    pub fn purge(&self, up_to: EntryIndex) {
        self.with(|kept| {
            while kept.entries.front().is_some_and(|entry| entry.id.index <= up_to) {
                kept.drop_first();
            }
        });
    }

    pub fn clear(&self) {
        self.with(CachedEntries::clear);
    }
}

impl CachedEntries {
    fn next(&self) -> Option<EntryIndex> {
        self.entries.back().map(|entry| entry.id.index.next())
    }

    /// Iterates over the cached entries in `indexes`. Yields nothing if the first entry is not
    /// cached.
    fn range(&self, indexes: Range<EntryIndex>) -> impl Iterator<Item = &Entry> {
        let first = self.entries.front().map(|entry| entry.id.index.0);
        let skipped = first.and_then(|first| indexes.start.0.checked_sub(first));
        let length = self.entries.len();
        let from = skipped.map_or(length, |skipped| skipped.min(length as u64) as usize);
        self.entries.range(from..).take_while(move |entry| entry.id.index < indexes.end)
    }

    fn drop_first(&mut self) {
        self.bytes -= self.entries.pop_front().as_ref().map_or(0, approximate_size);
    }

    fn drop_last(&mut self) {
        self.bytes -= self.entries.pop_back().as_ref().map_or(0, approximate_size);
    }

    fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use aryavarth::WriteBatch;
    use aryavarth_raft::Payload;

    use super::*;
    use crate::entry_log::EntryId;

    fn entries(indexes: Range<u64>, value: usize) -> Vec<Entry> {
        let entry = |index| {
            let mut batch = WriteBatch::new();
            batch.set("k", vec![0; value]);
            Entry { id: EntryId::new(1, index), payload: Payload::Data(Arc::new(batch)) }
        };
        indexes.map(entry).collect()
    }

    fn read(cache: &EntryCache, indexes: Range<u64>, max_bytes: u64) -> Vec<u64> {
        let found = cache.read(EntryIndex(indexes.start)..EntryIndex(indexes.end), max_bytes);
        found.iter().map(|entry| entry.id.index.0).collect()
    }

    #[test]
    fn entries_are_returned_only_from_the_start_of_the_range() {
        let cache = EntryCache::new(&EntryCacheBudget::default());
        assert!(read(&cache, 0..9, 99).is_empty());
        cache.push(entries(5..9, 0));
        assert_eq!(read(&cache, 6..8, 999), [6, 7]);
        assert_eq!(read(&cache, 6..99, 1), [6]);
        assert!(read(&cache, 2..99, 999).is_empty());
        assert!(read(&cache, 9..99, 999).is_empty());
        assert_eq!(cache.apply_cost(EntryIndex(6)..EntryIndex(8)), Some(2));
        assert_eq!(cache.apply_cost(EntryIndex(4)..EntryIndex(8)), None);
    }

    #[test]
    fn purged_and_truncated_entries_leave_the_cache() {
        let cache = EntryCache::new(&EntryCacheBudget::default());
        cache.push(entries(0..9, 0));
        cache.purge(EntryIndex(2));
        cache.truncate_after(Some(EntryIndex(5)));
        assert!(read(&cache, 2..99, 999).is_empty());
        assert_eq!(read(&cache, 3..99, 999), [3, 4, 5]);
        cache.push(entries(30..31, 0));
        assert!(read(&cache, 3..99, 999).is_empty(), "a gap empties the cache");
    }

    #[test]
    fn the_cache_stays_within_its_limits() {
        let cache = EntryCache::new(&EntryCacheBudget::default());
        cache.push(entries(0..10, 1 << 20));
        assert!(read(&cache, 0..10, u64::MAX).is_empty());
        assert_eq!(read(&cache, 9..10, u64::MAX), [9]);
        cache.with(|kept| assert!(kept.bytes <= MAX_BYTES));
        let all = EntryCacheBudget::default();
        let many: Vec<EntryCache> = (0..256).map(|_| EntryCache::new(&all)).collect();
        many.iter().for_each(|cache| cache.push(entries(0..200, 10 << 10)));
        assert!(
            many.iter().map(|cache| cache.with(|kept| kept.bytes)).sum::<u64>() <= MAX_TOTAL_BYTES
        );
    }
}
