//! Lets a periodic task skip its visit of all groups while they are idle.

use std::time::Duration;

use aryavarth_replication::{IdlePeriod, Node};
use tokio::time::Instant;

/// A visit is repeated after this time for each group. So its share of a core does not grow with the
/// groups, and a node with few groups skips nothing.
const PAUSE_PER_GROUP: Duration = Duration::from_millis(20);

/// A visit of all groups, and the inputs on which its result depends.
pub(crate) struct Visit<T> {
    inputs: T,
    at: Instant,
}

impl<T: PartialEq> Visit<T> {
    pub fn now(inputs: T) -> Visit<T> {
        Visit { inputs, at: Instant::now() }
    }

    /// Whether a visit of so many groups with these inputs may be skipped.
    pub fn covers(&self, inputs: &T, groups: usize) -> bool {
        self.at.elapsed() < PAUSE_PER_GROUP * groups as u32 && self.inputs == *inputs
    }
}

/// The last visit of idle groups. `T` is what else the task depends on.
pub(crate) struct IdleWatch<T>(Option<Visit<(IdlePeriod, T)>>);

impl<T> Default for IdleWatch<T> {
    fn default() -> IdleWatch<T> {
        IdleWatch(None)
    }
}

impl<T: PartialEq> IdleWatch<T> {
    /// Whether the task must visit the groups now.
    pub fn is_due(&mut self, node: &Node, inputs: T) -> bool {
        let inputs = node.idle_period().map(|period| (period, inputs));
        let both = self.0.as_ref().zip(inputs.as_ref());
        let is_due = !both.is_some_and(|(last, inputs)| last.covers(inputs, node.group_count()));
        if is_due {
            self.0 = inputs.map(Visit::now);
        }
        is_due
    }
}
