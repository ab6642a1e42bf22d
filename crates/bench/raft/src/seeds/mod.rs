//! Runs groups under faults, each run determined by a seed. Planted bugs show that the runs find
//! what they should.

mod node;
mod world;

use std::cell::Cell;
use std::panic::catch_unwind;

use world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    AckBeforeSync,
    VoteBeforeSync,
    VotesTwice,
    ShorterLogElected,
    OldLeaderAccepted,
    PreviousTermIgnored,
    DuplicateTruncates,
    UncheckedEntriesCommitted,
    EarlierTermCommitted,
    ReadBeforeReady,
    LeaseTooLong,
    PromiseBroken,
    PromiseForgotten,
}

const BUGS: [Bug; 13] = [
    Bug::AckBeforeSync,
    Bug::VoteBeforeSync,
    Bug::VotesTwice,
    Bug::ShorterLogElected,
    Bug::OldLeaderAccepted,
    Bug::PreviousTermIgnored,
    Bug::DuplicateTruncates,
    Bug::UncheckedEntriesCommitted,
    Bug::EarlierTermCommitted,
    Bug::ReadBeforeReady,
    Bug::LeaseTooLong,
    Bug::PromiseBroken,
    Bug::PromiseForgotten,
];

thread_local! {
    pub(crate) static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("SEEDS").map_or(5_000, |count| count.parse().expect("SEEDS is a number"))
}

#[test]
fn no_seed_breaks_an_invariant() {
    let (mut answered, mut leaders) = (0, 0);
    for seed in seeds() {
        let summary = World::new(seed).run().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        answered += summary.answered;
        leaders += summary.leaders;
    }
    println!("{} seeds, {answered} answered calls, {leaders} elected leaders", seeds().end);
}

#[test]
fn a_seed_finds_each_planted_bug() {
    let is_missed = |bug: &Bug| {
        PLANTED.set(Some(*bug));
        let failure = |seed| match catch_unwind(|| World::new(seed).run()) {
            Ok(outcome) => Some((seed, outcome.err()?)),
            Err(_) => Some((seed, "the core panicked".to_owned())),
        };
        let found = seeds().find_map(failure);
        found.inspect(|(seed, why)| println!("{bug:?}: seed {seed}: {why:.80}")).is_none()
    };
    assert_eq!(BUGS.into_iter().filter(is_missed).collect::<Vec<_>>(), []);
}
