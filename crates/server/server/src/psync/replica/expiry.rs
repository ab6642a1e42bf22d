//! Prevents keys from expiring while this server lags behind its replication source.
//!
//! The source may have extended a key's TTL with a command that has not arrived yet, and the key
//! would be lost if it expired here first. The expiry clock is therefore frozen during a snapshot,
//! while disconnected, and while the stream has a backlog. At all other times it runs an hour
//! behind real time, to allow for delays that this server cannot detect. The source sends `DEL` for
//! the keys that really expire.
//!
//! After a restart with a stored offset, the clock is not started until the server has caught up.
//!
//! The expiry clock governs only the removal of keys and what the source's commands see. Clients
//! read using the current time (`ReadClock`), so they never see a key after its deadline.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::UnixMillis;
use aryavarth_keyspace::Data;

use super::{Master, SourceState};

/// How long a replica must have had no unread commands before it counts as caught up and lets keys
/// expire, in milliseconds.
const CAUGHT_UP_AFTER: u64 = 1_000;
/// How far the clock that a replica uses for key expiry lags real time, in milliseconds. That clock
/// cannot simply be stopped, because it also expires old change stream entries.
const MARGIN: u64 = 3_600_000;
/// The expiry clock is considered stopped after this many milliseconds without progress.
const STOPPED_AT: u64 = 10_000;
/// Maximum time to wait for real time to catch up with the expiry clock. The expiry clock can be
/// ahead by more than this only if a cluster node had the wrong time.
const LONGEST_LEAD: Duration = Duration::from_secs(10);

/// Detects whether the connection to one master has a backlog of unread commands.
pub(super) struct BacklogDetector {
    data: Arc<Data>,
    /// The time since which every read has drained the socket, or `None` after a backlog was seen.
    drained_since: Option<UnixMillis>,
}

/// Freezes the expiry clock at its current time.
pub(super) fn freeze_clock(data: &Data) {
    data.expiry_clock().set_pause_time(Some(data.now()));
}

/// Waits until real time has caught up with the clock used for key expiry, which can be two seconds
/// ahead after a crash. Otherwise, a key could expire here before the source extends its TTL.
pub(super) fn wait_for_wall_clock_catch_up(data: &Data, source_state: &SourceState) {
    let ahead = data.now().0.saturating_sub(data.expiry_clock().unclamped_now().0);
    source_state.end.wait_timeout(Duration::from_millis(ahead).min(LONGEST_LEAD));
}

/// Advances the expiry clock as far as is safe. For each master, the safe limit is the time at
/// which this replica last caught up with that master, minus [`MARGIN`]. The earliest of these
/// limits applies.
pub(super) fn advance_expiry_clock(data: &Data, source_state: &SourceState) {
    let slowest = source_state.min_over_masters(|master| master.caught_up_to);
    data.expiry_clock().set_pause_time(slowest.max(Some(data.now())));
    if slowest > Some(UnixMillis(0)) {
        start(data);
    }
}

/// Advances the expiry clock of a node that does not itself replicate from the source. Called as
/// long as the node that does replicate is keeping up with the source.
pub(super) fn advance_follower_expiry_clock(data: &Data) {
    let behind = UnixMillis(data.expiry_clock().unclamped_now().0.saturating_sub(MARGIN));
    data.expiry_clock().set_pause_time(Some(behind.max(data.now())));
}

/// Returns whether this server is keeping up with all masters.
pub(super) fn has_caught_up(data: &Data, source: &SourceState) -> bool {
    let slowest = source.min_over_masters(|master| master.caught_up_to).unwrap_or_default();
    data.expiry_clock().unclamped_now().0.saturating_sub(slowest.0) < MARGIN + STOPPED_AT
}

/// Lets the expiry clock run freely, because no more commands will arrive from the source.
pub(super) fn resume_expiry_clock(data: &Data) {
    data.expiry_clock().set_pause_time(None);
    start(data);
}

/// Starts the expiry clock of a standalone server that has resumed replication from its source. A
/// cluster manages its own clock.
fn start(data: &Data) {
    if data.cluster().is_none() {
        data.expiry_clock().correct_and_start(0);
    }
}

impl BacklogDetector {
    pub fn new(data: Arc<Data>) -> BacklogDetector {
        BacklogDetector { data, drained_since: None }
    }

    /// Records that more bytes have arrived than fit in one read.
    pub fn record_backlog(&mut self) {
        self.drained_since = None;
    }

    /// Records that all commands received so far have been applied.
    pub fn record_applied(&mut self, master: &Master) {
        let now = self.data.expiry_clock().unclamped_now();
        if now.0.saturating_sub(self.drained_since.get_or_insert(now).0) >= CAUGHT_UP_AFTER {
            master.status.lock().caught_up_to = UnixMillis(now.0.saturating_sub(MARGIN));
        }
    }
}
