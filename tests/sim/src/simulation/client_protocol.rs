//! Translates the abstract requests of simulated clients into Redis commands, and interprets the
//! replies. The same request can be sent as one command, as a transaction, or as an optimistic
//! transaction with `WATCH`:
//!
//! ```text
//!  Add 1   INCRBY k 1  │  MULTI, INCRBY k 1, EXEC  │  WATCH k, GET k ─ later ─▶ MULTI, SET k 8, EXEC
//! ```
//!
//! A *pair* consists of two keys that are always written together. Both must have the same value,
//! which exposes a partially applied batch.

use std::collections::BTreeMap;
use std::time::Duration;

use aryavarth::disk::sim::Random;
use aryavarth_replication::ShardId;
use aryavarth_server::simulation::{SimServer, SimulatedClientSocket};
use aryavarth_testkit::Reply;
use aryavarth_testkit::linearizability::{ObservedReply, Request};
use aryavarth_topology::{ShardCount, Slot};
use parking_lot::Mutex;

use super::collections;
use super::expiry::{self, Deadline, TimeToLive};
use super::machine::MachineId;

/// The reason why a client request produced no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestFailure {
    /// The request was not executed, and was redirected to the leader on the given machine.
    Elsewhere(MachineId),
    /// The request was not executed and can be retried.
    NotNow,
    /// The request may or may not have taken effect.
    Unknown,
    /// The server sent a reply that is never valid, which indicates a bug.
    Wrong(String),
}

/// A key or pair of keys that is checked as one register, with its own history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestRegister {
    /// The name under which this register's history is recorded.
    pub name: Vec<u8>,
    /// The register's key, or both keys if it is a pair.
    keys: Vec<Vec<u8>>,
    content: Content,
}

/// The Redis data type in which a register's value is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Strings,
    /// The value is stored in the fields of a large hash.
    Hash,
}

impl TestRegister {
    /// Returns the register with the given number in `shard`. A register with an odd number
    /// consists of two keys.
    pub fn new(shards: ShardCount, shard: ShardId, number: u8) -> TestRegister {
        let name = format!("{{{}}}{number}", hash_tag_for_shard(shards, shard)).into_bytes();
        let half = |which: &[u8]| [&name, which].concat();
        let keys = match number % 2 {
            0 => vec![name.clone()],
            _ => vec![half(b"a"), half(b"b")],
        };
        TestRegister { name, keys, content: Content::Strings }
    }

    /// Returns the register that is stored as the large hash of `shard`.
    pub fn for_large_hash(shards: ShardCount, shard: ShardId) -> TestRegister {
        let name = format!("{{{}}}h", hash_tag_for_shard(shards, shard)).into_bytes();
        TestRegister { keys: vec![name.clone()], name, content: Content::Hash }
    }

    /// Returns the expiring single-key register with the given number in `shard`.
    pub fn for_expiring_key(shards: ShardCount, shard: ShardId, number: u8) -> TestRegister {
        let name = format!("{{{}}}x{number}", hash_tag_for_shard(shards, shard)).into_bytes();
        TestRegister { keys: vec![name.clone()], name, content: Content::Strings }
    }
}

/// Returns a hash tag that maps keys to `shard`.
pub fn hash_tag_for_shard(shards: ShardCount, shard: ShardId) -> String {
    // Cache the tags, because finding one is slow when there are many slot ranges.
    static FOUND: Mutex<BTreeMap<(ShardCount, ShardId), String>> = Mutex::new(BTreeMap::new());
    let owns = |tag: &String| shards.range_for_slot(Slot::for_key(tag.as_bytes())) == shard;
    let find = || (0..).map(|tag| format!("t{tag}")).find(owns).unwrap_or_default();
    FOUND.lock().entry((shards, shard)).or_insert_with(find).clone()
}

/// The interpreted reply to a successful client request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Response {
    /// The logical result of the request.
    pub answer: ObservedReply,
    /// The expiry time of the value, if the reply included it.
    pub deadline: Option<Deadline>,
}

impl From<ObservedReply> for Response {
    fn from(answer: ObservedReply) -> Response {
        Response { answer, deadline: None }
    }
}

/// The way in which an abstract request is expressed as Redis commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestStyle {
    /// Uses a single command where possible.
    Plain,
    /// Wraps the commands in a `MULTI` transaction.
    Transaction,
    /// Reads under `WATCH`, waits for the given time, and then runs a transaction that fails if the
    /// value has changed.
    Watched(Duration),
    /// Operates on an expiring key, with the given time to live.
    Until(TimeToLive),
    /// Reads from any replica whose data is no staler than the given bound.
    Stale(Duration),
}

