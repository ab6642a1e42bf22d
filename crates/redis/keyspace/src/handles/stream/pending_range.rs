//! Which pending entries of a group a command needs.

use aryavarth_types::stream::{HOLDER, StreamId};

/// Selects pending entries of a group: up to `count` that meet all conditions.
#[derive(Clone, Copy, Debug)]
pub struct PendingRange<'a> {
    pub from: StreamId,
    pub to: StreamId,
    pub count: usize,
    /// Only entries of this consumer.
    pub consumer: Option<&'a [u8]>,
    /// No entries of this consumer.
    pub except: Option<&'a [u8]>,
    /// Only entries that were delivered at least this long before `now`.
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
    /// Whether an entry with an id in the range meets the conditions.
    pub fn contains(&self, consumer: &[u8], delivered_at: i64) -> bool {
        self.consumer.is_none_or(|name| name == consumer)
            && self.except != Some(consumer)
            && (consumer == HOLDER || is_idle(delivered_at, self.min_idle, self.now))
    }
}

/// Whether an entry was delivered at least `min_idle` before `now`.
pub fn is_idle(delivered_at: i64, min_idle: i64, now: i64) -> bool {
    min_idle <= 0 || now.saturating_sub(delivered_at) >= min_idle
}
