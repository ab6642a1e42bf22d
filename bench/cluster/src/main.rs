//! A load generator for Aryavarth, Redis and etcd clusters, so that all three can be measured with
//! the same client.
//!
//! ```text
//!  each client:  generate a batch ─▶ send it ─▶ wait for all replies ─▶ record latency ─▶ repeat
//!  at the end:   merge the statistics of all clients ─▶ print one line of JSON
//! ```
//!
//! The load is closed-loop: each client has one batch in flight, so the number of clients is the
//! concurrency. A batch is retried until it succeeds or the retry timeout expires. Its latency
//! covers all attempts, because that is how long a user would have waited.
//!
//! Start reading at `options` and `load`. The two kinds of client are `cluster`, which speaks the
//! Redis protocol over dedicated or shared connections, and `etcd`. The `tally` and `usage` modules
//! collect the reported statistics.

mod cluster;
mod data;
mod etcd;
mod line;
mod load;
mod options;
mod resp;
mod tally;
mod usage;

use std::process::ExitCode;

use clap::Parser;

use options::Options;

fn main() -> ExitCode {
    let options = Options::parse();
    match run(&options) {
        Ok(line) => {
            println!("{line}");
            ExitCode::SUCCESS
        }
        Err(why) => {
            eprintln!("aryavarth-cluster-bench: {why}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Result<String, String> {
    options.check()?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(options.threads)
        .enable_all()
        .build()
        .map_err(|error| format!("no runtime: {error}"))?;
    let report = runtime.block_on(load::run(options))?;
    // Do not wait for streams that are still blocked on a server that has gone away.
    runtime.shutdown_background();
    serde_json::to_string(&report).map_err(|error| error.to_string())
}
