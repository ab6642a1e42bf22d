//! The cluster-wide clock that determines when keys expire. It is unaffected if a minority of hosts
//! have the wrong time.
//!
//! ```text
//!  node starts ──▶ does another node know the time? ── yes ─▶ uses it
//!                         │ no: all nodes were stopped
//!                         ▼
//!                  do the clocks of a majority agree? ── yes ─▶ uses their median
//!                         │ no
//!                         ▼
//!                  no key expires and no shard is served until they agree
//! ```
//!
//! Once set, the shared clock advances with the host's monotonic clock and corrects its drift
//! against the other nodes. Wall clocks then only matter for absolute timestamps, as in `EXPIREAT`,
//! which are interpreted according to the wall clocks of a majority.
//!
//! A node with a wrong wall clock is considered unfit to lead. Its monitoring and certificate
//! checks are affected too, and its clock could be needed after a restart of the whole cluster.
//!
//! Nodes compare clocks using the responses to their heartbeats. The remote clock was read at some
//! unknown point during the round trip, so a response only gives a range for its offset. The clock
//! is corrected by the smallest offset in that range, which is all that is certain. For example, a
//! reading that appears 700 ms behind after a 600 ms round trip proves an offset of only 100 ms. An
//! incoming heartbeat can be delayed arbitrarily, so it is never used to adjust the shared clock.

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

/// Age after which a reading of another node's clock is ignored.
const STALE: Timeout = Timeout::from_secs(4);
/// Maximum round-trip time for a precise clock reading. Slower responses are only used to set the
/// clock if no better ones arrive within [`PRECISE_WITHIN`].
const PRECISE: Duration = Duration::from_millis(400);
const PRECISE_WITHIN: Timeout = Timeout::from_secs(1);
/// Clock drift that is tolerated without correction, in milliseconds.
const DRIFT: u64 = 50;
/// How long a leader waits for a majority of clocks to agree before it falls back to the readings
/// that it has.
const TIMEOUT: Timeout = Timeout::from_secs(3);

/// A reading of a node's shared clock and its offset from the wall clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClockReading {
    /// The node's view of the shared clock, in milliseconds since the Unix epoch.
    pub time: u64,
    /// Milliseconds by which `time` is ahead of the wall clock of the host.
    pub deviation: i64,
    /// Whether `time` has been agreed with the cluster, rather than guessed from the wall clock.
    pub is_set: bool,
    /// How many milliseconds `time` is ahead of the wall-clock time on which a majority of nodes
    /// agree, if known.
    pub majority_deviation: Option<i64>,
}

impl ClockReading {
    /// Returns how many milliseconds the node's wall clock is ahead of the majority's, if known.
    pub fn wall_clock_skew(&self) -> Option<i64> {
        self.majority_deviation.map(|majority| majority - self.deviation)
    }

    pub fn is_skewed(&self) -> bool {
        self.wall_clock_skew().is_some_and(is_wrong)
    }
}

/// The last reading of another node's clocks.
#[derive(Clone, Copy, Debug)]
struct PeerReading {
    reading: ClockReading,
    at: Instant,
    measured: Option<MeasuredOffset>,
}

impl PeerReading {
    /// Returns how many milliseconds the shared clock is ahead of the remote node's wall clock, if
    /// known. This works even if the remote node has not set its shared clock yet, because this
    /// node may start serving requests before the other nodes have done so.
    fn deviation(&self) -> Option<i64> {
        if self.reading.is_set {
            return Some(self.reading.deviation);
        }
        let measured = self.measured.filter(|it| !it.is_set && it.round_trip <= PRECISE)?;
        Some(self.reading.deviation - measured.ahead())
    }
}

/// Returns the milliseconds by which the shared clock is ahead of each known wall clock, including
/// this host's.
fn deviations<'a>(others: impl Iterator<Item = &'a PeerReading>, own: i64) -> Vec<i64> {
    others.filter_map(PeerReading::deviation).chain([own]).collect()
}

/// The offset of another node's shared clock from this node's, as measured from one response.
#[derive(Clone, Copy, Debug)]
struct MeasuredOffset {
    /// Lower bound for how far the remote clock is ahead, in milliseconds. The true offset is at
    /// most `round_trip` greater.
    least_ahead: i64,
    round_trip: Duration,
    is_set: bool,
    at: Instant,
}

impl MeasuredOffset {
    /// Returns the minimum number of milliseconds by which the remote clock is ahead, allowing for
    /// the round-trip time. The result is negative if the remote clock is definitely behind, and
    /// zero if the measurement is inconclusive.
    fn ahead(&self) -> i64 {
        0.clamp(self.least_ahead, self.least_ahead + self.round_trip.as_millis() as i64)
    }
}

/// Whether any shard is waiting for the shared clock to be set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockSyncUrgency {
    /// This node leads a shard and cannot serve it until the clock is set.
    Waiting,
    None,
}

