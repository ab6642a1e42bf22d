//! Runs closed-loop clients for the configured duration and builds the report.

use std::future::Future;
use std::io::Read;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use fastrand::Rng;
use serde::Serialize;

use crate::cluster::{Routing, Shared, WireClient};
use crate::data::{Keys, Values};
use crate::etcd::EtcdClient;
use crate::line::Lines;
use crate::options::{Options, Peer, Work};
use crate::tally::{Successes, Tally};
use crate::usage::Usage;

/// Interval at which the main task checks whether the run should stop.
const LOOK: Duration = Duration::from_millis(20);

/// A request to get or set one key.
#[derive(Clone, Debug)]
pub struct Request {
    pub key: Vec<u8>,
    /// The value to set, or `None` for a get.
    pub value: Option<Vec<u8>>,
}

/// A benchmark client, which has one batch of requests in flight at a time.
pub trait Client: Send + 'static {
    /// Executes `batch`, retrying failed requests. Returns how many succeeded and records the
    /// failures in `tally`.
    fn carry_out(
        &mut self,
        batch: &[Request],
        tally: &mut Tally,
    ) -> impl Future<Output = usize> + Send;

    /// Returns whether requests for the two keys may be sent in the same batch.
    fn together(&self, _one: &[u8], _other: &[u8]) -> bool {
        true
    }
}

/// The results of a run, which are printed as JSON.
#[derive(Debug, Serialize)]
pub struct Report {
    peer: String,
    work: String,
    clients: usize,
    pipeline: usize,
    seconds: f64,
    ops: u64,
    ops_per_s: f64,
    p50_ms: f64,
    p95_ms: f64,
    p99_ms: f64,
    max_ms: f64,
    longest_gap_ms: u64,
    errors: u64,
    first_error: Option<String>,
    redirects: u64,
    refused: u64,
    lost: u64,
    missing: u64,
    client_cpu_seconds: Option<f64>,
    /// The resource usage of each process given with `--pid`, in order. An entry is null if the
    /// process was missing at the start or end of the run.
    servers: Vec<Option<Usage>>,
    /// The start of the measured period, in Unix milliseconds.
    began_unix_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeline: Option<Vec<u64>>,
}

/// The schedule and state shared by all clients of a run.
struct Plan {
    options: Options,
    /// The time at which the warm-up ends and measurement starts.
    counts: Instant,
    /// The scheduled end of the run.
    end: Instant,
    /// The time at which an early stop was requested, if it was.
    stopped: OnceLock<Instant>,
    successes: Successes,
    /// The number of the next key to write in the fill workload.
    next: AtomicU64,
    keys: Keys,
    values: Values,
}

pub async fn run(options: &Options) -> Result<Report, String> {
    let plan = Arc::new(Plan::new(options));
    match options.peer {
        Peer::Etcd => {
            let connections = options.connections();
            let connected: Vec<_> =
                (0..connections).map(|_| EtcdClient::new(options)).collect::<Result<_, _>>()?;
            // Clients that share the same connections should start with different endpoints.
            let clients = (0..options.clients).map(|number| {
                connected[number % connections].beginning_at(number + number / connections)
            });
            drive(&plan, clients.collect()).await
        }
        Peer::Cluster | Peer::Redis => {
            let routing = match options.peer {
                Peer::Cluster => Routing::Slots,
                _ => Routing::OneNode,
            };
            let shared = Shared::discover(options, routing).await?;
            let shares = options.connections() < options.clients;
            let lines: Vec<Arc<Lines>> =
                (0..options.connections()).map(|_| Arc::default()).collect();
            let clients = (0..options.clients).map(|number| {
                let lines = shares.then(|| Arc::clone(&lines[number % lines.len()]));
                WireClient::new(Arc::clone(&shared), lines)
            });
            drive(&plan, clients.collect()).await
        }
    }
}

impl Plan {
    fn new(options: &Options) -> Plan {
        let counts = Instant::now() + Duration::from_secs_f64(options.warm_up);
        let length = Duration::from_secs_f64(options.seconds);
        Plan {
            options: options.clone(),
            counts,
            end: counts + length,
            stopped: OnceLock::new(),
            successes: Successes::new(counts, length + options.retry_timeout()),
            next: AtomicU64::new(0),
            keys: Keys { size: options.key_size },
            values: Values::new(options.value_size),
        }
    }

    fn is_over(&self) -> bool {
        self.stopped.get().is_some() || Instant::now() >= self.end
    }

    /// Returns the end of the measured period, taking an early stop into account.
    fn ended(&self) -> Instant {
        self.stopped.get().map_or(self.end, |stopped| (*stopped).clamp(self.counts, self.end))
    }

    /// Arranges for the run to stop when standard input is closed.
    fn listen(self: &Arc<Self>) {
        let plan = Arc::clone(self);
        // Use a plain thread, because the runtime would wait for a blocking task at shutdown.
        std::thread::spawn(move || {
            let mut bytes = [0; 64];
            while std::io::stdin().read(&mut bytes).is_ok_and(|count| count > 0) {}
            plan.stopped.get_or_init(Instant::now);
        });
    }

