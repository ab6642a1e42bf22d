//! Selects the keys to evict by scanning the log in repeated passes, called rounds. A key is always
//! compared with the keys of all databases, never just with its neighbors in the log.
//!
//! ```text
//!  a round ─┬─ keeps the keys with the lowest ranks ─▶ evicted after the round, lowest first
//!           └─ samples all ranks ─▶ threshold ─▶ the next round selects keys below it immediately
//! ```
//!
//! Each round aims to select the lowest-ranked eighth of the keys. If that is too many to hold in
//! memory, it also estimates a rank threshold from a sample, and the next round selects keys below
//! that threshold as soon as it finds them.

use std::collections::{BinaryHeap, VecDeque};
use std::ops::ControlFlow;
use std::time::Duration;

use crate::Data;
use aryavarth::{CurrentRecord, KeyspaceNumber, LogPosition, Sequence, WalkFilter, WalkStep};
use aryavarth_base::clock;
use aryavarth_topology::reserved::is_reserved;
use aryavarth_types::elements::CollectionId;
use aryavarth_types::types::{self, ValueType, is_root};

use super::rank::{EvictionRank, EvictionRanker};
use crate::scope::KeyScope;

/// Maximum number of records to read per step of the victim search.
const RECORDS: usize = 4096;
/// Maximum number of eviction candidates, and of sampled ranks, that one pass over the log retains.
const MAX_CANDIDATES: usize = 4096;
/// Each pass over the log selects `1 / SHARE` of the keys for eviction.
const SHARE: usize = 8;
/// How long a list of eviction candidates stays valid, as a multiple of the time that it took to
/// find them. After that, the list is discarded, because keys written in the meantime may be better
/// candidates.
const LIFETIME: u32 = 4;

/// A candidate for eviction. Candidates are ordered by rank.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EvictionCandidate {
    rank: EvictionRank,
    pub keyspace: KeyspaceNumber,
    pub key: Box<[u8]>,
    pub version: Sequence,
    /// The key's [usage](EvictionRanker::access_score) at the time it was selected.
    pub usage: u64,
}

/// Whether one step of the search for keys to evict stopped partway through the log or reached its
/// end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VictimScanStep {
    Within,
    /// The search reached the end of the log, and will restart at the oldest record.
    AtEnd {
        met: EvictableKeyKinds,
    },
}

/// The kinds of evictable keys that a pass over the log has encountered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EvictableKeyKinds {
    /// Whether the pass found keys that this node can evict.
    pub own: bool,
    /// Whether the pass found keys in shards that another node leads.
    pub foreign: bool,
}

/// An incremental scan of the log that searches for keys to evict.
#[derive(Default)]
pub struct VictimScan {
    victims: VecDeque<EvictionCandidate>,
    /// The monotonic time at which the queued victims become stale.
    outdated_at: Duration,
    /// Total time spent on the previous pass over the log.
    round_time: Duration,
    /// A key whose eviction rank is below this threshold is selected for eviction as soon as the
    /// scan finds it.
    bound: Option<EvictionRank>,
    round: Round,
}

/// The state of one scan of the log for eviction candidates. It tracks the keys that did not rank
/// low enough to be selected immediately.
#[derive(Default)]
struct Round {
    position: LogPosition,
    met: EvictableKeyKinds,
    keys: usize,
    lowest: BinaryHeap<EvictionCandidate>,
    /// A uniform reservoir sample of the ranks seen in this pass.
    sample: Vec<EvictionRank>,
    time: Duration,
}

impl Round {
    fn consider(&mut self, rank: EvictionRank, victim: impl FnOnce() -> EvictionCandidate) {
        self.keys += 1;
        if self.sample.len() < MAX_CANDIDATES {
            self.sample.push(rank);
        } else if let Some(replaced) = self.sample.get_mut(fastrand::usize(..self.keys)) {
            *replaced = rank;
        }
        if self.lowest.len() < MAX_CANDIDATES {
            self.lowest.push(victim());
        } else if let Some(mut highest) = self.lowest.peek_mut().filter(|it| rank < it.rank) {
            *highest = victim();
        }
    }

    /// Finishes a scan of the log, and returns the rank threshold for the next scan and the keys to
    /// evict.
    ///
    /// The lowest-ranked keys cannot be evicted if they are constantly locked or rewritten. The
    /// number of keys returned therefore doubles for each preceding scan that evicted nothing.
    fn end(mut self, barren_rounds: u32) -> (Option<EvictionRank>, Vec<EvictionCandidate>) {
        let wanted = self.keys.div_ceil(SHARE);
        let bound = (wanted > MAX_CANDIDATES)
            .then(|| *self.sample.select_nth_unstable(MAX_CANDIDATES / SHARE).1);
        let mut victims = self.lowest.into_sorted_vec();
        victims.truncate(wanted << barren_rounds);
        (bound, victims)
    }
}

impl VictimScan {
    /// Removes and returns the next queued victim.
    pub fn next_victim(&mut self) -> Option<EvictionCandidate> {
        self.victims.pop_front()
    }

    pub fn has_victims(&self) -> bool {
        !self.victims.is_empty()
    }

