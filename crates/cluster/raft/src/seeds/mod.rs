//! Runs groups under faults, each run determined by a seed. Planted bugs show that the runs find
//! what they should. `SEEDS=100000 cargo test -p aryavarth-raft --release` runs more of them.
//!
//! | file | content |
//! |---|---|
//! | `world.rs` | the events: messages, syncs, clients, faults |
//! | `node.rs` | one node: its disk, its clock, its values |
//! | `lasting.rs` | faults that last |
//! | `history.rs` | the guarantees of Raft |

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

/// Each with a seed that has found it. After a change of the core, the test prints the new seeds.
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

/// The number of seeds that `.ci/run` runs. They must find each bug.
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
