//! The shared clock of all nodes, by which keys expire. A minority of wrong clocks changes nothing.
//!
//! ```text
//!  node starts ──▶ does another node know the time? ── yes ─▶ uses it
//!                         │ no: all nodes were stopped
//!                         ▼
//!                  do the clocks of a majority agree? ── yes ─▶ uses their median
//!                         │ no
//!                         ▼
//!                  nothing expires, and no shard is led, until they do
//! ```
//!
//! From then on the clock follows the monotonic clock of the host, and corrects its drift by the
//! other nodes. The wall clock of a host matters only for times of day (`EXPIREAT`), for which the
//! wall clocks of a majority count.
//!
//! A node with a wrong wall clock is not fit to lead: its monitoring and certificates fail too, and
//! its clock could be needed after a restart of all nodes.
//!
//! Nodes compare their clocks by the responses to their heartbeats. The other clock was read at some
//! moment of the round trip, so a response gives a range for its offset. Only the smallest offset in
//! that range is proven, and only that is corrected. A heartbeat itself may be late by any time, so
//! it is no evidence of the shared clock.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::{ExpiryClock, KvStore};
use aryavarth_replication::{Timeout, Timing};
use aryavarth_topology::{CLOCK_TOLERANCE, NodeId, majority_time};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::planted;

/// Readings of another clock are ignored after this time.
const STALE: Timeout = Timeout::from_secs(4);
/// Responses that took longer set a clock only if there are no better ones for [`PRECISE_WITHIN`].
const PRECISE: Duration = Duration::from_millis(400);
const PRECISE_WITHIN: Timeout = Timeout::from_secs(1);
/// Drift in milliseconds that is not corrected.
const DRIFT: u64 = 50;
/// How long a leader waits for the clocks of a majority before it uses those that it has.
const TIMEOUT: Timeout = Timeout::from_secs(3);

/// The clocks of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClockReading {
    /// The shared clock as this node has it, in milliseconds since 1970.
    pub time: u64,
    /// Milliseconds by which `time` is ahead of the wall clock of the host.
    pub deviation: i64,
    /// Whether `time` is known, and not only guessed from the wall clock.
    pub is_set: bool,
    /// Milliseconds by which `time` is ahead of the wall clocks of the majority, if known.
    pub majority_deviation: Option<i64>,
}

impl ClockReading {
    /// Milliseconds by which the wall clock is ahead of the majority's, if known.
    pub fn wall_error(&self) -> Option<i64> {
        self.majority_deviation.map(|majority| majority - self.deviation)
    }

    pub fn is_wrong(&self) -> bool {
        self.wall_error().is_some_and(is_wrong)
    }
}

/// The last reading of another node's clocks.
#[derive(Clone, Copy, Debug)]
struct Seen {
    reading: ClockReading,
    at: Instant,
    measured: Option<Measured>,
}

impl Seen {
    /// Milliseconds by which the shared clock is ahead of that node's wall clock, if known. A node
    /// whose clock is not set yet counts too, as this node may answer before the others have the time.
    fn deviation(&self) -> Option<i64> {
        if self.reading.is_set {
            return Some(self.reading.deviation);
        }
        let measured = self.measured.filter(|it| !it.is_set && it.round_trip <= PRECISE)?;
        Some(self.reading.deviation - measured.ahead())
    }
}

/// Returns the milliseconds by which the shared clock is ahead of each known wall clock, including this host's.
fn deviations<'a>(others: impl Iterator<Item = &'a Seen>, own: i64) -> Vec<i64> {
    others.filter_map(Seen::deviation).chain([own]).collect()
}

/// How another shared clock differs from this one, by a response.
#[derive(Clone, Copy, Debug)]
struct Measured {
    /// The other clock is ahead by at least so many milliseconds, and by at most `round_trip` more.
    least_ahead: i64,
    round_trip: Duration,
    is_set: bool,
    at: Instant,
}

impl Measured {
    /// Milliseconds by which the other clock is proven to be ahead; negative if it is behind.
    fn ahead(&self) -> i64 {
        0.clamp(self.least_ahead, self.least_ahead + self.round_trip.as_millis() as i64)
    }
}

/// Whether a shard waits for the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    /// This node leads a shard, and cannot answer before the clock is set.
    Waiting,
    None,
}

