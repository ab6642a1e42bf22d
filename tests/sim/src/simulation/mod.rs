//! Simulates a cluster of complete nodes in one process, driven by a single seed.
//!
//! ```text
//!  seed ─▶ world ─▶ machines: disk · clock · node, server ◀─▶ FaultyNetwork
//!            │           │ Raft log operations
//!            │           ▼
//!            │         RaftChecker: verifies Raft's guarantees at each step
//!            ├─▶ clients ─▶ History ─▶ linearizable?
//!            └─▶ nemesis: injects crashes, pauses, partitions, clock errors, disk faults, …
//! ```
//!
//! Everything runs on one thread with Tokio's paused clock, so the seed determines every event.
//! Comparing the [trace hash](Outcome::trace) of two runs verifies this. See
//! `docs/decisions/testing.md`.
//!
//! | file | content |
//! |---|---|
//! | `world.rs` | one run: bootstraps a cluster, injects faults, heals it and checks the result |
//! | `cluster.rs`, `placement.rs` | the machines of a run, and the actual and desired placement of replicas and leaders |
//! | `machine.rs`, `clients.rs` | simulated machines and clients |
//! | `client_protocol.rs`, `expiry.rs`, `history.rs` | requests and replies, expiring keys, and the history that clients observed |
//! | `collections.rs`, `queues.rs`, `streams.rs` | workloads and invariants for large collections |
//! | `transactions.rs` | the workload and checks for multi-key transactions |
//! | `stream_history.rs` | the history that clients observed on streams |
//! | `nemesis.rs`, `network_faults.rs`, `disk_corruption.rs`, `recovery.rs` | injecting and healing faults |
//! | `supervisor.rs`, `operator.rs`, `background_work.rs` | restarts, node replacement, compaction and checkpoints |
//! | `raft_checker.rs`, `watched_store.rs` | checks on the log operations of Raft groups |
//! | `copy_checker.rs` | checks that a replica is never dropped while its shard needs it |
//! | `final_checks.rs`, `judge.rs` | the invariants after healing, and the client that verifies them |
//! | `failover.rs` | checks that a failure interrupts writes only briefly if the status is `ok`, even with slow followers |
//! | `second_fault.rs` | a long outage of one node while another is being replaced |
//! | `repair.rs` | checks that corrupt and wrong records on all replicas are repaired despite a second fault |
//! | `scale.rs` | a large cluster that grows, loses a zone and shrinks |
//! | `scripted_cluster.rs` | a fault-free cluster for golden scripts |
//! | `trace.rs` | the hash of all events |

mod background_work;
mod client_protocol;
mod clients;
mod cluster;
mod collections;
mod copy_checker;
mod disk_corruption;
mod expiry;
mod failover;
mod final_checks;
mod history;
mod judge;
mod machine;
mod nemesis;
mod network_faults;
mod operator;
mod placement;
mod queues;
mod raft_checker;
mod recovery;
mod repair;
mod scale;
mod scripted_cluster;
mod second_fault;
mod stream_history;
mod streams;
mod supervisor;
mod trace;
mod transactions;
mod watched_store;
mod world;

use std::cell::RefCell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use aryavarth::planted::{PlantedBug, inject_bug};
use tokio::runtime::{Builder, Runtime};

pub use cluster::{FIRST_LOW_MEMORY_SEED, FIRST_REPLICATED_SEED};
pub use machine::MachineId;
pub use network_faults::{LinkFault, LinkFaults};
pub use scale::PhaseStats;
pub use scripted_cluster::{ClusterPlan, NoReplyReason, ScriptedCluster};
pub use trace::TraceMode;
use world::ClusterSimulation;

/// The result of running the simulation with one seed.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub seed: u64,
    /// A hash of all events in the run, which is identical for every run of the same seed.
    pub trace: u64,
    /// The number of events.
    pub events: u64,
    /// The total number of log entries committed across all shards.
    pub committed: u64,
    /// The total number of Raft terms that had a leader, across all shards.
    pub leaders: u64,
    /// The number of client requests, and the number of those that received a reply.
    pub calls: (usize, usize),
    /// A description of the first violated guarantee, or `None` if the run passed.
    pub violation: Option<String>,
}

