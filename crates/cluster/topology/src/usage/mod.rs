//! Turns measurements of shard size and load into decisions to split shards or update their
//! placement weights.
//!
//! ```text
//!  a shard's last six samples ─┬─ all exceed the split threshold ───────▶ split the shard
//!                              └─ all are far from the recorded weight ─▶ record new weights
//! ```
//!
//! Measurements are noisy and moving a replica is expensive, so placement never uses them directly.
//! It reads only the weights recorded in the topology, which change only when six consecutive
//! samples agree. Noise and short bursts therefore cause no moves.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::node::NodeState;
use crate::placement::weights::{BalanceMetric, TOTAL_WEIGHT, Weights};
use crate::shard_map::ShardMap;
use crate::shards::ShardId;
use crate::topology::{Topology, TopologyChange};

/// A shard is not split because of its load unless it carries more than a quarter of the mean load
/// per node. This is the denominator of that fraction. A smaller shard can be balanced by moving
/// its leader.
const PARTS_OF_A_NODE: u64 = 4;

/// A measurement of a shard, in bytes or in commands per second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Measurement {
    pub total: u64,
    /// The part of `total` that comes from the shard's heaviest slot range. Splitting the shard
    /// cannot spread this part any further.
    pub peak: u64,
    /// The margin of sampling error in `total`.
    pub error: u64,
}

impl Measurement {
    /// Returns whether the measurement exceeds `limit` and is spread evenly enough across the shard
    /// that splitting the shard would help.
    fn exceeds(self, limit: u64) -> bool {
        self.total > limit.max(self.error) && self.total.saturating_sub(self.peak) > limit / 4
    }
}

/// The size and load of a shard, as measured by its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    /// The number of slot ranges that the shard had when it was measured. A later split invalidates
    /// the measurement.
    pub width: u16,
    pub bytes: Option<Measurement>,
    pub load: Option<Measurement>,
}

/// One sample of the usage of all reporting shards.
pub type Usages = BTreeMap<ShardId, Usage>;

/// The thresholds above which a shard is split. `None` disables a threshold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SplitLimits {
    pub bytes: Option<u64>,
    /// Load threshold, in commands per second.
    pub load: Option<u64>,
}

/// A sliding window of the most recent usage samples, oldest first.
#[derive(Clone, Debug, Default)]
pub struct UsageHistory(VecDeque<Usages>);

type Series<T> = [T; UsageHistory::SAMPLES];

/// A measurement and its margin of error, both converted to the scale used for placement weights.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Share {
    weight: u64,
    error: u64,
}

impl UsageHistory {
    /// Number of consecutive samples in which a load must appear to count as sustained.
    pub const SAMPLES: usize = 6;

    pub fn add(&mut self, sample: Usages) {
        if self.0.len() == Self::SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back(sample);
    }

    /// Returns the shards that should be split, because they are too large in `current_usage` or
    /// were too busy in every recent sample.
    pub fn shards_to_split(
        &self,
        topology: &Topology,
        current_usage: &Usages,
        limits: SplitLimits,
    ) -> BTreeSet<ShardId> {
        let map = topology.shards();
        let loads = self.0.back().into_iter().flat_map(Usages::values).filter_map(|it| it.load);
        let load = loads.map(|it| it.total).fold(0, u64::saturating_add);
        let nodes = topology.nodes_in_state(NodeState::Active).len().max(1) as u64;
        let load_limit = limits.load.map(|limit| limit.max(load / nodes / PARTS_OF_A_NODE));
        let is_large = |shard| {
            let bytes = measure(current_usage, &map, shard, BalanceMetric::Bytes);
            bytes.zip(limits.bytes).is_some_and(|(bytes, limit)| bytes.exceeds(limit))
        };
        let is_busy = |shard| {
            let loads = self.series(&map, shard, BalanceMetric::Load).zip(load_limit);
            loads.is_some_and(|(loads, limit)| loads.iter().all(|it| it.exceeds(limit)))
        };
        map.shards().filter(|&shard| is_large(shard) || is_busy(shard)).collect()
    }

