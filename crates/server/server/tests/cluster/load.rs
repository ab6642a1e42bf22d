//! A background client workload that records a history of requests and replies, and checks it for
//! linearizability.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use aryavarth_testkit::cluster::{Client, Outcome};
use aryavarth_testkit::linearizability::{Call, ObservedReply, Request, check};
use aryavarth_testkit::{Connection, Reply, TIMEOUT, TestCluster};
use parking_lot::Mutex;

use crate::balance::retry_until_answered;

/// Number of clients that follow redirects. In addition, each node gets one client that talks only
/// to that node.
const CLIENTS: u64 = 6;
/// Number of register keys, which are written with `SET`, `DEL` and `SET NX`.
const REGISTERS: u64 = 8;
/// Number of counter keys, which are written only with `INCR`.
const COUNTERS: u64 = 4;

/// Returns the nanoseconds elapsed since this function was first called.
fn now() -> u64 {
    static ZERO: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(ZERO.elapsed().as_nanos()).unwrap()
}

fn register(number: u64) -> String {
    format!("register:{}", number % REGISTERS)
}

fn counter(number: u64) -> String {
    format!("counter:{}", number % COUNTERS)
}

fn keys() -> impl Iterator<Item = String> {
    (0..REGISTERS).map(register).chain((0..COUNTERS).map(counter))
}

/// A stopwatch for timeouts. It excludes periods in which the test process was suspended, because
/// its clients could make no progress then.
struct Stopwatch {
    last: Instant,
    sum: Duration,
}

impl Stopwatch {
    fn begin() -> Stopwatch {
        Stopwatch { last: Instant::now(), sum: Duration::ZERO }
    }

    /// Returns the time waited so far. Call this frequently, because at most 200 ms of the time
    /// between two calls is counted.
    fn so_far(&mut self) -> Duration {
        aryavarth_testkit::assert_no_process_failed();
        self.sum += self.last.elapsed().min(Duration::from_millis(200));
        self.last = Instant::now();
        self.sum
    }
}

/// A set of client threads that send random requests to a cluster and record the history of their
/// calls.
pub struct LoadGenerator {
    stop: Arc<AtomicBool>,
    seen: Arc<Mutex<Vec<Call<String>>>>,
    threads: Vec<JoinHandle<()>>,
}

impl LoadGenerator {
    pub fn start(cluster: &TestCluster) -> LoadGenerator {
        let mut clients: Vec<Client> =
            (0..CLIENTS).map(|_| Client::with_short_timeouts(cluster.addresses())).collect();
        clients.extend(cluster.addresses().into_iter().map(Client::pinned_to));
        LoadGenerator::with_clients(cluster, clients, Duration::from_millis(2))
    }

    /// Starts a light workload that uses only the clients that follow redirects, and sleeps for
    /// `pause` after each request.
    pub fn start_throttled(cluster: &TestCluster, pause: Duration) -> LoadGenerator {
        LoadGenerator::with_clients(
            cluster,
            (0..CLIENTS).map(|_| Client::with_short_timeouts(cluster.addresses())).collect(),
            pause,
        )
    }

    fn with_clients(cluster: &TestCluster, clients: Vec<Client>, pause: Duration) -> LoadGenerator {
        let stop = Arc::new(AtomicBool::new(false));
        let seen = Arc::default();
        let threads = (0..).zip(clients).map(|(number, client)| {
            let worker =
                Worker { number, client, stop: Arc::clone(&stop), seen: Arc::clone(&seen) };
            cluster.spawn(move || worker.run(pause))
        });
        let threads = threads.collect();
        LoadGenerator { stop, seen, threads }
    }

    fn answered(&self) -> usize {
        self.seen.lock().iter().filter(|call| call.end.is_some()).count()
    }

