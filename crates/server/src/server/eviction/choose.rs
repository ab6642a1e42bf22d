//! Chooses the keys to evict, on a walk along the log from the oldest record on.
//!
//! ```text
//!  log     a b c d e f g h …            rank: the lower, the sooner a key is evicted
//!  rank    0 9 0 0 7 0 9 0              lru   not used since the last walk, then by the time of the last use
//!          ▼   ▼ ▼   ▼   ▼              lfu   counter of uses
//!          victims                      ttl   remaining time      random   any
//! ```
//!
//! A walk reads the log in order, and leaves segments from which compaction has little to copy. With lru,
//! a key that was used gets another round.
//!
//! ```text
//!  begin of a round ─▶ │ written before the round │ written in it: the first ones │ the others │
//!                      └────────────── may be evicted in this round ──────────────┘ next round
//! ```
//!
//! Most new keys are never used again, so evicting some of them early leaves more room for others. But a
//! walk that followed the writers would never return to the oldest keys, and these would stay for ever.
//! `docs/decisions/0054-eviction.md` compares the hit ratios.
//!
//! If most keys were used, an unlimited search for others could take seconds. So the ranks of the last
//! keys are counted, and a minimum share of the keys is always evicted: those with the lowest ranks.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use aryavarth::{KeyspaceNumber, LogPosition, Sequence, UnixMillis, ValueTag, Visited, WalkStep};
use aryavarth_topology::is_root;
use aryavarth_topology::reserved::is_reserved;

use super::uses::IS_USED;
use crate::config::EvictionPolicy;
use crate::server::Server;
use crate::server::scope::Scope;
use crate::value::types::{self, ValueType};

/// Maximum number of records that a step reads.
const RECORDS: usize = 4096;
/// Maximum number of keys that a step compares.
const KEYS: usize = 512;
/// Number of ranks.
const RANKS: usize = 96;
/// At least one in this many keys is evicted.
const LEAST_SHARE: u32 = 4;
/// The same for lru, where usually enough keys were not used.
const LEAST_SHARE_OF_LRU: u32 = 16;
/// Number of keys after which their ranks count half.
const COUNTED: u32 = 1 << 14;

/// A key that may be evicted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Victim {
    pub keyspace: KeyspaceNumber,
    pub key: Box<[u8]>,
    pub version: Sequence,
    /// Length of its record.
    pub bytes: u64,
    /// Whether it is a large collection, whose elements have records of their own.
    pub is_root: bool,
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

/// Which keys that the policy covers the walk has met since it began at the oldest record.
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
    position: LogPosition,
    victims: VecDeque<Victim>,
    ranks: Ranks,
    met: Met,
    /// Keys with a later version wait for the next round.
    last_version: Sequence,
    /// Number of keys met in this round, and in the one before it.
    keys: [u64; 2],
}

struct Candidate {
    victim: Victim,
    rank: usize,
    expires_at: Option<UnixMillis>,
    tag: ValueTag,
    mark: u8,
}

