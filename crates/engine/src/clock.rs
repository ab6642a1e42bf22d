//! The expiry clock decides when keys expire. It runs evenly and never goes back, even if the wall
//! clock is changed.
//!
//! ```text
//!  wall clock     ───────┐ set wrong          ┌── set right
//!                        └────────────────────┘
//!  expiry clock   ───────────────────────────────────────▶   monotonic clock + offset
//! ```
//!
//! While a process runs, the expiry clock advances with the monotonic clock. The wall clock is used
//! only to measure the time between two processes. For this the manifest records the expiry clock,
//! and its *deviation* from the wall clock.
//!
//! The deviation is zero unless a wall clock was wrong. The store uses it to convert between times
//! of day, in which callers give deadlines, and the expiry clock, in which the log stores them.
//!
//! ```text
//!                now            recorded
//!  ───────────────┼────────────────┼──────▶ expiry clock
//!   has expired: everything        what the manifest says: the clock starts there, or later, after a crash
//!   that is due by now
//! ```
//!
//! While keys expire, the recorded time is kept ahead of the current time. So a key that was seen
//! as expired is still expired when the store is opened again. After an unclean stop the clock may
//! therefore stand still for up to [`LEAD`].
//!
//! A store in a cluster uses the clock that the nodes agree on ([`Timekeeper::Cluster`]). Nothing
//! expires until they have agreed. If several stores serve the same keys in turn, a store must
//! notify the others before it shows a key as expired. Until then a *ceiling* stops its clock. The
//! others *raise* their clocks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use crate::disk::Disk;
use crate::ids::UnixMillis;
use crate::options::Timekeeper;

/// How far the recorded time is ahead of the current time.
pub const LEAD: Duration = Duration::from_secs(2);
/// Deviations below this many milliseconds are treated as zero. Correct clocks of several nodes
/// differ slightly, and a client must read back the deadline that it set.
const NOTICEABLE: u64 = 1_000;
/// A change of the deviation by this many milliseconds is recorded at once.
const WORTH_RECORDING: u64 = 100;

/// The clock as recorded in the manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockRecord {
    /// The expiry clock, or up to [`LEAD`] ahead of it.
    pub time: UnixMillis,
    /// Milliseconds by which the expiry clock was ahead of the wall clock; negative if it was behind.
    pub deviation: i64,
}

/// The expiry clock of a store.
#[derive(Debug)]
pub struct ExpiryClock {
    disk: Arc<dyn Disk>,
    /// Added to the monotonic clock, in milliseconds.
    offset: AtomicI64,
    /// Whether the clock shows a time. False only in a cluster whose nodes have not agreed yet.
    is_set: AtomicBool,
    /// The deviation that the nodes of a cluster agreed on. [`UNKNOWN`] if the wall clock of this
    /// machine is used.
    agreed_deviation: AtomicI64,
    /// The deviation used to convert times of day.
    shown_deviation: AtomicI64,
    latest: AtomicU64,
    /// The time to record in the manifest, if it is later than the current time.
    pledged: AtomicU64,
    /// The time at which the clock stops.
    ceiling: AtomicU64,
    /// Another such time, while the store follows a source whose writes arrive late.
    hold: AtomicU64,
    /// The time in the manifest.
    recorded: AtomicU64,
    recorded_deviation: AtomicI64,
    /// The latest expiry time that was shown as past.
    shown: AtomicU64,
}

/// The nodes have not agreed on a deviation.
const UNKNOWN: i64 = i64::MIN;

/// A reading of the clock.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// The time.
    pub now: UnixMillis,
    /// The start of a lifetime that begins now. It is later than `now` while the clock is stopped
    /// at its ceiling. Otherwise the lifetime would be too short once the clock catches up.
    pub beginning: UnixMillis,
}

