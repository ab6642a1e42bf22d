//! Lets a periodic task skip scanning all Raft groups while they are idle.

use std::time::Duration;

use aryavarth_replication::{IdlePeriod, Node};
use tokio::time::Instant;

/// The result of scanning all Raft groups stays valid for this duration multiplied by the number of
/// groups. This keeps the CPU cost of scanning constant as the number of groups grows. With only a
/// few groups, the result expires so soon that no scan is skipped.
const PAUSE_PER_GROUP: Duration = Duration::from_millis(20);

/// Records when all groups were last scanned, and the inputs on which the result depended.
pub(crate) struct GroupScan<T> {
    inputs: T,
    at: Instant,
}

impl<T: PartialEq> GroupScan<T> {
    pub fn new(inputs: T) -> GroupScan<T> {
        GroupScan { inputs, at: Instant::now() }
    }

    /// Returns whether the previous scan is still valid for these inputs and this number of groups,
    /// so that a new one can be skipped.
    pub fn is_still_valid(&self, inputs: &T, group_count: usize) -> bool {
        self.at.elapsed() < PAUSE_PER_GROUP * group_count as u32 && self.inputs == *inputs
    }
}

/// Remembers a periodic task's last scan of the idle groups. `T` holds the task's other inputs.
pub(crate) struct IdleScanTracker<T>(Option<GroupScan<(IdlePeriod, T)>>);

impl<T> Default for IdleScanTracker<T> {
    fn default() -> IdleScanTracker<T> {
        IdleScanTracker(None)
    }
}

impl<T: PartialEq> IdleScanTracker<T> {
    /// Returns whether the task must scan the groups now.
    pub fn is_due(&mut self, node: &Node, inputs: T) -> bool {
        let inputs = node.idle_period().map(|period| (period, inputs));
        let both = self.0.as_ref().zip(inputs.as_ref());
        let is_due =
            !both.is_some_and(|(last, inputs)| last.is_still_valid(inputs, node.group_count()));
        if is_due {
            self.0 = inputs.map(GroupScan::new);
        }
        is_due
    }
}
