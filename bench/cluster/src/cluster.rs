//! A client for a cluster or a single server that speaks the Redis protocol.
//!
//! ```text
//!  key ─▶ slot ─▶ map ─▶ node ─▶ connection to that node ─▶ OK
//!                  ▲                        │
//!                  │                        ├─ MOVED: refresh the map, retry on the named node
//!                  └── CLUSTER SLOTS ◀──────┴─ I/O error, CLUSTERDOWN, TRYAGAIN: refresh, retry
//! ```
//!
//! All clients share the slot map, so when many of them receive `MOVED` at the same time, only one
//! fetches a new map.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};

use tokio::sync::Mutex;

use crate::line::{Line, Lines};
use crate::load::{Client, Request};
use crate::options::Options;
use crate::resp::{Connection, Reply, write_request};
use crate::tally::Tally;

const SLOTS: usize = 16_384;
/// Delay before a failed request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// How long to wait for a node's reply to `CLUSTER SLOTS`.
const MAP_TIMEOUT: Duration = Duration::from_millis(500);
/// Error codes that indicate a temporary condition. The request was not executed, so it can be
/// retried.
const PASSING: [&[u8]; 6] =
    [b"TRYAGAIN", b"CLUSTERDOWN", b"LOADING", b"MASTERDOWN", b"READONLY", b"BUSY"];

/// Whether requests are routed by hash slot or all sent to one server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Routing {
    Slots,
    /// All requests go to the first endpoint.
    OneNode,
}

/// The index of a node in [`Shared::names`], which never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NodeIndex(usize);

struct SlotMap {
    version: u64,
    owners: Vec<Option<NodeIndex>>,
}

/// The node addresses and slot map shared by all clients.
pub struct Shared {
    routing: Routing,
    /// The addresses of all known nodes, starting with the configured endpoints.
    names: RwLock<Vec<String>>,
    map: RwLock<Arc<SlotMap>>,
    refreshing: Mutex<()>,
    timeout: Duration,
    retry_timeout: Duration,
}

impl Shared {
    /// Creates the shared state, fetching the initial slot map from the endpoints if requests are
    /// routed by slot.
    pub async fn discover(options: &Options, routing: Routing) -> Result<Arc<Shared>, String> {
        let owner = (routing == Routing::OneNode).then_some(NodeIndex(0));
        let shared = Arc::new(Shared {
            routing,
            names: RwLock::new(options.endpoints.clone()),
            map: RwLock::new(Arc::new(SlotMap { version: 0, owners: vec![owner; SLOTS] })),
            refreshing: Mutex::new(()),
            timeout: options.timeout(),
            retry_timeout: options.retry_timeout(),
        });
        if routing == Routing::Slots {
            shared.refresh(0).await;
            if shared.map().owners.iter().all(Option::is_none) {
                return Err("no endpoint says who owns a slot".to_owned());
            }
        }
        Ok(shared)
    }

