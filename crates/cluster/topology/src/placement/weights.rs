//! Each shard's share of the cluster's data and load, as recorded in the topology's settings.
//!
//! ```text
//!  1:500000 342:274000 684:274576      shard:weight pairs, which sum to about `TOTAL_WEIGHT`
//! ```
//!
//! If no weights are recorded, all slot ranges are assumed to weigh the same. If a shard was split
//! after the weights were recorded, its weight is apportioned by the number of ranges in each part.

use std::collections::BTreeMap;

use crate::shard_map::ShardMap;
use crate::shards::ShardId;
use crate::topology::{Topology, TopologyChange};

/// The total weight of all shards, to which individual weights are scaled.
pub(crate) const TOTAL_WEIGHT: u64 = 1 << 20;

/// A measure by which placement balances shards over nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BalanceMetric {
    /// Stored data in bytes, used to balance replicas.
    Bytes,
    /// Commands per second, used to balance leaders.
    Load,
}

impl BalanceMetric {
    pub const ALL: [BalanceMetric; 2] = [BalanceMetric::Bytes, BalanceMetric::Load];

    /// Returns the name of the topology setting that stores the weights for this metric.
    pub fn setting_name(self) -> &'static str {
        match self {
            BalanceMetric::Bytes => "weights.bytes",
            BalanceMetric::Load => "weights.load",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Weights(BTreeMap<ShardId, u64>);

impl Weights {
    /// Returns the weights that result if keys are distributed uniformly over the slots.
    pub fn uniform(map: ShardMap) -> Weights {
        let of_range = TOTAL_WEIGHT / u64::from(map.max_shards().get());
        Weights(
            map.shards().map(|it| (it, of_range * u64::from(map.slot_range_count(it)))).collect(),
        )
    }

    pub fn from_topology(topology: &Topology, metric: BalanceMetric) -> Weights {
        let map = topology.shards();
        let text = topology.settings().get(metric.setting_name());
        text.and_then(|text| Weights::parse(text, map)).unwrap_or_else(|| Weights::uniform(map))
    }

    fn parse(text: &str, map: ShardMap) -> Option<Weights> {
        let pair = |pair: &str| {
            let (shard, weight) = pair.split_once(':')?;
            Some((shard.parse().ok()?, weight.parse().ok()?))
        };
        let record: BTreeMap<u16, u32> = text.split(' ').map(pair).collect::<Option<_>>()?;
        let weigh = |shard: ShardId| {
            let (first, weight) = record.range(..=shard.0).next_back()?;
            let end =
                record.range(shard.0 + 1..).next().map_or(map.max_shards().get() + 1, |it| *it.0);
            let part = u64::from(*weight) * u64::from(map.slot_range_count(shard))
                / u64::from(end - first);
            Some((shard, part.max(1)))
        };
        map.shards().map(weigh).collect::<Option<_>>().map(Weights)
    }

    /// Returns the weight of a Raft group. Only the meta group has a weight of 0.
    pub fn weight_of(&self, shard: ShardId) -> u64 {
        self.0.get(&shard).copied().unwrap_or(0)
    }

    pub fn set(&mut self, shard: ShardId, weight: u64) {
        self.0.insert(shard, weight.max(1));
    }

    /// Returns the topology change that records these weights.
    pub fn to_topology_change(&self, map: ShardMap, metric: BalanceMetric) -> TopologyChange {
        let pairs = self.0.iter().map(|(shard, weight)| format!("{shard}:{weight}"));
        let value = (*self != Weights::uniform(map)).then(|| pairs.collect::<Vec<_>>().join(" "));
        TopologyChange::SetSetting { name: metric.setting_name().to_owned(), value }
    }
}

/// Returns the threshold for moving load away from a node with the given `weight`. The receiving
/// node's weight must still be below this threshold after the move. The threshold includes a
/// margin, to avoid moves with negligible benefit.
pub(super) fn rebalance_threshold(weight: u64) -> u64 {
    weight - weight / 64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard_map::Sharding;

    #[test]
    fn a_later_split_divides_the_weight() {
        let mut map = Sharding::DEFAULT.initial_map();
        [129, 513, 769].into_iter().for_each(|shard| _ = map.add_shard(ShardId(shard)));
        let weights = Weights::parse("1:800 513:100", map).unwrap();
        assert_eq!(
            map.groups().map(|it| weights.weight_of(it)).collect::<Vec<_>>(),
            [0, 200, 600, 50, 50]
        );
        for invalid in ["", "1", "2:5", "1:-1", "1:99999999999"] {
            assert_eq!(Weights::parse(invalid, map), None, "{invalid}");
        }
    }
}
