//! `maxmemory`: what happens to commands that store something while the current keys and values of this
//! server are larger.
//!
//! ```text
//!  noeviction        every 100 ms: size > maxmemory? ──────────────────▶ Refused: -OOM
//!  other policies    eviction: size > maxmemory by more than a margin ─▶ Waiting: for the eviction
//!                              nothing can be evicted ─────────────────▶ Refused: -OOM
//! ```
//!
//! So the data can exceed the limit by what clients write between two checks, and by the writes in
//! flight.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use aryavarth::Sequence;
use parking_lot::Mutex;

use super::Server;
use crate::clock;
use crate::config::{Bytes, EvictionPolicy};
use crate::write_path::QueueId;

/// What happens to commands that store something.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Storing {
    #[default]
    Allowed,
    /// They wait until keys were evicted.
    Waiting,
    /// They are refused.
    Refused,
}

/// Whether the data exceeds the limit.
#[derive(Debug, Default)]
pub struct DataLimit {
    storing: AtomicU8,
    /// The search that found nothing to evict.
    searched: Mutex<Option<Search>>,
    /// Since when the data exceeds the limit, in microseconds of the monotonic clock plus 1; or 0.
    exceeded_since: AtomicU64,
    /// Microseconds for which it did before.
    exceeded_before: AtomicU64,
}

/// A search of all keys that found nothing to evict.
#[derive(Clone, Copy, Debug)]
pub struct Search {
    /// When it began, by the monotonic clock.
    pub began: Duration,
    /// The last write before it.
    pub version: Sequence,
}

impl DataLimit {
    #[inline]
    pub fn storing(&self) -> Storing {
        match self.storing.load(Ordering::Relaxed) {
            0 => Storing::Allowed,
            1 => Storing::Waiting,
            _ => Storing::Refused,
        }
    }

    /// Whether commands that store something are refused.
    pub fn is_exceeded(&self) -> bool {
        self.storing() == Storing::Refused
    }

    pub(super) fn set_storing(&self, storing: Storing) {
        self.storing.store(storing as u8, Ordering::Relaxed);
    }

    /// Refuses commands that store something, as this search found nothing to evict.
    pub(super) fn refuse_after(&self, search: Search) {
        *self.searched.lock() = Some(search);
        self.set_storing(Storing::Refused);
    }

    pub(super) fn last_search(&self) -> Option<Search> {
        *self.searched.lock()
    }

    /// Notes whether the data exceeds the limit, for the statistics.
    pub(super) fn note_excess(&self, is_exceeded: bool, now: Duration) {
        let now = now.as_micros() as u64 + 1;
        if !is_exceeded {
            let since = self.exceeded_since.swap(0, Ordering::Relaxed);
            if since > 0 {
                self.exceeded_before.fetch_add(now.saturating_sub(since), Ordering::Relaxed);
            }
        } else if self.exceeded_since.load(Ordering::Relaxed) == 0 {
            self.exceeded_since.store(now, Ordering::Relaxed);
        }
    }

    /// For how long the data has exceeded the limit now, and in total.
    pub fn exceeded_for(&self) -> (Duration, Duration) {
        let since = self.exceeded_since.load(Ordering::Relaxed);
        let now = clock::monotonic().as_micros() as u64 + 1;
        let current = if since > 0 { now.saturating_sub(since) } else { 0 };
        let total = current + self.exceeded_before.load(Ordering::Relaxed);
        (Duration::from_micros(current), Duration::from_micros(total))
    }

    /// Compares the size of the data with `maxmemory`. Does nothing if keys are evicted: the eviction
    /// compares it more often.
    pub(crate) fn check(&self, server: &Server) {
        let config = server.config.current();
        if config.maxmemory.0 == 0 || config.maxmemory_policy == EvictionPolicy::NoEviction {
            self.apply(server, config.maxmemory, config.maxmemory_policy);
        }
    }

    /// Compares the size of the data with a limit, 0 for none. If keys can be evicted, commands wait for
    /// that.
    pub(crate) fn apply(&self, server: &Server, limit: Bytes, policy: EvictionPolicy) {
        let is_exceeded = limit.0 > 0 && data_bytes(server) > limit.0;
        self.note_excess(is_exceeded, clock::monotonic());
        self.set_storing(match policy {
            _ if !is_exceeded => Storing::Allowed,
            EvictionPolicy::NoEviction => Storing::Refused,
            _ => Storing::Waiting,
        });
    }

    /// Whether a command that arrived at this moment of the monotonic clock is refused because nothing can
    /// be evicted. If keys have changed since the last search, the command waits for another one.
    pub(crate) fn refuses(&self, server: &Server, arrived: Duration) -> bool {
        if server.config.current().maxmemory_policy == EvictionPolicy::NoEviction {
            return true;
        }
        let is_valid =
            |it: Search| it.began >= arrived || it.version == server.store.last_version();
        self.last_search().is_some_and(is_valid)
    }
}

/// The size of the current keys and values. The change stream does not count: evictions would add to it.
pub(super) fn data_bytes(server: &Server) -> u64 {
    let shards = server.write_queues.queue_ids().map(QueueId::shard);
    let changes = server.changes.as_ref().map_or(0, |stream| stream.bytes(shards));
    server.store.live_bytes().saturating_sub(changes)
}
