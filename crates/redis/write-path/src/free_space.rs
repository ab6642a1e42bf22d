//! Logs a message when the store's disk fills up, and again when it has free space.

use std::time::Duration;

use aryavarth::{DiskFullness, KvStore};
use aryavarth_base::clock;

/// Interval between checks of free disk space.
const INTERVAL: Duration = Duration::from_secs(1);

/// Remembers the last logged state of the disk, so that only changes are logged.
#[derive(Debug)]
pub struct FreeSpaceMonitor {
    logged: DiskFullness,
    checked: Duration,
}

impl Default for FreeSpaceMonitor {
    fn default() -> FreeSpaceMonitor {
        FreeSpaceMonitor { logged: DiskFullness::Ample, checked: Duration::ZERO }
    }
}

impl FreeSpaceMonitor {
    /// Checks the free disk space if a check is due, and logs any change of state.
    pub fn check_free_space(&mut self, store: &KvStore) {
        let now = clock::monotonic_now();
        if now.saturating_sub(self.checked) < INTERVAL {
            return;
        }
        self.checked = now;
        let Ok(space) = store.disk_space_stats() else { return };
        let fullness = match space.fullness {
            DiskFullness::Tight => DiskFullness::Nearly,
            fullness => fullness.min(DiskFullness::Full),
        };
        if fullness == self.logged {
            return;
        }
        self.logged = fullness;
        let directory = store.directory().display();
        let free = space.free;
        let reserved = space.reserved;
        match fullness {
            DiskFullness::Ample => {
                tracing::info!(%directory, free, reserved, "disk has free space again");
            }
            DiskFullness::Nearly | DiskFullness::Tight => tracing::warn!(
                %directory, free, reserved,
                "disk nearly full: remove keys or free up space; once it is full, only reads and \
                 deletes are accepted"
            ),
            DiskFullness::Full | DiskFullness::Exhausted | DiskFullness::Backlogged => {
                tracing::warn!(
                    %directory, free, reserved,
                    "disk full: only reads and deletes are accepted; remove keys or free up space"
                )
            }
        }
    }
}
