//! A stream workload in which clients add and trim entries, and read them as consumers of a single
//! group. The rules that the replies must follow are in `stream_history.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use aryavarth::disk::sim::Random;
use aryavarth_replication::ShardId;
use aryavarth_testkit::Reply;
use aryavarth_topology::ShardCount;

use super::client_protocol::{
    Command, RequestFailure, classify_error, command, hash_tag_for_shard, wrap_in_transaction,
};
use super::clients::{ATTEMPTS, Client};
use super::judge::FinalCheckClient;
use super::machine::MachineId;
use super::stream_history::{StreamEntry, StreamHistories, StreamHistory, StreamId};

/// Length of the padding in each entry, in bytes. Seven entries are enough to make the stream a
/// large collection.
const TEXT_LENGTH: usize = 600;
/// The probability, in thousandths, that a request is allowed to choose an entry that has already
/// been acknowledged.
const REPEATED: u64 = 100;
/// The error that `XADD` returns if another client has already added a higher ID.
const NOT_HIGHER: &str = "ERR The ID specified in XADD is equal or smaller";

/// A request to a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    CreateGroup,
    /// Adds an entry with `XADD`. If `id` is `None`, the server chooses the ID.
    Add {
        number: u64,
        id: Option<StreamId>,
    },
    /// Reads new entries with `XREADGROUP`, blocking if there are none.
    Read {
        count: u64,
        wait: Duration,
    },
    /// Reads the pending entries of the client.
    ReadAgain,
    Acknowledge(StreamId),
    Claim(StreamId),
    ClaimAll,
    /// Removes the entries before an id.
    Trim(StreamId),
    /// Reads the stream's length and all of its entries in one transaction.
    Look,
}

impl Action {
    /// Chooses the next stream request at random. `number` is the payload to use if the request
    /// adds an entry.
    fn any(stream: &StreamHistory, number: u64, random: &mut Random) -> Action {
        if !stream.has_group {
            return Action::CreateGroup;
        }
        let received = stream.received_ids(random.chance(REPEATED));
        let one = (!received.is_empty()).then(|| *random.pick(&received));
        let add = Action::Add { number, id: None };
        match random.below(20) {
            0..6 => add,
            6 => {
                let newest = stream.highest_id();
                let id = newest.map(|(millis, place)| (millis, place + 1 + random.below(3)));
                Action::Add { number, id }
            }
            7..11 => Action::Read { count: 1 + random.below(10), wait: random.millis(10..=100) },
            11 => Action::ReadAgain,
            12..16 => one.map_or(add, Action::Acknowledge),
            16 => one.map_or(add, Action::Claim),
            17 => Action::ClaimAll,
            18 => stream.first_quartile_id().map_or(add, Action::Trim),
            _ => Action::Look,
        }
    }

    fn commands(self, key: &[u8], client: u64) -> Vec<Command> {
        let consumer = format!("c{client}").into_bytes();
        let words = match self {
            Action::CreateGroup => command(&[b"XGROUP", b"CREATE", key, b"g", b"0", b"MKSTREAM"]),
            Action::Add { number, id } => {
                let id = id.map_or_else(|| b"*".to_vec(), encode_id);
                let number = number.to_string();
                let text = [b'x'; TEXT_LENGTH];
                command(&[b"XADD", key, &id, b"number", number.as_bytes(), b"text", &text])
            }
            Action::Read { count, wait } => {
                let count = count.to_string();
                let wait = wait.as_millis().to_string();
                let options: [&[u8]; 4] = [b"COUNT", count.as_bytes(), b"BLOCK", wait.as_bytes()];
                read_group(&consumer, &options, key, b">")
            }
            Action::ReadAgain => read_group(&consumer, &[], key, b"0"),
            Action::Acknowledge(id) => command(&[b"XACK", key, b"g", &encode_id(id)]),
            Action::Claim(id) => command(&[b"XCLAIM", key, b"g", &consumer, b"0", &encode_id(id)]),
            Action::ClaimAll => command(&[b"XAUTOCLAIM", key, b"g", &consumer, b"0", b"0"]),
            Action::Trim(id) => command(&[b"XTRIM", key, b"MINID", b"=", &encode_id(id)]),
            Action::Look => return wrap_in_transaction(look(key)),
        };
        vec![words]
    }

