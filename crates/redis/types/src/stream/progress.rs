//! Computes a consumer group's lag without scanning the stream's entries.
//!
//! ```text
//!  added:   1   2   3   4   5   6        the first two were trimmed
//!                   ▲       ▲   ▲
//!               first id    │   last id: read 6, lag 0
//!               read 3      last id of a group: read 5, lag 1
//! ```
//!
//! The number of entries added up to a given ID is known only at the two ends of the stream. In
//! between, a group counts the entries it reads, and that count is valid as long as `XDEL` has
//! deleted nothing after the group's last ID. These rules match Redis.

use super::Stream;
use super::group::Group;
use super::id::StreamId;

/// The ID bounds and counters of a stream from which a consumer group's lag is computed.
#[derive(Clone, Copy, Debug)]
pub struct StreamBounds {
    count: u64,
    first_id: StreamId,
    last_id: StreamId,
    max_deleted_id: StreamId,
    entries_added: u64,
}

impl StreamBounds {
    pub fn from_stream(stream: &Stream<'_>) -> StreamBounds {
        StreamBounds {
            count: stream.count() as u64,
            first_id: stream.first().map_or(StreamId::MIN, |entry| entry.id),
            last_id: stream.last_id,
            max_deleted_id: stream.max_deleted_id,
            entries_added: stream.entries_added,
        }
    }

    /// Returns the number of entries that the group has not read yet, or `None` if it cannot be
    /// determined.
    pub fn lag(&self, group: &Group) -> Option<i64> {
        // If the group's last ID is before the first entry, its lag is the whole stream. The
        // entries-read counter cannot be used, because it does not include entries that were
        // trimmed before the group read them.
        let is_behind = group.last_id < self.first_id && self.max_deleted_id < self.first_id;
        if self.count == 0 || is_behind {
            return Some(self.count as i64);
        }
        let counted = group.entries_read.filter(|_| !self.has_gap_after(group.last_id));
        let read = counted.or_else(|| self.entries_up_to(group.last_id))?;
        Some((self.entries_added as i64).wrapping_sub(read as i64))
    }

    /// Records that entry `id` was delivered to the group, advancing its last ID and read counter.
    pub fn record_delivery(&self, group: &mut Group, id: StreamId) {
        if id <= group.last_id {
            return;
        }
        let is_counting = group.last_id >= self.first_id && !self.has_gap_after(group.last_id);
        group.entries_read = match group.entries_read.filter(|_| is_counting) {
            Some(read) => Some(read.wrapping_add(1)),
            None => self.entries_up_to(id),
        };
        group.last_id = id;
    }

    fn has_gap_after(&self, id: StreamId) -> bool {
        // Deletions before the first remaining entry do not leave a gap.
        let has_deleted = self.count > 0 && self.max_deleted_id != StreamId::MIN;
        has_deleted && self.first_id <= self.max_deleted_id && id <= self.max_deleted_id
    }

    /// Returns how many entries were ever added up to and including `id`, or `None` if that is
    /// unknown.
    fn entries_up_to(&self, id: StreamId) -> Option<u64> {
        if self.entries_added == 0 {
            return Some(0);
        }
        if id == self.last_id || (self.count == 0 && id < self.last_id) {
            return Some(self.entries_added);
        }
        let has_gap = self.max_deleted_id != StreamId::MIN && self.max_deleted_id >= self.first_id;
        if has_gap || id > self.first_id {
            return None;
        }
        let removed = self.entries_added.wrapping_sub(self.count);
        Some(if id == self.first_id { removed.wrapping_add(1) } else { removed })
    }
}
