//! The command-line options of the store benchmark.

use std::path::PathBuf;

use clap::Parser;
use serde::{Deserialize, Serialize};

use crate::data::MIN_VALUE;

/// Benchmark aryavarth and other stores on the same workloads, using one process per measurement.
#[derive(Parser)]
#[command(name = "aryavarth-bench", version)]
pub struct Args {
    /// Benchmarks to run, by name or name prefix (`get`, `durable-8w`); all by default.
    #[arg(long, value_delimiter = ',', value_name = "A,B")]
    pub rows: Vec<String>,
    /// Stores to measure; all by default.
    #[arg(long, value_delimiter = ',', value_name = "A,B")]
    pub stores: Vec<String>,
    /// Number of keys.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1000..))]
    pub keys: u64,
    /// Number of keys in the memory benchmarks [default: same as --keys].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1000..))]
    pub memory_keys: Option<u64>,
    /// Value size in bytes; multiple sizes are measured in turn.
    #[arg(long, value_delimiter = ',', default_values_t = [100], value_name = "N",
          value_parser = parse_value_len)]
    pub value: Vec<usize>,
    /// Number of runs of each measurement; the median is reported.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    pub runs: u16,
    /// Duration in seconds of the timed phase for gets, mixed workloads and durable sets.
    #[arg(long, default_value_t = 4.0)]
    pub seconds: f64,
    /// Time limit for the timed phase of loads and overwrites; any remaining writes are then made
    /// untimed.
    #[arg(long, default_value_t = 20.0, value_name = "SECONDS")]
    pub limit: f64,
    /// Maximum time to wait for disk activity to stop.
    #[arg(long = "settle", default_value_t = 15.0, value_name = "SECONDS")]
    pub idle_timeout: f64,
    /// Size in MiB of each store's own cache, if it has one.
    #[arg(long, default_value_t = 256, value_name = "N")]
    pub cache_mib: usize,
    /// Evict the files from the page cache before each run of `reopen` and of single-threaded
    /// scans.
    #[arg(long)]
    pub cold: bool,
    /// Time limit for each child process [default: derived from the number of keys].
    #[arg(long, value_name = "SECONDS")]
    pub child_limit: Option<f64>,
    /// Directory for the stores being measured [default: next to the binary].
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Also write the results of each run to this file, as one line of JSON.
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
    /// Run a quick smoke test with 20,000 keys and a single one-second run.
    #[arg(long)]
    pub quick: bool,
    /// List the available benchmarks and stores, and exit.
    #[arg(long)]
    pub list: bool,
}

/// The command-line settings that are passed on to a child process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Settings {
    pub keys: u64,
    pub memory_keys: u64,
    pub value: usize,
    pub runs: usize,
    pub seconds: f64,
    pub limit: f64,
    #[serde(rename = "settle")]
    pub idle_timeout: f64,
    pub cache_mib: usize,
    pub cold: bool,
}

fn parse_value_len(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(len) if len >= MIN_VALUE => Ok(len),
        _ => Err(format!("a value has at least {MIN_VALUE} bytes")),
    }
}

/// Parses the command line, exiting the process if it is invalid.
pub fn parse() -> Args {
    let mut args = Args::parse();
    if args.quick {
        (args.keys, args.runs, args.seconds, args.idle_timeout) = (20_000, 1, 1.0, 3.0);
        args.memory_keys = Some(20_000);
    }
    args
}

impl Args {
    /// Returns the settings for a measurement with values of `value` bytes.
    pub fn settings(&self, value: usize, runs: usize) -> Settings {
        Settings {
            keys: self.keys,
            memory_keys: self.memory_keys.unwrap_or(self.keys),
            value,
            runs,
            seconds: self.seconds,
            limit: self.limit,
            idle_timeout: self.idle_timeout,
            cache_mib: self.cache_mib,
            cold: self.cold,
        }
    }
}
