//! Selects how many cases the enumerating and randomized tests run.
//!
//! A test that crashes a server at every disk call, or that runs a model under a hundred seeds,
//! finds most bugs within a small fraction of its cases. `cargo test` therefore runs a sample, and
//! `.ci/run full` runs the same tests again with the environment variable `TEST_DEPTH` set:
//!
//! | `TEST_DEPTH` | cases |
//! |---|---|
//! | `quick`, or not set | the same small sample in every run |
//! | `full` | all cases that a test lists |
//! | `exhaustive` | also the variants that take minutes, such as tearing long writes at every position |

use std::env::{self, VarError};
use std::sync::LazyLock;

#[derive(Clone, Copy, PartialEq, Eq)]
enum TestDepth {
    Quick,
    Full,
    Exhaustive,
}

static DEPTH: LazyLock<TestDepth> = LazyLock::new(|| match env::var("TEST_DEPTH").as_deref() {
    Ok("quick") | Err(VarError::NotPresent) => TestDepth::Quick,
    Ok("full") => TestDepth::Full,
    Ok("exhaustive") => TestDepth::Exhaustive,
    other => panic!("TEST_DEPTH must be quick, full or exhaustive, but is {other:?}"),
});

/// Returns the `quick` argument in a plain `cargo test`, and the `full` argument if `TEST_DEPTH`
/// asks for a more thorough run. The values are typically numbers of seeds or rounds.
pub fn quick_or_full<T>(quick: T, full: T) -> T {
    if *DEPTH == TestDepth::Quick { quick } else { full }
}

/// Returns whether `TEST_DEPTH` is `exhaustive`.
pub fn is_exhaustive() -> bool {
    *DEPTH == TestDepth::Exhaustive
}

/// Returns how many random inputs a fuzz target should try at the current `TEST_DEPTH`. The
/// argument is the count for `TEST_DEPTH=full`, which is scaled down for quick runs and up for
/// exhaustive ones.
pub fn fuzz_input_count(full: u64) -> u64 {
    if is_exhaustive() { full * 50 } else { quick_or_full(full / 16, full) }
}

/// Samples test cases. A plain `cargo test` gets one case from each block of consecutive cases,
/// starting with the very first case, and `one_in` is the block size. More thorough runs get all
/// cases. `cases` may be endless.
pub fn sample<I: IntoIterator>(cases: I, one_in: u64) -> impl Iterator<Item = I::Item> {
    sample_in_round(cases, one_in, 0)
}

/// Samples the cases of an inner loop as [`sample`] does, but selects different cases in each
/// `round` of the outer loop. Any `one_in` consecutive rounds together cover all cases.
pub fn sample_in_round<I: IntoIterator>(
    cases: I,
    one_in: u64,
    round: u64,
) -> impl Iterator<Item = I::Item> {
    let one_in = quick_or_full(one_in, 1);
    let select = move |(index, case)| is_selected(index, one_in, round).then_some(case);
    (0..).zip(cases).filter_map(select)
}

/// Returns whether the case at `index` represents its block of `one_in` cases.
///
/// A fixed stride would always hit the same phase of a periodic workload, for example every write
/// but no sync. The position within the block therefore advances by the golden ratio.
fn is_selected(index: u64, one_in: u64, round: u64) -> bool {
    let thousandths = index / one_in * 618 % 1000;
    index % one_in == (thousandths * one_in / 1000 + round) % one_in
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_covers_every_block_and_every_phase() {
        let selected = Vec::from_iter((0..120).filter(|index| is_selected(*index, 6, 0)));
        assert!(selected.iter().map(|index| index / 6).eq(0..20));
        assert!((0..6).all(|phase| selected.iter().any(|index| index % 6 == phase)));
    }

    #[test]
    fn consecutive_rounds_cover_all_cases() {
        for one_in in [1, 2, 7] {
            for index in 0..50 {
                assert!((3..3 + one_in).any(|round| is_selected(index, one_in, round)));
            }
        }
    }
}
