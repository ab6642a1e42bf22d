//! Clients: they send requests to any node, follow `MOVED`, time out, and record the answers.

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

use super::client_protocol::{Connection, Refused, Response, Style, Subject, unknown_outcome};
use super::expiry::Terms;
use super::history::{Call, History, answered, begin};
use super::machine::MachineId;
use super::queues::Queues;
use super::stream_history::Streams;
use super::trace::Trace;

/// How long a client waits for an answer, in milliseconds.
pub const TIMEOUT: RangeInclusive<u64> = 100..=1_500;
/// How often it asks again before it does something else.
pub const ATTEMPTS: usize = 8;

/// The machines with running nodes. Clones share it.
#[derive(Clone, Default)]
pub struct Directory(Arc<Mutex<BTreeMap<MachineId, Running>>>);

/// What runs on a machine.
#[derive(Clone)]
pub struct Running {
    /// The machine as the runtime sees it.
    pub host: Host,
    /// The node with its server.
    pub server: Arc<SimServer>,
}

impl Running {
    /// The group of a shard, if it is on this node.
    pub fn group(&self, shard: ShardId) -> Option<Group> {
        self.server.group(shard)
    }
}

impl Directory {
    /// Its node runs from now on.
    pub fn add(&self, machine: MachineId, running: Running) {
        self.0.lock().insert(machine, running);
    }

    /// It does not any more.
    pub fn remove(&self, machine: MachineId) {
        self.0.lock().remove(&machine);
    }

    /// What runs on a machine, if it runs.
    pub fn get(&self, machine: MachineId) -> Option<Running> {
        self.0.lock().get(&machine).cloned()
    }

    /// All of them.
    pub fn machines(&self) -> Vec<MachineId> {
        self.0.lock().keys().copied().collect()
    }

    /// The newest topology that one of them knows.
    pub fn newest(&self) -> Option<Arc<Topology>> {
        let running = self.0.lock();
        let known = running.values().filter_map(|running| running.server.topology());
        known.max_by_key(|topology| topology.epoch())
    }

    /// A random running machine.
    pub fn any(&self, random: &mut Random) -> Option<MachineId> {
        let machines = self.machines();
        (!machines.is_empty()).then(|| *random.pick(&machines))
    }
}

/// What clients do.
#[derive(Clone, Debug)]
pub struct Workload {
    /// How many shards there are.
    pub shards: ShardCount,
    /// Subjects of each.
    pub subjects: u8,
    /// Milliseconds between two requests, at most.
    pub rest: u64,
    /// Of a thousand requests, so many are reads.
    pub reads: u64,
    /// Of a thousand requests, so many are of keys that expire.
    pub expiring: u64,
    /// Of a thousand reads of other keys, so many may be answered by any replica.
    pub following: u64,
    pub content: Content,
}

/// The type of the values that a client reads and writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    Strings,
    Collections,
}

/// How many subjects of each shard expire.
pub const EXPIRING: u8 = 2;

pub struct Client {
    pub number: u64,
    pub habits: Workload,
    pub directory: Directory,
    pub history: History,
    pub queues: Queues,
    pub streams: Streams,
    pub trace: Trace,
    pub random: Random,
    pub connections: BTreeMap<MachineId, Connection>,
    /// Becomes true when it is to end.
    pub stop: Arc<AtomicBool>,
}

impl Client {
    /// Sends requests until it is stopped.
    pub async fn run(mut self) {
        let mut hint = None;
        while !self.stop.load(Ordering::SeqCst) {
            let rest = self.habits.rest;
            tokio::time::sleep(self.random.millis(0..=rest)).await;
            let shards: Vec<ShardId> = self.habits.shards.shards().collect();
            let shard = *self.random.pick(&shards);
            if self.habits.content == Content::Collections {
                hint = self.use_collection(shard, hint).await;
                continue;
            }
            let expires = self.random.chance(self.habits.expiring);
            let subjects = if expires { EXPIRING } else { self.habits.subjects };
            let number = u8::try_from(self.random.below(u64::from(subjects))).unwrap_or(0);
            let (subject, request, words) = if expires {
                // The last key is not used for long enough to expire.
                let is_quiet = number == EXPIRING - 1 && !self.random.chance(30);
                let request = if is_quiet { Request::Read } else { self.request_until() };
                let words = Style::Until(Terms::any(request, &mut self.random));
                (Subject::expiring(self.habits.shards, shard, number), request, words)
            } else {
                let (request, words) = self.request_in_words();
                (Subject::new(self.habits.shards, shard, number), request, words)
            };
            let follows = matches!(words, Style::Stale(_));
            let reported = self.ask(&subject, request, words, hint.filter(|_| !follows)).await;
            hint = if follows { hint } else { reported };
        }
    }