/// The clock of this node, and the readings of the others.
#[derive(Debug)]
pub struct SharedClock {
    store: KvStore,
    others: Mutex<BTreeMap<NodeId, Seen>>,
    /// Milliseconds by which the clock is ahead of the wall clocks of the majority, if known.
    majority_deviation: Mutex<Option<i64>>,
    /// Whether the wall clock of this host was wrong at the last comparison.
    is_wrong: AtomicBool,
    /// Since when a shard has waited for the clock.
    waiting: Mutex<Option<Instant>>,
    /// Held during a comparison, so that no correction is made twice.
    comparing: Mutex<()>,
    timing: Timing,
    started: Instant,
}

/// The result of [`SharedClock::compare`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compared {
    Steady,
    /// The clock was wrong, and was set again. This node must take over its shards again.
    Reset,
}

impl SharedClock {
    pub fn new(store: KvStore, timing: Timing) -> SharedClock {
        SharedClock {
            store,
            others: Mutex::default(),
            majority_deviation: Mutex::default(),
            is_wrong: AtomicBool::new(false),
            waiting: Mutex::default(),
            comparing: Mutex::default(),
            timing,
            started: Instant::now(),
        }
    }

    fn clock(&self) -> &ExpiryClock {
        self.store.clock()
    }

    fn others(&self) -> MutexGuard<'_, BTreeMap<NodeId, Seen>> {
        self.others.lock()
    }

    /// Whether the time is known.
    pub fn is_set(&self) -> bool {
        self.clock().is_set()
    }

    /// Whether the time is still unknown, a while after the start.
    pub fn is_overdue(&self) -> bool {
        !self.is_set() && self.started.elapsed() >= self.timing.of(PRECISE_WITHIN)
    }

    /// Milliseconds by which the clock is ahead of the wall clock. Measured twice, as a thread that is
    /// descheduled between the two clocks measures too little.
    fn deviation(&self) -> i64 {
        self.clock().deviation().max(self.clock().deviation())
    }

    /// The time in milliseconds.
    fn running(&self) -> u64 {
        self.clock().running().0
    }

    pub fn reading(&self) -> ClockReading {
        ClockReading {
            time: self.running(),
            deviation: self.deviation(),
            is_set: self.is_set(),
            majority_deviation: self.majority_deviation(),
        }
    }

    fn majority_deviation(&self) -> Option<i64> {
        *self.majority_deviation.lock()
    }

    /// Milliseconds by which the wall clock of this host is ahead of the majority's, if known.
    pub fn wall_error(&self) -> Option<i64> {
        self.reading().wall_error()
    }

    /// Records a reading from a heartbeat, for the comparison of wall clocks.
    pub fn note_heartbeat(&self, node: NodeId, reading: ClockReading) {
        let mut others = self.others();
        let measured = others.get(&node).and_then(|seen| seen.measured);
        others.insert(node, Seen { reading, at: Instant::now(), measured });
    }

    /// Records a reading from the response to a request that was sent at `asked`.
    pub fn note_answer(&self, node: NodeId, reading: ClockReading, asked: Instant) {
        let mut others = self.others();
        let least_ahead = reading.time as i64 - self.running() as i64;
        // After the clock was read, so that a delay of this thread only widens the range.
        let at = Instant::now();
        let measured = Measured { least_ahead, round_trip: at - asked, is_set: reading.is_set, at };
        others.insert(node, Seen { reading, at, measured: Some(measured) });
    }

    /// Compares the clock with the other nodes of `members`, and corrects it.
    pub fn compare(&self, members: &[NodeId], demand: Demand) -> Compared {
        let _comparing = self.comparing.lock();
        self.others().retain(|node, seen| {
            members.contains(node) && seen.at.elapsed() < self.timing.of(STALE)
        });
        if planted::clock_is_not_compared() {
            if !self.is_set() {
                self.clock().set(0);
            }
            return Compared::Steady;
        }
        let accepts_slow = self.is_set() || self.is_overdue();
        let counts = |it: &Measured| {
            it.at.elapsed() < self.timing.of(STALE) && (accepts_slow || it.round_trip <= PRECISE)
        };
        let measured: Vec<Measured> =
            self.others().values().filter_map(|it| it.measured).filter(counts).collect();
        let compared = match self.is_set() {
            true => self.follow(&measured),
            false => {
                self.start(&measured, members.len(), demand);
                Compared::Steady
            }
        };
        if self.is_set() {
            self.compare_wall_clocks(members.len());
        }
        compared
    }

    /// Sets the clock, if the time can be determined.
    fn start(&self, measured: &[Measured], members: usize, demand: Demand) {
        let reported: Vec<i64> =
            measured.iter().filter(|it| it.is_set).map(Measured::ahead).collect();
        let guessed: Vec<i64> = measured.iter().map(Measured::ahead).chain([0]).collect();
        let waited = {
            let mut waiting = self.waiting.lock();
            match demand {
                Demand::None => *waiting = None,
                Demand::Waiting => _ = waiting.get_or_insert_with(Instant::now),
            }
            waiting.map_or(Duration::ZERO, |since| since.elapsed())
        };
        let correction = match majority_time(&reported, reported.len()) {
            Some(correction) => Some(correction),
            // They disagree. The earliest clock does the least harm.
            None if !reported.is_empty() => reported.iter().min().copied(),
            None => majority_time(&guessed, members)
                .or_else(|| majority_time(&self.wall_clock_offsets(), members))
                .or_else(|| {
                    // Enough nodes answer to lead a shard, but not enough to agree on the time.
                    let has_timed_out = waited > self.timing.of(TIMEOUT);
                    has_timed_out.then(|| guessed.iter().min().copied()).flatten()
                }),
        };
        let Some(correction) = correction else { return };
        self.correct(correction);
        if correction.unsigned_abs() > CLOCK_TOLERANCE {
            tracing::warn!(
                correction_ms = correction,
                "using the time of the other nodes: this machine's clock differs"
            );
        }
    }

    /// Returns the milliseconds by which the wall clock of each node is ahead of this clock.
    ///
    /// A clock that is not set yet continues from what the wall clock showed when the process started.
    /// If the wall clock was corrected since then, for example by NTP, only these offsets show it.
    ///
    /// Nodes whose clock is set are left out. They report their wall clock relative to the shared
    /// time, which this node does not know yet.
    fn wall_clock_offsets(&self) -> Vec<i64> {
        let own = self.deviation();
        let others = self.others();
        let deviations = deviations(others.values().filter(|seen| !seen.reading.is_set), own);
        deviations.into_iter().map(|deviation| -deviation).collect()
    }

    /// Corrects the clock, if a majority of the set clocks agrees.
    fn follow(&self, measured: &[Measured]) -> Compared {
        let set = measured.iter().filter(|it| it.is_set);
        let readings: Vec<i64> = set.map(Measured::ahead).chain([0]).collect();
        let Some(correction) = majority_time(&readings, readings.len()) else {
            return Compared::Steady;
        };
        if correction.unsigned_abs() > CLOCK_TOLERANCE {
            tracing::error!(correction_ms = correction, "clock adjusted to match the other nodes");
            self.clock().unset();
            self.correct(correction);
            return Compared::Reset;
        }
        if correction.unsigned_abs() > DRIFT {
            self.correct(correction);
        }
        Compared::Steady
    }

    fn correct(&self, correction: i64) {
        let mut others = self.others();
        self.clock().set(correction);
        let measured = others.values_mut().filter_map(|seen| seen.measured.as_mut());
        measured.for_each(|it| it.least_ahead -= correction);
        if let Some(deviation) = self.majority_deviation.lock().as_mut() {
            *deviation += correction;
        }
    }

    /// Determines the time of day by the wall clocks of the majority, and the error of this host's.
    fn compare_wall_clocks(&self, members: usize) {
        let own = self.deviation();
        let seen: Vec<Seen> = self.others().values().copied().collect();
        let deviations = deviations(seen.iter(), own);
        // Only the voters of the meta group have readings of all nodes. The others use theirs.
        let reported: Vec<i64> = seen.iter().filter_map(|s| s.reading.majority_deviation).collect();
        let agreed = majority_time(&deviations, members)
            .or_else(|| majority_time(&reported, reported.len()));
        let Some(agreed) = agreed else {
            // The clock may just have been moved, and the next command converts times of day.
            self.clock().set_agreed_deviation(self.majority_deviation().unwrap_or(own));
            return;
        };
        self.clock().set_agreed_deviation(agreed);
        let error = agreed - own;
        let was_wrong = self.is_wrong.swap(is_wrong(error), Ordering::Relaxed);
        *self.majority_deviation.lock() = Some(agreed);
        match (was_wrong, is_wrong(error)) {
            (false, true) => tracing::error!(
                "clock wrong: {}; this node does not lead until the clock is right",
                Offset(error)
            ),
            (true, false) => tracing::info!("clock agrees with the other nodes again"),
            _ => {}
        }
    }
}