/// Maximum ratio of true elapsed time to the time measured by the slowest clock, in thousandths.
const SLOWNESS: u128 = 1_050;

impl RequestStyle {
    /// Returns how stale a read may be when it uses this request style, in microseconds.
    pub fn max_staleness_micros(self) -> u64 {
        let RequestStyle::Stale(bound) = self else { return 0 };
        u64::try_from(bound.as_micros() * SLOWNESS / 1_000).unwrap_or(u64::MAX)
    }

    /// Picks a random style: plain, transaction or watched.
    pub fn random(random: &mut Random) -> RequestStyle {
        match random.below(3) {
            0 => RequestStyle::Plain,
            1 => RequestStyle::Transaction,
            _ => {
                let longest = *random.pick(&[5, 5, 50, 1_000]);
                RequestStyle::Watched(random.millis(0..=longest))
            }
        }
    }
}

/// A connection to a node.
pub struct Connection {
    end: SimulatedClientSocket,
    received: Vec<u8>,
}

/// The node closed the connection.
#[derive(Clone, Copy, Debug)]
struct Closed;

/// A Redis command as a list of arguments.
pub type Command = Vec<Vec<u8>>;

/// Builds a command from its arguments.
pub fn command(words: &[&[u8]]) -> Command {
    words.iter().map(|word| word.to_vec()).collect()
}

impl Connection {
    /// Opens a connection to a simulated server.
    pub fn new(server: &SimServer) -> Connection {
        Connection { end: server.connect(), received: Vec::new() }
    }

    /// Returns whether the node has closed the connection.
    pub fn is_closed(&self) -> bool {
        self.end.is_closed()
    }

    /// Sends commands, and waits for all replies.
    async fn ask(&mut self, commands: &[Command]) -> Result<Vec<Reply>, Closed> {
        self.end.send(
            &commands
                .iter()
                .flat_map(|words| aryavarth_testkit::encode_request(words))
                .collect::<Vec<_>>(),
        );
        let mut replies = Vec::new();
        while replies.len() < commands.len() {
            match aryavarth_testkit::take_reply(&mut self.received) {
                Some(reply) => replies.push(reply),
                None => {
                    let more = self.end.receive().await.ok_or(Closed)?;
                    self.received.extend_from_slice(&more);
                }
            }
        }
        Ok(replies)
    }

    /// Sends a pipeline of commands and returns the last reply, which determines the result.
    ///
    /// # Errors
    /// Fails if any command returns an error or the connection is closed.
    pub async fn send_pipeline(
        &mut self,
        request: Request,
        commands: &[Command],
    ) -> Result<Reply, RequestFailure> {
        let mut replies =
            self.ask(commands).await.map_err(|Closed| classify_missing_reply(request))?;
        let last = replies.pop().unwrap_or(Reply::Null);
        let first = replies.iter().find_map(|reply| match reply {
            Reply::Error(text) => Some(text.clone()),
            _ => None,
        });
        match (last, first) {
            // `EXECABORT` does not give the cause, so use the error of the command that made the
            // transaction fail.
            (Reply::Error(last), Some(first)) if last.starts_with("EXECABORT") => {
                Err(classify_error(&first))
            }
            (Reply::Error(text), _) => Err(classify_error(&text)),
            (last, None) => Ok(last),
            (Reply::Array(done), Some(first)) if ends_transaction(commands) => {
                Err(RequestFailure::Wrong(format!("{first}, and yet {done:?}")))
            }
            (_, Some(first)) => Err(classify_error(&first)),
        }
    }

    /// Executes `request` on `subject`, using the commands that the given style calls for.
    ///
    /// # Errors
    /// Fails if the request is rejected, its outcome is unknown, or the reply is invalid.
    pub async fn request(
        &mut self,
        subject: &TestRegister,
        request: Request,
        words: RequestStyle,
    ) -> Result<Response, RequestFailure> {
        if let (Request::Add(more), RequestStyle::Watched(think)) = (request, words) {
            return Ok(self.add_watched(subject, more, think).await?.into());
        }
        if let RequestStyle::Stale(bound) = words {
            return Ok(self.read_stale(subject, bound).await?.into());
        }
        if let RequestStyle::Until(terms) = words {
            return self.request_with_expiry(subject, request, terms).await;
        }
        let multi = words == RequestStyle::Transaction || matches!(request, Request::Add(_));
        let multi = multi && (subject.keys.len() > 1 || words == RequestStyle::Transaction);
        let commands = commands(subject, request, multi);
        let is_transaction = commands.len() > 1;
        let reply = self.send_pipeline(request, &commands).await?;
        let answers = match reply {
            Reply::Array(parts) if is_transaction => parts,
            reply if !is_transaction => vec![reply],
            reply => return Err(RequestFailure::Wrong(format!("{request:?}: {reply:?}"))),
        };
        // A read inside a transaction may fail because of disk corruption, so an error is
        // acceptable for reads. It is not acceptable for writes, because a transaction must never
        // be applied partially.
        let error = answers.iter().find(|answer| matches!(answer, Reply::Error(_)));
        if let (Request::Read, Some(Reply::Error(text))) = (request, error) {
            return Err(classify_error(text));
        }
        Ok(answer(subject, request, &answers)?.into())
    }