thread_local! {
    /// The panic messages collected from the simulation running on this thread.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
    /// The first panic in a background task of a scripted cluster. Panics outside tasks propagate
    /// to the test normally.
    static TASK_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Installs a hook that records panics during simulations, including those in tasks, which the
/// runtime would swallow.
fn watch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let default = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            PANICS.with_borrow_mut(|panics| {
                let Some(panics) = panics else {
                    if tokio::task::try_id().is_some() {
                        TASK_PANIC.set(TASK_PANIC.take().or_else(|| Some(panic.to_string())));
                    }
                    return default(panic);
                };
                let trace = std::backtrace::Backtrace::capture();
                let message = format!("{panic}\n{trace}");
                // Print both messages now, because a panic while another is unwinding aborts the
                // process.
                if let Some(first) = panics.first() {
                    eprintln!("{first}\n{message}");
                }
                panics.push(message);
            });
        }));
    });
}

/// Runs `act` and catches a panic, which the hook records.
fn caught<T>(act: impl FnOnce() -> T) -> Result<T, String> {
    panic::catch_unwind(AssertUnwindSafe(act)).map_err(|_| "a panic".into())
}

/// Builds a single-threaded runtime whose clock advances only when all tasks are waiting.
fn paused_runtime() -> Runtime {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime without I/O can be created")
}

/// Runs the simulation for one seed, optionally with a planted bug.
///
/// # Panics
/// Panics if the runtime cannot be created.
pub fn run(seed: u64, bug: Option<PlantedBug>, events: TraceMode) -> Outcome {
    simulate(seed, bug, || ClusterSimulation::new(seed, events), async |world| world.run().await)
}

/// Simulates a cluster that grows to `nodes` nodes, loses a zone and shrinks again. Calls `report`
/// at the end of each phase.
///
/// # Panics
/// Panics if the runtime cannot be created.
pub fn run_large_cluster(
    seed: u64,
    nodes: u8,
    events: TraceMode,
    report: impl FnMut(PhaseStats),
) -> Outcome {
    let scale = async |world: &mut ClusterSimulation| {
        world.run_scaling_scenario(nodes.into(), report).await
    };
    simulate(seed, None, || ClusterSimulation::for_large_cluster(seed, events), scale)
}

fn simulate(
    seed: u64,
    bug: Option<PlantedBug>,
    create: impl FnOnce() -> ClusterSimulation,
    live: impl AsyncFnOnce(&mut ClusterSimulation) -> Result<(), String>,
) -> Outcome {
    watch_panics();
    PANICS.set(Some(Vec::new()));
    inject_bug(bug);
    // Seed the thread-local generator, which servers use to pick keys to evict and random elements.
    fastrand::seed(seed);
    let runtime = paused_runtime();
    let mut world = runtime.block_on(async { create() });
    let judged = caught(|| runtime.block_on(live(&mut world))).flatten();
    let ended = caught(|| drop(runtime));
    let trace = world.cluster.trace.clone();
    let checker = &world.cluster.environment.raft_checker;
    let (count, hash) = trace.fingerprint();
    let mut outcome = Outcome {
        seed,
        trace: hash,
        events: count,
        committed: world.cluster.shards.iter().map(|shard| checker.committed_count(*shard)).sum(),
        leaders: checker.election_count(),
        calls: world.history.call_counts(),
        violation: None,
    };
    let dropped = caught(|| drop(world)).and(trace.check_no_leaks());
    inject_bug(None);
    let panicked =
        PANICS.take().into_iter().flatten().next().map(|panic| format!("panic: {panic}"));
    outcome.violation = panicked.or(judged.and(ended).and(dropped).err());
    outcome
}
