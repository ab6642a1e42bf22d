//! Randomized tests that run Raft groups under injected faults. Each run is fully determined by its
//! seed, and deliberately planted bugs verify that the tests detect what they should. To try more
//! seeds, run `SEEDS=100000 cargo test -p aryavarth-raft --release`.
//!
//! | file | content |
//! |---|---|
//! | `world.rs` | the event loop: messages, syncs, clients and faults |
//! | `node.rs` | a simulated node with its disk, clock and values |
//! | `lasting.rs` | persistent network faults |
//! | `history.rs` | checks of Raft's safety guarantees |

mod history;
mod lasting;
mod node;
mod world;

use std::cell::Cell;
use std::panic::catch_unwind;

use aryavarth_testkit::quick_or_full;
use world::RaftSimulation;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlantedBug {
    AckBeforeSync,
    VoteBeforeSync,
    CampaignBeforeSync,
    VoteForgotten,
    OldAnswerCounted,
    UnsyncedEntriesCounted,
    UnstoredEntriesAccepted,
    ReadBeforeReady,
    ReadNotConfirmed,
    FollowerAppliesFirst,
    LeaseTooLong,
    LeaseFromAnswer,
    LeaseKeptInTransfer,
    PromiseBroken,
    PromiseForgotten,
    PromiseEndsWithTerm,
    PromiseTooShort,
    RenewalForgotten,
    IdleLeaseOfMinority,
    JointSkipped,
    ChangesOverlap,
    ConfigurationsLag,
    CommitForgotten,
    VotersLeaveEarly,
    SnapshotDropsEntries,
    SlowLeaderStays,
    StuckLeaderStays,
}

/// Every planted bug, paired with a seed that is known to detect it. If a change to the Raft core
/// invalidates a seed, the test prints a new one.
const BUGS: [(PlantedBug, u64); 27] = [
    (PlantedBug::AckBeforeSync, 0),
    (PlantedBug::VoteBeforeSync, 0),
    (PlantedBug::CampaignBeforeSync, 21),
    (PlantedBug::VoteForgotten, 0),
    (PlantedBug::OldAnswerCounted, 15),
    (PlantedBug::UnsyncedEntriesCounted, 0),
    (PlantedBug::UnstoredEntriesAccepted, 0),
    (PlantedBug::ReadBeforeReady, 1),
    (PlantedBug::ReadNotConfirmed, 182),
    (PlantedBug::FollowerAppliesFirst, 0),
    (PlantedBug::LeaseTooLong, 0),
    (PlantedBug::LeaseFromAnswer, 118),
    (PlantedBug::LeaseKeptInTransfer, 40),
    (PlantedBug::PromiseBroken, 5),
    (PlantedBug::PromiseForgotten, 0),
    (PlantedBug::PromiseEndsWithTerm, 663),
    (PlantedBug::PromiseTooShort, 61),
    (PlantedBug::RenewalForgotten, 1),
    (PlantedBug::IdleLeaseOfMinority, 1),
    (PlantedBug::JointSkipped, 0),
    (PlantedBug::ChangesOverlap, 0),
    (PlantedBug::ConfigurationsLag, 214),
    (PlantedBug::CommitForgotten, 0),
    (PlantedBug::VotersLeaveEarly, 0),
    (PlantedBug::SnapshotDropsEntries, 22),
    (PlantedBug::SlowLeaderStays, 10),
    (PlantedBug::StuckLeaderStays, 29),
];

/// The number of seeds that `.ci/run full` tries. Every planted bug must be found within this many.
const CI_SEED_COUNT: u64 = 10_000;

thread_local! {
    pub(crate) static PLANTED: Cell<Option<PlantedBug>> = const { Cell::new(None) };
}

fn run(seed: u64) -> Result<[usize; 4], String> {
    catch_unwind(|| RaftSimulation::new(seed).run()).unwrap_or_else(|_| Err("panic".to_owned()))
}

#[test]
fn no_seed_breaks_a_guarantee() {
    let seeds = std::env::var("SEEDS")
        .map_or(quick_or_full(40, 300), |count| count.parse().expect("a number"));
    let mut sums = [0; 4];
    let mut failed = Vec::new();
    for seed in 0..seeds {
        match run(seed) {
            Ok(counts) => sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count),
            Err(why) => failed.push(format!("seed {seed}: {why}")),
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    let [calls, leaders, configs, snapshots] = sums;
    println!("{calls} calls, {leaders} leaders, {configs} configurations, {snapshots} snapshots");
    assert!(sums.iter().all(|sum| *sum as u64 > seeds), "the seeds do too little");
}

#[test]
fn a_seed_finds_each_planted_bug() {
    let is_missed = |(bug, known): &(PlantedBug, u64)| {
        PLANTED.set(Some(*bug));
        let failure = |seed| Some((seed, run(seed).err()?));
        let found = [*known].into_iter().chain(0..CI_SEED_COUNT).find_map(failure);
        found.inspect(|(seed, why)| println!("{bug:?}: seed {seed}: {why:.80}")).is_none()
    };
    assert_eq!(BUGS.into_iter().filter(is_missed).collect::<Vec<_>>(), []);
}
