//! The command-line runner for the simulation.
//!
//! ```text
//!  aryavarth-sim --seeds 0..1000        runs each seed, and prints how to reproduce any failure
//!  aryavarth-sim --seed 17 --print      runs one seed and prints every event
//!  aryavarth-sim --seeds 0..100 --bug StaleOverlay
//!  aryavarth-sim --seed 1 --nodes 100   a cluster grows, loses a zone and shrinks
//! ```
//!
//! The exit code is 0 if all seeds pass, 1 if any seed fails or panics, and 2 if the arguments are
//! invalid.

use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};

use aryavarth::planted::PlantedBug;
use aryavarth_sim::simulation::{Outcome, TraceMode, run, run_large_cluster};
use clap::Parser;
use parking_lot::Mutex;

/// Simulates whole clusters deterministically in one process, injects faults, and checks their
/// guarantees.
#[derive(Debug, Parser)]
#[command(name = "aryavarth-sim")]
struct Arguments {
    /// The seeds to run, as FIRST..END. Seeds from 1000000 simulate a replicated server. Seeds from
    /// 2000000 (cluster) and 3000000 (replicated server) have logs larger than memory.
    #[arg(long, value_parser = range, default_value = "0..100", conflicts_with = "seed")]
    seeds: Range<u64>,
    /// Run a single seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Print every simulation event and the nodes' log messages.
    #[arg(long)]
    print: bool,
    /// Inject a known bug, to check that the simulation detects it.
    #[arg(long, value_parser = bug)]
    bug: Option<PlantedBug>,
    /// Instead of injecting random faults, grow to this many nodes in three zones, lose a zone, and
    /// shrink to six nodes.
    #[arg(long, value_parser = clap::value_parser!(u8).range(9..=250), conflicts_with = "bug")]
    nodes: Option<u8>,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = std::thread::available_parallelism().map_or(1, usize::from))]
    threads: usize,
}

fn range(text: &str) -> Result<Range<u64>, String> {
    let parsed = text.split_once("..").and_then(|(first, end)| {
        let range = first.parse().ok()?..end.parse().ok()?;
        (range.start < range.end).then_some(range)
    });
    parsed.ok_or_else(|| "not a range, such as 0..1000".into())
}

fn bug(text: &str) -> Result<PlantedBug, String> {
    let found =
        PlantedBug::ALL.into_iter().find(|bug| format!("{bug:?}").eq_ignore_ascii_case(text));
    found.ok_or_else(|| {
        let names: Vec<String> = PlantedBug::ALL.iter().map(|bug| format!("{bug:?}")).collect();
        format!("not one of {}", names.join(", "))
    })
}

#[expect(clippy::print_stdout, reason = "this is what the program is for")]
fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let seeds = arguments.seed.map_or(arguments.seeds.clone(), |seed| seed..seed + 1);
    let events = if arguments.print { TraceMode::Printed } else { TraceMode::Hashed };
    if arguments.print {
        let nodes = tracing_subscriber::fmt().with_target(false).without_time();
        nodes.with_ansi(false).with_writer(std::io::stderr).init();
    }
    let next = AtomicU64::new(seeds.start);
    let outcomes: Mutex<Vec<Outcome>> = Mutex::default();
    std::thread::scope(|scope| {
        for _ in 0..arguments.threads.max(1) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::SeqCst);
                    if seed >= seeds.end {
                        return;
                    }
                    let outcome = match arguments.nodes {
                        Some(nodes) => {
                            run_large_cluster(seed, nodes, events, |phase| println!("{phase}"))
                        }
                        None => run(seed, arguments.bug, events),
                    };
                    report(&outcome, &arguments);
                    outcomes.lock().push(outcome);
                }
            });
        }
    });
    let outcomes = outcomes.into_inner();
    let sum = |of: fn(&Outcome) -> u64| outcomes.iter().map(of).sum::<u64>();
    let failed = outcomes.iter().filter(|outcome| outcome.violation.is_some()).count();
    let calls: usize = outcomes.iter().map(|outcome| outcome.calls.0).sum();
    let answered: usize = outcomes.iter().map(|outcome| outcome.calls.1).sum();
    println!(
        "{} seeds, {failed} failed; {} events, {} entries committed, {} leaders, {calls} calls, {answered} answered",
        outcomes.len(),
        sum(|outcome| outcome.events),
        sum(|outcome| outcome.committed),
        sum(|outcome| outcome.leaders),
    );
    if arguments.seed.is_some() {
        outcomes.iter().for_each(|outcome| println!("trace {:016x}", outcome.trace));
    }
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

#[expect(clippy::print_stdout, reason = "this is what the program is for")]
fn report(outcome: &Outcome, arguments: &Arguments) {
    let Some(violation) = &outcome.violation else { return };
    let nodes = arguments.nodes.map_or_else(String::new, |nodes| format!(" --nodes {nodes}"));
    let bug = arguments.bug.map_or_else(String::new, |bug| format!(" --bug {bug:?}"));
    println!("seed {} FAILED {violation}", outcome.seed);
    let again =
        format!("cargo run -p aryavarth-sim --release -- --seed {}{nodes}{bug}", outcome.seed);
    println!("    again: {again}");
}
