//! Tells each search index which keys it must read. These are the keys that have been written, and
//! those found by a scan.
//!
//! A writer marks a key as pending directly if only a few indexes cover it. Other keys, and changes
//! to collection elements, go to a shared queue and are delivered later.
//!
//! ```text
//!  key covered by few indexes ───────────────┬─▶ match prefixes ─▶ each index's pending keys
//!  other key, or an element ─▶ shared queue ─┘
//! ```
//!
//! As a result, the cost of a write does not grow with the number of indexes or prefixes. This
//! also holds when the queue is full: the writer then records only that it has dropped a change,
//! and the delivery of that record causes the affected indexes to be rebuilt.

mod changed;
mod pending;
mod routes;
mod scan;
#[cfg(test)]
mod tests;
mod undelivered;

use std::fmt;
use std::time::Duration;

use aryavarth::{KeyspaceNumber, Watcher};
use aryavarth_keyspace::Data;
use aryavarth_topology::ELEMENTS;
use aryavarth_types::elements::{CollectionPart, decode_owner};
use parking_lot::{Mutex, RwLock};

pub(crate) use self::changed::{ChangedItem, Key, schema_covers_key};
pub(crate) use self::pending::{IndexInbox, PendingKeys, PendingMemory};
use self::routes::PrefixRoutes;
pub(crate) use self::scan::{KEYS_PER_STEP, ScanProgress, scan_next_batch};
use self::undelivered::{QueuedChange, UndeliveredChanges};
use crate::error::Result;

/// Maximum number of indexes that a writer notifies directly about a changed key. If more indexes
/// cover the key, the notification is queued for later delivery.
const MAX_DIRECT_DELIVERIES: usize = 4;

#[derive(Default)]
pub(crate) struct ChangeRouter {
    routes: RwLock<PrefixRoutes>,
    undelivered: Mutex<UndeliveredChanges>,
    /// Held during each step of the shared key scan, and while an index joins that scan.
    scanning: Mutex<()>,
}

impl fmt::Debug for ChangeRouter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Changes")
    }
}

impl Watcher for ChangeRouter {
    fn changing(&self, keys: &mut dyn Iterator<Item = (KeyspaceNumber, &[u8])>) {
        let routes = self.routes.read();
        for write in keys {
            if write.0 != ELEMENTS.number
                && routes.inboxes_for_key(write.1).nth(MAX_DIRECT_DELIVERIES).is_none()
            {
                routes.route_change(write);
            } else if let Some(item) = ChangedItem::from_write(write) {
                let mut queue = self.undelivered.lock();
                if !queue.add(QueuedChange::Item(item)) {
                    queue.add(match write.0 == ELEMENTS.number {
                        true => QueuedChange::DroppedCollection,
                        false => {
                            QueuedChange::DroppedKey(write.0, routes.longest_prefix(write.1).into())
                        }
                    });
                }
            }
        }
    }

    fn cleared(&self, keyspace: KeyspaceNumber) {
        for mut pending in self.routes.read().all_inboxes().map(|inbox| inbox.lock()) {
            pending.has_gap |= keyspace == pending.keyspace;
        }
    }
}

impl ChangeRouter {
    pub fn subscribe(&self, inbox: &IndexInbox) {
        // The lock blocks writers, so it must only be held briefly. An index may have many
        // prefixes, so release the lock after adding each one.
        inbox.prefixes().for_each(|prefix| self.routes.write().add(prefix, inbox));
    }

    pub fn unsubscribe(&self, inbox: &IndexInbox) {
        inbox.prefixes().for_each(|prefix| self.routes.write().remove(prefix, inbox));
    }

    /// Charges a write to the indexes that cover `keys`. If one of them delays the write, returns
    /// the time at which to try again instead.
    pub fn admit_write(&self, keys: &[&[u8]], now: Duration) -> Option<Duration> {
        let routes = self.routes.read();
        for inbox in keys.iter().flat_map(|key| routes.inboxes_for_key(key)) {
            if let Some(until) = inbox.pacer().retry_time(|| inbox.lock().len(), now) {
                return Some(until);
            }
        }
        for inbox in keys.iter().flat_map(|key| routes.inboxes_for_key(key)) {
            inbox.pacer().charge(now);
        }
        None
    }

    /// Delivers queued changes to the indexes. On return, every change that the store reported
    /// before the call is either pending or already indexed.
    pub fn deliver_changes(&self, data: &Data) -> Result<()> {
        let mut pass = self.undelivered.lock().begin_pass();
        loop {
            let Some(batch) = self.undelivered.lock().next_batch(&mut pass) else { return Ok(()) };
            // Take the snapshot after dequeuing the changes, so that it contains both those changes
            // and the records that map their collections to keys.
            let snapshot = data.snapshot()?;
            for changed in batch {
                match &changed {
                    QueuedChange::DroppedCollection => self.routes.read().invalidate_all(),
                    QueuedChange::DroppedKey(keyspace, prefix) => {
                        self.routes.read().invalidate_prefix(*keyspace, prefix)
                    }
                    QueuedChange::Item(ChangedItem::Key(keyspace, key)) => {
                        self.routes.read().route_change((*keyspace, key))
                    }
                    QueuedChange::Item(ChangedItem::Collection(id)) => {
                        let owner = snapshot.get(
                            data.databases().elements_keyspace(),
                            id.element_key(CollectionPart::Owner, &[]),
                        );
                        let routes = self.routes.read();
                        match owner {
                            // The record that maps this collection to its key is corrupt, so the
                            // indexes must assume that any key has changed.
                            Err(aryavarth::Error::Corrupt { .. }) => routes.invalidate_all(),
                            owner => owner?
                                .as_deref()
                                .and_then(decode_owner)
                                .into_iter()
                                .for_each(|it| routes.route_change(it)),
                        }
                    }
                }
                self.undelivered.lock().remove(&changed, &pass);
            }
        }
    }
}
