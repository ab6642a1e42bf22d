//! Simulated clients, which send requests to arbitrary nodes, follow `MOVED` redirects, time out
//! and record the results.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aryavarth::disk::sim::Random;
use aryavarth_replication::simulation::Host;
use aryavarth_replication::{Group, ShardId};
use aryavarth_server::simulation::SimServer;
use aryavarth_testkit::linearizability::Request;
use aryavarth_topology::{ShardCount, Topology};
use parking_lot::Mutex;

use super::client_protocol::{
    Connection, RequestFailure, RequestStyle, Response, TestRegister, classify_missing_reply,
};
use super::expiry::TimeToLive;
use super::history::{Call, History, begin_call, complete_call};
use super::machine::MachineId;
use super::queues::QueueHistories;
use super::stream_history::StreamHistories;
use super::trace::Trace;

/// The range from which a client's reply timeout is drawn, in milliseconds.
pub const TIMEOUT: RangeInclusive<u64> = 100..=1_500;
/// Maximum number of attempts that a client makes before it gives up on a request.
pub const ATTEMPTS: usize = 8;

/// A registry of the machines whose nodes are running. Clones share the same registry.
#[derive(Clone, Default)]
pub struct NodeRegistry(Arc<Mutex<BTreeMap<MachineId, RunningNode>>>);

/// Handles to the node that is running on a machine.
#[derive(Clone)]
pub struct RunningNode {
    /// The simulated host on which the node's tasks run.
    pub host: Host,
    /// The simulated server, which contains the cluster node.
    pub server: Arc<SimServer>,
}

impl RunningNode {
    /// Returns the Raft group of `shard`, if this node has a replica of it.
    pub fn raft_group(&self, shard: ShardId) -> Option<Group> {
        self.server.raft_group(shard)
    }
}

impl NodeRegistry {
    /// Registers a machine whose node has started.
    pub fn add(&self, machine: MachineId, running: RunningNode) {
        self.0.lock().insert(machine, running);
    }

    /// Unregisters a machine whose node has stopped.
    pub fn remove(&self, machine: MachineId) {
        self.0.lock().remove(&machine);
    }

    /// Returns the node on `machine`, if it is running.
    pub fn get(&self, machine: MachineId) -> Option<RunningNode> {
        self.0.lock().get(&machine).cloned()
    }

    /// Returns all machines whose nodes are running.
    pub fn machines(&self) -> Vec<MachineId> {
        self.0.lock().keys().copied().collect()
    }

    /// Returns the newest topology known to any running node.
    pub fn newest_topology(&self) -> Option<Arc<Topology>> {
        let running = self.0.lock();
        let known = running.values().filter_map(|running| running.server.topology());
        known.max_by_key(|topology| topology.epoch())
    }

    /// Picks a random running machine, or returns `None` if there is none.
    pub fn random_machine(&self, random: &mut Random) -> Option<MachineId> {
        let machines = self.machines();
        (!machines.is_empty()).then(|| *random.pick(&machines))
    }
}

/// The parameters that determine which requests a simulated client sends.
#[derive(Clone, Debug)]
pub struct Workload {
    /// How many shards there are.
    pub shards: ShardCount,
    /// The number of registers (keys or key pairs) that clients use in each shard.
    pub subjects: u8,
    /// The maximum pause between requests, in milliseconds.
    pub rest: u64,
    /// The fraction of requests that are reads, in thousandths.
    pub reads: u64,
    /// The fraction of requests that target expiring keys, in thousandths.
    pub expiring: u64,
    /// The fraction of reads that any replica may serve, in thousandths. This applies only to keys
    /// that do not expire.
    pub following: u64,
    pub content: WorkloadValueType,
}

/// The type of the values that a client reads and writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkloadValueType {
    Strings,
    Collections,
}

/// Number of expiring keys that clients use in each shard.
pub const EXPIRING_KEYS_PER_SHARD: u8 = 2;

pub struct Client {
    pub number: u64,
    pub habits: Workload,
    pub directory: NodeRegistry,
    pub history: History,
    pub queues: QueueHistories,
    pub streams: StreamHistories,
    pub trace: Trace,
    pub random: Random,
    pub connections: BTreeMap<MachineId, Connection>,
    /// Set to true to tell the client to stop.
    pub stop: Arc<AtomicBool>,
}

impl Client {
    /// Sends random requests until the client is told to stop.
    pub async fn run(mut self) {
        let mut hint = None;
        while !self.stop.load(Ordering::SeqCst) {
            let rest = self.habits.rest;
            tokio::time::sleep(self.random.millis(0..=rest)).await;
            let shards: Vec<ShardId> = self.habits.shards.shards().collect();
            let shard = *self.random.pick(&shards);
            if self.habits.content == WorkloadValueType::Collections {
                hint = self.send_collection_request(shard, hint).await;
                continue;
            }
            let expires = self.random.chance(self.habits.expiring);
            let subjects = if expires { EXPIRING_KEYS_PER_SHARD } else { self.habits.subjects };
            let number = u8::try_from(self.random.below(u64::from(subjects))).unwrap_or(0);
            let (subject, request, words) = if expires {
                // The last key is rarely written, so that it has time to expire.
                let is_quiet = number == EXPIRING_KEYS_PER_SHARD - 1 && !self.random.chance(30);
                let request = if is_quiet { Request::Read } else { self.random_expiring_request() };
                let words = RequestStyle::Until(TimeToLive::random(request, &mut self.random));
                (TestRegister::for_expiring_key(self.habits.shards, shard, number), request, words)
            } else {
                let (request, words) = self.random_request_and_style();
                (TestRegister::new(self.habits.shards, shard, number), request, words)
            };
            let follows = matches!(words, RequestStyle::Stale(_));
            let reported = self
                .request_with_retries(&subject, request, words, hint.filter(|_| !follows))
                .await;
            hint = if follows { hint } else { reported };
        }
    }

