//! Tests lookup speed in inner nodes whose separators share long prefixes.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::*;

/// Returns this thread's CPU time, which excludes time spent running other processes.
fn now() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Fills a tree and returns a closure that measures the time to look up all of its keys.
fn searches(key: KeyGenerator) -> impl Fn() -> Duration {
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

/// When the root spans several collections, the inline bytes of its separator keys hold only the
/// collection ID, so lookups must also compare the remaining bytes. This must not make them much
/// slower.
#[test]
fn searches_in_several_collections_take_no_longer_than_in_one() {
    let one = searches(|n| element(0, n));
    let several = searches(|n| element(n % 4, n));
    // Alternate the measurements, because the speed of a shared machine fluctuates.
    let mut ratios: Vec<f64> = (0..15).map(|_| several().div_duration_f64(one())).collect();
    ratios.sort_by(f64::total_cmp);
    assert!(ratios[ratios.len() / 2] < 2.0, "{ratios:?}");
}
