//! Chooses the keys to evict, in rounds through the log. A key is chosen only by a comparison with
//! the keys of all databases, never with its neighbors in the log.
//!
//! ```text
//!  a round ─┬─ keeps the keys with the lowest ranks ─▶ at its end: victims, lowest rank first
//!           └─ samples all ranks ─▶ a bound ─▶ in the next round, keys below it are victims at once
//! ```
//!
//! A round yields an eighth of the keys. There is a bound only if these are too many to keep.

use std::collections::{BinaryHeap, VecDeque};
use std::ops::ControlFlow;
use std::time::Duration;

use crate::Data;
use aryavarth::{CurrentRecord, KeyspaceNumber, LogPosition, Sequence, Visited, WalkStep};
use aryavarth_base::clock;
use aryavarth_topology::reserved::is_reserved;
use aryavarth_types::elements::CollectionId;
use aryavarth_types::types::{self, ValueType, is_root};

use super::rank::{Rank, Ranking};
use crate::scope::Scope;

/// Maximum number of records that a step reads.
const RECORDS: usize = 4096;
/// Maximum number of keys that a round keeps, and of ranks that it samples.
const KEPT: usize = 4096;
/// A round yields one in this many keys.
const SHARE: usize = 8;
/// Victims are outdated after this multiple of the time that their round took: newer keys may have
/// lower ranks.
const LIFETIME: u32 = 4;

/// A key that may be evicted. Ordered by its rank.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Victim {
    rank: Rank,
    pub keyspace: KeyspaceNumber,
    pub key: Box<[u8]>,
    pub version: Sequence,
    /// Its [usage](Ranking::usage) when it was chosen.
    pub usage: u64,
}

/// Where a step has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Within,
    /// At the end of the log. The next step begins at the oldest record.
    AtEnd {
        met: Met,
    },
}

/// Which keys that the policy covers a round has met.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Met {
    /// Keys that this node can evict.
    pub own: bool,
    /// Keys of shards that another node leads.
    pub foreign: bool,
}

/// The walk along the log.
#[derive(Default)]
pub struct Walk {
    victims: VecDeque<Victim>,
    /// When the victims are outdated, by the monotonic clock.
    outdated_at: Duration,
    /// The time that the steps of the last round took.
    round_time: Duration,
    /// Keys with a lower rank are victims at once.
    bound: Option<Rank>,
    round: Round,
}

/// What a round has found among the keys that are not below the bound.
#[derive(Default)]
struct Round {
    position: LogPosition,
    met: Met,
    keys: usize,
    lowest: BinaryHeap<Victim>,
    /// Each key is in it with the same probability.
    sample: Vec<Rank>,
    time: Duration,
}

impl Round {
    fn note(&mut self, rank: Rank, victim: impl FnOnce() -> Victim) {
        self.keys += 1;
        if self.sample.len() < KEPT {
            self.sample.push(rank);
        } else if let Some(replaced) = self.sample.get_mut(fastrand::usize(..self.keys)) {
            *replaced = rank;
        }
        if self.lowest.len() < KEPT {
            self.lowest.push(victim());
        } else if let Some(mut highest) = self.lowest.peek_mut().filter(|it| rank < it.rank) {
            *highest = victim();
        }
    }

    /// The bound for the next round, and the victims. A round yields twice as many for each of the
    /// `barren_rounds` before it, as the lowest keys may be locked or written all the time.
    fn end(mut self, barren_rounds: u32) -> (Option<Rank>, Vec<Victim>) {
        let wanted = self.keys.div_ceil(SHARE);
        let bound = (wanted > KEPT).then(|| *self.sample.select_nth_unstable(KEPT / SHARE).1);
        let mut victims = self.lowest.into_sorted_vec();
        victims.truncate(wanted << barren_rounds);
        (bound, victims)
    }
}

impl Walk {
    /// The next victim that was found.
    pub fn next_victim(&mut self) -> Option<Victim> {
        self.victims.pop_front()
    }

    pub fn has_victims(&self) -> bool {
        !self.victims.is_empty()
    }

    /// Puts victims back that are not evicted at the moment.
    pub fn put_back(&mut self, victims: impl DoubleEndedIterator<Item = Victim>) {
        victims.rev().for_each(|victim| self.victims.push_front(victim));
    }

    pub fn is_between_rounds(&self) -> bool {
        self.round.position == LogPosition::default()
    }

