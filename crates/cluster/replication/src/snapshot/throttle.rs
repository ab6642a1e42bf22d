//! Pauses while replicas are sent or removed, so that clients keep the CPU and the disk. The less
//! redundancy a shard has left, the shorter are the pauses.

use std::collections::BTreeSet;
use std::time::Duration;

use aryavarth::disk::CpuThrottle;

use crate::raft::replica::Replica;
use crate::runtime::Moment;
use crate::security::identity::NodeId;

/// A voter that lacks more committed entries could not replace another one at once.
const MAX_LAG: u64 = 4096;
/// With [`Urgency::Degraded`], pauses are this many times shorter: at most as long as the work.
const DEGRADED_DIVISOR: u32 = 16;

/// How much a shard needs a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// All voters are sound, and one may fail.
    Routine,
    /// A voter is missing, and one more may fail.
    Degraded,
    /// The shard is down, or would be after one more failure.
    Critical,
}

impl Urgency {
    pub(crate) fn of_snapshots(leader: &Replica) -> Urgency {
        let state = leader.state();
        let now = Moment::now();
        let raft = &state.raft;
        let committed = raft.last_committed().map_or(0, |id| id.index.0);
        let is_sound = |node: NodeId| {
            let silence = raft.silent_since(node).map(|since| now - Moment::from(since));
            let matched = raft.matched(node).filter(|id| Some(*id) >= raft.log().purged());
            silence.is_none_or(|silence| silence < 2 * leader.timing.lease())
                && matched.is_some_and(|id| id.index.0 + MAX_LAG >= committed)
        };
        let of_set =
            |voters: &BTreeSet<NodeId>| match voters.iter().filter(|node| is_sound(**node)).count()
            {
                sound if sound <= voters.len() / 2 + 1 => Urgency::Critical,
                sound if sound < voters.len() => Urgency::Degraded,
                _ => Urgency::Routine,
            };
        raft.members().voter_sets().iter().map(of_set).max().unwrap_or(Urgency::Critical)
    }
}

pub(crate) struct Throttle(CpuThrottle);

impl Throttle {
    pub fn begin() -> Throttle {
        Throttle(CpuThrottle::start())
    }

    /// Call this after each piece of work. Blocks.
    pub fn rest(&mut self, urgency: Urgency) {
        #[cfg(feature = "simulation")]
        if crate::simulation::Host::current().is_some() {
            return;
        }
        std::thread::sleep(match urgency {
            Urgency::Routine => self.0.delay(),
            Urgency::Degraded => self.0.delay() / DEGRADED_DIVISOR,
            Urgency::Critical => Duration::ZERO,
        });
        *self = Throttle::begin();
    }
}
