//! A workload that uses lists as queues and checks that no item is lost, duplicated or reordered.
//!
//! ```text
//!  RPUSH q 7:0 7:1 … 7:31     appends all items atomically
//!  LPOP q                     returns each item at most once, in the order of the pushes
//!  BLPOP q 0.1                like LPOP, but waits for a push if the queue is empty
//!  at the end: LRANGE q 0 -1  returns the remaining items; unanswered pops may have taken some
//! ```
//!
//! The items are sized so that a queue starts in the small list encoding and switches to the large
//! one once it holds the items of two pushes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aryavarth::disk::sim::Random;
use aryavarth_replication::ShardId;
use aryavarth_testkit::Reply;
use aryavarth_testkit::linearizability::Request;
use aryavarth_topology::ShardCount;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::client_protocol::{Command, RequestFailure, command, hash_tag_for_shard};
use super::clients::{ATTEMPTS, Client, TIMEOUT};
use super::judge::FinalCheckClient;
use super::machine::MachineId;

/// Number of items appended by each push.
const ITEMS: u64 = 32;
/// Length of the padding in each item, in bytes.
const TEXT_LENGTH: usize = 130;

/// Identifies a queue item by the sequence number of its push and its position within that push.
type Item = (u64, u64);

/// The recorded history of all queues in a run. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct QueueHistories(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The sequence number of the most recent push.
    newest: u64,
    queues: BTreeMap<ShardId, Queue>,
}

/// The pushes and pops of a queue, as clients saw them. Times are in microseconds.
#[derive(Debug, Default)]
struct Queue {
    /// The start and reply timestamps of each push. The latter is `None` if no reply arrived.
    pushed: BTreeMap<u64, (u64, Option<u64>)>,
    /// The start and reply timestamps of the pop that returned each item.
    popped: BTreeMap<Item, (u64, u64)>,
    /// Upper bound on the number of items removed by pops whose reply never arrived.
    unanswered: usize,
    /// Items that were popped more than once.
    repeated: BTreeSet<Item>,
}

fn encode((push, place): Item) -> Vec<u8> {
    format!("{push}:{place} {}", "x".repeat(TEXT_LENGTH)).into_bytes()
}

fn decode(item: &[u8]) -> Option<Item> {
    let (item, _) = std::str::from_utf8(item).ok()?.split_once(' ')?;
    let (push, place) = item.split_once(':')?;
    Some((push.parse().ok()?, place.parse().ok()?))
}

impl QueueHistories {
    fn new_push(&self) -> u64 {
        let mut state = self.0.lock();
        state.newest += 1;
        state.newest
    }

    fn update_queue(&self, shard: ShardId, change: impl FnOnce(&mut Queue)) {
        change(self.0.lock().queues.entry(shard).or_default());
    }

    /// Checks the final contents of a shard's queue against the recorded pushes and pops.
    pub async fn check_final_state(
        &self,
        judge: &FinalCheckClient<'_>,
        shard: ShardId,
    ) -> Result<(), String> {
        let key = key(judge.cluster.environment.sharding.max_shards(), shard);
        let reads = vec![command(&[b"LLEN", &key]), command(&[b"LRANGE", &key, b"0", b"-1"])];
        let replies = judge.read_in_transaction(shard, reads).await?;
        let items = match replies.as_slice() {
            [Reply::Integer(length), Reply::Array(items)]
                if usize::try_from(*length) == Ok(items.len()) =>
            {
                decode_all(items)
            }
            _ => None,
        };
        let left = items.ok_or_else(|| format!("wrong length or items of a queue: {replies:?}"))?;
        let state = self.0.lock();
        let Some(queue) = state.queues.get(&shard) else { return Ok(()) };
        queue.check(&left).map_err(|why| format!("queue of shard {shard}: {why}"))
    }
}

