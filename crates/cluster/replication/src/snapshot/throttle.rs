//! Throttles the copying and removal of replicas, to leave CPU and disk capacity for clients. The
//! less redundancy a shard has left, the shorter the pauses are.

use std::collections::BTreeSet;
use std::time::Duration;

use aryavarth::disk::CpuThrottle;

use crate::raft::replica::Replica;
use crate::runtime::BootInstant;
use crate::security::identity::NodeId;

/// A voter that lags by more than this many committed entries cannot immediately take the place of
/// another voter in the quorum.
const MAX_LAG: u64 = 4096;
/// With [`SnapshotUrgency::Degraded`], the pauses in a snapshot transfer are divided by this
/// number. A pause then lasts no longer than the work that preceded it.
const DEGRADED_DIVISOR: u32 = 16;

/// How urgently a shard needs an additional replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SnapshotUrgency {
    /// All voters are healthy, and the shard can tolerate a failure.
    Routine,
    /// A voter is missing, but the shard can still tolerate another failure.
    Degraded,
    /// The shard is down, or would be after one more failure.
    Critical,
}

impl SnapshotUrgency {
    pub(crate) fn for_leader(leader: &Replica) -> SnapshotUrgency {
        let state = leader.state();
        let now = BootInstant::now();
        let raft = &state.raft;
        let committed = raft.last_committed().map_or(0, |id| id.index.0);
        let is_sound = |node: NodeId| {
            let silence = raft.unresponsive_since(node).map(|since| now - BootInstant::from(since));
            let matched =
                raft.last_matched_entry(node).filter(|id| Some(*id) >= raft.log().last_purged());
            silence.is_none_or(|silence| silence < 2 * leader.timing.lease_duration())
                && matched.is_some_and(|id| id.index.0 + MAX_LAG >= committed)
        };
        let of_set =
            |voters: &BTreeSet<NodeId>| match voters.iter().filter(|node| is_sound(**node)).count()
            {
                sound if sound <= voters.len() / 2 + 1 => SnapshotUrgency::Critical,
                sound if sound < voters.len() => SnapshotUrgency::Degraded,
                _ => SnapshotUrgency::Routine,
            };
        raft.members().voter_sets().iter().map(of_set).max().unwrap_or(SnapshotUrgency::Critical)
    }
}

pub(crate) struct Throttle(CpuThrottle);

impl Throttle {
    pub fn begin() -> Throttle {
        Throttle(CpuThrottle::start())
    }

    /// Sleeps to throttle the calling thread. Call this after each unit of work.
    pub fn pause(&mut self, urgency: SnapshotUrgency) {
        #[cfg(feature = "simulation")]
        if crate::simulation::Host::current().is_some() {
            return;
        }
        std::thread::sleep(match urgency {
            SnapshotUrgency::Routine => self.0.delay(),
            SnapshotUrgency::Degraded => self.0.delay() / DEGRADED_DIVISOR,
            SnapshotUrgency::Critical => Duration::ZERO,
        });
        *self = Throttle::begin();
    }
}
