//! A workload of transactions that read and append to several lists, checked for strict
//! serializability. Transactions take one of three forms:
//!
//! ```text
//!  MULTI, LRANGE a 0 -1, RPUSH b 7, EXEC
//!  EVAL … 2 a b read 7
//!  WATCH a, LRANGE a 0 -1 ─ later ─▶ MULTI, RPUSH b 7, EXEC
//! ```
//!
//! Two out of five seeds run this workload. The clients gradually move on to new lists so that
//! reads stay short.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::disk::sim::Random;
use aryavarth_replication::ShardId;
use aryavarth_testkit::Reply;
use aryavarth_testkit::linearizability::Request;
use aryavarth_testkit::linearizability::transactions::{self, Outcome, Transaction};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::client_protocol::{
    Command, Connection, RequestFailure, classify_error, command, hash_tag_for_shard,
    wrap_in_transaction,
};
use super::clients::{ATTEMPTS, Client, TIMEOUT};
use super::judge::FinalCheckClient;
use super::machine::MachineId;

type Step = transactions::Step<String>;

const CLIENTS: usize = 3;
/// Number of lists that are in use at any one time in each shard.
const LISTS: u64 = 3;
/// Number of appended values after which a new list replaces the oldest one.
const VALUES_OF_LIST: u64 = 40;
/// The script form of a transaction. It reads all keys first so that it hits any corrupt record
/// before writing, because an error does not roll a script back.
const SCRIPT: &str = "
    for _, key in ipairs(KEYS) do redis.call('LLEN', key) end
    local replies = {}
    for i, key in ipairs(KEYS) do
        replies[i] = ARGV[i] == 'read' and redis.call('LRANGE', key, 0, -1)
            or redis.call('RPUSH', key, ARGV[i])
    end
    return replies";

#[derive(Clone, Copy, Debug)]
enum Form {
    Multi,
    Script,
    /// The reads run under `WATCH`, followed by a pause of this length and then the writes in
    /// `MULTI`.
    Watched(Duration),
}

/// The history of all transactions in a run. Clones share the same state.
#[derive(Clone)]
pub struct TransactionHistory {
    seed: u64,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    history: Vec<Transaction<String>>,
    lists: BTreeMap<ShardId, BTreeSet<String>>,
    newest_value: u64,
}

impl TransactionHistory {
    pub fn new(seed: u64) -> TransactionHistory {
        TransactionHistory { seed, state: Arc::default() }
    }

    /// Returns a random generator for each transaction client of this seed. The generators are
    /// independent of the run's other random choices.
    pub fn client_rngs(&self) -> Vec<Random> {
        let mut random = Random::new(!self.seed ^ 0xE11E);
        let clients = if matches!(self.seed % 5, 1 | 3) { CLIENTS } else { 0 };
        (0..clients).map(|_| random.fork()).collect()
    }

    /// Sends transactions until the client is stopped.
    pub async fn run(self, mut client: Client) {
        let shards: Vec<ShardId> = client.habits.shards.shards().collect();
        while !client.stop.load(Ordering::SeqCst) {
            let shard = *client.random.pick(&shards);
            let mut hint = None;
            for _ in 0..ATTEMPTS {
                sleep(client.random.millis(1..=80)).await;
                if let Some(machine) =
                    hint.or_else(|| client.directory.random_machine(&mut client.random))
                {
                    hint = self.attempt(&mut client, machine, shard).await;
                }
            }
        }
    }

    fn new_steps(&self, client: &mut Client, shard: ShardId) -> Vec<Step> {
        let tag = hash_tag_for_shard(client.habits.shards, shard);
        let mut state = self.state.lock();
        let steps = (0..2 + client.random.below(4)).map(|_| {
            let number = state.newest_value / VALUES_OF_LIST + client.random.below(LISTS);
            let key = format!("{{{tag}}}list{number}");
            if client.random.chance(550) {
                return Step::Read(key, Vec::new());
            }
            state.lists.entry(shard).or_default().insert(key.clone());
            state.newest_value += 1;
            Step::Append(key, state.newest_value)
        });
        steps.collect()
    }

    /// Sends a new transaction and records its outcome. Returns the machine to send the next one
    /// to.
    async fn attempt(
        &self,
        client: &mut Client,
        machine: MachineId,
        shard: ShardId,
    ) -> Option<MachineId> {
        let mut connection = client.connection(machine).ok()?;
        let forms = [Form::Multi, Form::Script, Form::Watched(client.random.millis(0..=100))];
        let form = *client.random.pick(&forms);
        let begun = client.trace.now();
        let mut steps = self.new_steps(client, shard);
        let sent = timeout(client.random.millis(TIMEOUT), send(&mut connection, form, &mut steps));
        let answer = sent.await.unwrap_or(Err(RequestFailure::Unknown));
        client
            .trace
            .record(format_args!("c{} m{machine} {form:?} {steps:?}: {answer:?}", client.number));
        let (outcome, next) = match answer {
            Ok(()) => {
                client.connections.insert(machine, connection);
                (Outcome::Committed(client.trace.now()), Some(machine))
            }
            Err(RequestFailure::Elsewhere(leader)) => (Outcome::Aborted, Some(leader)),
            Err(RequestFailure::NotNow) => (Outcome::Aborted, None),
            Err(RequestFailure::Unknown) => (Outcome::Unknown, None),
            Err(RequestFailure::Wrong(why)) => {
                client.trace.record_violation(format_args!("wrong answer to a transaction: {why}"));
                return None;
            }
        };
        self.state.lock().history.push(Transaction { steps, begun, outcome });
        next
    }

