//! Runs random commands on a server whose log randomly accepts, rejects or loses batches. A
//! reference server runs only the commands that succeeded, and must give the same replies.
//!
//! ```text
//!  commands ─▶ server under test ─▶ each batch is committed, rejected, or has an unknown outcome
//!      └── commands that took effect ─▶ reference server ─▶ replies must match
//! ```

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use aryavarth::disk::sim::SimDisk;
use aryavarth::{Durability, Term, WriteBatch};
use aryavarth_node::StartupMode;
use aryavarth_settings::{Config, ConfigSources};
use aryavarth_testkit::quick_or_full;
use aryavarth_topology::ProposalChain;
use aryavarth_write_path::{
    BatchError, BatchNumber, BatchNumbering, Log, ProposalStatus, ProposedBatch, QueueId,
    QueueRouting, TermReadiness, WriteQueues,
};
use proptest::prelude::*;
use proptest::sample::select;

use crate::server::Server;
use crate::startup::build_server;
use crate::tls::{self, Tls};
use crate::worker::ManualWorker;

/// Templates for the random commands, in which `K` stands for a key and `V` for a value.
const COMMANDS: &[&str] = &[
    "SET K V",
    "SET K V",
    "SET K V NX",
    "SET K V XX GET",
    "SET K V KEEPTTL",
    "SET K V PXAT 99999999999999",
    "GET K",
    "GETDEL K",
    "GETSET K V",
    "GETEX K PERSIST",
    "APPEND K V",
    "STRLEN K",
    "INCR K",
    "INCR K",
    "DECRBY K 7",
    "INCRBYFLOAT K 0.5",
    "SETRANGE K 3 V",
    "SETBIT K 9 1",
    "BITFIELD K INCRBY u4 2 3",
    "BITOP XOR K K K",
    "MSET K V K V",
    "MSETNX K V K V",
    "MGET K K K",
    "DEL K K",
    "EXISTS K K K",
    "COPY K K REPLACE",
    "COPY K K DB 1 REPLACE",
    "MOVE K 1",
    "RENAME K K",
    "RENAMENX K K",
    "PEXPIREAT K 99999999999999",
    "PEXPIREAT K 1",
    "PEXPIRETIME K",
    "PERSIST K",
    "DBSIZE",
    "MULTI",
    "EXEC",
    "EXEC",
    "DISCARD",
    "WATCH K",
    "UNWATCH",
];
const KEYS: [&str; 4] = ["a", "b", "c", "d"];
const VALUES: [&str; 4] = ["1", "20", "x", "yz"];

/// What happens to a batch that the log has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Committed,
    Refused,
    /// The proposing server never learns whether the batch was logged.
    Lost {
        logged: bool,
    },
}

#[derive(Clone, Debug)]
enum Step {
    /// Send these commands as one pipeline.
    Ask(Vec<String>),
    /// Complete this many batches with the given outcome.
    End(usize, Fate),
    /// Set whether the log accepts new batches.
    Open(bool),
    /// Have another server write this key and value, as if this one had lost the leadership.
    Elsewhere(&'static str, &'static str),
}

fn command() -> impl Strategy<Value = String> {
    let words = prop::collection::vec((select(&KEYS[..]), select(&VALUES[..])), 3);
    (select(COMMANDS), words).prop_map(|(command, words)| {
        let mut words = words.iter();
        let mut last = "";
        let fill = command.split(' ').map(|word| match word {
            "K" => {
                let (key, value) = words.next().expect("no command has more keys");
                last = value;
                *key
            }
            "V" => last,
            word => word,
        });
        fill.collect::<Vec<_>>().join(" ")
    })
}

fn step() -> impl Strategy<Value = Step> {
    let lost = any::<bool>().prop_map(|logged| Fate::Lost { logged });
    let fate = prop_oneof![8 => Just(Fate::Committed), 1 => Just(Fate::Refused), 2 => lost];
    prop_oneof![
        12 => prop::collection::vec(command(), 1..5).prop_map(Step::Ask),
        6 => (1usize..4, fate).prop_map(|(count, fate)| Step::End(count, fate)),
        1 => prop::bool::weighted(0.8).prop_map(Step::Open),
        1 => (select(&KEYS[..]), select(&VALUES[..])).prop_map(|(key, value)| Step::Elsewhere(key, value)),
    ]
}

/// A fake log whose batches stay in flight until the test decides their outcome.
struct ScriptedLog {
    window: Option<usize>,
    flying: Mutex<InFlightState>,
}

