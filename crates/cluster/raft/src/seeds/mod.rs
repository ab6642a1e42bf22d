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

use world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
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
const BUGS: [(Bug, u64); 27] = [
    (Bug::AckBeforeSync, 0),
    (Bug::VoteBeforeSync, 0),
    (Bug::CampaignBeforeSync, 21),
    (Bug::VoteForgotten, 0),
    (Bug::OldAnswerCounted, 15),
    (Bug::UnsyncedEntriesCounted, 0),
    (Bug::UnstoredEntriesAccepted, 0),
    (Bug::ReadBeforeReady, 1),
    (Bug::ReadNotConfirmed, 182),
    (Bug::FollowerAppliesFirst, 0),
    (Bug::LeaseTooLong, 0),
    (Bug::LeaseFromAnswer, 118),
    (Bug::LeaseKeptInTransfer, 40),
    (Bug::PromiseBroken, 5),
    (Bug::PromiseForgotten, 0),
    (Bug::PromiseEndsWithTerm, 663),
    (Bug::PromiseTooShort, 61),
    (Bug::RenewalForgotten, 1),
    (Bug::IdleLeaseOfMinority, 1),
    (Bug::JointSkipped, 0),
    (Bug::ChangesOverlap, 0),
    (Bug::ConfigurationsLag, 214),
    (Bug::CommitForgotten, 0),
    (Bug::VotersLeaveEarly, 0),
    (Bug::SnapshotDropsEntries, 22),
    (Bug::SlowLeaderStays, 10),
    (Bug::StuckLeaderStays, 29),
];

/// The number of seeds that `.ci/run` tries. Every planted bug must be detected within this many.
const BOUND: u64 = 10_000;

thread_local! {
    pub(crate) static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

fn run(seed: u64) -> Result<[usize; 4], String> {
    catch_unwind(|| World::new(seed).run()).unwrap_or_else(|_| Err("panic".to_owned()))
}

#[test]
fn no_seed_breaks_a_guarantee() {
    let seeds = std::env::var("SEEDS").map_or(300, |count| count.parse().expect("a number"));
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
    let is_missed = |(bug, known): &(Bug, u64)| {
        PLANTED.set(Some(*bug));
        let failure = |seed| Some((seed, run(seed).err()?));
        let found = [*known].into_iter().chain(0..BOUND).find_map(failure);
        found.inspect(|(seed, why)| println!("{bug:?}: seed {seed}: {why:.80}")).is_none()
    };
    assert_eq!(BUGS.into_iter().filter(is_missed).collect::<Vec<_>>(), []);
}