    /// Returns how long the request may block on the server.
    fn wait(self) -> Duration {
        if let Action::Read { wait, .. } = self { wait } else { Duration::ZERO }
    }

    /// Checks the reply to this request and records it in the history, along with the request's
    /// start and end timestamps.
    fn record_reply(
        self,
        stream: &mut StreamHistory,
        answer: &Result<Reply, RequestFailure>,
        (begun, end): (u64, u64),
    ) -> Result<(), String> {
        let wrong = || format!("a wrong answer to {self:?}: {answer:?}");
        match (self, answer) {
            (Action::CreateGroup, Ok(Reply::Simple(_))) => stream.has_group = true,
            (Action::CreateGroup, Err(RequestFailure::Wrong(text)))
                if text.starts_with("BUSYGROUP") =>
            {
                stream.has_group = true;
            }
            (Action::Add { number, id }, Ok(Reply::Bulk(new))) => {
                let new = decode_id(new).filter(|new| id.is_none_or(|id| id == *new));
                stream.record_xadd((new.ok_or_else(wrong)?, number), end)?;
            }
            (Action::Add { id: Some(_), .. }, Err(RequestFailure::Wrong(text)))
                if text.starts_with(NOT_HIGHER) => {}
            (Action::Read { .. }, Ok(Reply::Null)) => {}
            (Action::Read { .. }, Ok(Reply::Array(streams))) => {
                stream.record_delivery(&decode_stream(streams).ok_or_else(wrong)?)?;
            }
            (Action::ReadAgain, Ok(Reply::Array(streams))) => {
                stream.record_redelivery(&decode_stream(streams).ok_or_else(wrong)?, begun)?;
            }
            (Action::Acknowledge(id), Ok(Reply::Integer(count @ (0 | 1)))) => {
                stream.acknowledge(id, *count == 1, end)?;
            }
            (Action::Claim(_), Ok(Reply::Array(entries))) => {
                stream.record_redelivery(&decode_entries(entries).ok_or_else(wrong)?, begun)?;
            }
            (Action::ClaimAll, Ok(Reply::Array(parts))) => {
                let [_, Reply::Array(entries), _] = &parts[..] else { return Err(wrong()) };
                stream.record_redelivery(&decode_entries(entries).ok_or_else(wrong)?, begun)?;
            }
            (Action::Trim(id), Ok(Reply::Integer(_))) => stream.end_trim(id, end),
            (Action::Look, Ok(Reply::Array(parts))) => match parts.as_slice() {
                [Reply::Integer(length), Reply::Array(entries)] => {
                    let entries = decode_entries(entries).ok_or_else(wrong)?;
                    stream.check_length_and_entries(*length, &entries, begun)?;
                }
                // Tolerate transient errors, because disk corruption may make the reads fail.
                [Reply::Error(text), _] | [_, Reply::Error(text)]
                    if classify_error(text) == RequestFailure::NotNow => {}
                _ => return Err(wrong()),
            },
            _ => return Err(wrong()),
        }
        Ok(())
    }
}

fn key(shards: ShardCount, shard: ShardId) -> Vec<u8> {
    format!("{{{}}}s", hash_tag_for_shard(shards, shard)).into_bytes()
}

fn look(key: &[u8]) -> Vec<Command> {
    vec![command(&[b"XLEN", key]), command(&[b"XRANGE", key, b"-", b"+"])]
}

fn read_group(consumer: &[u8], options: &[&[u8]], key: &[u8], from: &[u8]) -> Command {
    let begin: &[&[u8]] = &[b"XREADGROUP", b"GROUP", b"g", consumer];
    let end: &[&[u8]] = &[b"STREAMS", key, from];
    command(&[begin, options, end].concat())
}

fn encode_id((millis, place): StreamId) -> Vec<u8> {
    format!("{millis}-{place}").into_bytes()
}

fn decode_id(id: &[u8]) -> Option<StreamId> {
    let (millis, place) = std::str::from_utf8(id).ok()?.split_once('-')?;
    Some((millis.parse().ok()?, place.parse().ok()?))
}

/// Decodes the entries in the reply to an `XREADGROUP` on a single stream.
fn decode_stream(streams: &[Reply]) -> Option<Vec<StreamEntry>> {
    let [Reply::Array(stream)] = streams else { return None };
    let [Reply::Bulk(_), Reply::Array(entries)] = stream.as_slice() else { return None };
    decode_entries(entries)
}