    fn map(&self) -> Arc<SlotMap> {
        Arc::clone(&self.map.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn name(&self, node: NodeIndex) -> String {
        self.names.read().unwrap_or_else(PoisonError::into_inner)[node.0].clone()
    }

    fn index_of(&self, address: &str) -> NodeIndex {
        let mut names = self.names.write().unwrap_or_else(PoisonError::into_inner);
        let known = names.iter().position(|name| name == address);
        NodeIndex(known.unwrap_or_else(|| {
            names.push(address.to_owned());
            names.len() - 1
        }))
    }

    /// Fetches a new slot map, unless another client has already fetched one newer than `version`.
    async fn refresh(&self, version: u64) {
        let _one_at_a_time = self.refreshing.lock().await;
        if self.routing == Routing::OneNode || self.map().version > version {
            return;
        }
        let names = self.names.read().unwrap_or_else(PoisonError::into_inner).clone();
        // Rotate the node that is asked first, because any one of them may be partitioned.
        let first = version as usize % names.len();
        for name in names.iter().cycle().skip(first).take(names.len()) {
            let asked = tokio::time::timeout(MAP_TIMEOUT, self.ask(name)).await;
            if let Ok(Ok(owners)) = asked {
                let map = Arc::new(SlotMap { version: version + 1, owners });
                *self.map.write().unwrap_or_else(PoisonError::into_inner) = map;
                return;
            }
        }
    }

    async fn ask(&self, address: &str) -> std::io::Result<Vec<Option<NodeIndex>>> {
        let mut connection = Connection::open(address).await?;
        let mut out = Vec::new();
        write_request(&mut out, &[b"CLUSTER", b"SLOTS"]);
        connection.send(&out).await?;
        let owners = connection.receive(|reply| self.owners(reply, address)).await?;
        owners.ok_or_else(|| std::io::ErrorKind::InvalidData.into())
    }

    /// Parses a `CLUSTER SLOTS` reply into the owner of each slot. Returns `None` if it is
    /// malformed or assigns no slots.
    fn owners(&self, reply: &Reply<'_>, asked: &str) -> Option<Vec<Option<NodeIndex>>> {
        let Reply::Array(entries) = reply else { return None };
        let mut owners = vec![None; SLOTS];
        for entry in entries {
            let Reply::Array(fields) = entry else { return None };
            let [Reply::Integer(first), Reply::Integer(last), Reply::Array(master), ..] =
                fields.as_slice()
            else {
                return None;
            };
            let [Reply::Bulk(host), Reply::Integer(port), ..] = master.as_slice() else {
                return None;
            };
            // An empty host name refers to the host that the request was sent to.
            let host = host.filter(|host| !host.is_empty()).map(String::from_utf8_lossy);
            let asked_host = || asked.rsplit_once(':').map_or(asked, |(host, _)| host).into();
            let node = self.index_of(&format!("{}:{port}", host.unwrap_or_else(asked_host)));
            let range = usize::try_from(*first).ok()?..=usize::try_from(*last).ok()?;
            owners.get_mut(range)?.fill(Some(node));
        }
        owners.iter().any(Option::is_some).then_some(owners)
    }
}

/// The outcome of one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answered {
    Done,
    Missing,
    Moved(String),
    /// The request was rejected with a temporary error and was not executed.
    Refused(String),
    Failed(String),
}

pub fn answered(reply: &Reply<'_>) -> Answered {
    let Reply::Error(text) = reply else {
        return if *reply == Reply::Bulk(None) { Answered::Missing } else { Answered::Done };
    };
    let said = String::from_utf8_lossy(text).into_owned();
    if text.starts_with(b"MOVED ") {
        let address = said.rsplit(' ').next().unwrap_or_default();
        return Answered::Moved(address.to_owned());
    }
    match PASSING.iter().any(|word| text.starts_with(word)) {
        true => Answered::Refused(said),
        false => Answered::Failed(said),
    }
}

pub struct WireClient {
    shared: Arc<Shared>,
    map: Arc<SlotMap>,
    /// The pool of shared connections to use, or `None` if this client has its own connections.
    lines: Option<Arc<Lines>>,
    /// The connection to each node, indexed by [`NodeIndex`].
    connections: Vec<Option<Contact>>,
    out: Vec<u8>,
}

/// A client's connection to a node, either dedicated or shared with other clients.
enum Contact {
    Own(Connection),
    Shared(Line),
}

impl Contact {
    /// Returns whether the connection still appears usable, without sending a request.
    fn is_open(&self) -> bool {
        match self {
            Contact::Own(connection) => !connection.has_ended(),
            Contact::Shared(_) => true,
        }
    }

    /// Sends `requests` and appends each outcome to `answers`. Fails if fewer than `count` replies
    /// arrive.
    async fn exchange(
        &mut self,
        requests: &[u8],
        count: usize,
        answers: &mut Vec<Answered>,
    ) -> std::io::Result<()> {
        match self {
            Contact::Own(connection) => {
                connection.send(requests).await?;
                for _ in 0..count {
                    answers.push(connection.receive(answered).await?);
                }
            }
            Contact::Shared(line) => {
                answers.extend(line.exchange(requests.to_vec(), count).await?);
            }
        }
        Ok(())
    }
}

/// The requests of a batch that have not succeeded yet.
struct Rest {
    /// The index of each pending request, together with the target node if the request was
    /// redirected. A redirect takes precedence over the slot map.
    pending: Vec<(usize, Option<NodeIndex>)>,
    /// Why the last attempt did not succeed.
    why: String,
    /// Whether to pause before the next attempt.
    pause: bool,
}

impl WireClient {
    /// Creates a client that uses the shared connections in `lines`, or its own if `lines` is
    /// `None`.
    pub fn new(shared: Arc<Shared>, lines: Option<Arc<Lines>>) -> WireClient {
        let map = shared.map();
        WireClient { shared, map, lines, connections: Vec::new(), out: Vec::new() }
    }

    fn owner(&self, key: &[u8]) -> Option<NodeIndex> {
        self.map.owners[slot_of(key)]
    }

    async fn contact(&self, node: NodeIndex) -> std::io::Result<Contact> {
        let address = self.shared.name(node);
        Ok(match &self.lines {
            None => Contact::Own(Connection::open(&address).await?),
            Some(lines) => Contact::Shared(lines.to(&address).await?),
        })
    }

    /// Sends part of a batch to `node` and appends each outcome to `answers`. The `which` argument
    /// lists the indexes of the requests to send. Fails if any reply is missing.
    async fn exchange(
        &mut self,
        node: NodeIndex,
        batch: &[Request],
        which: &[usize],
        answers: &mut Vec<Answered>,
    ) -> std::io::Result<()> {
        if self.connections.len() <= node.0 {
            self.connections.resize_with(node.0 + 1, || None);
        }
        self.out.clear();
        for request in which.iter().map(|&index| &batch[index]) {
            match &request.value {
                Some(value) => write_request(&mut self.out, &[b"SET", &request.key, value]),
                None => write_request(&mut self.out, &[b"GET", &request.key]),
            }
        }
        // Take the connection out of the cache, because it must not be reused if this exchange
        // fails or is cancelled.
        let kept = self.connections[node.0].take().filter(Contact::is_open);
        let mut contact = match kept {
            Some(contact) => contact,
            None => self.contact(node).await?,
        };
        contact.exchange(&self.out, which.len(), answers).await?;
        self.connections[node.0] = Some(contact);
        Ok(())
    }