#[derive(Default)]
struct InFlightState {
    /// The pending batches in order. `None` marks one that the log did not accept.
    batches: VecDeque<(BatchNumber, Option<Arc<ProposedBatch>>)>,
    takes_none: bool,
    /// The sequence of dependent batches that must all fail, because an earlier batch in it was not
    /// logged.
    broken: Option<ProposalChain>,
}

impl ScriptedLog {
    fn flying(&self) -> MutexGuard<'_, InFlightState> {
        self.flying.lock().unwrap()
    }
}

impl Log for ScriptedLog {
    fn propose(&self, proposed: &Arc<ProposedBatch>) -> Result<ProposalStatus, BatchError> {
        let mut flying = self.flying();
        if flying.takes_none {
            return Err(BatchError::NotLed);
        }
        flying.batches.push_back((proposed.number, Some(Arc::clone(proposed))));
        Ok(ProposalStatus::InFlight)
    }

    fn complete_after(&self, number: BatchNumber) {
        self.flying().batches.push_back((number, None));
    }

    fn order(&self) -> BatchNumbering {
        BatchNumbering::WithoutGaps
    }

    fn window(&self) -> Option<usize> {
        self.window
    }
}

/// Identifies a batch by its chain (a sequence of dependent batches) and its number. The number
/// alone is ambiguous, because the next chain reuses the number of an empty batch.
type BatchKey = (ProposalChain, BatchNumber);

/// An entry in the history of operations, which is kept in the order in which they took effect.
enum HistoryEntry {
    /// A command sent to the server under test, and the batch into which it was evaluated.
    Here(String, BatchKey),
    /// A batch written by another server.
    Elsewhere(WriteBatch),
}

struct World {
    log: Arc<ScriptedLog>,
    server: Arc<Server>,
    client: ManualWorker,
    term: Term,
    said: Vec<HistoryEntry>,
    /// The batches that have been written to the store.
    logged: Vec<BatchKey>,
}

fn server(log: Option<Arc<ScriptedLog>>) -> Arc<Server> {
    let mut config = Config::default();
    config.dir = PathBuf::from("/store");
    config.durability = Durability::Os;
    config.io_threads = 1;
    let tls = Tls::new(tls::load(&config).unwrap());
    let disk = Arc::new(SimDisk::new());
    let (mut server, _) =
        build_server(disk, config, &ConfigSources::default(), tls, &StartupMode::Resume).unwrap();
    if let Some(log) = log {
        Arc::get_mut(&mut Arc::get_mut(&mut server).unwrap().data)
            .unwrap()
            .replace_queues(WriteQueues::new(QueueRouting::One, [log as Arc<dyn Log>]));
    }
    server
}

impl World {
    fn new(window: Option<usize>) -> World {
        let log = Arc::new(ScriptedLog { window, flying: Mutex::default() });
        let server = server(Some(Arc::clone(&log)));
        let client = ManualWorker::new(&server).unwrap();
        World { log, server, client, term: Term(1), said: Vec::new(), logged: Vec::new() }
    }

    fn take(&mut self, step: &Step) {
        match step {
            Step::Ask(commands) => self.ask(commands),
            Step::End(count, fate) => (0..*count).for_each(|_| self.end(*fate)),
            Step::Open(open) => self.log.flying().takes_none = !open,
            Step::Elsewhere(key, value) => self.write_elsewhere(key, value),
        }
    }

    /// Sends commands, unless batches from an earlier term are still pending. A real cluster would
    /// make clients wait in that situation.
    fn ask(&mut self, commands: &[String]) {
        let mut state = self.server.data.lock_queue(QueueId::FIRST);
        if state.begin_term(self.term) == TermReadiness::Pending {
            return;
        }
        let batch = (state.proposal_chain(), state.open_batch_id().number);
        drop(state);
        self.said.extend(commands.iter().map(|command| HistoryEntry::Here(command.clone(), batch)));
        self.client.send_without_waiting(lines(commands).as_bytes());
    }