impl ExpiryClock {
    /// The clock of a store whose manifest contains `record`.
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        record: ClockRecord,
        timekeeper: Timekeeper,
    ) -> ExpiryClock {
        let wall = disk.wall_clock();
        let mut start = plus(wall, record.deviation);
        if start.0 + (LEAD.as_millis() as u64) < record.time.0 {
            // The wall clock was set back since then. The elapsed time is unknown.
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
        clock.update_deviation();
        clock
    }

    /// The current time of the expiry clock.
    pub fn now(&self) -> UnixMillis {
        self.moment().now
    }

    /// The current time, and the start of lifetimes that begin now.
    pub(crate) fn moment(&self) -> Moment {
        if !self.is_set.load(Ordering::Acquire) {
            return Moment { now: UnixMillis(0), beginning: self.running() };
        }
        let running = self.running();
        let shown = running.0.min(self.limit());
        let now = UnixMillis(self.latest.fetch_max(shown, Ordering::Relaxed).max(shown));
        Moment { now, beginning: now.max(running) }
    }

    /// The expiry clock without its ceiling, and without the effect of
    /// [`raise`](ExpiryClock::raise). If the nodes of the cluster have not agreed yet, this is the
    /// estimate of this machine.
    pub fn running(&self) -> UnixMillis {
        let monotonic = self.disk.monotonic().as_millis() as i64;
        UnixMillis(monotonic.saturating_add(self.offset.load(Ordering::Acquire)).max(0) as u64)
    }

    /// Whether a key that expires at `moment` has expired at `now`, a time that this clock has
    /// shown. Once true, this stays true.
    pub(crate) fn has_passed(&self, moment: UnixMillis, now: UnixMillis) -> bool {
        let passed = moment <= now;
        if passed && moment.0 > self.shown.load(Ordering::Relaxed) {
            self.shown.fetch_max(moment.0, Ordering::Relaxed);
        }
        passed
    }

    // --- times of day ---

    /// Milliseconds by which the expiry clock is ahead of this machine's wall clock.
    pub fn deviation(&self) -> i64 {
        self.running().0 as i64 - self.disk.wall_clock().0 as i64
    }

    /// Milliseconds by which the expiry clock is treated as ahead of the time of day. Zero unless a
    /// wall clock was wrong.
    pub fn time_of_day_deviation(&self) -> i64 {
        self.shown_deviation.load(Ordering::Relaxed)
    }

    /// Converts a time of day to a time of the expiry clock.
    pub fn at_time_of_day(&self, time_of_day: UnixMillis) -> UnixMillis {
        plus(time_of_day, self.time_of_day_deviation())
    }

    /// Converts a time of the expiry clock to a time of day.
    pub fn time_of_day(&self, time: UnixMillis) -> UnixMillis {
        plus(time, -self.time_of_day_deviation())
    }

    /// Detects a change of the wall clock. Called periodically.
    pub(crate) fn update_deviation(&self) {
        let agreed = self.agreed_deviation.load(Ordering::Relaxed);
        let now = if agreed == UNKNOWN { self.deviation() } else { agreed };
        let shown = self.shown_deviation.load(Ordering::Relaxed);
        if now.unsigned_abs() < NOTICEABLE {
            self.shown_deviation.store(0, Ordering::Relaxed);
        } else if now.abs_diff(shown) >= NOTICEABLE {
            self.shown_deviation.store(now, Ordering::Relaxed);
        }
    }

    // --- a cluster ---

    /// Whether the clock shows a time. False only in a cluster whose nodes have not agreed yet.
    pub fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// Moves the clock by `correction` milliseconds, as the nodes of a cluster agreed, and starts
    /// it. If it already runs, it stands still instead of going back.
    pub fn set(&self, correction: i64) {
        self.offset.fetch_add(correction, Ordering::AcqRel);
        if self.is_set.load(Ordering::Acquire) {
            return;
        }
        // Keys that this node showed as expired before it stopped remain expired, unless its clock
        // was wrong.
        let running = self.running().0;
        let recorded = self.recorded.load(Ordering::Relaxed);
        let is_plausible = recorded <= running + LEAD.as_millis() as u64;
        self.latest.store(if is_plausible { recorded } else { running }, Ordering::Relaxed);
        self.is_set.store(true, Ordering::Release);
    }

    /// Stops the clock until it is set again. Nothing expires meanwhile.
    pub fn unset(&self) {
        self.is_set.store(false, Ordering::Release);
    }

    /// Sets by how many milliseconds the expiry clock is ahead of the wall clocks of the cluster.
    pub fn set_agreed_deviation(&self, deviation: i64) {
        self.agreed_deviation.store(deviation, Ordering::Relaxed);
        self.update_deviation();
    }

    /// Advances the clock to `moment`, if it is behind, but not beyond its [hold](ExpiryClock::set_hold).
    pub fn raise(&self, moment: UnixMillis) {
        self.latest.fetch_max(moment.0.min(self.hold.load(Ordering::Relaxed)), Ordering::Relaxed);
    }

    /// Stops the clock when it reaches `ceiling`. `None` removes the ceiling.
    pub fn set_ceiling(&self, ceiling: Option<UnixMillis>) {
        self.ceiling.store(ceiling.map_or(u64::MAX, |ceiling| ceiling.0), Ordering::Relaxed);
    }

    /// Stops the clock when it reaches `hold`, whatever its ceiling is. `None` ends the hold.
    pub fn set_hold(&self, hold: Option<UnixMillis>) {
        self.hold.store(hold.map_or(u64::MAX, |hold| hold.0), Ordering::Relaxed);
    }

    fn limit(&self) -> u64 {
        self.ceiling.load(Ordering::Relaxed).min(self.hold.load(Ordering::Relaxed))
    }

    // --- the record in the manifest ---

    /// Notes the clock in the manifest.
    pub(crate) fn note_recorded(&self, record: ClockRecord) {
        self.recorded.store(record.time.0, Ordering::Relaxed);
        self.recorded_deviation.store(record.deviation, Ordering::Relaxed);
    }

    /// Whether a key was shown as expired that would be live again at the time in the manifest.
    pub(crate) fn is_ahead_of_record(&self) -> bool {
        self.shown.load(Ordering::Relaxed) > self.recorded.load(Ordering::Relaxed)
    }

    /// Whether a wall clock was changed since the manifest was written. The next process would
    /// mistake the change for elapsed time.
    pub(crate) fn has_new_deviation(&self) -> bool {
        let recorded = self.recorded_deviation.load(Ordering::Relaxed);
        self.is_set() && self.deviation().abs_diff(recorded) >= WORTH_RECORDING
    }

    /// The time, and the deviation from the wall clock. If the clock is not set, the values in the
    /// manifest.
    pub(crate) fn record(&self) -> ClockRecord {
        if !self.is_set() {
            return ClockRecord {
                time: UnixMillis(self.recorded.load(Ordering::Relaxed)),
                deviation: self.recorded_deviation.load(Ordering::Relaxed),
            };
        }
        ClockRecord { time: self.now(), deviation: self.deviation() }
    }

    /// The values to write to the manifest. The time includes the lead.
    pub(crate) fn to_record(&self) -> ClockRecord {
        let record = self.record();
        let pledged = UnixMillis(self.pledged.load(Ordering::Relaxed));
        ClockRecord { time: record.time.max(pledged), ..record }
    }

    /// Advances the time for the manifest if it has nearly been reached. Returns whether the
    /// manifest must be saved.
    pub(crate) fn pledge(&self) -> bool {
        if !self.is_set() {
            return false;
        }
        let now = self.now().0;
        let lead = LEAD.as_millis() as u64;
        // After an unclean stop the clock may stand still. Then the recorded time must not advance
        // further.
        let running = self.running().0.min(self.limit());
        let short = self.pledged.load(Ordering::Relaxed) < now.max(running + lead / 2);
        if short {
            self.pledged.store(now.max(running + lead), Ordering::Relaxed);
        }
        short || self.has_new_deviation()
    }

    /// Cancels a pledge, because the manifest can record the current time when the store is closed.
    /// Returns whether there was a pledge.
    pub(crate) fn withdraw_pledge(&self) -> bool {
        self.pledged.swap(0, Ordering::Relaxed) > 0
    }
}