impl Candidate {
    /// Whether the key expires, and not only all fields of its hash.
    fn expires(&self, server: &Server) -> bool {
        if ![ValueType::Hash.tag(), ValueType::Hash.root_tag()].contains(&self.tag) {
            return self.expires_at.is_some();
        }
        let Victim { keyspace, key, .. } = &self.victim;
        let Some(database) = server.databases.of_keyspace(*keyspace) else { return false };
        let reader = server.databases.keyspace(database).reader();
        let deadline =
            reader.read(key, |entry| types::key_deadline(entry.tag, entry.value, entry.expires_at));
        deadline.is_ok_and(|deadline| deadline.flatten().is_some())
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

    /// Visits some more keys, and finds victims among them.
    ///
    /// # Errors
    /// If the store is closed.
    pub fn step(&mut self, server: &Server, policy: EvictionPolicy) -> aryavarth::Result<Step> {
        let visited = if is_volatile(policy) { Visited::Expiring } else { Visited::All };
        if self.position == LogPosition::default() {
            // A key and the eviction of another one are two versions. So new keys may be evicted until
            // there are half as many as there were keys.
            self.last_version = Sequence(server.store.last_version().0 + self.keys[1]);
        }
        let (now, last_version) = (server.store.now(), self.last_version);
        let (mut candidates, mut has_later) = (Vec::new(), false);
        let led = Scope::led(server);
        let walked = self.position.walk(&server.store, visited, RECORDS, |record| {
            let (keyspace, version) = (record.keyspace, record.version);
            if is_reserved(record.key) || server.databases.of_keyspace(keyspace).is_none() {
                return ControlFlow::Continue(());
            }
            // Only the leader knows how they are used. Their ranks would also exclude the own keys.
            if !led.has(record.key) {
                self.met.foreign = true;
                return ControlFlow::Continue(());
            }
            if version > last_version {
                has_later = true;
                return ControlFlow::Continue(());
            }
            let key = record.key.into();
            candidates.push(Candidate {
                victim: Victim {
                    keyspace,
                    key,
                    version,
                    bytes: record.bytes,
                    is_root: is_root(record.tag),
                },
                rank: rank(policy, record.mark, record.expires_at, now),
                expires_at: record.expires_at,
                tag: record.tag,
                mark: record.mark,
            });
            if candidates.len() < KEYS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        if is_volatile(policy) {
            candidates.retain(|candidate| candidate.expires(server));
        }
        self.met.own |= has_later || !candidates.is_empty();
        self.keys[0] += candidates.len() as u64;
        self.choose(server, policy, candidates);
        match walked {
            WalkStep::At(position) => {
                self.position = position;
                Ok(Step::Within)
            }
            WalkStep::End => {
                if self.victims.is_empty() {
                    // The ranks of keys that are gone may exclude all others.
                    self.ranks = Ranks::default();
                }
                self.position = LogPosition::default();
                self.keys = [0, self.keys[0]];
                Ok(Step::AtEnd { met: std::mem::take(&mut self.met) })
            }
        }
    }

    /// Adds the candidates with the lowest ranks to the victims.
    fn choose(&mut self, server: &Server, policy: EvictionPolicy, candidates: Vec<Candidate>) {
        for Candidate { victim, rank, mark, .. } in &candidates {
            self.ranks.count(*rank);
            if is_lru(policy)
                && mark & IS_USED != 0
                && let Some(database) = server.databases.of_keyspace(victim.keyspace)
            {
                let keyspace = server.databases.keyspace(database);
                keyspace.change_mark(&victim.key, |mark| mark & !IS_USED);
            }
        }
        let highest = self.ranks.highest_evicted(policy);
        let mut chosen = candidates;
        // If nearly all keys were used a moment ago, a few of them have to go.
        let is_spared = |rank: usize| {
            is_lru(policy) && rank > 0 && rank == highest && fastrand::u32(..LEAST_SHARE_OF_LRU) > 0
        };
        chosen.retain(|candidate| candidate.rank <= highest && !is_spared(candidate.rank));
        if policy == EvictionPolicy::VolatileTtl {
            chosen.sort_by_key(|candidate| candidate.expires_at);
        }
        self.victims.extend(chosen.into_iter().map(|candidate| candidate.victim));
    }
}

/// Whether the policy evicts only keys that expire.
pub fn is_volatile(policy: EvictionPolicy) -> bool {
    use EvictionPolicy::{VolatileLfu, VolatileLru, VolatileRandom, VolatileTtl};
    matches!(policy, VolatileLfu | VolatileLru | VolatileRandom | VolatileTtl)
}

pub fn is_lru(policy: EvictionPolicy) -> bool {
    matches!(policy, EvictionPolicy::AllKeysLru | EvictionPolicy::VolatileLru)
}

fn rank(
    policy: EvictionPolicy,
    mark: u8,
    expires_at: Option<UnixMillis>,
    now: UnixMillis,
) -> usize {
    use EvictionPolicy::{
        AllKeysLfu, AllKeysLru, AllKeysRandom, NoEviction, VolatileLfu, VolatileLru,
        VolatileRandom, VolatileTtl,
    };
    match policy {
        AllKeysLru | VolatileLru if mark & IS_USED == 0 => 0,
        AllKeysLru | VolatileLru | AllKeysLfu | VolatileLfu => usize::from(mark),
        AllKeysRandom | VolatileRandom | NoEviction => fastrand::usize(..RANKS),
        VolatileTtl => {
            let left = expires_at.map_or(u64::MAX, |at| at.0.saturating_sub(now.0)).max(1);
            // Twice the binary logarithm.
            let exponent = left.ilog2();
            let half = if exponent > 0 { left >> (exponent - 1) & 1 } else { 0 };
            (2 * exponent as usize + half as usize).min(RANKS - 1)
        }
    }
}

/// How many of the last keys had each rank.
struct Ranks {
    counts: [u32; RANKS],
    total: u32,
}

impl Default for Ranks {
    fn default() -> Ranks {
        Ranks { counts: [0; RANKS], total: 0 }
    }
}

impl Ranks {
    fn count(&mut self, rank: usize) {
        self.counts[rank] += 1;
        self.total += 1;
        if self.total >= COUNTED {
            self.counts.iter_mut().for_each(|count| *count /= 2);
            self.total = self.counts.iter().sum();
        }
    }

    /// The highest rank of a key that is evicted.
    fn highest_evicted(&self, policy: EvictionPolicy) -> usize {
        let share = if is_lru(policy) { LEAST_SHARE_OF_LRU } else { LEAST_SHARE };
        let least = self.total.div_ceil(share);
        let mut below = 0;
        let is_enough = |count: &u32| {
            below += count;
            below >= least
        };
        self.counts.iter().position(is_enough).unwrap_or(RANKS - 1)
    }
}