    fn random_request_and_style(&mut self) -> (Request, RequestStyle) {
        let request = self.request();
        if request == Request::Read && self.random.chance(self.habits.following) {
            let bound = *self.random.pick(&[0, 50, 300, 1_000]);
            return (request, RequestStyle::Stale(Duration::from_millis(bound)));
        }
        (request, RequestStyle::random(&mut self.random))
    }

    fn random_expiring_request(&mut self) -> Request {
        match self.random.below(12) {
            0..3 => Request::Set(self.history.next_unique_value()),
            3..5 => Request::Replace(self.history.next_unique_value()),
            5 => Request::Claim(self.history.next_unique_value()),
            6 if self.random.chance(500) => Request::Remove,
            _ => Request::Read,
        }
    }

    /// Records a call in the history, along with the value's expiry time if the key expires.
    fn record_call(&self, call: Call, words: RequestStyle, reported: Option<Response>) {
        let RequestStyle::Until(terms) = words else { return self.history.add(call) };
        let deadline = reported.map_or(terms.inferred_deadline(), |reported| reported.deadline);
        if let Err(why) = self.history.add_with_deadline(call, deadline) {
            self.trace.record_violation(format_args!("{why}"));
        }
    }

    fn request(&mut self) -> Request {
        if self.random.chance(self.habits.reads) {
            return Request::Read;
        }
        match self.random.below(12) {
            0..3 => Request::Set(self.random.below(1_000_000) * 1_000),
            3..9 => Request::Add(1),
            9 => Request::Claim(self.random.below(1_000_000) * 1_000),
            _ => Request::Remove,
        }
    }

    /// Retries a request until it is answered or times out. Returns the machine to contact next.
    pub(super) async fn request_with_retries(
        &mut self,
        subject: &TestRegister,
        request: Request,
        words: RequestStyle,
        mut hint: Option<MachineId>,
    ) -> Option<MachineId> {
        let name = subject.name.escape_ascii().to_string();
        for _ in 0..ATTEMPTS {
            // Start a new call for each attempt, because earlier attempts were rejected and had no
            // effect.
            let since = self.trace.now().saturating_sub(words.max_staleness_micros());
            let call = begin_call(self.number, &subject.name, request, since);
            let Some(machine) = hint.or_else(|| self.directory.random_machine(&mut self.random))
            else {
                break;
            };
            let reported = self.attempt(machine, subject, request, words).await;
            self.trace.record(format_args!(
                "c{} m{machine} {name} {request:?}: {reported:?}",
                self.number
            ));
            match reported {
                Ok(reported) => {
                    let call = complete_call(call, reported.answer, self.trace.now());
                    self.record_call(call, words, Some(reported));
                    return Some(machine);
                }
                Err(RequestFailure::Unknown) => {
                    self.record_call(call, words, None);
                    return None;
                }
                Err(RequestFailure::Elsewhere(leader)) => hint = Some(leader),
                Err(RequestFailure::NotNow) => hint = None,
                Err(RequestFailure::Wrong(why)) => {
                    self.trace.record_violation(format_args!(
                        "machine {machine} answered wrongly: {why}"
                    ));
                    return None;
                }
            }
            tokio::time::sleep(self.random.millis(1..=60)).await;
        }
        // No attempt took effect, so there is nothing to record.
        hint
    }

    /// Takes the cached connection to a machine, or opens a new one.
    pub(super) fn connection(&mut self, machine: MachineId) -> Result<Connection, RequestFailure> {
        let kept = self.connections.remove(&machine).filter(|kept| !kept.is_closed());
        Ok(match kept {
            Some(kept) => kept,
            // If the machine is down, the connection is refused and no request is sent.
            None => {
                Connection::new(&self.directory.get(machine).ok_or(RequestFailure::NotNow)?.server)
            }
        })
    }

    async fn attempt(
        &mut self,
        machine: MachineId,
        subject: &TestRegister,
        request: Request,
        words: RequestStyle,
    ) -> Result<Response, RequestFailure> {
        tokio::time::sleep(self.random.millis(0..=3)).await;
        let mut connection = self.connection(machine)?;
        let asking = connection.request(subject, request, words);
        let timeout = self.random.millis(TIMEOUT);
        let reported = tokio::time::timeout(timeout, asking)
            .await
            .map_err(|_| classify_missing_reply(request))?;
        tokio::time::sleep(self.random.millis(0..=3)).await;
        // Keep the connection only on success. Closing it discards the remainder of a rejected
        // transaction.
        if reported.is_ok() {
            self.connections.insert(machine, connection);
        }
        reported
    }
}