    /// Waits until the given number of additional requests have been answered.
    pub fn await_replies(&self, additional_replies: usize) {
        let mut waited = Stopwatch::begin();
        let before = self.answered();
        while self.answered() < before + additional_replies {
            assert!(waited.so_far() < TIMEOUT, "requests are not answered any more");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Waits until every key has been written again, which shows that all shards are available.
    pub fn wait_for_writes_to_all_keys(&self, timeout: Duration) {
        let mut waited = Stopwatch::begin();
        let since = now();
        loop {
            let missing = self.not_written_since(since);
            if missing.is_empty() {
                return;
            }
            assert!(waited.so_far() < timeout, "not written within {timeout:?}: {missing:?}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn not_written_since(&self, since: u64) -> Vec<String> {
        let seen = self.seen.lock();
        let written = seen.iter().filter(|call| {
            call.begun > since && call.end.is_some() && call.request != Request::Read
        });
        let written: BTreeSet<&str> = written.map(|call| call.key.as_str()).collect();
        keys().filter(|key| !written.contains(key.as_str())).collect()
    }

    /// Stops the clients and returns the recorded history.
    pub fn stop_and_take_history(self) -> Vec<Call<String>> {
        self.stop.store(true, Ordering::SeqCst);
        for thread in self.threads {
            thread.join().unwrap();
        }
        Arc::into_inner(self.seen).unwrap().into_inner()
    }

    /// Waits until the cluster is healthy, stops the clients, and asserts that all replicas
    /// converge and that the history is linearizable.
    pub fn stop_and_verify(self, cluster: &TestCluster) {
        cluster.await_healthy();
        let mut seen = self.stop_and_take_history();
        for key in keys() {
            compare(cluster, &key, &mut seen);
        }
        check(&seen).unwrap_or_else(|why| panic!("{why}"));
    }
}

/// Waits until all replicas of `key` agree on its value. The reads are added to the history,
/// because a follower read with zero staleness must be as linearizable as a read from the leader.
fn compare(cluster: &TestCluster, key: &str, seen: &mut Vec<Call<String>>) {
    let mut client = Client::new(cluster.running_addresses());
    let mut replicas = 0;
    for address in cluster.running_addresses() {
        let mut replica = Connection::open(&address).unwrap();
        replica.query(&["READONLY", "MAXSTALENESS", "0"]).unwrap();
        let mut read = |ask: &mut dyn FnMut() -> Reply| {
            let begun = now();
            let reply = ask();
            if !matches!(reply, Reply::Error(_)) {
                let end = Some((answer(Request::Read, &reply), now()));
                let client = u64::MAX;
                let key = key.to_owned();
                let request = Request::Read;
                seen.push(Call { client, key, request, begun, end });
            }
            reply
        };
        let mut waited = Stopwatch::begin();
        loop {
            let led = read(&mut || retry_until_answered(&mut client, &["GET", key]));
            match read(&mut || replica.query(&["GET", key]).unwrap()) {
                // `MOVED` means that the node has no replica of the key. That is normal with more
                // than three nodes. With three, every node has all shards unless it was just
                // interrupted, so keep retrying until the timeout.
                Reply::Error(error)
                    if error.starts_with("MOVED")
                        && (cluster.running_addresses().len() > 3 || waited.so_far() > TIMEOUT) =>
                {
                    break;
                }
                has if has == led => {
                    replicas += 1;
                    break;
                }
                // Retry: either the follower has not heard from its leader recently, or an
                // abandoned request was applied between the two reads.
                has => {
                    assert!(waited.so_far() < TIMEOUT, "{key} at {address}: {has:?}, not {led:?}")
                }
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    assert!(replicas >= cluster.running_addresses().len().min(3), "{key} has {replicas} replicas");
}

struct Worker {
    number: u64,
    client: Client,
    stop: Arc<AtomicBool>,
    seen: Arc<Mutex<Vec<Call<String>>>>,
}

impl Worker {
    fn run(mut self, pause: Duration) {
        let mut turn = self.number;
        let mut random = fastrand::Rng::with_seed(self.number);
        while !self.stop.load(Ordering::SeqCst) {
            // Each client counts in steps of 1000 from its own number, so no two clients ever write
            // the same value.
            turn += 1000;
            let choice = random.u64(..);
            let (key, request) = match random.u8(..8) {
                0 | 1 => (register(choice), Request::Set(turn)),
                2..4 => (register(choice), Request::Read),
                4 => (register(choice), Request::Remove),
                5 => (register(choice), Request::Claim(turn)),
                6 => (counter(choice), Request::Add(1)),
                _ => (counter(choice), Request::Read),
            };
            self.ask(key, request);
            std::thread::sleep(pause);
        }
    }

    fn ask(&mut self, key: String, request: Request) {
        let text = match request {
            Request::Set(value) | Request::Claim(value) => value.to_string(),
            _ => String::new(),
        };
        let words: &[&str] = match request {
            Request::Read => &["GET", &key],
            Request::Add(_) => &["INCR", &key],
            Request::Remove => &["DEL", &key],
            Request::Set(_) => &["SET", &key, &text],
            Request::Claim(_) => &["SET", &key, &text, "NX"],
            Request::Replace(_) | Request::Expire(_) => unreachable!("nothing here expires"),
        };
        let begun = now();
        let end = match self.client.send_request(words) {
            Outcome::NotDone => return,
            Outcome::Unknown => None,
            Outcome::Answered(reply) => Some((answer(request, &reply), now())),
        };
        let call = Call { client: self.number, key, request, begun, end };
        self.seen.lock().push(call);
    }
}

fn answer(request: Request, reply: &Reply) -> ObservedReply {
    match (request, reply) {
        (Request::Read, Reply::Null) => ObservedReply::Value(None),
        (Request::Read, Reply::Bulk(_)) => ObservedReply::Value(Some(reply.as_u64().unwrap())),
        (Request::Add(_), Reply::Integer(_)) => ObservedReply::Sum(reply.as_u64().unwrap()),
        (Request::Remove, Reply::Integer(count)) => ObservedReply::Removed(*count == 1),
        (Request::Set(_), Reply::Simple(_)) => ObservedReply::Done,
        (Request::Claim(_), Reply::Simple(_)) => ObservedReply::Claimed(true),
        (Request::Claim(_), Reply::Null) => ObservedReply::Claimed(false),
        (_, other) => panic!("{request:?}: {other:?}"),
    }
}
