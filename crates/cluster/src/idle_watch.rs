//! Lets a periodic task skip its visit of all groups while they are idle.

use std::time::Duration;

use aryavarth_replication::{IdlePeriod, Node};
use tokio::time::Instant;

/// A visit is repeated after this time for each group. So its share of a core does not grow with the
/// groups, and a node with few groups skips nothing.
pub(crate) const PAUSE_PER_GROUP: Duration = Duration::from_millis(20);

/// The last visit. `T` is what else the task depends on.
pub(crate) struct IdleWatch<T>(Option<(IdlePeriod, T, Instant)>);

impl<T> Default for IdleWatch<T> {
    fn default() -> IdleWatch<T> {
        IdleWatch(None)
    }
}

impl<T: PartialEq> IdleWatch<T> {
    /// Whether the task must visit the groups now.
    pub fn is_due(&mut self, node: &Node, inputs: T) -> bool {
        let (period, pause) = (node.idle_period(), PAUSE_PER_GROUP * node.group_count() as u32);
        let is_due = self.0.as_ref().is_none_or(|(old_period, old_inputs, at)| {
            period != Some(*old_period) || inputs != *old_inputs || at.elapsed() >= pause
        });
        if is_due {
            self.0 = period.map(|period| (period, inputs, Instant::now()));
        }
        is_due
    }
}
