//! The expiry clock, which decides when keys expire.
//!
//! The wall clock is unsuitable for this: a jump forward would expire keys early, and a jump
//! backward would resurrect expired keys. The expiry clock instead advances steadily and never goes
//! backward.
//!
//! ```text
//!  wall clock     ───────┐ set incorrectly    ┌── corrected
//!                        └────────────────────┘
//!  expiry clock   ───────────────────────────────────────▶   monotonic clock + offset
//! ```
//!
//! While the process runs, the expiry clock follows the monotonic clock. The wall clock is used
//! only to measure the downtime across a restart. For that purpose, the manifest records both the
//! expiry clock and its *deviation* from the wall clock.
//!
//! The deviation is zero unless a wall clock has been wrong. Callers give deadlines in wall-clock
//! time, whereas the log stores them in expiry-clock time, and the deviation converts between the
//! two.
//!
//! ```text
//!                now            recorded
//!  ───────────────┼────────────────┼──────▶ expiry clock
//!   keys with deadlines            time saved in the manifest; after a crash,
//!   up to now have expired         the clock resumes here or later
//! ```
//!
//! While keys are expiring, the time in the manifest is kept ahead of the current time, so that a
//! key that was observed as expired is still expired after a restart. As a result, the clock may
//! pause for up to [`MANIFEST_TIME_LEAD`] after an unclean shutdown.
//!
//! A store in a cluster uses the time that the nodes agree on ([`Timekeeper::Cluster`]), and
//! nothing expires until they have agreed. If several stores take turns serving the same keys, a
//! store must notify the others before it reports a key as expired. A *ceiling* holds its clock
//! back until then, and the other stores *raise* their clocks when notified.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use crate::disk::Disk;
use crate::ids::UnixMillis;
use crate::options::Timekeeper;

/// How far the time recorded in the manifest is kept ahead of the current time.
pub const MANIFEST_TIME_LEAD: Duration = Duration::from_secs(2);
/// Offsets between the expiry clock and the wall clock are ignored below this many milliseconds.
/// Even correct clocks differ slightly between nodes, and a client must read back exactly the
/// deadline that it set.
const MIN_DEVIATION_MILLIS: u64 = 1_000;
/// The manifest is updated immediately if the offset between the expiry clock and the wall clock
/// changes by this many milliseconds.
const WORTH_RECORDING: u64 = 100;

/// The clock as recorded in the manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockRecord {
    /// The recorded time of the expiry clock. It may be up to [`MANIFEST_TIME_LEAD`] ahead of the
    /// clock's actual time.
    pub time: UnixMillis,
    /// Milliseconds by which the expiry clock was ahead of the wall clock; negative if it was
    /// behind.
    pub deviation: i64,
}

/// The expiry clock of a store.
#[derive(Debug)]
pub struct ExpiryClock {
    disk: Arc<dyn Disk>,
    /// Milliseconds added to the monotonic clock to obtain the expiry clock.
    offset: AtomicI64,
    /// Whether the clock has been set. This is false only in a cluster whose nodes have not yet
    /// agreed on the time.
    is_set: AtomicBool,
    /// How many milliseconds the expiry clock is ahead of wall-clock time, as agreed by the
    /// cluster. It is [`UNKNOWN`] if this machine's own wall clock is used instead.
    agreed_deviation: AtomicI64,
    /// The offset in milliseconds that is used to convert between expiry-clock time and wall-clock
    /// time.
    shown_deviation: AtomicI64,
    latest: AtomicU64,
    /// A lower bound on the time to record in the manifest. It takes effect only if it is later
    /// than the current time.
    pledged: AtomicU64,
    /// The timestamp beyond which the clock does not advance.
    ceiling: AtomicU64,
    /// An upper limit on the clock in addition to `ceiling`, used while the store replicates from a
    /// source whose writes arrive late.
    hold: AtomicU64,
    /// The timestamp currently recorded in the manifest.
    recorded: AtomicU64,
    recorded_deviation: AtomicI64,
    /// The latest expiry time of any key that has been reported as expired.
    shown: AtomicU64,
}

