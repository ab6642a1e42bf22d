//! Benchmarks Aryavarth and other embedded stores on identical workloads in a single run.
//!
//! The binary has two roles. As the *parent*, it iterates over rows (the benchmarks) and stores,
//! and spawns a copy of itself for each combination. As the *child*, it opens one store, runs one
//! workload and prints its measurements. Using a separate process for each measurement keeps one
//! store's memory, CPU time and caches from affecting the results of the next.
//!
//! | module | contents |
//! |---|---|
//! | [`cli`] | the command-line options |
//! | [`rows`] | the catalogue of benchmarks |
//! | [`stores`] | an adapter for each store, and the failures that each durability setting survives |
//! | [`workloads`] | the workloads, with one file per family |
//! | [`machine`] | measurements of the hardware's limits |
//! | [`child`], [`runner`] | the protocol between parent and child, and the parent's main loop |
//! | [`metrics`] | the metrics of a run and their medians |

mod child;
mod cli;
mod data;
mod latency;
mod machine;
mod metrics;
mod random;
mod rows;
mod runner;
mod scratch;
mod stores;
mod usage;
mod workloads;

use std::process::ExitCode;

/// A result with a boxed error, which is sufficient because this tool only ever prints errors.
pub type Result<T, E = Box<dyn std::error::Error + Send + Sync>> = std::result::Result<T, E>;

fn main() -> ExitCode {
    if let Some(task) = child::task_from_args() {
        return child::run(&task);
    }
    match runner::run(&cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("aryavarth-bench: {error}");
            ExitCode::FAILURE
        }
    }
}