impl Queue {
    fn check(&self, left: &[Item]) -> Result<(), String> {
        if let Some(item) = self.repeated.first() {
            return Err(format!("item {item:?} was popped twice"));
        }
        let remaining: BTreeSet<Item> = left.iter().copied().collect();
        if remaining.len() < left.len() {
            return Err(format!("an item is in the queue twice: {left:?}"));
        }
        if let Some(item) = remaining.iter().find(|item| self.popped.contains_key(*item)) {
            return Err(format!("item {item:?} was popped, and is still in the queue"));
        }
        let seen: BTreeSet<Item> = remaining.iter().chain(self.popped.keys()).copied().collect();
        if let Some(item) = seen.iter().find(|(push, _)| !self.pushed.contains_key(push)) {
            return Err(format!("item {item:?} was never pushed"));
        }
        let is_there = |push: u64| seen.range((push, 0)..(push + 1, 0)).next().is_some();
        let is_done =
            |(push, (_, end)): &(&u64, &(u64, Option<u64>))| end.is_some() || is_there(**push);
        let pushes = self.pushed.iter().filter(is_done);
        let missing = pushes.count() * ITEMS as usize - seen.len();
        if missing > self.unanswered {
            let unanswered = self.unanswered;
            return Err(format!(
                "{missing} items are lost, and pops without an answer took at most {unanswered}"
            ));
        }
        self.check_order(left)
    }

    /// Checks that items were popped in the order in which they were pushed. Items still in the
    /// queue are treated as if they were popped one by one at the end of the run.
    fn check_order(&self, left: &[Item]) -> Result<(), String> {
        let after = |place: usize| u64::MAX - (left.len() - place) as u64;
        let ends =
            left.iter().enumerate().map(|(place, item)| (*item, (after(place), after(place))));
        let popped = self.popped.iter().map(|(item, times)| (*item, *times));
        let gone: Vec<(Item, (u64, u64))> = popped.chain(ends).collect();
        for (item, (begun, _)) in &gone {
            let earlier = gone.iter().filter(|(_, (_, end))| end < begun);
            for (other, _) in earlier {
                if self.is_before(*item, *other) {
                    return Err(format!("item {other:?} was popped before item {item:?}"));
                }
            }
        }
        Ok(())
    }

    /// Returns whether the first item was definitely pushed before the second.
    fn is_before(&self, (push, place): Item, (other, other_place): Item) -> bool {
        if push == other {
            return place < other_place;
        }
        let end = self.pushed.get(&push).and_then(|(_, end)| *end);
        let begun = self.pushed.get(&other).map(|(begun, _)| *begun);
        end.zip(begun).is_some_and(|(end, begun)| end < begun)
    }

    fn record_popped(&mut self, item: Item, times: (u64, u64)) {
        if self.popped.insert(item, times).is_some() {
            self.repeated.insert(item);
        }
    }
}

/// A request to a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    /// Pushes a batch of items tagged with this sequence number.
    Push(u64),
    Pop,
    /// Pops one item with `BLPOP`, blocking for at most this long.
    AwaitOne(Duration),
    /// Pops several items with `BLMPOP`, up to the number that one push adds. Blocks for at most
    /// this long.
    AwaitMany(Duration),
}

impl Action {
    fn any(queues: &QueueHistories, random: &mut Random) -> Action {
        match random.below(10) {
            0..2 => Action::Push(queues.new_push()),
            2..5 => Action::Pop,
            5..8 => Action::AwaitOne(random.millis(20..=200)),
            _ => Action::AwaitMany(random.millis(20..=200)),
        }
    }

    fn command(self, key: &[u8]) -> Command {
        let seconds = format!("{:.3}", self.wait().as_secs_f64()).into_bytes();
        match self {
            Action::Push(push) => {
                let items = (0..ITEMS).map(|place| encode((push, place)));
                [b"RPUSH".to_vec(), key.to_vec()].into_iter().chain(items).collect()
            }
            Action::Pop => command(&[b"LPOP", key]),
            Action::AwaitOne(_) => command(&[b"BLPOP", key, &seconds]),
            Action::AwaitMany(_) => {
                let count = ITEMS.to_string();
                command(&[b"BLMPOP", &seconds, b"1", key, b"LEFT", b"COUNT", count.as_bytes()])
            }
        }
    }

    /// Returns how long the request may block on the server.
    fn wait(self) -> Duration {
        match self {
            Action::Push(_) | Action::Pop => Duration::ZERO,
            Action::AwaitOne(wait) | Action::AwaitMany(wait) => wait,
        }
    }

    /// Returns the maximum number of items that the request can pop.
    fn max_popped(self) -> usize {
        match self {
            Action::Push(_) => 0,
            Action::Pop | Action::AwaitOne(_) => 1,
            Action::AwaitMany(_) => ITEMS as usize,
        }
    }
}