    /// Performs a bounded-staleness read on the connected node, which need not be the leader.
    async fn read_stale(
        &mut self,
        subject: &TestRegister,
        bound: Duration,
    ) -> Result<ObservedReply, RequestFailure> {
        let bound = bound.as_millis().to_string();
        let begin = command(&[b"READONLY", b"MAXSTALENESS", bound.as_bytes()]);
        let mut look = commands(subject, Request::Read, false);
        look.insert(0, begin);
        let seen = self.send_pipeline(Request::Read, &look).await?;
        let end = self.send_pipeline(Request::Read, &[command(&[b"READWRITE"])]).await?;
        match end == Reply::Simple("OK".into()) {
            true => answer(subject, Request::Read, &[seen]),
            false => Err(RequestFailure::Wrong(format!("READWRITE: {end:?}"))),
        }
    }

    /// Executes a request on an expiring key.
    async fn request_with_expiry(
        &mut self,
        subject: &TestRegister,
        request: Request,
        terms: TimeToLive,
    ) -> Result<Response, RequestFailure> {
        let commands = expiry::build_commands(&subject.name, request, terms);
        let reply = self.send_pipeline(request, &commands).await?;
        let Reply::Array(replies) = reply else {
            return Err(RequestFailure::Wrong(format!("{request:?}: {reply:?}")));
        };
        if let Some(Reply::Error(text)) = replies.iter().find(|one| matches!(one, Reply::Error(_)))
        {
            return Err(classify_error(text));
        }
        let (answer, deadline) = expiry::interpret_replies(request, &replies)?;
        Ok(Response { answer, deadline })
    }

    /// Increments a value with an optimistic read-modify-write transaction, which fails if the
    /// value changes concurrently.
    async fn add_watched(
        &mut self,
        subject: &TestRegister,
        more: u64,
        think: Duration,
    ) -> Result<ObservedReply, RequestFailure> {
        let mut look = vec![[vec![b"WATCH".to_vec()], subject.keys.clone()].concat()];
        look.extend(commands(subject, Request::Read, false));
        // Nothing has been written yet, so a failure here is treated like a failed read.
        let seen = self.send_pipeline(Request::Read, &look).await?;
        let ObservedReply::Value(before) = answer(subject, Request::Read, &[seen])? else {
            return Err(RequestFailure::Wrong("a read returns no value".into()));
        };
        tokio::time::sleep(think).await;
        let sum = before.unwrap_or(0).wrapping_add(more);
        let request = Request::Set(sum);
        match self.send_pipeline(request, &commands(subject, request, true)).await? {
            Reply::Array(parts) => match parts.last() {
                // The write failed because an element of the collection could not be read.
                Some(Reply::Error(text)) => Err(classify_error(text)),
                _ => Ok(ObservedReply::Sum(sum)),
            },
            Reply::Null => Err(RequestFailure::NotNow),
            reply => Err(RequestFailure::Wrong(format!("EXEC: {reply:?}"))),
        }
    }
}

fn ends_transaction(commands: &[Command]) -> bool {
    commands.last().is_some_and(|words| words == &[b"EXEC".to_vec()])
}

/// Classifies a request that received no reply: a read can be retried, while a write may have taken
/// effect.
pub fn classify_missing_reply(request: Request) -> RequestFailure {
    if request == Request::Read { RequestFailure::NotNow } else { RequestFailure::Unknown }
}

