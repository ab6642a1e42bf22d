//! Whole nodes in one process, under one seed.
//!
//! ```text
//!  seed ─▶ World ─▶ machines: disk · clock · node, server ◀─▶ FaultyNetwork: delays, losses, partitions
//!            │           │ what groups do to their logs
//!            │           ▼
//!            │         RaftChecker: Raft's guarantees, at each step
//!            ├─▶ clients ─▶ History ─▶ linearizable?
//!            └─▶ nemesis: crashes, pauses, partitions, clocks, full and corrupt disks, purges, moves
//! ```
//!
//! Everything runs on one thread with tokio's paused clock, so a seed determines all events. The
//! hash of the [trace](Outcome::trace) shows that. See `docs/decisions/testing.md`.
//!
//! | file | content |
//! |---|---|
//! | `world.rs` | one run: founds a cluster, injects faults, heals, checks |
//! | `cluster.rs`, `placement.rs` | the machines of a run; where replicas and leaders are, and should be |
//! | `machine.rs`, `clients.rs` | a machine with its node; clients |
//! | `client_protocol.rs`, `expiry.rs`, `history.rs` | requests and replies; keys that expire; what clients saw |
//! | `collections.rs`, `queues.rs`, `streams.rs` | clients of large collections, and what must hold for them |
//! | `transactions.rs` | clients of transactions over several keys, and their check |
//! | `stream_history.rs` | what clients saw of streams |
//! | `nemesis.rs`, `network_faults.rs`, `disk_corruption.rs`, `recovery.rs` | faults, and their ends |
//! | `supervisor.rs`, `operator.rs`, `background_work.rs` | restarts; replacement of nodes; compaction and checkpoints |
//! | `raft_checker.rs`, `watched_store.rs` | checks what the groups do to their logs |
//! | `copy_checker.rs` | checks that no copy is dropped that its shard needs |
//! | `final_checks.rs`, `judge.rs` | what must hold after healing; the client that checks it |
//! | `failover.rs` | if the status is `ok` with slow followers, a failure stops writes only briefly |
//! | `second_fault.rs` | a node is down for long while another one is replaced |
//! | `repair.rs` | corrupt and wrong records on all replicas are repaired, despite a second fault |
//! | `scale.rs` | a large cluster that grows, loses a zone and shrinks |
//! | `scripted_cluster.rs` | a cluster without faults, for golden scripts |
//! | `trace.rs` | hash of all events |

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

use aryavarth::planted::{Planted, plant};
use tokio::runtime::{Builder, Runtime};

pub use cluster::{FIRST_COLD_SEED, FIRST_REPLICATED_SEED};
pub use machine::MachineId;
pub use network_faults::{LinkFault, LinkFaults};
pub use scale::Phase;
pub use scripted_cluster::{NoReply, Plan, ScriptedCluster};
pub use trace::Events;
use world::World;

/// The result of a seed.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub seed: u64,
    /// A hash of all events.
    pub trace: u64,
    /// The number of events.
    pub events: u64,
    /// Committed entries of all shards.
    pub committed: u64,
    /// Terms with a leader, of all shards.
    pub leaders: u64,
    /// Client requests, and how many were answered.
    pub calls: (usize, usize),
    /// The first violated guarantee.
    pub violation: Option<String>,
}

thread_local! {
    /// The panics of the simulation that this thread runs.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
    /// The first panic in a task of a scripted cluster. Other panics reach the test by themselves.
    static TASK_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Records panics in simulations, also those in tasks, which the runtime would swallow.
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
                // A panic during the unwinding of another one ends the process, so both are printed.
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

/// A runtime with one thread, whose clock advances only while all tasks wait.
fn paused_runtime() -> Runtime {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime without I/O can be created")
}

/// Runs a seed, with a planted bug if given.
///
/// # Panics
/// If the runtime cannot be created.
pub fn run(seed: u64, bug: Option<Planted>, events: Events) -> Outcome {
    simulate(seed, bug, || World::new(seed, events), async |world| world.run().await)
}

/// Grows a cluster to `nodes`, takes a zone away and shrinks it. Reports the end of each phase.
///
/// # Panics
/// If the runtime cannot be created.
pub fn run_large(seed: u64, nodes: u8, events: Events, report: impl FnMut(Phase)) -> Outcome {
    let scale = async |world: &mut World| world.scale(nodes.into(), report).await;
    simulate(seed, None, || World::large(seed, events), scale)
}

fn simulate(
    seed: u64,
    bug: Option<Planted>,
    create: impl FnOnce() -> World,
    live: impl AsyncFnOnce(&mut World) -> Result<(), String>,
) -> Outcome {
    watch_panics();
    PANICS.set(Some(Vec::new()));
    plant(bug);
    // The generator of this thread, with which servers choose keys to evict and random elements.
    fastrand::seed(seed);
    let runtime = paused_runtime();
    let mut world = runtime.block_on(async { create() });
    let judged = caught(|| runtime.block_on(live(&mut world))).flatten();
    let ended = caught(|| drop(runtime));
    let trace = world.cluster.trace.clone();
    let checker = &world.cluster.environment.raft_checker;
    let (count, hash) = trace.sum();
    let mut outcome = Outcome {
        seed,
        trace: hash,
        events: count,
        committed: world.cluster.shards.iter().map(|shard| checker.chosen(*shard)).sum(),
        leaders: checker.leaders(),
        calls: world.history.counts(),
        violation: None,
    };
    let dropped = caught(|| drop(world)).and(trace.end());
    plant(None);
    let panicked =
        PANICS.take().into_iter().flatten().next().map(|panic| format!("panic: {panic}"));
    outcome.violation = panicked.or(judged.and(ended).and(dropped).err());
    outcome
}