fn is_wrong(error: i64) -> bool {
    error.unsigned_abs() > CLOCK_TOLERANCE
}

/// The offset of a clock in milliseconds, formatted for people.
pub struct Offset(pub i64);

impl std::fmt::Display for Offset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let side = if self.0 < 0 { "behind" } else { "ahead of" };
        write!(f, "{:.1} s {side} the other nodes", self.0.unsigned_abs() as f64 / 1000.0)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aryavarth::disk::sim::SimDisk;
    use aryavarth::{Options, Timekeeper};

    use super::*;

    const MEMBERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    /// A clock that has waited for long, and is not set yet.
    fn overdue_clock() -> SharedClock {
        let options = Options::tiny().disk(Arc::new(SimDisk::new()));
        let store = KvStore::open_with("/node", options.timekeeper(Timekeeper::Cluster)).unwrap();
        SharedClock { started: ago(10_000), ..SharedClock::new(store, Timing::default()) }
    }

    fn ago(millis: u64) -> Instant {
        Instant::now() - Duration::from_millis(millis)
    }

    fn behind(clock: &SharedClock, millis: u64) -> ClockReading {
        ClockReading { time: clock.running() - millis, is_set: true, ..clock.reading() }
    }

    #[tokio::test(start_paused = true)]
    async fn late_heartbeats_and_responses_move_no_clock() {
        for late in [40, 700, 1_500, 9_000] {
            let clock = overdue_clock();
            // Before and after it is set.
            for _ in 0..2 {
                MEMBERS[1..].iter().for_each(|it| clock.note_heartbeat(*it, behind(&clock, late)));
                clock.compare(&MEMBERS, Demand::Waiting);
                for node in &MEMBERS[1..] {
                    clock.note_answer(*node, behind(&clock, late), ago(late));
                }
                assert_eq!(clock.compare(&MEMBERS, Demand::Waiting), Compared::Steady);
                let reading = clock.reading();
                assert!(reading.is_set && reading.deviation == 0 && !reading.is_wrong(), "{late}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_wall_clock_that_was_corrected_after_the_start_counts_for_the_majority() {
        // The other node started while its wall clock was 9 s behind, and the third node is down.
        let clock = overdue_clock();
        let reading = ClockReading { deviation: -9_000, is_set: false, ..behind(&clock, 9_000) };
        clock.note_answer(MEMBERS[1], reading, ago(0));
        clock.compare(&MEMBERS, Demand::Waiting);
        assert!(clock.is_set());
        assert_eq!(clock.reading().deviation, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_of_a_running_node_does_not_complete_a_majority_of_wall_clocks() {
        // Two of five nodes have restarted. A third has the time, but has not responded yet.
        let clock = overdue_clock();
        let members = [1, 2, 3, 4, 5].map(NodeId);
        clock.note_answer(members[1], clock.reading(), ago(0));
        let running = ClockReading { time: clock.running() + 800, ..behind(&clock, 0) };
        clock.note_heartbeat(members[2], running);
        clock.compare(&members, Demand::Waiting);
        assert!(!clock.is_set());

        clock.note_answer(members[2], running, ago(0));
        clock.compare(&members, Demand::Waiting);
        assert_eq!(clock.reading().deviation, 800);
    }

    #[tokio::test(start_paused = true)]
    async fn times_of_day_are_right_as_soon_as_the_clock_is_set() {
        // The other node started while its wall clock was 9 s behind. Too few have the time yet.
        let clock = overdue_clock();
        let reading = ClockReading { deviation: -9_000, ..behind(&clock, 9_000) };
        clock.note_answer(MEMBERS[1], reading, ago(0));
        clock.compare(&[1, 2, 3, 4, 5].map(NodeId), Demand::Waiting);
        assert_eq!(clock.clock().time_of_day_deviation(), -9_000);

        // The wall clock of this host is an hour ahead, and no other node has the time yet.
        let clock = overdue_clock();
        let reading = ClockReading { is_set: false, ..behind(&clock, 3_600_000) };
        MEMBERS[1..].iter().for_each(|it| clock.note_answer(*it, reading, ago(0)));
        clock.compare(&MEMBERS, Demand::Waiting);
        assert_eq!(clock.clock().time_of_day_deviation(), 0);
        assert_eq!(clock.wall_error(), Some(3_600_000));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_response_corrects_what_it_proves() {
        let clock = overdue_clock();
        clock.note_answer(MEMBERS[1], behind(&clock, 3_600_000), ago(600));
        clock.compare(&MEMBERS, Demand::Waiting);
        assert!((-3_599_400..-3_590_000).contains(&clock.reading().deviation));
    }
}
