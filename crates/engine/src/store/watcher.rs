//! Reports the keys that change, so that a server can keep indexes of its own.
//!
//! # Invariant
//! - A key is reported while its index is locked, before readers see the change. So a snapshot has all
//!   changes that were reported before it began, and none that is reported afterwards.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use crate::ids::KeyspaceNumber;

/// Learns of changes, whichever log has applied them. It must not call the store.
pub trait Watcher: Debug + Send + Sync {
    /// These keys are about to be set or removed. Expiry is not reported.
    fn changing(&self, keys: &mut dyn Iterator<Item = (KeyspaceNumber, &[u8])>);

    /// A keyspace has lost all its keys, or a range of them.
    fn cleared(&self, keyspace: KeyspaceNumber);
}

/// The watcher of a store, if it has one.
#[derive(Debug, Default)]
pub struct Watching {
    is_on: AtomicBool,
    watcher: RwLock<Option<Arc<dyn Watcher>>>,
}

impl Watching {
    #[inline]
    pub fn changing<'k>(&self, mut keys: impl Iterator<Item = (KeyspaceNumber, &'k [u8])>) {
        if self.is_on.load(Ordering::Relaxed) {
            self.notify(|watcher| watcher.changing(&mut keys));
        }
    }

    pub fn cleared(&self, keyspace: KeyspaceNumber) {
        self.notify(|watcher| watcher.cleared(keyspace));
    }

    #[cold]
    fn notify(&self, call: impl FnOnce(&dyn Watcher)) {
        self.watcher.read().unwrap_or_else(PoisonError::into_inner).as_deref().map(call);
    }
}

#[cfg(feature = "server")]
impl crate::KvStore {
    /// Reports changes to `watcher`, or to none. It gets all that a later snapshot lacks.
    pub fn set_watcher(&self, watcher: Option<Arc<dyn Watcher>>) {
        let watching = &self.contents().watching;
        let mut current = watching.watcher.write().unwrap_or_else(PoisonError::into_inner);
        watching.is_on.store(watcher.is_some(), Ordering::SeqCst);
        *current = watcher;
    }
}
