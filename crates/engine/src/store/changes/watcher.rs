//! Notifies a watcher of changing keys, so that a server can maintain secondary indexes.
//!
//! # Invariant
//! - A key is reported while its index is locked, before the change becomes visible. A snapshot
//!   therefore includes every change reported before it was taken, and none reported afterwards.

use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use crate::ids::KeyspaceNumber;

/// Receives notifications of key changes, regardless of which log they came through.
/// Implementations must not call back into the store.
pub trait Watcher: Debug + Send + Sync {
    /// Called just before the given keys are set or removed. Keys that expire are not reported.
    fn changing(&self, keys: &mut dyn Iterator<Item = (KeyspaceNumber, &[u8])>);

    /// Called when a keyspace is cleared or a range of its keys is removed.
    fn cleared(&self, keyspace: KeyspaceNumber);
}

/// Holds a store's optional watcher and forwards notifications to it.
#[derive(Debug, Default)]
pub struct WatcherSlot {
    is_on: AtomicBool,
    watcher: RwLock<Option<Arc<dyn Watcher>>>,
}

impl WatcherSlot {
    #[inline]
    pub fn notify_before_key_changes<'k>(
        &self,
        mut keys: impl Iterator<Item = (KeyspaceNumber, &'k [u8])>,
    ) {
        if self.is_on.load(Ordering::Relaxed) {
            self.notify(|watcher| watcher.changing(&mut keys));
        }
    }

    pub fn notify_keyspace_cleared(&self, keyspace: KeyspaceNumber) {
        self.notify(|watcher| watcher.cleared(keyspace));
    }

    #[cold]
    fn notify(&self, call: impl FnOnce(&dyn Watcher)) {
        self.watcher.read().unwrap_or_else(PoisonError::into_inner).as_deref().map(call);
    }
}

#[cfg(feature = "server")]
impl crate::KvStore {
    /// Installs `watcher`, or removes the current one if it is `None`. The watcher is notified of
    /// every change that a snapshot taken after this call does not include.
    pub fn set_watcher(&self, watcher: Option<Arc<dyn Watcher>>) {
        let watching = &self.contents().watching;
        let mut current = watching.watcher.write().unwrap_or_else(PoisonError::into_inner);
        watching.is_on.store(watcher.is_some(), Ordering::SeqCst);
        *current = watcher;
    }
}