    fn request_in_words(&mut self) -> (Request, Style) {
        let request = self.request();
        if request == Request::Read && self.random.chance(self.habits.following) {
            let bound = *self.random.pick(&[0, 50, 300, 1_000]);
            return (request, Style::Stale(Duration::from_millis(bound)));
        }
        (request, Style::any(&mut self.random))
    }

    fn request_until(&mut self) -> Request {
        match self.random.below(12) {
            0..3 => Request::Set(self.history.new_value()),
            3..5 => Request::Replace(self.history.new_value()),
            5 => Request::Claim(self.history.new_value()),
            6 if self.random.chance(500) => Request::Remove,
            _ => Request::Read,
        }
    }

    /// Writes down a call.
    fn note(&self, call: Call, words: Style, reported: Option<Response>) {
        let Style::Until(terms) = words else { return self.history.add(call) };
        let deadline = reported.map_or(terms.unanswered(), |reported| reported.deadline);
        if let Err(why) = self.history.add_until(call, deadline) {
            self.trace.violation(format_args!("{why}"));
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

    /// Repeats a request until it is answered or times out. Returns the next machine to ask.
    pub(super) async fn ask(
        &mut self,
        subject: &Subject,
        request: Request,
        words: Style,
        mut hint: Option<MachineId>,
    ) -> Option<MachineId> {
        let name = subject.name.escape_ascii().to_string();
        for _ in 0..ATTEMPTS {
            // What was refused before did not happen.
            let since = self.trace.now().saturating_sub(words.staleness());
            let call = begin(self.number, &subject.name, request, since);
            let Some(machine) = hint.or_else(|| self.directory.any(&mut self.random)) else {
                break;
            };
            let reported = self.attempt(machine, subject, request, words).await;
            self.trace
                .note(format_args!("c{} m{machine} {name} {request:?}: {reported:?}", self.number));
            match reported {
                Ok(reported) => {
                    let call = answered(call, reported.answer, self.trace.now());
                    self.note(call, words, Some(reported));
                    return Some(machine);
                }
                Err(Refused::Unknown) => {
                    self.note(call, words, None);
                    return None;
                }
                Err(Refused::Elsewhere(leader)) => hint = Some(leader),
                Err(Refused::NotNow) => hint = None,
                Err(Refused::Wrong(why)) => {
                    self.trace.violation(format_args!("machine {machine} answered wrongly: {why}"));
                    return None;
                }
            }
            tokio::time::sleep(self.random.millis(1..=60)).await;
        }
        // Nothing happened.
        hint
    }

    /// The open connection to a machine, or a new one.
    pub(super) fn connection(&mut self, machine: MachineId) -> Result<Connection, Refused> {
        let kept = self.connections.remove(&machine).filter(|kept| !kept.is_closed());
        Ok(match kept {
            Some(kept) => kept,
            // Refused connections ask for nothing.
            None => Connection::new(&self.directory.get(machine).ok_or(Refused::NotNow)?.server),
        })
    }

    async fn attempt(
        &mut self,
        machine: MachineId,
        subject: &Subject,
        request: Request,
        words: Style,
    ) -> Result<Response, Refused> {
        tokio::time::sleep(self.random.millis(0..=3)).await;
        let mut connection = self.connection(machine)?;
        let asking = connection.request(subject, request, words);
        let timeout = self.random.millis(TIMEOUT);
        let reported =
            tokio::time::timeout(timeout, asking).await.map_err(|_| unknown_outcome(request))?;
        tokio::time::sleep(self.random.millis(0..=3)).await;
        // Closing the connection discards the rest of a refused transaction.
        if reported.is_ok() {
            self.connections.insert(machine, connection);
        }
        reported
    }
}
