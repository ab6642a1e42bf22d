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
//! Nodes compare their clocks with each heartbeat. The response is precise to half of its round
//! trip; the heartbeat itself may be late.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::{ExpiryClock, KvStore};
use aryavarth_topology::{CLOCK_TOLERANCE, NodeId, majority_time};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::planted;

/// Readings of another clock are ignored after this time.
const STALE: Duration = Duration::from_secs(4);
/// Responses that took longer, in milliseconds, are too imprecise.
const SLOWEST_ANSWER: u64 = 400;
/// Drift in milliseconds that is not corrected.
const DRIFT: u64 = 50;
/// How long a leader waits for the clocks of a majority before it uses those that it has.
const PATIENCE: Duration = Duration::from_secs(3);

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
    /// Milliseconds by which the other shared clock is ahead of this one.
    ahead: i64,
    /// Maximum error of `ahead`, in milliseconds; `None` if the reading came with a heartbeat.
    error: Option<u64>,
    at: Instant,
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
    /// Since when only heartbeats say that the clock must be set back.
    doubting: Mutex<Option<Instant>>,
}

/// The result of [`SharedClock::compare`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compared {
    Steady,
    /// The clock was wrong, and was set again. This node must take over its shards again.
    Reset,
}

impl SharedClock {
    pub fn new(store: KvStore) -> SharedClock {
        SharedClock {
            store,
            others: Mutex::default(),
            majority_deviation: Mutex::default(),
            is_wrong: AtomicBool::new(false),
            waiting: Mutex::default(),
            doubting: Mutex::default(),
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

    /// The time in milliseconds.
    fn running(&self) -> u64 {
        self.clock().running().0
    }

    pub fn reading(&self) -> ClockReading {
        ClockReading {
            time: self.running(),
            deviation: self.clock().deviation(),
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

    /// Records a reading from a heartbeat.
    pub fn note_heartbeat(&self, node: NodeId, reading: ClockReading) {
        let mut others = self.others();
        let ahead = reading.time as i64 - self.running() as i64;
        let (at, error) = (Instant::now(), None);
        match others.get_mut(&node) {
            // A reading from a response is more precise. A heartbeat that was delayed makes a clock
            // look behind.
            Some(seen) if seen.at.elapsed() < STALE && seen.reading.is_set == reading.is_set => {
                seen.reading = reading;
                if seen.error.is_none() {
                    (seen.ahead, seen.at) = (seen.ahead.max(ahead), at);
                }
            }
            _ => _ = others.insert(node, Seen { reading, ahead, error, at }),
        }
    }

    /// Records a reading from a response that arrived after `took`.
    pub fn note_answer(&self, node: NodeId, reading: ClockReading, took: Duration) {
        let took = took.as_millis() as u64;
        if took > SLOWEST_ANSWER {
            return;
        }
        let mut others = self.others();
        let ahead = (reading.time + took / 2) as i64 - self.running() as i64;
        let seen = Seen { reading, ahead, error: Some(took / 2), at: Instant::now() };
        others.insert(node, seen);
    }

    /// Compares the clock with the other nodes of `members`, and corrects it.
    pub fn compare(&self, members: &[NodeId], demand: Demand) -> Compared {
        let seen: Vec<Seen> = {
            let mut others = self.others();
            others.retain(|node, seen| members.contains(node) && seen.at.elapsed() < STALE);
            others.values().copied().collect()
        };
        if planted::clock_is_not_compared() {
            if !self.is_set() {
                self.clock().set(0);
            }
            return Compared::Steady;
        }
        let compared = match self.is_set() {
            true => self.follow(&seen),
            false => {
                self.start(&seen, members.len(), demand);
                Compared::Steady
            }
        };
        if self.is_set() {
            self.compare_wall_clocks(&seen, members.len());
        }
        compared
    }

    /// Sets the clock, if the time can be determined.
    fn start(&self, seen: &[Seen], members: usize, demand: Demand) {
        let reported: Vec<i64> =
            seen.iter().filter(|s| s.reading.is_set).map(|s| s.ahead).collect();
        let guessed: Vec<i64> = seen.iter().map(|s| s.ahead).chain([0]).collect();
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
            None => majority_time(&guessed, members).or_else(|| {
                // Enough nodes answer to lead a shard, but not enough to agree on the time.
                (waited > PATIENCE).then(|| guessed.iter().min().copied()).flatten()
            }),
        };
        let Some(correction) = correction.filter(|it| !self.doubts(*it, seen)) else { return };
        self.correct(correction);
        if correction.unsigned_abs() > CLOCK_TOLERANCE {
            tracing::warn!(
                correction_ms = correction,
                "using the time of the other nodes: this machine's clock differs"
            );
        }
    }

    /// Whether to wait for responses. A late heartbeat makes a clock look behind. Such errors would
    /// add up with each start of the cluster, and postpone all deadlines.
    fn doubts(&self, correction: i64, seen: &[Seen]) -> bool {
        let is_late = |seen: &Seen| seen.error.is_none() && seen.ahead == correction;
        correction < -(DRIFT as i64)
            && seen.iter().any(is_late)
            && self.doubting.lock().get_or_insert_with(Instant::now).elapsed() < PATIENCE
    }

    /// Corrects the clock, if a majority of the set clocks agrees.
    fn follow(&self, seen: &[Seen]) -> Compared {
        let reported = seen.iter().filter(|seen| seen.reading.is_set);
        let measured: Vec<_> =
            reported.filter_map(|seen| Some((seen.ahead, seen.error?))).collect();
        let error = measured.iter().map(|(_, error)| *error).max().unwrap_or(0);
        let readings: Vec<i64> = measured.iter().map(|(ahead, _)| *ahead).chain([0]).collect();
        let Some(correction) = majority_time(&readings, readings.len()) else {
            return Compared::Steady;
        };
        if correction.unsigned_abs() > CLOCK_TOLERANCE {
            tracing::error!(correction_ms = correction, "clock set to that of the other nodes");
            self.clock().unset();
            self.correct(correction);
            return Compared::Reset;
        }
        if correction.unsigned_abs() > DRIFT + error {
            self.correct(correction);
        }
        Compared::Steady
    }

    fn correct(&self, correction: i64) {
        let mut others = self.others();
        self.clock().set(correction);
        others.values_mut().for_each(|seen| seen.ahead -= correction);
    }

    /// Determines the time of day by the wall clocks of the majority, and the error of this host's.
    fn compare_wall_clocks(&self, seen: &[Seen], members: usize) {
        let own = self.clock().deviation();
        let set = seen.iter().filter(|seen| seen.reading.is_set);
        let deviations: Vec<i64> = set.map(|seen| seen.reading.deviation).chain([own]).collect();
        // Only the voters of the meta group have readings of all nodes. The others use theirs.
        let reported: Vec<i64> = seen.iter().filter_map(|s| s.reading.majority_deviation).collect();
        let agreed = majority_time(&deviations, members)
            .or_else(|| majority_time(&reported, reported.len()));
        let Some(agreed) = agreed else { return };
        self.clock().set_agreed_deviation(agreed);
        let error = agreed - own;
        let was_wrong = self.is_wrong.swap(is_wrong(error), Ordering::Relaxed);
        *self.majority_deviation.lock() = Some(agreed);
        match (was_wrong, is_wrong(error)) {
            (false, true) => tracing::error!(
                "clock wrong: {}; this node leads no shard until the clock is right",
                Offset(error)
            ),
            (true, false) => tracing::info!("clock right again"),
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

    #[test]
    fn a_late_heartbeat_does_not_set_a_starting_clock_back() {
        let options = Options::tiny().disk(Arc::new(SimDisk::new()));
        let store = KvStore::open_with("/node", options.timekeeper(Timekeeper::Cluster)).unwrap();
        let (clock, members) = (SharedClock::new(store), [1, 2, 3].map(NodeId));
        let reading = clock.reading();
        clock.note_heartbeat(members[1], ClockReading { time: reading.time - 700, ..reading });
        clock.compare(&members, Demand::Waiting);
        clock.note_answer(members[1], reading, Duration::ZERO);
        clock.compare(&members, Demand::Waiting);
        assert!(clock.is_set());
        assert_eq!(clock.reading().deviation, 0);
    }
}