    /// Returns the client's next batch, or `None` once the run is over.
    fn batch(&self, client: &impl Client, random: &mut Rng) -> Option<Vec<Request>> {
        if self.is_over() {
            return None;
        }
        let count = self.options.pipeline as u64;
        let mut batch = Vec::with_capacity(self.options.pipeline);
        if self.options.work == Work::Fill {
            let first = self.next.fetch_add(count, Ordering::Relaxed);
            let numbers = first..(first + count).min(self.options.keys);
            batch.extend(numbers.map(|number| self.request(self.keys.key(number), random)));
            return (!batch.is_empty()).then_some(batch);
        }
        let mut tries = 0;
        while batch.len() < self.options.pipeline {
            let key = self.keys.key(random.u64(..self.options.keys));
            tries += 1;
            let fits = |first: &Request| client.together(&first.key, &key);
            // The keys of a batch should belong to the same node. Limit the attempts to find such
            // keys, because that node may own very few slots.
            if batch.first().is_none_or(fits) || tries > 100 * self.options.pipeline {
                batch.push(self.request(key, random));
            }
        }
        Some(batch)
    }

    fn request(&self, key: Vec<u8>, random: &mut Rng) -> Request {
        let value = (self.options.work != Work::Get).then(|| self.values.value(random));
        Request { key, value }
    }

    /// Runs one client until the end of the run and returns its statistics.
    async fn work<C: Client>(self: Arc<Self>, mut client: C, seed: u64) -> Tally {
        let mut random = Rng::with_seed(seed);
        let mut counted = Tally::default();
        let mut warming = Tally::default();
        let interval = self.options.interval();
        // Stagger the clients so that they do not all send at the same time.
        let mut due = Instant::now() + interval.unwrap_or_default().mul_f64(random.f64());
        while let Some(batch) = self.batch(&client, &mut random) {
            if let Some(interval) = interval {
                tokio::time::sleep_until(due.into()).await;
                due += interval;
            }
            let begun = Instant::now();
            let tally = if begun >= self.counts { &mut counted } else { &mut warming };
            let done = client.carry_out(&batch, tally).await;
            let ended = Instant::now();
            tally.latencies.add(ended - begun, done as u64);
            if begun >= self.counts {
                self.successes.add(ended, done as u32);
            }
        }
        counted
    }
}

/// Returns the resources used so far by the monitored servers and by this process.
fn usages(options: &Options) -> (Vec<Option<Usage>>, Option<Usage>) {
    let servers = options.pids.iter().map(|&pid| Usage::of(pid)).collect();
    (servers, Usage::of(std::process::id()))
}

async fn drive<C: Client>(plan: &Arc<Plan>, clients: Vec<C>) -> Result<Report, String> {
    if plan.options.until_eof {
        plan.listen();
    }
    let mut random = Rng::with_seed(plan.options.seed);
    let work = |client| tokio::spawn(Arc::clone(plan).work(client, random.u64(..)));
    let tasks: Vec<_> = clients.into_iter().map(work).collect();
    tokio::time::sleep_until(plan.counts.into()).await;
    let began_unix_ms =
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64);
    let before = usages(&plan.options);
    let is_fill = plan.options.work == Work::Fill;
    while !is_fill && !plan.is_over() {
        let left = plan.end.saturating_duration_since(Instant::now());
        tokio::time::sleep(left.min(LOOK)).await;
    }
    // Sample resource usage before waiting for the requests still in flight, which are not counted.
    let at_end = (!is_fill).then(|| usages(&plan.options));
    let mut tally = Tally::default();
    for task in tasks {
        tally.merge(task.await.map_err(|error| format!("a client failed: {error}"))?);
    }
    let after = at_end.unwrap_or_else(|| usages(&plan.options));
    let elapsed = plan.counts.elapsed();
    if is_fill && plan.next.load(Ordering::Relaxed) < plan.options.keys {
        return Err("the fill took longer than --seconds".to_owned());
    }
    let length = if is_fill { elapsed } else { plan.ended() - plan.counts };
    Ok(report(plan, &tally, length, began_unix_ms, &before, &after))
}

fn report(
    plan: &Plan,
    tally: &Tally,
    length: Duration,
    began_unix_ms: u64,
    before: &(Vec<Option<Usage>>, Option<Usage>),
    after: &(Vec<Option<Usage>>, Option<Usage>),
) -> Report {
    let options = &plan.options;
    let ops = match options.work {
        Work::Fill => tally.latencies.count(),
        _ => plan.successes.timeline(length, u64::MAX).iter().sum(),
    };
    let used = |before: Option<Usage>, after: Option<Usage>| Some(after?.since(before?));
    let servers = before.0.iter().zip(&after.0).map(|(before, after)| used(*before, *after));
    Report {
        peer: format!("{:?}", options.peer).to_lowercase(),
        work: format!("{:?}", options.work).to_lowercase(),
        clients: options.clients,
        pipeline: options.pipeline,
        seconds: length.as_secs_f64(),
        ops,
        ops_per_s: ops as f64 / length.as_secs_f64(),
        p50_ms: tally.latencies.quantile_ms(0.5),
        p95_ms: tally.latencies.quantile_ms(0.95),
        p99_ms: tally.latencies.quantile_ms(0.99),
        max_ms: tally.latencies.max_ms(),
        longest_gap_ms: plan.successes.longest_gap(length),
        errors: tally.errors,
        first_error: tally.first_error.clone(),
        redirects: tally.redirects,
        refused: tally.refused,
        lost: tally.lost,
        missing: tally.missing,
        client_cpu_seconds: used(before.1, after.1).map(|usage| usage.cpu_seconds),
        servers: servers.collect(),
        began_unix_ms,
        timeline: options.timeline.map(|interval| plan.successes.timeline(length, interval)),
    }
}
