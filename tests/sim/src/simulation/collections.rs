//! Simulated clients for large collections: a hash whose fields must always be consistent, a list
//! used as a queue (`queues.rs`), and a stream (`streams.rs`).
//!
//! ```text
//!  value 7  a: 7, b: 7, p0: xxx…, p1: xxx…, …         HGETALL must never see a partial write
//!  set 8    MULTI, DEL h, HSET h a 8 b 8 p0 …, EXEC   replaces the whole hash
//!  set 9    HSETEX h PXAT … FIELDS 2 a 9 b 9          sets two fields to expire in the year 2100
//!  set 10   HSET h a 10 b 10                          sets two fields without an expiry time
//! ```
//!
//! Only one in five seeds runs these clients.

use std::collections::BTreeMap;
use std::time::Duration;

use aryavarth::disk::sim::Random;
use aryavarth_replication::ShardId;
use aryavarth_testkit::Reply;
use aryavarth_testkit::linearizability::{ObservedReply, Request};

use super::client_protocol::{
    Command, RequestFailure, RequestStyle, TestRegister, command, wrap_in_transaction,
};
use super::clients::Client;
use super::judge::FinalCheckClient;
use super::machine::MachineId;
use super::queues::QueueHistories;
use super::stream_history::StreamHistories;

/// One in this many seeds runs the collection clients.
const SEED_INTERVAL: u64 = 5;
/// Number of clients that use collections in a run.
pub const CLIENTS: u64 = 2;
/// Number of padding fields that are added to make a hash large.
const PADS: usize = 60;
const PAD_LENGTH: usize = 80;
/// A field expiry time that the simulation never reaches (the year 2100), in Unix milliseconds.
const FAR: &[u8] = b"4102444800000";

pub struct Collections {
    /// A separate generator, so that the collection workload does not change a seed's other random
    /// decisions.
    pub random: Option<Random>,
    pub queues: QueueHistories,
    pub streams: StreamHistories,
}

impl Collections {
    /// Creates the collection workload for a seed. It is disabled for most seeds.
    pub fn new(seed: u64) -> Collections {
        let random =
            (seed % SEED_INTERVAL == SEED_INTERVAL - 1).then(|| Random::new(!seed ^ 0xC011));
        Collections {
            random,
            queues: QueueHistories::default(),
            streams: StreamHistories::default(),
        }
    }

    /// Checks the collections of all shards.
    pub async fn check_final_state(&self, judge: &FinalCheckClient<'_>) -> Result<(), String> {
        if self.random.is_none() {
            return Ok(());
        }
        for &shard in &judge.cluster.shards {
            let subject = TestRegister::for_large_hash(
                judge.cluster.environment.sharding.max_shards(),
                shard,
            );
            judge.request_with_retries(shard, &subject, Request::Read, RequestStyle::Plain).await?;
            self.queues.check_final_state(judge, shard).await?;
            self.streams.check_final_state(judge, shard).await?;
        }
        Ok(())
    }
}

impl Client {
    /// Sends a random request to one of a shard's collections. Returns the machine to contact next.
    pub(super) async fn send_collection_request(
        &mut self,
        shard: ShardId,
        hint: Option<MachineId>,
    ) -> Option<MachineId> {
        match self.random.below(10) {
            0..4 => return self.send_queue_request(shard, hint).await,
            4..7 => return self.send_stream_request(shard, hint).await,
            _ => {}
        }
        let subject = TestRegister::for_large_hash(self.habits.shards, shard);
        let (request, words) = match self.random.below(10) {
            0 => (Request::Remove, RequestStyle::Plain),
            1..3 => (Request::Set(self.random.below(1_000_000) * 1_000), RequestStyle::Transaction),
            3..6 => (Request::Add(1), RequestStyle::Watched(self.random.millis(0..=50))),
            6..8 => {
                let bound = *self.random.pick(&[0, 300]);
                (Request::Read, RequestStyle::Stale(Duration::from_millis(bound)))
            }
            _ => (Request::Read, RequestStyle::Plain),
        };
        let follows = matches!(words, RequestStyle::Stale(_));
        let answered =
            self.request_with_retries(&subject, request, words, hint.filter(|_| !follows)).await;
        if follows { hint } else { answered }
    }
}

/// Builds the commands for a request on a hash. The commands never read elements after a write,
/// because a failed read would leave the request partly applied.
pub fn build_commands(key: &[u8], request: Request, use_transaction: bool) -> Vec<Command> {
    let inner = match request {
        Request::Read => vec![command(&[b"HGETALL", key])],
        Request::Remove => vec![command(&[b"DEL", key])],
        Request::Set(value) => {
            let number = value.to_string().into_bytes();
            let mut set = command(&[b"HSET", key, b"a", &number, b"b", &number]);
            if value.is_multiple_of(4) {
                let pads =
                    (0..PADS).flat_map(|pad| [format!("p{pad}").into(), vec![b'x'; PAD_LENGTH]]);
                set.extend(pads);
                vec![command(&[b"DEL", key]), set]
            } else if value % 4 == 1 {
                let options: &[&[u8]] = &[b"HSETEX", key, b"PXAT", FAR, b"FIELDS", b"2"];
                let fields: &[&[u8]] = &[b"a", &number, b"b", &number];
                vec![command(&[options, fields].concat())]
            } else {
                vec![set]
            }
        }
        _ => unreachable!("it is not asked of a hash"),
    };
    if !use_transaction && inner.len() == 1 {
        return inner;
    }
    wrap_in_transaction(inner)
}

/// Interprets the replies to a request on a hash as its logical result.
pub fn interpret_replies(
    request: Request,
    replies: &[Reply],
) -> Result<ObservedReply, RequestFailure> {
    let wrong = || RequestFailure::Wrong(format!("{request:?} of a hash: {replies:?}"));
    Ok(match (request, replies) {
        (Request::Read, [Reply::Array(fields)]) => {
            ObservedReply::Value(value(fields).ok_or_else(wrong)?)
        }
        (Request::Set(_), [.., Reply::Integer(_)]) => ObservedReply::Done,
        (Request::Remove, [Reply::Integer(count)]) => ObservedReply::Removed(*count == 1),
        _ => return Err(wrong()),
    })
}

/// Decodes the value that a hash's fields represent. Returns `None` if the fields are inconsistent
/// with each other.
fn value(fields: &[Reply]) -> Option<Option<u64>> {
    let mut found: BTreeMap<&[u8], &[u8]> = BTreeMap::new();
    for pair in fields.chunks(2) {
        let [Reply::Bulk(name), Reply::Bulk(content)] = pair else { return None };
        found.insert(name, content);
    }
    let Some(value) = found.remove(&b"a"[..]) else {
        return found.is_empty().then_some(None);
    };
    let is_same = found.remove(&b"b"[..]) == Some(value);
    let is_whole = [0, PADS].contains(&found.len());
    let is_intact = is_same && is_whole && found.values().all(|pad| pad.len() == PAD_LENGTH);
    let number = std::str::from_utf8(value).ok()?.parse().ok()?;
    is_intact.then_some(Some(number))
}
