//! Identifies a shard in fan-out requests that must cover every slot exactly once.

use std::fmt::{self, Display};

use crate::{ShardId, ShardMap};

/// A shard together with its current slot range. A split changes the range, so it can be detected
/// by comparing two of these values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardSlots {
    pub shard: ShardId,
    slots: (u16, u16),
}

impl ShardSlots {
    pub fn all(map: ShardMap) -> impl Iterator<Item = ShardSlots> {
        map.shards().filter_map(move |shard| {
            Some(ShardSlots { shard, slots: map.shard_slots(shard)?.into_inner() })
        })
    }
}

impl Display for ShardSlots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}-{}", self.shard.0, self.slots.0, self.slots.1)
    }
}