    /// Sends each pending request once and returns how many succeeded.
    async fn attempt(&mut self, batch: &[Request], rest: &mut Rest, tally: &mut Tally) -> usize {
        // A vector suffices for grouping by node, because a batch usually goes to just one.
        let mut targets: Vec<(Option<NodeIndex>, Vec<usize>)> = Vec::with_capacity(1);
        for (index, named) in std::mem::take(&mut rest.pending) {
            let node = named.or_else(|| self.owner(&batch[index].key));
            match targets.iter_mut().find(|(target, _)| *target == node) {
                Some((_, which)) => which.push(index),
                None => targets.push((node, vec![index])),
            }
        }
        let mut done = 0;
        for (node, which) in targets {
            let mut answers = Vec::with_capacity(which.len());
            let sent = match node {
                Some(node) => {
                    let limit = self.shared.timeout;
                    let exchange = self.exchange(node, batch, &which, &mut answers);
                    let sent = tokio::time::timeout(limit, exchange).await;
                    sent.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()))
                }
                None => Err(std::io::Error::other("nobody owns the slot")),
            };
            let unanswered = &which[answers.len()..];
            if let Err(error) = sent {
                match error.kind() {
                    std::io::ErrorKind::ConnectionRefused | std::io::ErrorKind::Other => {
                        tally.refused += unanswered.len() as u64;
                    }
                    _ => tally.lost += unanswered.len() as u64,
                }
                rest.why = error.to_string();
                rest.pause = true;
                rest.pending.extend(unanswered.iter().map(|&index| (index, None)));
            }
            for (index, answer) in which.into_iter().zip(answers) {
                done += self.record_answer(index, answer, rest, tally);
            }
        }
        done
    }

    fn record_answer(
        &self,
        index: usize,
        answer: Answered,
        rest: &mut Rest,
        tally: &mut Tally,
    ) -> usize {
        match answer {
            Answered::Done => return 1,
            Answered::Missing => {
                tally.missing += 1;
                return 1;
            }
            Answered::Moved(address) => {
                tally.redirects += 1;
                let node = self.shared.index_of(&address);
                rest.why = format!("moved to {address}");
                rest.pending.push((index, Some(node)));
            }
            Answered::Refused(why) => {
                tally.refused += 1;
                rest.why = why;
                rest.pause = true;
                rest.pending.push((index, None));
            }
            Answered::Failed(why) => tally.fail(1, why),
        }
        0
    }
}

impl Client for WireClient {
    async fn carry_out(&mut self, batch: &[Request], tally: &mut Tally) -> usize {
        let begun = Instant::now();
        self.map = self.shared.map();
        let pending = (0..batch.len()).map(|index| (index, None)).collect();
        let mut rest = Rest { pending, why: String::new(), pause: false };
        let mut done = 0;
        for attempt in 0_u32.. {
            // Also pause after a few attempts, to avoid a busy loop if two nodes redirect to each
            // other.
            if std::mem::take(&mut rest.pause) || attempt > 2 {
                tokio::time::sleep(RETRY_DELAY).await;
            }
            done += self.attempt(batch, &mut rest, tally).await;
            if rest.pending.is_empty() {
                break;
            }
            if begun.elapsed() > self.shared.retry_timeout {
                tally.fail(rest.pending.len(), rest.why);
                break;
            }
            self.shared.refresh(self.map.version).await;
            self.map = self.shared.map();
        }
        done
    }

    fn together(&self, one: &[u8], other: &[u8]) -> bool {
        self.owner(one) == self.owner(other)
    }
}

/// Returns the hash slot of `key`. Hash tags are not handled, because the benchmark's keys contain
/// no braces.
fn slot_of(key: &[u8]) -> usize {
    static CRC: crc::Crc<u16> = crc::Crc::<u16>::new(&crc::CRC_16_XMODEM);
    usize::from(CRC.checksum(key)) % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_those_of_redis() {
        for (key, slot) in [("123456789", 12_739), ("foo", 12_182), ("bar", 5_061)] {
            assert_eq!(slot_of(key.as_bytes()), slot, "{key}");
        }
    }

    #[test]
    fn what_answers_mean() {
        let moved = Answered::Moved("127.0.0.1:7002".to_owned());
        assert_eq!(answered(&Reply::Error(b"MOVED 3999 127.0.0.1:7002")), moved);
        assert_eq!(answered(&Reply::Simple(b"OK")), Answered::Done);
        assert_eq!(answered(&Reply::Bulk(None)), Answered::Missing);
        let refused = answered(&Reply::Error(b"TRYAGAIN the leader has changed"));
        assert!(matches!(refused, Answered::Refused(_)));
        let failed = answered(&Reply::Error(b"UNKNOWN it may be done"));
        assert!(matches!(failed, Answered::Failed(_)));
    }
}
