//! Inner nodes whose separators begin alike.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::*;

/// The CPU time of this thread, which other processes do not change.
fn now() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Fills a tree. Returns a function that measures a search for all its keys.
fn searches(key: Keys) -> impl Fn() -> Duration {
    let tree = Tree::new();
    let mut log = Log::default();
    let keys: Vec<Vec<u8>> = (0..40_000).map(key).collect();
    keys.iter().for_each(|key| _ = insert(&tree, &mut log, key));
    move || {
        let guard = pin();
        let view = tree.view(&guard);
        let begun = now();
        keys.iter().for_each(|key| assert!(matches!(view.find(key, &log), Ok(Some(_)))));
        now() - begun
    }
}

/// The root has separators of all collections. Their heads only have the number of the collection.
#[test]
fn searches_in_several_collections_take_no_longer_than_in_one() {
    let one = searches(|n| element(0, n));
    let several = searches(|n| element(n % 4, n));
    // In turns, as the speed of a shared machine changes.
    let mut ratios: Vec<f64> = (0..15).map(|_| several().div_duration_f64(one())).collect();
    ratios.sort_by(f64::total_cmp);
    assert!(ratios[ratios.len() / 2] < 2.0, "{ratios:?}");
}