    /// Puts victims that cannot be evicted right now back at the front of the queue.
    pub fn requeue_victims(&mut self, victims: impl DoubleEndedIterator<Item = EvictionCandidate>) {
        victims.rev().for_each(|victim| self.victims.push_front(victim));
    }

    pub fn is_between_passes(&self) -> bool {
        self.round.position == LogPosition::default()
    }

    pub fn drop_outdated_victims(&mut self) {
        if clock::monotonic_now() > self.outdated_at {
            self.victims.clear();
        }
    }

    /// Scans the next portion of the log for victims. `barren_rounds` is the number of passes since
    /// a key was last evicted.
    ///
    /// # Errors
    /// Fails if the store is closed.
    pub fn step(
        &mut self,
        data: &Data,
        ranking: &EvictionRanker,
        barren_rounds: u32,
    ) -> aryavarth::Result<VictimScanStep> {
        let visited = if ranking.evicts_only_volatile_keys() {
            WalkFilter::Expiring
        } else {
            WalkFilter::All
        };
        let began = clock::monotonic_now();
        let led = KeyScope::leader_shards(data);
        let walked = self.round.position.walk(&data.store, visited, RECORDS, |record| {
            self.visit(data, ranking, &led, &record);
            ControlFlow::Continue(())
        })?;
        let now = clock::monotonic_now();
        self.round.time += now.saturating_sub(began);
        let step = match walked {
            WalkStep::At(position) => {
                self.round.position = position;
                VictimScanStep::Within
            }
            WalkStep::End => {
                let round = std::mem::take(&mut self.round);
                let met = round.met;
                let time = round.time;
                let (bound, victims) = round.end(barren_rounds);
                (self.bound, self.round_time) = (bound, time);
                self.victims.extend(victims);
                VictimScanStep::AtEnd { met }
            }
        };
        self.outdated_at = now + self.round_time * LIFETIME;
        Ok(step)
    }

    fn visit(
        &mut self,
        data: &Data,
        ranking: &EvictionRanker,
        led: &KeyScope,
        record: &CurrentRecord,
    ) {
        let CurrentRecord { keyspace, key, version, mark, .. } = *record;
        if is_reserved(key) || data.databases.database_for_keyspace(keyspace).is_none() {
            return;
        }
        // Only the shard's leader has access statistics for the key.
        if !led.contains(key) {
            self.round.met.foreign = true;
            return;
        }
        let Some(rank) = rank(data, ranking, record) else { return };
        self.round.met.own = true;
        let victim = || EvictionCandidate {
            rank,
            keyspace,
            key: key.into(),
            version,
            usage: ranking.access_score(mark),
        };
        if self.bound.is_some_and(|bound| rank < bound) {
            self.victims.push_back(victim());
        } else {
            self.round.consider(rank, victim);
        }
    }
}

/// Returns the eviction rank of a key, or `None` if the policy does not cover it or it no longer
/// exists.
fn rank(data: &Data, ranking: &EvictionRanker, record: &CurrentRecord) -> Option<EvictionRank> {
    let mut written = record.version;
    let mut deadline = record.expires_at;
    // The record of a hash can have a deadline merely because all of its fields expire, so read the
    // deadline of the key itself.
    if is_root(record.tag)
        || (ranking.evicts_only_volatile_keys() && record.tag == ValueType::Hash.tag())
    {
        let keyspace =
            data.databases.keyspace(data.databases.database_for_keyspace(record.keyspace)?);
        let read = keyspace.reader().read(record.key, |entry| {
            let deadline = types::key_deadline(entry.tag, entry.value, entry.expires_at);
            (deadline, CollectionId::from_record(entry.tag, entry.value))
        });
        let id;
        (deadline, id) = read.ok()??;
        // Writing an element of a large collection does not change the version of its key, so also
        // consider the version of the newest element.
        if let Some(collection) = id.and_then(|id| data.limit.size.collection_usage(id)) {
            written = written.max(collection.version);
        }
    }
    (deadline.is_some() || !ranking.evicts_only_volatile_keys())
        .then(|| ranking.rank(record.mark, written, deadline))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a pass over `keys` keys that appear in descending rank order.
    fn round(keys: u64) -> Round {
        let mut round = Round::default();
        for rank in (0..keys).rev().map(|number| [number, 0, 0]) {
            let keyspace = KeyspaceNumber::DEFAULT;
            let version = Sequence(1);
            round.consider(rank, || EvictionCandidate {
                rank,
                keyspace,
                key: Box::new([]),
                version,
                usage: 0,
            });
        }
        round
    }

    #[test]
    fn a_round_yields_the_lowest_ranks_wherever_they_are() {
        let ranks = |victims: Vec<EvictionCandidate>| {
            victims.iter().map(|it| it.rank[0]).collect::<Vec<_>>()
        };
        let (bound, victims) = round(24).end(0);
        assert_eq!((bound, ranks(victims)), (None, vec![0, 1, 2]));
        assert_eq!(ranks(round(3).end(1).1), [0, 1]);
        let (bound, victims) = round(80_000).end(0);
        assert!((7000..13_000).contains(&bound.unwrap()[0]), "{bound:?}");
        assert_eq!(ranks(victims), Vec::from_iter(0..MAX_CANDIDATES as u64));
    }
}
