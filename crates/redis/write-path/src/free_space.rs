//! Logs a message when the store's disk fills up, and again when it has free space.

use std::time::Duration;

use aryavarth::{Fullness, KvStore};
use aryavarth_base::clock;

/// Interval between checks of free disk space.
const INTERVAL: Duration = Duration::from_secs(1);

/// Remembers the last logged state of the disk, so that only changes are logged.
#[derive(Debug)]
pub struct VolumeWatch {
    logged: Fullness,
    checked: Duration,
}

impl Default for VolumeWatch {
    fn default() -> VolumeWatch {
        VolumeWatch { logged: Fullness::Ample, checked: Duration::ZERO }
    }
}

impl VolumeWatch {
    /// Checks the free disk space if a check is due, and logs any change of state.
    pub fn look(&mut self, store: &KvStore) {
        let now = clock::monotonic();
        if now.saturating_sub(self.checked) < INTERVAL {
            return;
        }
        self.checked = now;
        let Ok(space) = store.space() else { return };
        let fullness = match space.fullness {
            Fullness::Tight => Fullness::Nearly,
            fullness => fullness.min(Fullness::Full),
        };
        if fullness == self.logged {
            return;
        }
        self.logged = fullness;
        let directory = store.directory().display();
        let free = space.free;
        let reserved = space.reserved;
        match fullness {
            Fullness::Ample => {
                tracing::info!(%directory, free, reserved, "disk has free space again");
            }
            Fullness::Nearly | Fullness::Tight => tracing::warn!(
                %directory, free, reserved,
                "disk nearly full: remove keys or free up space; once it is full, only reads and \
                 deletes are accepted"
            ),
            Fullness::Full | Fullness::Exhausted | Fullness::Backlogged => tracing::warn!(
                %directory, free, reserved,
                "disk full: only reads and deletes are accepted; remove keys or free up space"
            ),
        }
    }
}
