//! Stops keys from expiring while this server is behind its source.
//!
//! The source may have extended a lifetime with a command that has not arrived yet. A key that expired
//! here meanwhile would be lost. So the expiry clock stands still during a snapshot, without a
//! connection, and while the stream has a backlog. Otherwise it runs an hour behind, for the delays that
//! this server cannot see. The source sends `DEL` for the keys that expire.
//!
//! That clock governs removal, and what the commands of the source see. Clients read by the running
//! clock (`ReadClock`), so they see no key after its deadline.

use std::time::Duration;

use aryavarth::{KvStore, UnixMillis};

use super::{Following, Master};

/// Milliseconds without a backlog after which the clock runs.
const CAUGHT_UP_AFTER: u64 = 1_000;
/// Milliseconds by which the clock stays behind. It must run, as it also removes the old entries of the
/// change stream.
const MARGIN: u64 = 3_600_000;
/// The clock counts as stopped after this many milliseconds without progress.
const STOPPED_AT: u64 = 10_000;
/// The clock is further ahead only after a node of the cluster had a wrong time.
const LONGEST_LEAD: Duration = Duration::from_secs(10);

/// Finds out whether one connection to a master has a backlog.
pub(super) struct Pace {
    store: KvStore,
    /// Since when each read has found all that had arrived.
    drained_since: Option<UnixMillis>,
}

/// Stops the clock.
pub(super) fn hold(store: &KvStore) {
    store.clock().set_hold(Some(store.now()));
}

/// Waits while the clock is ahead, as it can be for two seconds after a crash. Otherwise a key would expire here
/// before the source extends its life.
pub(super) fn await_present(store: &KvStore, following: &Following) {
    let ahead = store.now().0.saturating_sub(store.clock().running().0);
    following.end.pause(Duration::from_millis(ahead).min(LONGEST_LEAD));
}

/// Lets the clock advance as far as the slowest master allows.
pub(super) fn advance(store: &KvStore, following: &Following) {
    store.clock().set_hold(following.least(|master| master.caught_up_to).max(Some(store.now())));
}

/// Advances the clock of a node while another node keeps up with the source.
pub(super) fn advance_behind_others(store: &KvStore) {
    let behind = UnixMillis(store.clock().running().0.saturating_sub(MARGIN));
    store.clock().set_hold(Some(behind.max(store.now())));
}

/// Whether this server keeps up with all masters.
pub(super) fn has_caught_up(store: &KvStore, following: &Following) -> bool {
    let slowest = following.least(|master| master.caught_up_to).unwrap_or_default();
    store.clock().running().0.saturating_sub(slowest.0) < MARGIN + STOPPED_AT
}

/// Lets the clock run, as no more commands follow.
pub(super) fn release(store: &KvStore) {
    store.clock().set_hold(None);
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
    pub fn note_applied(&mut self, master: &Master) {
        let now = self.store.clock().running();
        if now.0.saturating_sub(self.drained_since.get_or_insert(now).0) >= CAUGHT_UP_AFTER {
            master.status.lock().caught_up_to = UnixMillis(now.0.saturating_sub(MARGIN));
        }
    }
}