    pub fn drop_outdated_victims(&mut self) {
        if clock::monotonic() > self.outdated_at {
            self.victims.clear();
        }
    }

    /// Visits some more keys, and finds victims among them. `barren_rounds` is the number of rounds
    /// since the last removal.
    ///
    /// # Errors
    /// If the store is closed.
    pub fn step(
        &mut self,
        data: &Data,
        ranking: &Ranking,
        barren_rounds: u32,
    ) -> aryavarth::Result<Step> {
        let visited = if ranking.is_volatile() { Visited::Expiring } else { Visited::All };
        let began = clock::monotonic();
        let led = Scope::led(data);
        let walked = self.round.position.walk(&data.store, visited, RECORDS, |record| {
            self.visit(data, ranking, &led, &record);
            ControlFlow::Continue(())
        })?;
        let now = clock::monotonic();
        self.round.time += now.saturating_sub(began);
        let step = match walked {
            WalkStep::At(position) => {
                self.round.position = position;
                Step::Within
            }
            WalkStep::End => {
                let round = std::mem::take(&mut self.round);
                let met = round.met;
                let time = round.time;
                let (bound, victims) = round.end(barren_rounds);
                (self.bound, self.round_time) = (bound, time);
                self.victims.extend(victims);
                Step::AtEnd { met }
            }
        };
        self.outdated_at = now + self.round_time * LIFETIME;
        Ok(step)
    }

    fn visit(&mut self, data: &Data, ranking: &Ranking, led: &Scope, record: &CurrentRecord) {
        let CurrentRecord { keyspace, key, version, mark, .. } = *record;
        if is_reserved(key) || data.databases.of_keyspace(keyspace).is_none() {
            return;
        }
        // Only the leader knows how a key is used.
        if !led.has(key) {
            self.round.met.foreign = true;
            return;
        }
        let Some(rank) = rank(data, ranking, record) else { return };
        self.round.met.own = true;
        let victim =
            || Victim { rank, keyspace, key: key.into(), version, usage: ranking.usage(mark) };
        if self.bound.is_some_and(|bound| rank < bound) {
            self.victims.push_back(victim());
        } else {
            self.round.note(rank, victim);
        }
    }
}

/// `None` if the policy does not cover the key, or the key is gone.
fn rank(data: &Data, ranking: &Ranking, record: &CurrentRecord) -> Option<Rank> {
    let mut written = record.version;
    let mut deadline = record.expires_at;
    // The record of a hash also expires if only all its fields do.
    if is_root(record.tag) || (ranking.is_volatile() && record.tag == ValueType::Hash.tag()) {
        let keyspace = data.databases.keyspace(data.databases.of_keyspace(record.keyspace)?);
        let read = keyspace.reader().read(record.key, |entry| {
            let deadline = types::key_deadline(entry.tag, entry.value, entry.expires_at);
            (deadline, CollectionId::of_record(entry.tag, entry.value))
        });
        let id;
        (deadline, id) = read.ok()??;
        // A write of an element leaves the root as it is.
        if let Some(collection) = id.and_then(|id| data.limit.size.collection(id)) {
            written = written.max(collection.version);
        }
    }
    (deadline.is_some() || !ranking.is_volatile())
        .then(|| ranking.rank(record.mark, written, deadline))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A round over keys whose ranks fall along the log.
    fn round(keys: u64) -> Round {
        let mut round = Round::default();
        for rank in (0..keys).rev().map(|number| [number, 0, 0]) {
            let keyspace = KeyspaceNumber::DEFAULT;
            let version = Sequence(1);
            round.note(rank, || Victim { rank, keyspace, key: Box::new([]), version, usage: 0 });
        }
        round
    }

    #[test]
    fn a_round_yields_the_lowest_ranks_wherever_they_are() {
        let ranks = |victims: Vec<Victim>| victims.iter().map(|it| it.rank[0]).collect::<Vec<_>>();
        let (bound, victims) = round(24).end(0);
        assert_eq!((bound, ranks(victims)), (None, vec![0, 1, 2]));
        assert_eq!(ranks(round(3).end(1).1), [0, 1]);
        let (bound, victims) = round(80_000).end(0);
        assert!((7000..13_000).contains(&bound.unwrap()[0]), "{bound:?}");
        assert_eq!(ranks(victims), Vec::from_iter(0..KEPT as u64));
    }
}
