//! Free space on the disk of a store.

#[cfg(feature = "server")]
use std::sync::atomic::Ordering;

use crate::error::{Error, Result};
use crate::log::reserve::Fullness;
use crate::options::Maintenance;
use crate::store::KvStore;

/// The disk space at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// Free space in bytes.
    pub free: u64,
    /// Bytes reserved for removes and compaction. Not included in `free`.
    pub reserved: u64,
    /// What the free space means for writes.
    pub fullness: Fullness,
}

#[cfg(feature = "server")]
impl KvStore {
    /// The free space on the disk.
    ///
    /// # Errors
    /// [`Error::Closed`], [`Error::Io`].
    pub fn space(&self) -> Result<Space> {
        let core = self.core();
        core.contents.check_open()?;
        let (reserve, folder) =
            (&core.contents.segments.reserve, core.contents.segments.names.folder());
        let free = core.contents.segments.disk.free_space(folder);
        let free = free.map_err(|error| Error::io("look at", folder, error))?;
        Ok(Space { free, reserved: reserve.held(), fullness: reserve.look() })
    }

    /// Lets compaction free space even if that is only a few segments. For stores with limited data, in
    /// which the records that are removed are next to each other.
    pub fn save_space(&self, yes: bool) {
        self.core().compactor.saves_space.store(yes, Ordering::Relaxed);
    }

    /// How full the disk is. Cheap enough to call before each write.
    pub fn fullness(&self) -> Fullness {
        let core = self.core();
        if core.options.maintenance != Maintenance::Background
            && core.contents.segments.reserve.is_short()
        {
            // Without a maintenance thread, the reserve is restored here.
            let _ = core.contents.segments.restore_reserve(0);
        }
        core.contents.segments.reserve.fullness()
    }
}

#[cfg(feature = "server")]
impl KvStore {
    /// Whether there is space for removes and entries of replicated logs.
    pub fn takes_removes(&self) -> bool {
        self.fullness() < Fullness::Full || self.contents().segments.reserve.takes_removes()
    }
}