/// Sentinel value meaning that the cluster has not agreed on the offset between the expiry clock
/// and wall-clock time.
const UNKNOWN: i64 = i64::MIN;

/// A reading of the expiry clock.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    /// The current time, against which deadlines are compared.
    pub now: UnixMillis,
    /// The time from which a newly set TTL is measured. It is later than `now` while the clock is
    /// held at its ceiling, because the TTL would otherwise be cut short when the clock catches up.
    pub beginning: UnixMillis,
}

impl ExpiryClock {
    /// Creates the clock from the state recorded in the manifest.
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        record: ClockRecord,
        timekeeper: Timekeeper,
    ) -> ExpiryClock {
        let wall = disk.wall_clock();
        let mut start = add_millis(wall, record.deviation);
        if start.0 + (MANIFEST_TIME_LEAD.as_millis() as u64) < record.time.0 {
            // The wall clock has been set back since the manifest was written, so the downtime is
            // unknown.
            start = record.time;
        }
        let offset = start.0 as i64 - disk.monotonic().as_millis() as i64;
        let is_own = timekeeper == Timekeeper::Machine;
        let clock = ExpiryClock {
            disk,
            offset: AtomicI64::new(offset),
            is_set: AtomicBool::new(is_own),
            agreed_deviation: AtomicI64::new(UNKNOWN),
            shown_deviation: AtomicI64::new(0),
            latest: AtomicU64::new(if is_own { record.time.0 } else { 0 }),
            pledged: AtomicU64::new(0),
            ceiling: AtomicU64::new(u64::MAX),
            hold: AtomicU64::new(u64::MAX),
            recorded: AtomicU64::new(record.time.0),
            recorded_deviation: AtomicI64::new(record.deviation),
            shown: AtomicU64::new(0),
        };
        clock.update_wall_clock_deviation();
        clock
    }

    /// Returns the current time on the expiry clock.
    pub fn now(&self) -> UnixMillis {
        self.current_reading().now
    }

    /// Returns the current time, together with the time from which new TTLs are measured.
    pub(crate) fn current_reading(&self) -> ClockReading {
        if !self.is_set.load(Ordering::Acquire) {
            return ClockReading { now: UnixMillis(0), beginning: self.unclamped_now() };
        }
        let running = self.unclamped_now();
        let shown = running.0.min(self.limit());
        let now = UnixMillis(self.latest.fetch_max(shown, Ordering::Relaxed).max(shown));
        ClockReading { now, beginning: now.max(running) }
    }

    /// Returns the time on the expiry clock, ignoring its ceiling and the effect of
    /// [`advance_to_at_least`](ExpiryClock::advance_to_at_least). Until the cluster has agreed on the time, this is the local
    /// machine's estimate.
    pub fn unclamped_now(&self) -> UnixMillis {
        let monotonic = self.disk.monotonic().as_millis() as i64;
        UnixMillis(monotonic.saturating_add(self.offset.load(Ordering::Acquire)).max(0) as u64)
    }

    /// Returns whether the deadline `moment` has passed at `now`, which must be a reading of this
    /// clock. A deadline that has passed once stays passed.
    pub(crate) fn has_passed(&self, moment: UnixMillis, now: UnixMillis) -> bool {
        let passed = moment <= now;
        if passed && moment.0 > self.shown.load(Ordering::Relaxed) {
            self.shown.fetch_max(moment.0, Ordering::Relaxed);
        }
        passed
    }

    // --- Conversion to and from wall-clock time ---

    /// Returns how many milliseconds the expiry clock is ahead of this machine's wall clock.
    pub fn wall_clock_deviation(&self) -> i64 {
        self.unclamped_now().0 as i64 - self.disk.wall_clock().0 as i64
    }

    /// Returns the offset in milliseconds that converts wall-clock time to expiry-clock time. It is
    /// zero unless a wall clock has been wrong.
    pub fn wall_time_offset(&self) -> i64 {
        self.shown_deviation.load(Ordering::Relaxed)
    }

    /// Converts a wall-clock timestamp to an expiry-clock timestamp.
    pub fn to_expiry_time(&self, wall_time: UnixMillis) -> UnixMillis {
        add_millis(wall_time, self.wall_time_offset())
    }

    /// Converts an expiry-clock timestamp to a wall-clock timestamp.
    pub fn to_wall_time(&self, time: UnixMillis) -> UnixMillis {
        add_millis(time, -self.wall_time_offset())
    }

    /// Recomputes the offset between the expiry clock and the wall clock, in case the wall clock
    /// has been adjusted. This is called periodically.
    pub(crate) fn update_wall_clock_deviation(&self) {
        let agreed = self.agreed_deviation.load(Ordering::Relaxed);
        let now = if agreed == UNKNOWN { self.wall_clock_deviation() } else { agreed };
        let shown = self.shown_deviation.load(Ordering::Relaxed);
        if now.unsigned_abs() < MIN_DEVIATION_MILLIS {
            self.shown_deviation.store(0, Ordering::Relaxed);
        } else if now.abs_diff(shown) >= MIN_DEVIATION_MILLIS {
            self.shown_deviation.store(now, Ordering::Relaxed);
        }
    }

    // --- Clock synchronization in a cluster ---

    /// Returns whether the clock has been set. This is false only in a cluster whose nodes have not
    /// yet agreed on the time.
    pub fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// Adjusts the clock by `correction_millis`, the correction that the cluster agreed on, and
    /// starts it. A clock that is already running pauses rather than going backward.
    pub fn correct_and_start(&self, correction_millis: i64) {
        self.offset.fetch_add(correction_millis, Ordering::AcqRel);
        if self.is_set.load(Ordering::Acquire) {
            return;
        }
        // Keys that this node reported as expired before it stopped must stay expired, unless its
        // clock was wrong.
        let running = self.unclamped_now().0;
        let recorded = self.recorded.load(Ordering::Relaxed);
        let is_plausible = recorded <= running + MANIFEST_TIME_LEAD.as_millis() as u64;
        self.latest.store(if is_plausible { recorded } else { running }, Ordering::Relaxed);
        self.is_set.store(true, Ordering::Release);
    }

    /// Stops the clock. No keys expire until it is set again.
    pub fn stop(&self) {
        self.is_set.store(false, Ordering::Release);
    }

    /// Records how far the expiry clock is ahead of the cluster's wall clocks, in milliseconds.
    pub fn set_cluster_deviation(&self, deviation: i64) {
        self.agreed_deviation.store(deviation, Ordering::Relaxed);
        self.update_wall_clock_deviation();
    }

    /// Advances the clock to at least the given timestamp, but not beyond the limit set with
    /// [`set_pause_time`](ExpiryClock::set_pause_time).
    pub fn advance_to_at_least(&self, moment: UnixMillis) {
        self.latest.fetch_max(moment.0.min(self.hold.load(Ordering::Relaxed)), Ordering::Relaxed);
    }

    /// Stops the clock when it reaches `ceiling`. `None` removes the ceiling.
    pub fn set_ceiling(&self, ceiling: Option<UnixMillis>) {
        self.ceiling.store(ceiling.map_or(u64::MAX, |ceiling| ceiling.0), Ordering::Relaxed);
    }

    /// Pauses the clock when it reaches `pause_time`. This limit applies in addition to the clock's
    /// ceiling. Passing `None` removes the limit.
    pub fn set_pause_time(&self, pause_time: Option<UnixMillis>) {
        self.hold.store(pause_time.map_or(u64::MAX, |pause_time| pause_time.0), Ordering::Relaxed);
    }

    fn limit(&self) -> u64 {
        self.ceiling.load(Ordering::Relaxed).min(self.hold.load(Ordering::Relaxed))
    }

    // --- Persistence in the manifest ---

    /// Remembers that `record` is now stored in the manifest.
    pub(crate) fn mark_persisted(&self, record: ClockRecord) {
        self.recorded.store(record.time.0, Ordering::Relaxed);
        self.recorded_deviation.store(record.deviation, Ordering::Relaxed);
    }

    /// Returns whether a key that was reported as expired has a deadline later than the time saved
    /// in the manifest. Such a key would reappear if the clock restarted from the saved time.
    pub(crate) fn is_ahead_of_manifest(&self) -> bool {
        self.shown.load(Ordering::Relaxed) > self.recorded.load(Ordering::Relaxed)
    }

    /// Returns whether the wall clock has been adjusted since the manifest was written. After a
    /// restart, an unrecorded adjustment would be mistaken for downtime.
    pub(crate) fn has_unsaved_wall_clock_change(&self) -> bool {
        let recorded = self.recorded_deviation.load(Ordering::Relaxed);
        self.is_set() && self.wall_clock_deviation().abs_diff(recorded) >= WORTH_RECORDING
    }

    /// Returns the current time and its offset from the wall clock. If the clock is not set yet,
    /// returns the values stored in the manifest.
    pub(crate) fn current_state(&self) -> ClockRecord {
        if !self.is_set() {
            return ClockRecord {
                time: UnixMillis(self.recorded.load(Ordering::Relaxed)),
                deviation: self.recorded_deviation.load(Ordering::Relaxed),
            };
        }
        ClockRecord { time: self.now(), deviation: self.wall_clock_deviation() }
    }

    /// Returns the clock state to write to the manifest, whose time may be up to
    /// `MANIFEST_TIME_LEAD` in the future.
    pub(crate) fn state_for_manifest(&self) -> ClockRecord {
        let record = self.current_state();
        let pledged = UnixMillis(self.pledged.load(Ordering::Relaxed));
        ClockRecord { time: record.time.max(pledged), ..record }
    }

    /// The time recorded in the manifest is kept ahead of the clock. This advances it if the clock
    /// has nearly caught up, and returns whether the manifest must be saved as a result.
    pub(crate) fn advance_manifest_time(&self) -> bool {
        if !self.is_set() {
            return false;
        }
        let now = self.now().0;
        let lead = MANIFEST_TIME_LEAD.as_millis() as u64;
        // After an unclean shutdown, the expiry clock may be paused at a time in the future. Use
        // the free-running time instead, so that the time recorded in the manifest is not pushed
        // even further ahead.
        let running = self.unclamped_now().0.min(self.limit());
        let short = self.pledged.load(Ordering::Relaxed) < now.max(running + lead / 2);
        if short {
            self.pledged.store(now.max(running + lead), Ordering::Relaxed);
        }
        short || self.has_unsaved_wall_clock_change()
    }

    /// Makes the manifest store the exact time from now on, instead of a time slightly ahead of the
    /// clock. This is used for a clean shutdown. Returns whether a time ahead of the clock had been
    /// set.
    pub(crate) fn reset_manifest_time(&self) -> bool {
        self.pledged.swap(0, Ordering::Relaxed) > 0
    }
}

