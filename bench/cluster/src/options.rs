//! The command-line options of the cluster benchmark.

use std::time::Duration;

use clap::{Parser, ValueEnum};

/// The kind of system to benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Peer {
    /// A cluster that speaks the Redis protocol and redirects with `MOVED`.
    Cluster,
    /// A single server that speaks the Redis protocol.
    Redis,
    /// An etcd cluster, using the v3 API.
    Etcd,
}

/// The workload to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Work {
    /// Set randomly chosen keys.
    Put,
    /// Get randomly chosen keys.
    Get,
    /// Set every key once, in order, and then exit.
    Fill,
}

/// Generate load on a cluster and print the results as one line of JSON.
#[derive(Clone, Debug, Parser)]
pub struct Options {
    #[arg(long, value_enum)]
    pub peer: Peer,
    #[arg(long, value_enum)]
    pub work: Work,
    /// Comma-separated list of server addresses, each as HOST:PORT.
    #[arg(long, value_delimiter = ',', required = true)]
    pub endpoints: Vec<String>,
    #[arg(long, default_value_t = 64)]
    pub clients: usize,
    /// Number of connections to each node, shared among the clients [default: one per client]
    #[arg(long)]
    pub connections: Option<usize>,
    /// Number of requests in each pipelined batch. In a cluster, a batch goes to a single node.
    #[arg(long, default_value_t = 1)]
    pub pipeline: usize,
    /// Total batches per second across all clients; a client that falls behind catches up [default:
    /// send each batch as soon as the previous one completes]
    #[arg(long)]
    pub rate: Option<f64>,
    /// Number of distinct keys.
    #[arg(long, default_value_t = 100_000)]
    pub keys: u64,
    /// Key size in bytes, from 16 to 32.
    #[arg(long, default_value_t = 24)]
    pub key_size: usize,
    /// Value size in bytes.
    #[arg(long, default_value_t = 128)]
    pub value_size: usize,
    /// Duration of the measurement in seconds. A fill stops once all keys are set, and fails if it
    /// takes longer.
    #[arg(long, default_value_t = 10.0)]
    pub seconds: f64,
    /// Duration of the unmeasured warm-up in seconds.
    #[arg(long, default_value_t = 0.0)]
    pub warm_up: f64,
    /// Stop early when standard input is closed.
    #[arg(long)]
    pub until_eof: bool,
    /// Timeout for a single attempt, in milliseconds.
    #[arg(long, default_value_t = 3_000)]
    pub timeout: u64,
    /// Milliseconds after which a failing request is no longer retried and counts as an error.
    #[arg(long, default_value_t = 15_000)]
    pub retry_timeout: u64,
    /// Number of worker threads in the load generator.
    #[arg(long, default_value_t = 2)]
    pub threads: usize,
    /// IDs of the processes whose CPU time and disk writes are reported.
    #[arg(long = "pid", value_delimiter = ',')]
    pub pids: Vec<u32>,
    /// Also report the number of successful requests in each interval of this many milliseconds.
    #[arg(long)]
    pub timeline: Option<u64>,
    /// Seed for the random number generator.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

impl Options {
    /// Validates the options, rejecting impossible or implausible values.
    pub fn check(&self) -> Result<(), String> {
        let rules = [
            (self.clients > 0, "there must be a client"),
            (
                (1..=self.clients).contains(&self.connections()),
                "there is a connection, and one for each client at most",
            ),
            (self.pipeline > 0, "a batch has one request at least"),
            (self.pipeline == 1 || self.peer != Peer::Etcd, "etcd has no pipelines"),
            (self.rate.is_none_or(|rate| rate > 0.0), "some batches are begun in a second"),
            (self.keys > 0, "there must be a key"),
            ((16..=32).contains(&self.key_size), "keys have 16 to 32 bytes"),
            (self.keys < 1_000_000_000_000, "so many keys have no names"),
            (
                self.seconds > 0.0 && self.seconds <= 36_000.0,
                "it takes some time, and ten hours at most",
            ),
            (self.warm_up >= 0.0 && self.warm_up <= 3_600.0, "warming up takes an hour at most"),
            (self.threads > 0, "there must be a thread"),
            (self.timeline != Some(0), "an interval has a millisecond at least"),
        ];
        match rules.into_iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(rule.to_owned()),
            None => Ok(()),
        }
    }

    pub fn connections(&self) -> usize {
        self.connections.unwrap_or(self.clients)
    }

    /// Returns the interval between one client's batches, if a rate is set.
    pub fn interval(&self) -> Option<Duration> {
        self.rate.map(|rate| Duration::from_secs_f64(self.clients as f64 / rate))
    }

    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout)
    }

    pub fn retry_timeout(&self) -> Duration {
        Duration::from_millis(self.retry_timeout)
    }
}