    /// Completes the oldest batch with the given outcome.
    fn end(&mut self, fate: Fate) {
        let mut flying = self.log.flying();
        let Some((number, batch)) = flying.batches.pop_front() else { return };
        let queue = self.server.data.queues_for_tests().get(QueueId::FIRST);
        if let Some(proposed) = batch {
            let fate = match fate {
                // Once a batch fails to reach the log, all later batches in the same proposal chain
                // are rejected.
                _ if flying.broken == Some(proposed.chain) => Fate::Refused,
                fate => fate,
            };
            if matches!(fate, Fate::Committed | Fate::Lost { logged: true }) {
                self.server.data.store_for_tests().write_unsynced(&proposed.batch).unwrap();
                self.logged.push((proposed.chain, number));
            } else {
                flying.broken = Some(proposed.chain);
            }
            drop(flying);
            let error = match fate {
                Fate::Committed => None,
                Fate::Refused => Some(BatchError::NotLed),
                Fate::Lost { .. } => Some(BatchError::Undecided("no node answered".to_owned())),
            };
            if let Some(error) = error {
                queue.on_batch_rejected(number, error);
            }
        } else {
            drop(flying);
        }
        queue.on_batches_completed(number);
    }

    fn write_elsewhere(&mut self, key: &str, value: &str) {
        let mut state = self.server.data.lock_queue(QueueId::FIRST);
        if !state.is_quiescent() {
            return;
        }
        // Start a new term, in which the other server's write happens.
        self.term.0 += 1;
        assert_eq!(state.begin_term(self.term), TermReadiness::Ready);
        let mut batch = WriteBatch::new();
        batch.set(key, value);
        self.server.data.store_for_tests().write_unsynced(&batch).unwrap();
        self.said.push(HistoryEntry::Elsewhere(batch));
    }

    fn is_quiet(&self) -> bool {
        let is_quiet = self.server.data.is_queue_idle(QueueId::FIRST);
        is_quiet && self.log.flying().batches.is_empty()
    }

    fn finish(mut self) {
        self.log.flying().takes_none = false;
        self.end_all();
        let looks =
            KEYS.iter().flat_map(|key| [format!("GET {key}"), format!("PEXPIRETIME {key}")]);
        let last = ["DISCARD", "DBSIZE", "SET last x"].map(str::to_owned);
        let last: Vec<String> = last.into_iter().chain(looks).collect();
        self.ask(&last);
        self.end_all();
        self.compare(last.len());
    }

    fn end_all(&mut self) {
        while !self.is_quiet() {
            self.server.data.propose_all_open_batches();
            self.end(Fate::Committed);
        }
    }

    /// Compares all replies with those of a reference server. `last` is the number of commands at
    /// the end of the history that must have succeeded.
    fn compare(mut self, last: usize) {
        let output = self.client.take_output();
        let mut replies = &*output;
        let alone = server(None);
        let mut other = ManualWorker::new(&alone).unwrap();
        let mut notify = |command: &str| {
            other.send_without_waiting(lines(&[command]).as_bytes());
            other.take_output()
        };
        for (number, said) in self.said.iter().enumerate() {
            let (command, batch) = match said {
                HistoryEntry::Here(command, batch) => (command.as_str(), batch),
                HistoryEntry::Elsewhere(batch) => {
                    alone.data.store_for_tests().write_unsynced(batch).unwrap();
                    continue;
                }
            };
            let has_failed = replies.starts_with(b"-TRYAGAIN") || replies.starts_with(b"-UNKNOWN");
            // `EXEC` may abort because a failed write touched a watched key.
            let is_given_up = command == "EXEC" && replies.starts_with(b"*-1\r\n");
            if has_failed || is_given_up {
                assert!(number < self.said.len() - last, "{command} failed");
                let end = memchr::memmem::find(replies, b"\r\n").unwrap() + 2;
                replies = &replies[end..];
                if has_failed && self.logged.contains(batch) {
                    notify(command);
                } else if command == "EXEC" {
                    notify("DISCARD");
                }
                continue;
            }
            let expected = notify(command);
            assert!(
                replies.starts_with(&expected),
                "{command}: {:?} instead of {:?}",
                String::from_utf8_lossy(&replies[..replies.len().min(expected.len() + 20)]),
                String::from_utf8_lossy(&expected),
            );
            replies = &replies[expected.len()..];
        }
        assert!(replies.is_empty(), "{} bytes too many", replies.len());
    }
}

fn lines(commands: &[impl AsRef<str>]) -> String {
    commands.iter().map(|command| format!("{}\r\n", command.as_ref())).collect()
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: quick_or_full(24, 256),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn successful_replies_reflect_exactly_the_logged_writes(
        window in select(vec![None, Some(2)]),
        steps in prop::collection::vec(step(), 1..60),
    ) {
        let mut world = World::new(window);
        for step in &steps {
            world.take(step);
        }
        world.finish();
    }
}
