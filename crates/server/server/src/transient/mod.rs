//! The store of a server that keeps nothing, as `--save "" --appendonly no` asks for.
//!
//! ```text
//!  store ─▶ TransientDisk ─▶ files without names: on a volume, and in memory when that is full
//!                 └─ CONFIG SET appendonly yes ─▶ copies in dir/segments, which then take over
//! ```
//!
//! The operating system frees a file without a name when its process ends, also after `kill -9`.
//! `rdb_files::transient` decides when a server gets such a store, and when that becomes durable.

mod disk;
mod file;
mod place;
mod unnamed;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

pub(crate) use self::disk::TransientDisk;
pub(crate) use self::place::Place;

/// Whether the data of a server ends with its process.
#[derive(Debug, Default)]
pub(crate) struct Transience {
    disk: OnceLock<Arc<TransientDisk>>,
    has_ended: AtomicBool,
    /// The fingerprint of the RDB file that the server has loaded or written last.
    pub known_file: Mutex<Option<String>>,
}

impl Transience {
    /// Called once, before clients are served.
    pub fn begin(&self, disk: Arc<TransientDisk>) {
        self.disk.set(disk).expect("a server has one store");
    }

    /// The store is durable from now on.
    pub fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
    }

    /// The disk of the store, as long as the server keeps nothing.
    pub fn disk(&self) -> Option<&TransientDisk> {
        self.disk.get().filter(|_| !self.has_ended.load(Ordering::Acquire)).map(Arc::as_ref)
    }

    pub fn is_active(&self) -> bool {
        self.disk().is_some()
    }
}