fn key(shards: ShardCount, shard: ShardId) -> Vec<u8> {
    format!("{{{}}}q", hash_tag_for_shard(shards, shard)).into_bytes()
}

fn decode_all(items: &[Reply]) -> Option<Vec<Item>> {
    let decode = |item: &Reply| match item {
        Reply::Bulk(item) => decode(item),
        _ => None,
    };
    items.iter().map(decode).collect()
}

/// Extracts the items from the reply to a pop, skipping the key name that blocking commands
/// include.
fn popped(reply: &Reply) -> Option<Vec<Item>> {
    match reply {
        Reply::Null => Some(Vec::new()),
        Reply::Array(parts) => match parts.as_slice() {
            [Reply::Bulk(_), Reply::Array(items)] => decode_all(items),
            [Reply::Bulk(_), item] => decode_all(std::slice::from_ref(item)),
            _ => None,
        },
        item => decode_all(std::slice::from_ref(item)),
    }
}

impl Client {
    /// Pushes to or pops from the queue of `shard`. Returns the machine to send the next request
    /// to.
    pub(super) async fn send_queue_request(
        &mut self,
        shard: ShardId,
        mut hint: Option<MachineId>,
    ) -> Option<MachineId> {
        let action = Action::any(&self.queues, &mut self.random);
        let words = action.command(&key(self.habits.shards, shard));
        for _ in 0..ATTEMPTS {
            let machine = hint.or_else(|| self.directory.random_machine(&mut self.random))?;
            let begun = self.trace.now();
            let answer = self.send(machine, std::slice::from_ref(&words), action.wait()).await;
            let end = self.trace.now();
            let client = self.number;
            self.trace
                .record(format_args!("c{client} m{machine} queue {shard} {action:?}: {answer:?}"));
            match (answer, action) {
                (Ok(Reply::Integer(_)), Action::Push(push)) => {
                    let times = (begun, Some(end));
                    self.queues.update_queue(shard, |queue| _ = queue.pushed.insert(push, times));
                    return Some(machine);
                }
                (Err(RequestFailure::Unknown), Action::Push(push)) => {
                    let times = (begun, None);
                    self.queues.update_queue(shard, |queue| _ = queue.pushed.insert(push, times));
                    return None;
                }
                (Err(RequestFailure::Unknown), _) => {
                    self.queues
                        .update_queue(shard, |queue| queue.unanswered += action.max_popped());
                    return None;
                }
                (Err(RequestFailure::Elsewhere(leader)), _) => hint = Some(leader),
                (Err(RequestFailure::NotNow), _) => hint = None,
                (answer, _) => {
                    let items = answer.as_ref().ok().and_then(popped);
                    let Some(items) = items.filter(|items| items.len() <= action.max_popped())
                    else {
                        self.trace
                            .record_violation(format_args!("wrong answer of a queue: {answer:?}"));
                        return None;
                    };
                    self.queues.update_queue(shard, |queue| {
                        items.iter().for_each(|item| queue.record_popped(*item, (begun, end)));
                    });
                    return Some(machine);
                }
            }
            tokio::time::sleep(self.random.millis(1..=60)).await;
        }
        hint
    }

    /// Sends collection commands to `machine` and returns the reply to the last one. `wait` is how
    /// long the server may block before replying.
    pub(super) async fn send(
        &mut self,
        machine: MachineId,
        commands: &[Command],
        wait: Duration,
    ) -> Result<Reply, RequestFailure> {
        let mut connection = self.connection(machine)?;
        let asking = connection.send_pipeline(Request::Remove, commands);
        let limit = wait + self.random.millis(TIMEOUT);
        let answer = timeout(limit, asking).await.unwrap_or(Err(RequestFailure::Unknown));
        if answer.is_ok() {
            self.connections.insert(machine, connection);
        }
        answer
    }
}

#[cfg(test)]
mod tests {
    use aryavarth_types::list::{List, ListEnd};
    use aryavarth_types::types::RedisConvertible;

    use super::*;

    #[test]
    fn a_queue_with_two_pushes_is_a_large_list() {
        let mut list = List::default();
        let encodings = [1, 2].map(|push| {
            let items: Vec<Vec<u8>> = (0..ITEMS).map(|place| encode((push, place))).collect();
            list.push(ListEnd::Right, items.iter().map(Vec::as_slice));
            list.encoding()
        });
        assert_eq!(encodings, ["listpack", "quicklist"]);
    }
}