    /// Reads the final contents of all lists and checks that the history is strictly serializable.
    pub async fn check_final_state(&self, judge: &FinalCheckClient<'_>) -> Result<(), String> {
        let State { mut history, lists, .. } = std::mem::take(&mut *self.state.lock());
        for (shard, keys) in lists {
            let mut steps: Vec<_> = keys.into_iter().map(|it| Step::Read(it, Vec::new())).collect();
            let begun = judge.cluster.trace.now();
            let replies =
                judge.read_in_transaction(shard, steps.iter().map(words).collect()).await?;
            fill(&mut steps, &replies).map_err(|why| format!("wrong lists: {why:?}"))?;
            let outcome = Outcome::Committed(judge.cluster.trace.now());
            history.push(Transaction { steps, begun, outcome });
        }
        transactions::check(&history).map_err(|anomaly| anomaly.to_string())
    }
}

/// Runs a transaction and stores the values that it read in `steps`.
async fn send(
    connection: &mut Connection,
    form: Form,
    steps: &mut [Step],
) -> Result<(), RequestFailure> {
    let mut replies = Vec::new();
    if let Form::Watched(pause) = form {
        steps.sort_by_key(|step| matches!(step, Step::Append(..)));
        let reads = steps.iter().filter(|step| matches!(step, Step::Read(..)));
        let watch: Command =
            [b"WATCH".to_vec()].into_iter().chain(reads.clone().map(key)).collect();
        let mut watch = Some(watch);
        for read in reads {
            let commands: Vec<Command> = watch.take().into_iter().chain([words(read)]).collect();
            replies.push(connection.send_pipeline(Request::Read, &commands).await?);
        }
        sleep(pause).await;
    }
    let commands = match form {
        Form::Script => vec![script(steps)],
        _ => wrap_in_transaction(steps[replies.len()..].iter().map(words).collect()),
    };
    // `Request::Remove` is only a placeholder that marks the request as a write, so that its
    // outcome counts as unknown if no reply arrives.
    match connection.send_pipeline(Request::Remove, &commands).await? {
        Reply::Array(more) => replies.extend(more),
        Reply::Null if !replies.is_empty() => return Err(RequestFailure::NotNow),
        reply => return Err(RequestFailure::Wrong(format!("{reply:?}"))),
    }
    fill(steps, &replies)
}

fn key((Step::Append(key, _) | Step::Read(key, _)): &Step) -> Vec<u8> {
    key.clone().into_bytes()
}

fn words(step: &Step) -> Command {
    match step {
        Step::Append(_, value) => command(&[b"RPUSH", &key(step), value.to_string().as_bytes()]),
        Step::Read(..) => command(&[b"LRANGE", &key(step), b"0", b"-1"]),
    }
}

fn script(steps: &[Step]) -> Command {
    let mut words = command(&[b"EVAL", SCRIPT.as_bytes(), steps.len().to_string().as_bytes()]);
    words.extend(steps.iter().map(key));
    words.extend(steps.iter().map(|step| match step {
        Step::Append(_, value) => value.to_string().into_bytes(),
        Step::Read(..) => b"read".to_vec(),
    }));
    words
}

/// Copies the values from `replies` into the corresponding read steps.
fn fill(steps: &mut [Step], replies: &[Reply]) -> Result<(), RequestFailure> {
    let wrong = || RequestFailure::Wrong(format!("{replies:?}"));
    let number = |item: &Reply| match item {
        Reply::Bulk(digits) => std::str::from_utf8(digits).ok()?.parse().ok(),
        _ => None,
    };
    for pair in steps.iter_mut().zip(replies) {
        match pair {
            (Step::Append(..), Reply::Integer(_)) => {}
            (Step::Read(_, values), Reply::Array(items)) => {
                *values = items.iter().map(number).collect::<Option<_>>().ok_or_else(wrong)?;
            }
            // An error reply indicates a corrupt record, in which case the transaction must not
            // have written anything. The checker detects any write that took effect anyway.
            (_, Reply::Error(text)) => return Err(classify_error(text)),
            _ => return Err(wrong()),
        }
    }
    if steps.len() == replies.len() { Ok(()) } else { Err(wrong()) }
}