    /// Returns a topology change that updates the placement weights, if they are outdated. They are
    /// outdated when the usage samples of some shard are all well above, or all well below, that
    /// shard's recorded weight.
    pub fn plan_weight_update(
        &self,
        topology: &Topology,
        quantity: BalanceMetric,
    ) -> Option<TopologyChange> {
        let map = topology.shards();
        let mut weights = Weights::from_topology(topology, quantity);
        let even = Weights::uniform(map);
        let mean = TOTAL_WEIGHT / map.count() as u64;
        let is_far = |share: &Share, weight: u64| {
            let tolerance = weight.max(mean) * tolerated_percent(quantity) / 100;
            share.weight.abs_diff(weight) > tolerance.max(share.error)
        };
        let mut is_outdated = false;
        for (shard, mut shares) in self.shares(&map, &weights, quantity) {
            shares.sort_unstable();
            let old = weights.weight_of(shard);
            let median = shares[Self::SAMPLES / 2];
            let agrees = |it: &Share| (it.weight > old) == (median.weight > old);
            is_outdated |= shares.iter().all(|it| is_far(it, old) && agrees(it));
            let is_uneven = is_far(&median, even.weight_of(shard));
            weights.set(shard, if is_uneven { median.weight } else { even.weight_of(shard) });
        }
        is_outdated.then(|| weights.to_topology_change(map, quantity))
    }

    /// Converts the usage samples to shard weights. Only shards that appear in every sample count
    /// as measured. The other shards keep their weights, and the rest of the total weight is
    /// divided among the measured shards.
    fn shares(
        &self,
        map: &ShardMap,
        recorded: &Weights,
        quantity: BalanceMetric,
    ) -> Vec<(ShardId, Series<Share>)> {
        let mut measured = Vec::new();
        let mut left = TOTAL_WEIGHT;
        for shard in map.shards() {
            let base = base(quantity) * f64::from(map.slot_range_count(shard))
                / f64::from(map.max_shards().get());
            let amounts = |it: Measurement| (it.total as f64 + base, it.error as f64);
            match self.series(map, shard, quantity) {
                Some(series) => measured.push((shard, series.map(amounts))),
                None => left = left.saturating_sub(recorded.weight_of(shard)),
            }
        }
        let sums: Series<f64> =
            std::array::from_fn(|sample| measured.iter().map(|(_, it)| it[sample].0).sum());
        let share = |(total, error): (f64, f64), sum: f64| {
            let scale = left as f64 / sum;
            Share { weight: (total * scale) as u64, error: (error * scale) as u64 }
        };
        let shares = |it: Series<_>| std::array::from_fn(|sample| share(it[sample], sums[sample]));
        measured.into_iter().map(|(shard, series)| (shard, shares(series))).collect()
    }

    fn series(
        &self,
        map: &ShardMap,
        shard: ShardId,
        of: BalanceMetric,
    ) -> Option<Series<Measurement>> {
        let mut series = Series::default();
        for (sample, place) in series.iter_mut().enumerate() {
            *place = measure(self.0.get(sample)?, map, shard, of)?;
        }
        Some(series)
    }
}

fn measure(
    usages: &Usages,
    map: &ShardMap,
    shard: ShardId,
    of: BalanceMetric,
) -> Option<Measurement> {
    let usage = usages.get(&shard).filter(|usage| usage.width == map.slot_range_count(shard))?;
    match of {
        BalanceMetric::Bytes => usage.bytes,
        BalanceMetric::Load => usage.load,
    }
}

/// Returns a baseline size or load that is assumed to be spread evenly over all slots. In a nearly
/// empty or idle cluster the baseline dominates, so the cluster is balanced by slot count.
fn base(quantity: BalanceMetric) -> f64 {
    match quantity {
        BalanceMetric::Bytes => 1e6,
        BalanceMetric::Load => 200.0,
    }
}

fn tolerated_percent(quantity: BalanceMetric) -> u64 {
    match quantity {
        BalanceMetric::Bytes => 10,
        BalanceMetric::Load => 20,
    }
}
