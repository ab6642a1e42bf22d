//! Storage for a server without persistence, as requested by `--save "" --appendonly no`.
//!
//! ```text
//!  store ─▶ TransientDisk ─▶ anonymous files on a volume, or in memory if the volume is full
//!                 └─ CONFIG SET appendonly yes ─▶ durable copies in dir/segments
//! ```
//!
//! The store's files are unlinked as soon as they are created, so the operating system frees them
//! when the process exits, even after `kill -9`. `rdb_files::transient` decides when a server gets
//! such a store, and when the store becomes durable.

mod disk;
mod file;
mod location;
mod unnamed;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

pub(crate) use self::disk::TransientDisk;
pub(crate) use self::location::TransientLocation;

/// Tracks whether the server's store is transient, meaning that its data is lost when the process
/// exits.
#[derive(Debug, Default)]
pub(crate) struct TransientState {
    disk: OnceLock<Arc<TransientDisk>>,
    has_ended: AtomicBool,
    /// The fingerprint of the RDB file that the server last loaded or wrote.
    pub known_file: Mutex<Option<String>>,
}

impl TransientState {
    /// Marks the store as transient. Must be called at most once, before clients are served.
    pub fn mark_transient(&self, disk: Arc<TransientDisk>) {
        self.disk.set(disk).expect("a server has one store");
    }

    /// Marks the store as durable from now on.
    pub fn mark_durable(&self) {
        self.has_ended.store(true, Ordering::Release);
    }

    /// Returns the store's transient disk, or `None` if the store is durable.
    pub fn disk(&self) -> Option<&TransientDisk> {
        self.disk.get().filter(|_| !self.has_ended.load(Ordering::Acquire)).map(Arc::as_ref)
    }

    pub fn is_transient(&self) -> bool {
        self.disk().is_some()
    }
}