/// Adds a signed number of milliseconds to a timestamp, saturating at the limits of the storable
/// range.
fn add_millis(moment: UnixMillis, milliseconds: i64) -> UnixMillis {
    const FARTHEST: u64 = i64::MAX as u64;
    match moment.0.checked_add_signed(milliseconds) {
        Some(sum) if milliseconds > 0 => UnixMillis(sum.min(FARTHEST.max(moment.0))),
        Some(sum) => UnixMillis(sum),
        None => UnixMillis(if milliseconds > 0 { u64::MAX } else { 0 }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;

    const DAY: u64 = 86_400_000;

    fn record(time: u64) -> ClockRecord {
        ClockRecord { time: UnixMillis(time), deviation: 0 }
    }

    fn open(disk: &SimDisk, record: ClockRecord) -> ExpiryClock {
        ExpiryClock::new(Arc::new(disk.clone()), record, Timekeeper::Machine)
    }

    #[test]
    fn the_clock_stops_at_its_ceiling_and_never_goes_backward() {
        let disk = SimDisk::new();
        let wall = disk.wall_clock();
        let clock = open(&disk, record(0));
        clock.set_ceiling(Some(UnixMillis(wall.0 - 5)));
        assert_eq!(clock.now().0, wall.0 - 5);
        clock.set_ceiling(Some(UnixMillis(wall.0 - 9)));
        assert_eq!(clock.now().0, wall.0 - 5);
        assert_eq!(clock.current_reading().beginning, wall);
        clock.set_ceiling(None);
        assert!(clock.now() >= wall);
        clock.advance_to_at_least(UnixMillis(wall.0 + 1_000_000));
        assert_eq!(clock.now().0, wall.0 + 1_000_000);
    }

    #[test]
    fn the_recorded_lead_does_not_accumulate_across_restarts() {
        let disk = SimDisk::new();
        let wall = disk.wall_clock().0;
        let recorded = |latest| {
            let clock = open(&disk, record(latest));
            clock.advance_manifest_time();
            clock.state_for_manifest().time.0
        };
        let lead = MANIFEST_TIME_LEAD.as_millis() as u64;
        assert_eq!(recorded(0), wall + lead);
        assert_eq!(recorded(wall + lead), wall + lead);
    }

    #[test]
    fn a_wall_clock_that_jumps_changes_nothing_while_the_process_runs() {
        let disk = SimDisk::new();
        let start = disk.wall_clock().0;
        let clock = open(&disk, record(start));
        for jump in [start + DAY, start - DAY, start] {
            disk.set_wall_clock(UnixMillis(jump));
            clock.update_wall_clock_deviation();
            let before = clock.now().0;
            disk.advance_clocks(Duration::from_secs(1));
            assert_eq!(clock.now().0, before + 1000);
        }
        assert_eq!(clock.now().0, start + 3000);
    }

    #[test]
    fn a_briefly_wrong_wall_clock_does_not_freeze_expiry() {
        let disk = SimDisk::new();
        let start = disk.wall_clock().0;
        let mut last = record(start);
        // The machine boots with its clock a year ahead, and the clock is corrected before the next
        // restart.
        for wall in [start + 365 * DAY, start + 10, start + 2000] {
            disk.set_wall_clock(UnixMillis(wall));
            let clock = open(&disk, last);
            let before = clock.now().0;
            assert!(before >= last.time.0);
            disk.advance_clocks(Duration::from_secs(1));
            assert_eq!(clock.now().0, before + 1000, "it goes on");
            let deadline = UnixMillis(disk.wall_clock().0 + 5000);
            assert_eq!(clock.to_expiry_time(deadline).0, clock.now().0 + 5000);
            assert_eq!(clock.to_wall_time(clock.to_expiry_time(deadline)), deadline);
            last = clock.state_for_manifest();
        }
    }

    #[test]
    fn downtime_is_measured_with_the_wall_clock() {
        let disk = SimDisk::new();
        let start = disk.wall_clock().0;
        let ahead = ClockRecord { time: UnixMillis(start + DAY), deviation: DAY as i64 };
        disk.set_wall_clock(UnixMillis(start + 7000));
        assert_eq!(open(&disk, ahead).now().0, start + DAY + 7000);
    }

    #[test]
    fn in_a_cluster_nothing_expires_until_the_nodes_agreed() {
        let disk = SimDisk::new();
        let start = disk.wall_clock().0;
        disk.set_wall_clock(UnixMillis(start + DAY));
        let clock = ExpiryClock::new(Arc::new(disk.clone()), record(start), Timekeeper::Cluster);
        assert_eq!(clock.now().0, 0);
        assert_eq!(clock.state_for_manifest(), record(start));
        clock.correct_and_start(-(DAY as i64));
        assert_eq!(clock.now().0, start);
        disk.advance_clocks(Duration::from_secs(1));
        assert_eq!(clock.now().0, start + 1000);
        clock.correct_and_start(-500);
        assert_eq!(clock.now().0, start + 1000, "it stands still rather than going back");
    }
}