/// Builds the commands for a request, optionally wrapped in a transaction.
fn commands(subject: &TestRegister, request: Request, transaction: bool) -> Vec<Command> {
    if subject.content == Content::Hash {
        return collections::build_commands(&subject.name, request, transaction);
    }
    let keys: Vec<&[u8]> = subject.keys.iter().map(Vec::as_slice).collect();
    let each = |before: &[&[u8]], after: &[&[u8]]| -> Vec<Command> {
        keys.iter().map(|key| command(&[before, &[*key], after].concat())).collect()
    };
    let all = |name: &[u8]| vec![command(&[&[name][..], &keys[..]].concat())];
    let all_with = |name: &[u8], value: &[u8]| {
        let pairs = keys.iter().flat_map(|key| [*key, value]);
        vec![command(&[name].into_iter().chain(pairs).collect::<Vec<_>>())]
    };
    let number = |value: u64| value.to_string().into_bytes();
    let is_pair = keys.len() > 1;
    let inner = match request {
        Request::Read if is_pair && !transaction => all(b"MGET"),
        Request::Read => each(&[b"GET"], &[]),
        Request::Set(value) if is_pair && !transaction => all_with(b"MSET", &number(value)),
        Request::Set(value) => each(&[b"SET"], &[&number(value)]),
        Request::Add(more) => each(&[b"INCRBY"], &[&number(more)]),
        Request::Remove => all(b"DEL"),
        Request::Claim(value) if is_pair => all_with(b"MSETNX", &number(value)),
        Request::Claim(value) => each(&[b"SET"], &[&number(value), b"NX"]),
        Request::Replace(_) | Request::Expire(_) => unreachable!("asked of keys that expire only"),
    };
    if !transaction {
        return inner;
    }
    wrap_in_transaction(inner)
}

/// Wraps commands in `MULTI` and `EXEC`.
pub fn wrap_in_transaction(inner: Vec<Command>) -> Vec<Command> {
    [vec![command(&[b"MULTI"])], inner, vec![command(&[b"EXEC"])]].concat()
}

/// Interprets the replies to a request's commands as its logical result.
fn answer(
    subject: &TestRegister,
    request: Request,
    replies: &[Reply],
) -> Result<ObservedReply, RequestFailure> {
    if subject.content == Content::Hash {
        return collections::interpret_replies(request, replies);
    }
    let wrong = || RequestFailure::Wrong(format!("{request:?} of {:?}: {replies:?}", subject.keys));
    // `MGET` returns the values of both keys of a pair in one array.
    let replies = match replies {
        [Reply::Array(parts)] => parts,
        replies => replies,
    };
    let mut answers = replies.iter().map(|reply| interpret_reply(subject, request, reply));
    let first = answers.next().flatten().ok_or_else(wrong)?;
    if answers.all(|other| other == Some(first)) { Ok(first) } else { Err(wrong()) }
}

fn interpret_reply(
    subject: &TestRegister,
    request: Request,
    reply: &Reply,
) -> Option<ObservedReply> {
    let pair = i64::try_from(subject.keys.len()).ok()?;
    Some(match (request, reply) {
        (Request::Read, Reply::Null) => ObservedReply::Value(None),
        (Request::Read, Reply::Bulk(value)) => {
            ObservedReply::Value(Some(std::str::from_utf8(value).ok()?.parse().ok()?))
        }
        (Request::Set(_), Reply::Simple(ok)) if ok == "OK" => ObservedReply::Done,
        (Request::Add(_), Reply::Integer(sum)) => ObservedReply::Sum(u64::try_from(*sum).ok()?),
        (Request::Remove, Reply::Integer(0)) => ObservedReply::Removed(false),
        (Request::Remove, Reply::Integer(count)) if *count == pair => ObservedReply::Removed(true),
        (Request::Claim(_), Reply::Simple(ok)) if ok == "OK" => ObservedReply::Claimed(true),
        (Request::Claim(_), Reply::Null | Reply::Integer(0)) => ObservedReply::Claimed(false),
        (Request::Claim(_), Reply::Integer(1)) => ObservedReply::Claimed(true),
        _ => return None,
    })
}

/// Classifies an error reply by whether the request may have taken effect.
pub fn classify_error(text: &str) -> RequestFailure {
    let text = text.strip_prefix("EXECABORT Transaction discarded because of: ").unwrap_or(text);
    match text.split(' ').next().unwrap_or_default() {
        "MOVED" => redirect_target(text)
            .map_or(RequestFailure::Wrong(text.to_owned()), RequestFailure::Elsewhere),
        "TRYAGAIN" | "CLUSTERDOWN" | "MASTERDOWN" | "LOADING" | "MISCONF" | "OOM" | "READONLY"
        | "IOERR" => RequestFailure::NotNow,
        "UNKNOWN" => RequestFailure::Unknown,
        _ => RequestFailure::Wrong(text.to_owned()),
    }
}

/// Returns the host name under which clients reach a machine.
pub fn host_name(machine: MachineId) -> String {
    format!("machine-{machine}")
}

/// Returns the machine to which a `MOVED` error redirects.
fn redirect_target(text: &str) -> Option<MachineId> {
    machine_at(text.split(' ').nth(2)?)
}

/// Returns the machine that has the given client address.
fn machine_at(address: &str) -> Option<MachineId> {
    let (host, _) = address.split_once(':')?;
    host.strip_prefix("machine-")?.parse().ok().map(MachineId)
}
