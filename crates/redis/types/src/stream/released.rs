//! Pending entries released by `XNACK`, which have no owner and may be claimed by any consumer.
//!
//! They are stored as ordinary pending entries of a *holder*, a hidden consumer with a reserved
//! name. Their delivery time is set to a small release counter, so they appear to have been idle
//! for decades and are claimed in the order in which they were released.
//!
//! `DUMP` payloads and replicas receive them in the same form, but under a consumer with an empty
//! name, which every Redis version understands.

use super::group::{Consumer, Group, PendingEntry};
use super::id::StreamId;

/// The reserved name of the hidden consumer that owns released entries. Its `seen_at` field stores
/// the next value of the release counter.
pub const RELEASED_ENTRY_HOLDER: &[u8] = b"\0aryavarth\0";

/// Exclusive upper bound of the counter that orders entries released by `XNACK`. The counter is
/// stored as a delivery time, and this bound corresponds to 1987, well before any real delivery.
pub const RELEASE_COUNTER_LIMIT: i64 = 1 << 39;

impl Consumer {
    pub fn holds_nacked_entries(&self) -> bool {
        self.name == RELEASED_ENTRY_HOLDER
    }
}

impl Group {
    /// Returns the name of the consumer that owns a pending entry, or `None` if the entry has been
    /// released.
    pub fn owner(&self, pending: &PendingEntry) -> Option<&[u8]> {
        self.consumers
            .get(pending.consumer)
            .filter(|it| !it.holds_nacked_entries())
            .map(|it| &it.name[..])
    }

    /// Returns the number of entries released by `XNACK`. In a large stream, the hidden
    /// `RELEASED_ENTRY_HOLDER` consumer must be loaded.
    pub fn nacked_entry_count(&self) -> usize {
        self.find_consumer(RELEASED_ENTRY_HOLDER).map_or(0, |holder| self.pending_counts()[holder])
    }

    /// Marks an entry as pending without an owner. In a large stream, the hidden
    /// `RELEASED_ENTRY_HOLDER` consumer must be loaded.
    pub fn nack_entry(&mut self, id: StreamId, delivery_count: i64) {
        let consumer = self.find_consumer(RELEASED_ENTRY_HOLDER).unwrap_or_else(|place| {
            self.create_consumer_at(place, RELEASED_ENTRY_HOLDER, 0);
            place
        });
        let delivered_at = self.consumers[consumer].seen_at.rem_euclid(RELEASE_COUNTER_LIMIT);
        self.consumers[consumer].seen_at = delivered_at + 1;
        self.pending
            .insert(id, PendingEntry { consumer, delivered_at, deliveries: delivery_count });
    }

    /// Prepares the group for export. Entries released by `XNACK` are internally owned by a hidden
    /// consumer, and this reassigns them to a consumer with an empty name.
    pub(super) fn export_nacked_entries(&mut self) {
        let Ok(holder) = self.find_consumer(RELEASED_ENTRY_HOLDER) else { return };
        let released = self.pending.iter().filter(|(_, pending)| pending.consumer == holder);
        // For a released entry, `delivered_at` normally holds a release counter. It can hold a real
        // timestamp if a client has read entries under the name of the hidden consumer that owns
        // released entries, so clamp it to the counter's range.
        let exported = |pending: &PendingEntry| PendingEntry {
            consumer: 0,
            delivered_at: pending.delivered_at.min(RELEASE_COUNTER_LIMIT - 1),
            ..*pending
        };
        let released: Vec<_> = released.map(|(id, pending)| (*id, exported(pending))).collect();
        self.remove_consumer_at(holder);
        if !released.is_empty() && self.find_consumer(b"").is_err() {
            self.create_consumer_at(0, b"", 0);
        }
        self.pending.extend(released);
    }

    /// Undoes [`export_nacked_entries`](Group::export_nacked_entries).
    pub(super) fn import_nacked_entries(&mut self) {
        let Ok(nameless) = self.find_consumer(b"") else { return };
        let own = self.pending.iter().filter(|(_, pending)| pending.consumer == nameless);
        let own = own.map(|(id, pending)| (pending.delivered_at, *id, pending.deliveries));
        let (mut released, others): (Vec<_>, Vec<_>) =
            own.partition(|it| it.0 < RELEASE_COUNTER_LIMIT);
        if !released.is_empty() && others.is_empty() && self.consumers[nameless].seen_at == 0 {
            self.remove_consumer_at(nameless);
        }
        released.sort_unstable();
        released.into_iter().for_each(|(_, id, deliveries)| self.nack_entry(id, deliveries));
    }
}
