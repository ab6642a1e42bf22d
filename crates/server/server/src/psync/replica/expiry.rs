//! Stops keys from expiring while this server is behind its source.
//!
//! The source may have extended a lifetime with a command that has not arrived yet. A key that expired
//! here meanwhile would be lost. So the expiry clock stands still during a snapshot, without a
//! connection, and while the stream has a backlog. Otherwise it runs an hour behind, for the delays that
//! this server cannot see. The source sends `DEL` for the keys that expire.
//!
//! After a restart with a stored offset, the clock shows no time until the server has caught up.
//!
//! That clock governs removal, and what the commands of the source see. Clients read by the running
//! clock (`ReadClock`), so they see no key after its deadline.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::UnixMillis;
use aryavarth_keyspace::Data;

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
    data: Arc<Data>,
    /// Since when each read has found all that had arrived.
    drained_since: Option<UnixMillis>,
}

/// Stops the clock.
pub(super) fn hold(data: &Data) {
    data.expiry_clock().set_hold(Some(data.now()));
}

/// Waits while the clock is ahead, as it can be for two seconds after a crash. Otherwise a key would expire here
/// before the source extends its life.
pub(super) fn await_present(data: &Data, following: &Following) {
    let ahead = data.now().0.saturating_sub(data.expiry_clock().running().0);
    following.end.pause(Duration::from_millis(ahead).min(LONGEST_LEAD));
}

/// Lets the clock advance as far as the slowest master allows.
pub(super) fn advance(data: &Data, following: &Following) {
    let slowest = following.least(|master| master.caught_up_to);
    data.expiry_clock().set_hold(slowest.max(Some(data.now())));
    if slowest > Some(UnixMillis(0)) {
        start(data);
    }
}

/// Advances the clock of a node while another node keeps up with the source.
pub(super) fn advance_behind_others(data: &Data) {
    let behind = UnixMillis(data.expiry_clock().running().0.saturating_sub(MARGIN));
    data.expiry_clock().set_hold(Some(behind.max(data.now())));
}

/// Whether this server keeps up with all masters.
pub(super) fn has_caught_up(data: &Data, following: &Following) -> bool {
    let slowest = following.least(|master| master.caught_up_to).unwrap_or_default();
    data.expiry_clock().running().0.saturating_sub(slowest.0) < MARGIN + STOPPED_AT
}

/// Lets the clock run, as no more commands follow.
pub(super) fn release(data: &Data) {
    data.expiry_clock().set_hold(None);
    start(data);
}

/// Starts the clock of a single server that has resumed its stream. A cluster sets its own.
fn start(data: &Data) {
    if data.cluster().is_none() {
        data.expiry_clock().set(0);
    }
}

impl Pace {
    pub fn new(data: Arc<Data>) -> Pace {
        Pace { data, drained_since: None }
    }

    /// Records that more bytes have arrived than one read takes.
    pub fn note_backlog(&mut self) {
        self.drained_since = None;
    }

    /// Records that all commands that have arrived are applied.
    pub fn note_applied(&mut self, master: &Master) {
        let now = self.data.expiry_clock().running();
        if now.0.saturating_sub(self.drained_since.get_or_insert(now).0) >= CAUGHT_UP_AFTER {
            master.status.lock().caught_up_to = UnixMillis(now.0.saturating_sub(MARGIN));
        }
    }
}
