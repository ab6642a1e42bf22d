//! Stops keys from expiring while this server is behind its source.
//!
//! The source may have extended a lifetime with a command that has not arrived yet. A key that expired
//! here meanwhile would be lost. So the expiry clock stands still during a snapshot, without a
//! connection, and while the stream has a backlog. The source sends `DEL` for the keys that expire.

use aryavarth::{KvStore, UnixMillis};

/// Milliseconds without a backlog after which the clock runs.
const CAUGHT_UP_AFTER: u64 = 1_000;
/// Milliseconds by which the clock stays behind: for commands on their way, and the clocks' difference.
const MARGIN: u64 = 500;

/// Lets the clock follow one connection to the source.
pub(super) struct Pace {
    store: KvStore,
    /// Since when each read has found all that had arrived.
    drained_since: Option<UnixMillis>,
}

/// Stops the clock.
pub(super) fn hold(store: &KvStore) {
    store.clock().set_ceiling(Some(store.now()));
}

/// Lets the clock run, as no more commands follow.
pub(super) fn release(store: &KvStore) {
    store.clock().set_ceiling(None);
}

impl Pace {
    pub fn new(store: KvStore) -> Pace {
        Pace { store, drained_since: None }
    }

    /// Records that more bytes have arrived than one read takes.
    pub fn note_backlog(&mut self) {
        self.drained_since = None;
    }

    /// Records that all commands that have arrived are applied.
    pub fn note_applied(&mut self) {
        let now = self.store.clock().running();
        if now.0.saturating_sub(self.drained_since.get_or_insert(now).0) >= CAUGHT_UP_AFTER {
            self.store.clock().set_ceiling(Some(UnixMillis(now.0.saturating_sub(MARGIN))));
        }
    }
}
