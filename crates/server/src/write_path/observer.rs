//! Notifies observers of committed writes, for keyspace events and client-side caching.
//!
//! Usually there is no observer. Then a batch costs one relaxed load.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{OnceLock, Weak};

use aryavarth::{KeyspaceNumber, WriteBatch};
use aryavarth_topology::Database;

use crate::clients::ClientId;
use crate::config::KeyEvents;

/// What observers need to know of a write besides its effects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// A keyspace event.
    Event { class: KeyEvents, event: &'static str, database: Database, key: Box<[u8]> },
    /// Only elements of the large collection at this key were changed, not its root. Only noted while
    /// the observer wants all changes.
    Changed { keyspace: KeyspaceNumber, key: Box<[u8]> },
    /// The client that wrote the key, and does not want to be notified of that.
    Author { client: ClientId, key: Box<[u8]> },
}

impl Note {
    /// Its memory in bytes.
    pub fn size(&self) -> usize {
        let (Note::Event { key, .. } | Note::Changed { key, .. } | Note::Author { key, .. }) = self;
        size_of::<Note>() + key.len()
    }
}

/// Is notified of committed writes.
pub trait Observer: Send + Sync {
    /// The effects of a batch are committed, and readers see them. The batches of a queue are in
    /// order. The queue may be locked.
    fn committed(&self, batch: &WriteBatch, notes: &[Note]);
}

/// The observer of all write queues, if there is one.
#[derive(Default)]
pub struct Observed {
    /// Whether it wants to know of batches without notes.
    wants_all: AtomicBool,
    observer: OnceLock<Weak<dyn Observer>>,
}

impl Observed {
    /// Called once.
    pub fn set_observer(&self, observer: Weak<dyn Observer>) {
        // Only the first one is kept.
        let _ = self.observer.set(observer);
    }

    /// Whether the observer wants to know of all batches from now on.
    pub fn want_all(&self, yes: bool) {
        self.wants_all.store(yes, Ordering::Release);
    }

    /// Whether the observer wants to know of all batches.
    #[inline]
    pub(super) fn wants_all(&self) -> bool {
        self.wants_all.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn wants(&self, notes: &[Note]) -> bool {
        !notes.is_empty() || self.wants_all()
    }

    pub(super) fn committed(&self, batch: &WriteBatch, notes: &[Note]) {
        if let Some(observer) = self.observer.get().and_then(Weak::upgrade) {
            observer.committed(batch, notes);
        }
    }
}
