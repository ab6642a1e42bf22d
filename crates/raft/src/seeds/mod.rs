//! Runs groups under faults, each run determined by a seed. Planted bugs show that the runs find
//! what they should. `SEEDS=100000 cargo test -p aryavarth-raft --release` runs more of them.
//!
//! | file | content |
//! |---|---|
//! | `world.rs` | the events: messages, syncs, clients, faults |
//! | `node.rs` | one node: its disk, its clock, its values |
//! | `history.rs` | the guarantees of Raft |

mod history;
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
    GapAccepted,
    DuplicateTruncates,
    UncheckedEntriesCommitted,
    EarlierTermCommitted,
    ReadBeforeReady,
    ReadNotConfirmed,
    FollowerAppliesFirst,
    LeaseTooLong,
    LeaseKeptInTransfer,
    PromiseBroken,
    JointSkipped,
    ChangesOverlap,
    SnapshotDropsEntries,
}

/// Each with a seed that has found it. After a change of the core, the test prints the new seeds.
const BUGS: [(Bug, u64); 18] = [
    (Bug::AckBeforeSync, 0),
    (Bug::VoteBeforeSync, 0),
    (Bug::VotesTwice, 5),
    (Bug::ShorterLogElected, 0),
    (Bug::OldLeaderAccepted, 0),
    (Bug::GapAccepted, 0),
    (Bug::DuplicateTruncates, 0),
    (Bug::UncheckedEntriesCommitted, 4),
    (Bug::EarlierTermCommitted, 274),
    (Bug::ReadBeforeReady, 0),
    (Bug::ReadNotConfirmed, 705),
    (Bug::FollowerAppliesFirst, 0),
    (Bug::LeaseTooLong, 13),
    (Bug::LeaseKeptInTransfer, 21),
    (Bug::PromiseBroken, 6),
    (Bug::JointSkipped, 0),
    (Bug::ChangesOverlap, 0),
    (Bug::SnapshotDropsEntries, 5),
];

/// Seeds within which each bug must be found.
const BOUND: u64 = 5_000;

thread_local! {
    pub(crate) static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

#[test]
#[ignore = "long; `.ci/run full` runs it"]
fn no_seed_breaks_a_guarantee() {
    let seeds = std::env::var("SEEDS").map_or(300, |count| count.parse().expect("a number"));
    let mut sums = [0; 4];
    for seed in 0..seeds {
        let counts = World::new(seed).run().unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }
    let [calls, leaders, configs, snapshots] = sums;
    println!("{calls} calls, {leaders} leaders, {configs} configurations, {snapshots} snapshots");
    assert!(sums.iter().all(|sum| *sum as u64 > seeds), "the seeds do too little");
}

#[test]
fn a_seed_finds_each_planted_bug() {
    let is_missed = |(bug, known): &(Bug, u64)| {
        PLANTED.set(Some(*bug));
        let failure = |seed| match catch_unwind(|| World::new(seed).run()) {
            Ok(outcome) => Some((seed, outcome.err()?)),
            Err(_) => Some((seed, "panic".to_owned())),
        };
        let found = [*known].into_iter().chain(0..BOUND).find_map(failure);
        found.inspect(|(seed, why)| println!("{bug:?}: seed {seed}: {why:.80}")).is_none()
    };
    assert_eq!(BUGS.into_iter().filter(is_missed).collect::<Vec<_>>(), []);
}