/// Adds `milliseconds`, which may be negative. The result is limited to times that can be stored.
fn plus(moment: UnixMillis, milliseconds: i64) -> UnixMillis {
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
    fn it_stands_still_at_its_ceiling_and_never_goes_back() {
        let disk = SimDisk::new();
        let wall = disk.wall_clock();
        let clock = open(&disk, record(0));
        clock.set_ceiling(Some(UnixMillis(wall.0 - 5)));
        assert_eq!(clock.now().0, wall.0 - 5);
        clock.set_ceiling(Some(UnixMillis(wall.0 - 9)));
        assert_eq!(clock.now().0, wall.0 - 5);
        assert_eq!(clock.moment().beginning, wall);
        clock.set_ceiling(None);
        assert!(clock.now() >= wall);
        clock.raise(UnixMillis(wall.0 + 1_000_000));
        assert_eq!(clock.now().0, wall.0 + 1_000_000);
    }

    #[test]
    fn what_is_recorded_is_ahead_of_now_and_not_of_what_was_recorded_before() {
        let disk = SimDisk::new();
        let wall = disk.wall_clock().0;
        let recorded = |latest| {
            let clock = open(&disk, record(latest));
            clock.pledge();
            clock.to_record().time.0
        };
        let lead = LEAD.as_millis() as u64;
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
            clock.update_deviation();
            let before = clock.now().0;
            disk.advance(Duration::from_secs(1));
            assert_eq!(clock.now().0, before + 1000);
        }
        assert_eq!(clock.now().0, start + 3000);
    }

    #[test]
    fn a_clock_that_was_wrong_for_a_moment_freezes_nothing() {
        let disk = SimDisk::new();
        let start = disk.wall_clock().0;
        let mut last = record(start);
        // The machine starts with a clock a year ahead, which is set right before the next start.
        for wall in [start + 365 * DAY, start + 10, start + 2000] {
            disk.set_wall_clock(UnixMillis(wall));
            let clock = open(&disk, last);
            let before = clock.now().0;
            assert!(before >= last.time.0);
            disk.advance(Duration::from_secs(1));
            assert_eq!(clock.now().0, before + 1000, "it goes on");
            let deadline = UnixMillis(disk.wall_clock().0 + 5000);
            assert_eq!(clock.at_time_of_day(deadline).0, clock.now().0 + 5000);
            assert_eq!(clock.time_of_day(clock.at_time_of_day(deadline)), deadline);
            last = clock.to_record();
        }
    }

    #[test]
    fn the_time_between_two_processes_is_that_of_the_wall_clock() {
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
        assert_eq!(clock.to_record(), record(start));
        clock.set(-(DAY as i64));
        assert_eq!(clock.now().0, start);
        disk.advance(Duration::from_secs(1));
        assert_eq!(clock.now().0, start + 1000);
        clock.set(-500);
        assert_eq!(clock.now().0, start + 1000, "it stands still rather than going back");
    }
}