/// This node's view of the cluster-wide expiry clock, together with the latest readings from other
/// nodes.
#[derive(Debug)]
pub struct SharedClock {
    store: KvStore,
    others: Mutex<BTreeMap<NodeId, PeerReading>>,
    /// Number of milliseconds by which the shared clock is ahead of the wall-clock time that a
    /// majority of nodes agree on, if known.
    majority_deviation: Mutex<Option<i64>>,
    /// Whether this host's wall clock was found to be wrong when it was last compared with the
    /// other nodes' clocks.
    is_wrong: AtomicBool,
    /// The time at which a shard started waiting for the clock to be set.
    waiting: Mutex<Option<Instant>>,
    /// Held while this clock is compared with those of its peers, so that concurrent comparisons do
    /// not apply the same correction twice.
    comparing: Mutex<()>,
    timing: Timing,
    started: Instant,
}

/// The result of [`SharedClock::sync_with_peers`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockSyncOutcome {
    Steady,
    /// The clock was wrong and has been reset, so this node must repeat the leadership takeover for
    /// the shards that it leads.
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

    fn others(&self) -> MutexGuard<'_, BTreeMap<NodeId, PeerReading>> {
        self.others.lock()
    }

    /// Returns whether the shared clock has been set.
    pub fn is_set(&self) -> bool {
        self.clock().is_set()
    }

    /// Returns whether the clock is still not set although the startup grace period has passed.
    pub fn is_sync_overdue(&self) -> bool {
        !self.is_set() && self.started.elapsed() >= self.timing.scale(PRECISE_WITHIN)
    }

    /// Returns how many milliseconds the shared clock is ahead of the wall clock. It measures
    /// twice, because the result is too small if the thread is descheduled between reading the two
    /// clocks.
    fn offset_from_wall_clock(&self) -> i64 {
        self.clock().wall_clock_deviation().max(self.clock().wall_clock_deviation())
    }

    /// Returns the current value of the shared clock, in milliseconds.
    fn running(&self) -> u64 {
        self.clock().unclamped_now().0
    }

    pub fn current_reading(&self) -> ClockReading {
        ClockReading {
            time: self.running(),
            deviation: self.offset_from_wall_clock(),
            is_set: self.is_set(),
            majority_deviation: self.majority_deviation(),
        }
    }

    fn majority_deviation(&self) -> Option<i64> {
        *self.majority_deviation.lock()
    }

    /// Returns how many milliseconds this host's wall clock is ahead of the majority's, if known.
    pub fn wall_clock_skew(&self) -> Option<i64> {
        self.current_reading().wall_clock_skew()
    }

    /// Records a reading from a heartbeat, for the comparison of wall clocks.
    pub fn record_heartbeat(&self, node: NodeId, reading: ClockReading) {
        let mut others = self.others();
        let measured = others.get(&node).and_then(|seen| seen.measured);
        others.insert(node, PeerReading { reading, at: Instant::now(), measured });
    }

    /// Records a reading from the response to a request that was sent at `sent_at`.
    pub fn record_response(&self, node: NodeId, reading: ClockReading, sent_at: Instant) {
        let mut others = self.others();
        let least_ahead = reading.time as i64 - self.running() as i64;
        // Take this timestamp after reading the clock, so that a scheduling delay can only widen
        // the measured range of possible clock offsets.
        let at = Instant::now();
        let measured =
            MeasuredOffset { least_ahead, round_trip: at - sent_at, is_set: reading.is_set, at };
        others.insert(node, PeerReading { reading, at, measured: Some(measured) });
    }

    /// Compares this node's clock with the clocks of the other nodes in `members`, and corrects it
    /// accordingly.
    pub fn sync_with_peers(
        &self,
        members: &[NodeId],
        demand: ClockSyncUrgency,
    ) -> ClockSyncOutcome {
        let _comparing = self.comparing.lock();
        self.others().retain(|node, seen| {
            members.contains(node) && seen.at.elapsed() < self.timing.scale(STALE)
        });
        if planted::clock_is_not_compared() {
            if !self.is_set() {
                self.clock().correct_and_start(0);
            }
            return ClockSyncOutcome::Steady;
        }
        let accepts_slow = self.is_set() || self.is_sync_overdue();
        let counts = |it: &MeasuredOffset| {
            it.at.elapsed() < self.timing.scale(STALE) && (accepts_slow || it.round_trip <= PRECISE)
        };
        let measured: Vec<MeasuredOffset> =
            self.others().values().filter_map(|it| it.measured).filter(counts).collect();
        let compared = match self.is_set() {
            true => self.follow(&measured),
            false => {
                self.start(&measured, members.len(), demand);
                ClockSyncOutcome::Steady
            }
        };
        if self.is_set() {
            self.compare_wall_clocks(members.len());
        }
        compared
    }

    /// Sets the clock, if the time can be determined.
    fn start(&self, measured: &[MeasuredOffset], members: usize, demand: ClockSyncUrgency) {
        let reported: Vec<i64> =
            measured.iter().filter(|it| it.is_set).map(MeasuredOffset::ahead).collect();
        let guessed: Vec<i64> = measured.iter().map(MeasuredOffset::ahead).chain([0]).collect();
        let waited = {
            let mut waiting = self.waiting.lock();
            match demand {
                ClockSyncUrgency::None => *waiting = None,
                ClockSyncUrgency::Waiting => _ = waiting.get_or_insert_with(Instant::now),
            }
            waiting.map_or(Duration::ZERO, |since| since.elapsed())
        };
        let correction = match majority_time(&reported, reported.len()) {
            Some(correction) => Some(correction),
            // The other nodes disagree about the time. Use the earliest reading, because expiring
            // keys late is safer than expiring them early.
            None if !reported.is_empty() => reported.iter().min().copied(),
            None => majority_time(&guessed, members)
                .or_else(|| majority_time(&self.wall_clock_offsets(), members))
                .or_else(|| {
                    // After a timeout, fall back to the lowest estimate. The responding nodes may
                    // be enough to elect a shard leader, yet too few to agree on the time.
                    let has_timed_out = waited > self.timing.scale(TIMEOUT);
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
    /// Until the shared clock is set, it counts forward from the wall-clock time at which the
    /// process started. If the wall clock has been corrected since then, for example by NTP, the
    /// correction is visible only in these offsets.
    ///
    /// Nodes whose clock is set are left out. They report their wall clock relative to the shared
    /// time, which this node does not know yet.
    fn wall_clock_offsets(&self) -> Vec<i64> {
        let own = self.offset_from_wall_clock();
        let others = self.others();
        let deviations = deviations(others.values().filter(|seen| !seen.reading.is_set), own);
        deviations.into_iter().map(|deviation| -deviation).collect()
    }

    /// Corrects this node's clock if a majority of the nodes agree on the time. Only nodes whose
    /// clocks have been set are counted.
    fn follow(&self, measured: &[MeasuredOffset]) -> ClockSyncOutcome {
        let set = measured.iter().filter(|it| it.is_set);
        let readings: Vec<i64> = set.map(MeasuredOffset::ahead).chain([0]).collect();
        let Some(correction) = majority_time(&readings, readings.len()) else {
            return ClockSyncOutcome::Steady;
        };
        if correction.unsigned_abs() > CLOCK_TOLERANCE {
            tracing::error!(correction_ms = correction, "clock adjusted to match the other nodes");
            self.clock().stop();
            self.correct(correction);
            return ClockSyncOutcome::Reset;
        }
        if correction.unsigned_abs() > DRIFT {
            self.correct(correction);
        }
        ClockSyncOutcome::Steady
    }

    fn correct(&self, correction: i64) {
        let mut others = self.others();
        self.clock().correct_and_start(correction);
        let measured = others.values_mut().filter_map(|seen| seen.measured.as_mut());
        measured.for_each(|it| it.least_ahead -= correction);
        if let Some(deviation) = self.majority_deviation.lock().as_mut() {
            *deviation += correction;
        }
    }

    /// Determines the wall-clock time that a majority of nodes agree on, and how far this host's
    /// wall clock deviates from it.
    fn compare_wall_clocks(&self, members: usize) {
        let own = self.offset_from_wall_clock();
        let seen: Vec<PeerReading> = self.others().values().copied().collect();
        let deviations = deviations(seen.iter(), own);
        // Only the voters of the meta group have clock readings from all nodes. Other nodes fall
        // back on the deviation that those voters have computed.
        let reported: Vec<i64> = seen.iter().filter_map(|s| s.reading.majority_deviation).collect();
        let agreed = majority_time(&deviations, members)
            .or_else(|| majority_time(&reported, reported.len()));
        let Some(agreed) = agreed else {
            // Update the offset between the shared clock and wall-clock time even if no majority
            // agrees on it. The shared clock may just have been adjusted, and commands need the
            // offset to convert absolute timestamps.
            self.clock().set_cluster_deviation(self.majority_deviation().unwrap_or(own));
            return;
        };
        self.clock().set_cluster_deviation(agreed);
        let error = agreed - own;
        let was_wrong = self.is_wrong.swap(is_wrong(error), Ordering::Relaxed);
        *self.majority_deviation.lock() = Some(agreed);
        match (was_wrong, is_wrong(error)) {
            (false, true) => tracing::error!(
                "clock wrong: {}; this node does not lead until the clock is right",
                ClockOffset(error)
            ),
            (true, false) => tracing::info!("clock agrees with the other nodes again"),
            _ => {}
        }
    }
}

fn is_wrong(error: i64) -> bool {
    error.unsigned_abs() > CLOCK_TOLERANCE
}

/// A clock offset in milliseconds that displays in human-readable form.
pub struct ClockOffset(pub i64);

impl std::fmt::Display for ClockOffset {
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

    /// Returns a clock that is still not set long after startup.
    fn overdue_clock() -> SharedClock {
        let options = Options::tiny_for_tests().disk(Arc::new(SimDisk::new()));
        let store = KvStore::open_with("/node", options.timekeeper(Timekeeper::Cluster)).unwrap();
        SharedClock { started: ago(10_000), ..SharedClock::new(store, Timing::default()) }
    }

    fn ago(millis: u64) -> Instant {
        Instant::now() - Duration::from_millis(millis)
    }

    fn behind(clock: &SharedClock, millis: u64) -> ClockReading {
        ClockReading { time: clock.running() - millis, is_set: true, ..clock.current_reading() }
    }

    #[tokio::test(start_paused = true)]
    async fn late_heartbeats_and_responses_move_no_clock() {
        for late in [40, 700, 1_500, 9_000] {
            let clock = overdue_clock();
            // The first iteration runs before the clock is set, and the second runs after it is
            // set.
            for _ in 0..2 {
                MEMBERS[1..]
                    .iter()
                    .for_each(|it| clock.record_heartbeat(*it, behind(&clock, late)));
                clock.sync_with_peers(&MEMBERS, ClockSyncUrgency::Waiting);
                for node in &MEMBERS[1..] {
                    clock.record_response(*node, behind(&clock, late), ago(late));
                }
                assert_eq!(
                    clock.sync_with_peers(&MEMBERS, ClockSyncUrgency::Waiting),
                    ClockSyncOutcome::Steady
                );
                let reading = clock.current_reading();
                assert!(reading.is_set && reading.deviation == 0 && !reading.is_skewed(), "{late}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_wall_clock_that_was_corrected_after_the_start_counts_for_the_majority() {
        // The second node's wall clock was 9 s behind when that node started. The third node is
        // down.
        let clock = overdue_clock();
        let reading = ClockReading { deviation: -9_000, is_set: false, ..behind(&clock, 9_000) };
        clock.record_response(MEMBERS[1], reading, ago(0));
        clock.sync_with_peers(&MEMBERS, ClockSyncUrgency::Waiting);
        assert!(clock.is_set());
        assert_eq!(clock.current_reading().deviation, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_of_a_running_node_does_not_complete_a_majority_of_wall_clocks() {
        // Two of the five nodes have restarted. A third node still knows the cluster's shared time,
        // but has not responded yet.
        let clock = overdue_clock();
        let members = [1, 2, 3, 4, 5].map(NodeId);
        clock.record_response(members[1], clock.current_reading(), ago(0));
        let running = ClockReading { time: clock.running() + 800, ..behind(&clock, 0) };
        clock.record_heartbeat(members[2], running);
        clock.sync_with_peers(&members, ClockSyncUrgency::Waiting);
        assert!(!clock.is_set());

        clock.record_response(members[2], running, ago(0));
        clock.sync_with_peers(&members, ClockSyncUrgency::Waiting);
        assert_eq!(clock.current_reading().deviation, 800);
    }

    #[tokio::test(start_paused = true)]
    async fn absolute_timestamps_are_correct_as_soon_as_the_clock_is_set() {
        // The other node started while its wall clock was 9 s behind, and too few nodes know the
        // shared time to form a majority.
        let clock = overdue_clock();
        let reading = ClockReading { deviation: -9_000, ..behind(&clock, 9_000) };
        clock.record_response(MEMBERS[1], reading, ago(0));
        clock.sync_with_peers(&[1, 2, 3, 4, 5].map(NodeId), ClockSyncUrgency::Waiting);
        assert_eq!(clock.clock().wall_time_offset(), -9_000);

        // This host's wall clock is an hour ahead, and no other node knows the shared time yet.
        let clock = overdue_clock();
        let reading = ClockReading { is_set: false, ..behind(&clock, 3_600_000) };
        MEMBERS[1..].iter().for_each(|it| clock.record_response(*it, reading, ago(0)));
        clock.sync_with_peers(&MEMBERS, ClockSyncUrgency::Waiting);
        assert_eq!(clock.clock().wall_time_offset(), 0);
        assert_eq!(clock.wall_clock_skew(), Some(3_600_000));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_response_corrects_what_it_proves() {
        let clock = overdue_clock();
        clock.record_response(MEMBERS[1], behind(&clock, 3_600_000), ago(600));
        clock.sync_with_peers(&MEMBERS, ClockSyncUrgency::Waiting);
        assert!((-3_599_400..-3_590_000).contains(&clock.current_reading().deviation));
    }
}
