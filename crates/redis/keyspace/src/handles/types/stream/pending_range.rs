//! A filter that selects pending entries of a consumer group.

use aryavarth_types::stream::{RELEASED_ENTRY_HOLDER, StreamId};

/// A filter for a consumer group's pending entries. It selects up to `count` entries that meet all
/// of its conditions.
#[derive(Clone, Copy, Debug)]
pub struct PendingRange<'a> {
    pub from: StreamId,
    pub to: StreamId,
    pub count: usize,
    /// If set, selects only the entries owned by this consumer.
    pub consumer: Option<&'a [u8]>,
    /// If set, excludes the entries owned by this consumer.
    pub except: Option<&'a [u8]>,
    /// Selects only entries that were last delivered at least this many milliseconds before `now`.
    pub min_idle: i64,
    pub now: i64,
}

impl PendingRange<'static> {
    pub const ALL: PendingRange<'static> = PendingRange {
        from: StreamId::MIN,
        to: StreamId::MAX,
        count: usize::MAX,
        consumer: None,
        except: None,
        min_idle: 0,
        now: 0,
    };
}

impl PendingRange<'_> {
    /// Returns whether a pending entry passes the consumer and idle time filters. Its ID is not
    /// checked.
    pub fn matches_filters(&self, consumer: &[u8], delivered_at: i64) -> bool {
        self.consumer.is_none_or(|name| name == consumer)
            && self.except != Some(consumer)
            && (consumer == RELEASED_ENTRY_HOLDER || is_idle(delivered_at, self.min_idle, self.now))
    }
}

/// Returns whether an entry was delivered at least `min_idle` milliseconds before `now`.
pub fn is_idle(delivered_at: i64, min_idle: i64, now: i64) -> bool {
    min_idle <= 0 || now.saturating_sub(delivered_at) >= min_idle
}