/// Decodes a list of stream entries, skipping pending entries that have been trimmed.
fn decode_entries(entries: &[Reply]) -> Option<Vec<StreamEntry>> {
    let mut decoded = Vec::new();
    for entry in entries {
        let Reply::Array(parts) = entry else { return None };
        let [Reply::Bulk(id), content] = parts.as_slice() else { return None };
        let id = decode_id(id)?;
        let fields = match content {
            Reply::Array(fields) => fields,
            Reply::Null => continue,
            _ => return None,
        };
        let [_, Reply::Bulk(number), _, Reply::Bulk(text)] = &fields[..] else { return None };
        if text.len() != TEXT_LENGTH {
            return None;
        }
        decoded.push((id, std::str::from_utf8(number).ok()?.parse().ok()?));
    }
    Some(decoded)
}

/// Decodes the entry IDs in the reply to `XPENDING`.
fn decode_pending(pending: &[Reply]) -> Option<BTreeSet<StreamId>> {
    let decode = |entry: &Reply| match entry {
        Reply::Array(parts) => match parts.first()? {
            Reply::Bulk(id) => decode_id(id),
            _ => None,
        },
        _ => None,
    };
    pending.iter().map(decode).collect()
}

impl Client {
    /// Sends a random request to the shard's stream. Returns the machine to send the next request
    /// to.
    pub(super) async fn send_stream_request(
        &mut self,
        shard: ShardId,
        mut hint: Option<MachineId>,
    ) -> Option<MachineId> {
        let number = self.streams.next_payload_number();
        let random = &mut self.random;
        let action = self.streams.with_history(shard, |stream| {
            let action = Action::any(stream, number, random);
            if let Action::Trim(id) = action {
                stream.begin_trim(id);
            }
            action
        });
        let commands = action.commands(&key(self.habits.shards, shard), self.number);
        for _ in 0..ATTEMPTS {
            let machine = hint.or_else(|| self.directory.random_machine(&mut self.random))?;
            let begun = self.trace.now();
            let answer = self.send(machine, &commands, action.wait()).await;
            let end = self.trace.now();
            let client = self.number;
            self.trace
                .record(format_args!("c{client} m{machine} stream {shard} {action:?}: {answer:?}"));
            match answer {
                Err(RequestFailure::Elsewhere(leader)) => hint = Some(leader),
                Err(RequestFailure::NotNow) => hint = None,
                Err(RequestFailure::Unknown) => {
                    if let Action::Acknowledge(id) = action {
                        self.streams.with_history(shard, |stream| stream.record_unanswered_ack(id));
                    }
                    return None;
                }
                answer => {
                    let times = (begun, end);
                    let noted = self
                        .streams
                        .with_history(shard, |it| action.record_reply(it, &answer, times));
                    if let Err(why) = noted {
                        self.trace
                            .record_violation(format_args!("the stream of shard {shard}: {why}"));
                    }
                    return Some(machine);
                }
            }
            tokio::time::sleep(self.random.millis(1..=60)).await;
        }
        hint
    }
}

impl StreamHistories {
    /// Checks the final state of a shard's stream against the recorded history.
    pub async fn check_final_state(
        &self,
        judge: &FinalCheckClient<'_>,
        shard: ShardId,
    ) -> Result<(), String> {
        if !self.with_history(shard, |stream| stream.has_group) {
            return Ok(());
        }
        let key = key(judge.cluster.environment.sharding.max_shards(), shard);
        let mut reads = look(&key);
        reads.push(command(&[b"XPENDING", &key, b"g", b"-", b"+", b"1000000"]));
        let replies = judge.read_in_transaction(shard, reads).await?;
        let wrong = || format!("a wrong answer about the stream of shard {shard}: {replies:?}");
        let [Reply::Integer(length), Reply::Array(entries), Reply::Array(pending)] =
            replies.as_slice()
        else {
            return Err(wrong());
        };
        let entries = decode_entries(entries).ok_or_else(wrong)?;
        let pending = decode_pending(pending).ok_or_else(wrong)?;
        let checked = self
            .with_history(shard, |stream| stream.check_final_state(*length, &entries, &pending));
        checked.map_err(|why| format!("the stream of shard {shard}: {why}"))
    }
}
