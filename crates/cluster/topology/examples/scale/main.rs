//! Measures how the topology, placement and reconciler scale with cluster size, and prints the
//! tables for `docs/scale.md`.
//!
//! ```console
//! $ cargo run --release -p aryavarth-topology --example scale
//! ```
//!
//! The first table covers clusters in a steady state. It shows the size of the topology record that
//! the meta group stores, and the run time of the functions that are called on every change. The
//! second table shows the work that the reconciler does to converge after a node is lost, added or
//! drained, using the simulation in `model.rs`. Function timings are measured on this machine,
//! whereas simulated times are machine-independent.

#![allow(clippy::disallowed_methods, reason = "it measures, so it needs the clock")]
#![allow(clippy::print_stdout, reason = "it prints tables")]

mod model;

use std::hint::black_box;
use std::time::{Duration, Instant};

use aryavarth_topology::{NodeState, Result, Topology, desired_placement, next_step};

use model::{ConvergenceStats, LIMITS, Model, ShardCopyParameters};

const FACTOR: u8 = 3;
/// The cluster sizes to measure, as `(nodes, shards)`.
const SIZES: [(u64, u16); 5] = [(3, 16), (9, 64), (30, 256), (100, 1024), (1000, 1024)];
/// Models 10 TB of user data spread over 1024 shards, copied at 100 MB/s per node.
const COPYING: ShardCopyParameters =
    ShardCopyParameters { shard_bytes: 10_000_000_000, node_rate: 100_000_000 };

fn main() -> Result<()> {
    print_steady_state_table()?;
    println!();
    print_convergence_table()
}

/// Runs `call` repeatedly and returns the fastest time, which is the one least affected by outside
/// interference.
fn time<T>(mut call: impl FnMut() -> T) -> Duration {
    let begun = Instant::now();
    let mut best = Duration::MAX;
    while best == Duration::MAX || begun.elapsed() < Duration::from_millis(300) {
        let from = Instant::now();
        black_box(call());
        best = best.min(from.elapsed());
    }
    best
}

fn ms(time: Duration) -> String {
    format!("{:.3}", time.as_secs_f64() * 1e3)
}

fn print_steady_state_table() -> Result<()> {
    println!("At rest, replication factor {FACTOR}; times in ms.");
    println!(
        "| nodes | shards | record, bytes | encode | decode | validate | wanted | next_step |"
    );
    println!("|---:|---:|---:|---:|---:|---:|---:|---:|");
    for (nodes, shards) in SIZES {
        let model = Model::new_converged(nodes, shards, FACTOR, COPYING)?;
        let topology = model.topology();
        let record = topology.encode();
        let observed = model.observed_cluster();
        let times = [
            time(|| topology.encode()),
            time(|| Topology::decode(&record)),
            time(|| topology.validate()),
            time(|| desired_placement(topology)),
            time(|| next_step(topology, &observed, LIMITS)),
        ];
        let times = times.map(ms).join(" | ");
        println!("| {nodes} | {shards} | {} | {times} |", record.len());
    }
    Ok(())
}

fn print_convergence_table() -> Result<()> {
    println!(
        "Until all is as wanted again; {} GB a shard, {} MB/s a node, {} copies a node at once.",
        COPYING.shard_bytes / 1_000_000_000,
        COPYING.node_rate / 1_000_000,
        LIMITS.copies_per_node
    );
    println!(
        "| nodes | shards | what | steps | of them logged | copies | at once | hand-overs | rounds | took, min | deciding, s | longest next_step, ms |"
    );
    println!("|---:|---:|---|---:|---:|---:|---:|---:|---:|---:|---:|---:|");
    for (nodes, shards) in SIZES {
        if nodes == 1000 {
            // Skip this size. Each node holds only three replicas, so a change to one node causes
            // no more work than with 100 nodes.
            continue;
        }
        let row = |what: &str, run| row_of(&nodes.to_string(), shards, what, run);
        let fresh = || Model::new_converged(nodes, shards, FACTOR, COPYING);
        let mut model = fresh()?;
        let partners = model.peer_count(nodes / 2);
        model.mark_node_lost(nodes / 2);
        row(&format!("a node is lost that had {partners} partners"), model.converge()?);
        let mut model = fresh()?;
        model.join()?;
        row("a node is added", model.converge()?);
        let mut model = fresh()?;
        model.set_state(nodes / 2, NodeState::Draining)?;
        row("a node is drained", model.converge()?);
    }
    let mut model = Model::new_converged(90, 1024, FACTOR, COPYING)?;
    (90..100).try_for_each(|_| model.join())?;
    row_of("90 to 100", 1024, "ten nodes are added at once", model.converge()?);
    Ok(())
}

fn row_of(nodes: &str, shards: u16, what: &str, run: ConvergenceStats) {
    println!(
        "| {nodes} | {shards} | {what} | {} | {} | {} | {} | {} | {} | {:.1} | {:.2} | {} |",
        run.steps,
        run.logged,
        run.copies,
        run.most_copies,
        run.hand_overs,
        run.rounds,
        run.took.as_secs_f64() / 60.0,
        run.deciding.as_secs_f64(),
        ms(run.longest)
    );
}
