//! Tests which measurements cause shard splits and weight updates.

use super::*;
use crate::testing::active_topology;

const LIMITS: SplitLimits = SplitLimits { bytes: Some(1 << 30), load: Some(1000) };

fn loads(totals: &[u64]) -> Usages {
    let load = |total| Some(Measurement { total, ..Measurement::default() });
    let usage = |total: &u64| Usage { width: 1, bytes: None, load: load(*total) };
    (1..).map(ShardId).zip(totals.iter().map(usage)).collect()
}

fn lasting(sample: &Usages) -> UsageHistory {
    UsageHistory(vec![sample.clone(); UsageHistory::SAMPLES].into())
}

#[test]
fn only_a_lasting_load_splits_a_shard() {
    let topology = active_topology(3, 3, &[None; 3]);
    let mut history = lasting(&loads(&[10, 10, 10]));
    let busy = loads(&[10, 5000, 900]);
    for _ in 0..UsageHistory::SAMPLES {
        assert_eq!(history.shards_to_split(&topology, &busy, LIMITS), [].into());
        history.add(busy.clone());
    }
    assert_eq!(history.shards_to_split(&topology, &busy, LIMITS), [ShardId(2)].into());
    assert_eq!(history.shards_to_split(&topology, &busy, SplitLimits::default()), [].into());
}

#[test]
fn an_even_load_does_not_split_without_end() {
    let topology = active_topology(24, 3, &[None; 3]);
    let busy = loads(&[50_000; 24]);
    assert_eq!(lasting(&busy).shards_to_split(&topology, &busy, LIMITS), [].into());
}

#[test]
fn a_large_shard_is_split_if_that_divides_its_data() {
    let topology = active_topology(1, 3, &[None; 3]);
    let is_split = |width, total, peak| {
        let usage = Usage { width, bytes: Some(Measurement { total, peak, error: 0 }), load: None };
        let now = [(ShardId(1), usage)].into();
        !UsageHistory::default().shards_to_split(&topology, &now, LIMITS).is_empty()
    };
    assert!(is_split(1, 2 << 30, 1 << 30) && is_split(1, u64::MAX, 0));
    assert!(!is_split(1, 1 << 30, 0));
    assert!(!is_split(1, 2 << 30, (2 << 30) - 1000), "one range has nearly all");
    assert!(!is_split(2, 2 << 30, 0), "it was measured before a split");
}

#[test]
fn noise_bursts_and_tiny_loads_change_no_weight() {
    let topology = active_topology(3, 3, &[None; 3]);
    let mut history = UsageHistory::default();
    let samples = [[[1100, 900, 1000]; 8], [[9, 0, 0]; 8], [[u64::MAX; 3]; 8]].concat();
    let wandering = [[9000, 0, 0], [0, 9000, 0], [0, 0, 9000]].repeat(4);
    for sample in [samples, vec![[0, 9000, 0]; 5], vec![[0; 3]], wandering].concat() {
        history.add(loads(&sample));
        assert_eq!(history.plan_weight_update(&topology, BalanceMetric::Load), None, "{sample:?}");
    }
    let mut unsure = loads(&[3000, 1000, 1000]);
    unsure.values_mut().flat_map(|it| &mut it.load).for_each(|it| it.error = 2000);
    assert_eq!(lasting(&unsure).plan_weight_update(&topology, BalanceMetric::Load), None);
}

#[test]
fn a_lasting_difference_is_recorded_once_and_ends_with_the_load() {
    let mut topology = active_topology(4, 3, &[None; 3]);
    // The fourth shard has no report.
    let history = lasting(&loads(&[7950, 950, 950]));
    assert_eq!(history.plan_weight_update(&topology, BalanceMetric::Bytes), None);
    topology.apply(&history.plan_weight_update(&topology, BalanceMetric::Load).unwrap()).unwrap();
    assert_eq!(topology.settings()["weights.load"], "1:629145 2:78643 3:78643 4:262144");
    assert_eq!(history.plan_weight_update(&topology, BalanceMetric::Load), None);
    let idle = lasting(&loads(&[0; 4]));
    topology.apply(&idle.plan_weight_update(&topology, BalanceMetric::Load).unwrap()).unwrap();
    assert!(topology.settings().is_empty());
}
