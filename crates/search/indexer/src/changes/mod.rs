//! Brings each index the keys that it must read: those that writers change, and those of a scan.
//!
//! ```text
//!  a key of a few indexes ──────────────────────────────┬─▶ by its prefix ─▶ pending keys of an index
//!  a key of many; an element ─▶ undelivered ─▶ deliver ─┘
//! ```
//!
//! So the cost of a write does not grow with the number of indexes.

mod changed;
mod pending;
mod routes;
mod scan;
mod undelivered;

use std::fmt;

use aryavarth::{KeyspaceNumber, Watcher};
use aryavarth_keyspace::Data;
use aryavarth_topology::ELEMENTS;
use aryavarth_types::elements::{Part, read_owner};
use parking_lot::{Mutex, RwLock};

pub(crate) use self::changed::{Changed, Key, covers};
pub(crate) use self::pending::{Inbox, Pending, PendingMemory};
use self::routes::Routes;
pub(crate) use self::scan::{STEP, Scan, scan_step};
use self::undelivered::Undelivered;
use crate::error::Result;

/// Maximum number of indexes to which a writer delivers a key by itself.
const FEW: usize = 4;

#[derive(Default)]
pub(crate) struct Changes {
    routes: RwLock<Routes>,
    undelivered: Mutex<Undelivered>,
    /// Held for a step of the scan, and while an index joins it.
    scanning: Mutex<()>,
}

impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Changes")
    }
}

impl Watcher for Changes {
    fn changing(&self, keys: &mut dyn Iterator<Item = (KeyspaceNumber, &[u8])>) {
        let routes = self.routes.read();
        for write in keys {
            if write.0 != ELEMENTS.number && routes.covering(write.1).nth(FEW).is_none() {
                routes.deliver(write);
            } else if Changed::of(write).is_some_and(|it| !self.undelivered.lock().add(it)) {
                match write.0 == ELEMENTS.number {
                    true => routes.note_gap(),
                    false => routes.deliver(write),
                }
            }
        }
    }

    fn cleared(&self, keyspace: KeyspaceNumber) {
        for mut pending in self.routes.read().all().map(|inbox| inbox.lock()) {
            pending.has_gap |= keyspace == pending.keyspace;
        }
    }
}

impl Changes {
    pub fn subscribe(&self, inbox: &Inbox) {
        // Writers wait for the lock, and an index may have thousands of prefixes.
        inbox.prefixes().for_each(|prefix| self.routes.write().add(prefix, inbox));
    }

    pub fn unsubscribe(&self, inbox: &Inbox) {
        inbox.prefixes().for_each(|prefix| self.routes.write().remove(prefix, inbox));
    }

    /// Afterwards, each change that the store has reported before the call is pending, or was read.
    pub fn deliver(&self, data: &Data) -> Result<()> {
        let mut pass = self.undelivered.lock().begin_pass();
        loop {
            let Some(batch) = self.undelivered.lock().next_batch(&mut pass) else { return Ok(()) };
            // A snapshot has the changes that were reported before it, and so their owners.
            let snapshot = data.snapshot()?;
            for changed in batch {
                match &changed {
                    Changed::Key(keyspace, key) => self.routes.read().deliver((*keyspace, key)),
                    Changed::Collection(id) => {
                        let owner =
                            snapshot.get(data.databases().elements(), id.key(Part::Owner, &[]));
                        let routes = self.routes.read();
                        match owner {
                            // Any key may have changed.
                            Err(aryavarth::Error::Corrupt { .. }) => routes.note_gap(),
                            owner => owner?
                                .as_deref()
                                .and_then(read_owner)
                                .into_iter()
                                .for_each(|it| routes.deliver(it)),
                        }
                    }
                }
                self.undelivered.lock().remove(&changed, &pass);
            }
        }
    }
}
