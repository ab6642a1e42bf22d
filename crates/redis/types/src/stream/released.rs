//! Pending entries that `XNACK` has released. They have no consumer, and any consumer may claim them.
//!
//! They are stored like other pending entries, and belong to a *holder*: a consumer with a reserved
//! name, which commands do not show. Their time of delivery is the number of their release, so
//! they seem to have been idle for decades, and are claimed in the order of their release.
//!
//! Payloads and replicas get them in the same way, for a consumer with an empty name. Each release
//! of Redis understands that.

use super::group::{Consumer, Group, Pending};
use super::id::StreamId;

/// The name of the holder. Its `seen_at` is the number of the next release.
pub const HOLDER: &[u8] = b"\0aryavarth\0";

/// The number of a release is lower. As a time in milliseconds, this is in 1987.
pub const RELEASES: i64 = 1 << 39;

impl Consumer {
    pub fn is_holder(&self) -> bool {
        self.name == HOLDER
    }
}

impl Group {
    /// The name of the consumer of an entry. `None` if the entry is released.
    pub fn owner(&self, pending: &Pending) -> Option<&[u8]> {
        self.consumers.get(pending.consumer).filter(|it| !it.is_holder()).map(|it| &it.name[..])
    }

    /// Number of released entries. In a large stream, the holder must be loaded.
    pub fn released_count(&self) -> usize {
        self.find(HOLDER).map_or(0, |holder| self.pending_counts()[holder])
    }

    /// Makes an entry pending without a consumer. In a large stream, the holder must be loaded.
    pub fn release(&mut self, id: StreamId, deliveries: i64) {
        let consumer = self.find(HOLDER).unwrap_or_else(|place| {
            self.insert(place, HOLDER, 0);
            place
        });
        let delivered_at = self.consumers[consumer].seen_at.rem_euclid(RELEASES);
        self.consumers[consumer].seen_at = delivered_at + 1;
        self.pending.insert(id, Pending { consumer, delivered_at, deliveries });
    }

    /// Gives the released entries to the consumer with an empty name, and removes the holder.
    pub(super) fn export_released(&mut self) {
        let Ok(holder) = self.find(HOLDER) else { return };
        let released = self.pending.iter().filter(|(_, pending)| pending.consumer == holder);
        // A client that reads under the name of the holder gives its entries real times.
        let exported = |pending: &Pending| Pending {
            consumer: 0,
            delivered_at: pending.delivered_at.min(RELEASES - 1),
            ..*pending
        };
        let released: Vec<_> = released.map(|(id, pending)| (*id, exported(pending))).collect();
        self.remove(holder);
        if !released.is_empty() && self.find(b"").is_err() {
            self.insert(0, b"", 0);
        }
        self.pending.extend(released);
    }

    /// Undoes [`export_released`](Group::export_released).
    pub(super) fn import_released(&mut self) {
        let Ok(nameless) = self.find(b"") else { return };
        let own = self.pending.iter().filter(|(_, pending)| pending.consumer == nameless);
        let own = own.map(|(id, pending)| (pending.delivered_at, *id, pending.deliveries));
        let (mut released, others): (Vec<_>, Vec<_>) = own.partition(|it| it.0 < RELEASES);
        if !released.is_empty() && others.is_empty() && self.consumers[nameless].seen_at == 0 {
            self.remove(nameless);
        }
        released.sort_unstable();
        released.into_iter().for_each(|(_, id, deliveries)| self.release(id, deliveries));
    }
}
