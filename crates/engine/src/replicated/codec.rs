//! The encoding of entry headers and states of replicated logs.
//!
//! ```text
//!  record Entry   key:   term u64 | index u64 | committed u64 | payload u8      value: a configuration, or nothing
//!                        payload: 0 none, 1 effects (the rest of the batch), 2 a configuration
//!                        committed: one more than the newest index known to be committed; 0 for none
//!
//!  record State   key:   "state"
//!                 value: version u8 | flags u8 | vote length u8 | zero u8
//!                        | purged 17 bytes | committed 17 bytes | configuration 17 bytes, each: present u8, term u64, index u64
//!                        | configuration's length u32 | ranges of dead sequences u32
//!                        | vote | configuration | first u64, last u64 of each range
//!                 | of a pledge: vote length u8 | last entry 17 bytes | until u64 | vote
//! ```
//!
//! All numbers are little-endian.

use crate::error::{Error, Result};
use crate::ids::{EntryId, EntryIndex, Sequence, Term};
use crate::limits::{MAX_CONFIG_LENGTH, MAX_VOTE_LENGTH};
use crate::record::{u32_at, u64_at};

const VERSION: u8 = 1;
const FLAG_GONE: u8 = 1;
const FLAG_PLEDGE: u8 = 2;
const FLAG_CLEARED: u8 = 4;
const FIXED: usize = 4 + 3 * 17 + 8;
const ID_LENGTH: usize = 17;
/// The key of a [`ReplicaMetadata`] record.
pub const STATE_KEY: &[u8] = b"state";
/// Length in bytes of an encoded entry header, which is stored as the key of the entry's first
/// record.
pub const ENTRY_HEADER_LENGTH: usize = 25;

/// The kind of payload that a replicated log entry carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadKind {
    Nothing = 0,
    Effects = 1,
    Config = 2,
}

/// The metadata stored in the first record of a replicated log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHeader {
    pub id: EntryId,
    /// The newest index known to be committed when the entry was appended.
    pub committed: Option<EntryIndex>,
    pub carries: PayloadKind,
}

impl EntryHeader {
    /// Encodes the header for use as the key of the entry's first record.
    pub fn encode(&self) -> [u8; ENTRY_HEADER_LENGTH] {
        let mut key = [0; ENTRY_HEADER_LENGTH];
        key[..8].copy_from_slice(&self.id.term.0.to_le_bytes());
        key[8..16].copy_from_slice(&self.id.index.0.to_le_bytes());
        let committed = self.committed.map_or(0, |index| index.0 + 1);
        key[16..24].copy_from_slice(&committed.to_le_bytes());
        key[24] = self.carries as u8;
        key
    }

    /// Decodes an entry header from the key of its record.
    ///
    /// # Errors
    /// Returns a description of the problem if the key is malformed.
    pub fn decode(key: &[u8]) -> std::result::Result<EntryHeader, &'static str> {
        if key.len() != ENTRY_HEADER_LENGTH {
            return Err("the header of the entry has a wrong length");
        }
        let carries = match key[24] {
            0 => PayloadKind::Nothing,
            1 => PayloadKind::Effects,
            2 => PayloadKind::Config,
            _ => return Err("the entry has an unknown kind of content"),
        };
        Ok(EntryHeader {
            id: EntryId { term: Term(u64_at(key, 0)), index: EntryIndex(u64_at(key, 8)) },
            committed: u64_at(key, 16).checked_sub(1).map(EntryIndex),
            carries,
        })
    }
}

/// An inclusive range of sequence numbers that was truncated from a shard's log. The shard's
/// records in this range never take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TruncatedRange {
    pub first: Sequence,
    pub last: Sequence,
}

/// Whether this node has a replica of the shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReplicaPresence {
    #[default]
    Here,
    /// The replica was removed, but the node may still store some of the shard's keys.
    Gone,
    /// The replica was removed, and all of the shard's keys have been deleted.
    Cleared,
}

/// The Raft commitments made by earlier replicas of a shard on this node: their latest vote and
/// last log entry. A new replica starts without their data, but must still honor these commitments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PriorReplicaState {
    /// The latest vote in a format defined by the caller, or empty if there is none.
    pub vote: Vec<u8>,
    /// The newest log entry that any of the earlier replicas held.
    pub last: Option<EntryId>,
    /// Records of the shard with sequence numbers up to this one belong to its earlier replicas on
    /// this node.
    pub until: Sequence,
}

/// The persistent metadata of a replicated log: everything except its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaMetadata {
    pub presence: ReplicaPresence,
    /// The Raft vote in a format defined by the caller, or empty if there is none.
    pub vote: Vec<u8>,
    /// The newest purged entry.
    pub purged: Option<EntryId>,
    /// The newest entry known to be committed.
    pub committed: Option<EntryId>,
    /// The newest applied configuration.
    pub config: Option<(EntryId, Vec<u8>)>,
    /// The sequence ranges of truncated records that may still be physically present in the log.
    pub dead: Vec<TruncatedRange>,
    /// The latest vote and the last log entry of any earlier replicas of this shard on this node.
    /// The current replica is still bound by both.
    pub pledge: Option<PriorReplicaState>,
}

impl ReplicaMetadata {
    /// Extracts the vote and log position of a replica that is being removed, so that a future
    /// replica of the same shard can inherit them. `last` is this replica's last entry, and `until`
    /// is the last sequence number in the physical log.
    pub fn take_state_for_next_replica(
        &mut self,
        last: Option<EntryId>,
        until: Sequence,
    ) -> PriorReplicaState {
        let earlier = self.pledge.take().unwrap_or_default();
        let vote = std::mem::take(&mut self.vote);
        PriorReplicaState {
            vote: if vote.is_empty() { earlier.vote } else { vote },
            last: last.max(earlier.last),
            until,
        }
    }

    /// Returns whether the shard's record with this sequence number was written by an earlier
    /// replica.
    pub fn is_from_prior_replica(&self, sequence: Sequence) -> bool {
        self.pledge.as_ref().is_some_and(|pledge| sequence <= pledge.until)
    }

    /// Returns whether the shard's record with this sequence number was truncated.
    pub fn is_truncated(&self, sequence: Sequence) -> bool {
        self.dead.iter().any(|dead| (dead.first..=dead.last).contains(&sequence))
    }

    /// Encodes the state as the value of a state record.
    pub fn encode(&self) -> Vec<u8> {
        assert!(self.vote.len() <= MAX_VOTE_LENGTH);
        let config = self.config.as_ref().map_or(&[][..], |(_, bytes)| bytes);
        assert!(config.len() <= MAX_CONFIG_LENGTH);
        let mut flags = match self.presence {
            ReplicaPresence::Here => 0,
            ReplicaPresence::Gone => FLAG_GONE,
            ReplicaPresence::Cleared => FLAG_GONE | FLAG_CLEARED,
        };
        if self.pledge.is_some() {
            flags |= FLAG_PLEDGE;
        }
        let mut out = vec![VERSION, flags, self.vote.len() as u8, 0];
        for id in [self.purged, self.committed, self.config.as_ref().map(|(id, _)| *id)] {
            push_id(&mut out, id);
        }
        out.extend_from_slice(&(config.len() as u32).to_le_bytes());
        out.extend_from_slice(&(self.dead.len() as u32).to_le_bytes());
        out.extend_from_slice(&self.vote);
        out.extend_from_slice(config);
        for dead in &self.dead {
            out.extend_from_slice(&dead.first.0.to_le_bytes());
            out.extend_from_slice(&dead.last.0.to_le_bytes());
        }
        if let Some(PriorReplicaState { vote, last, until }) = &self.pledge {
            assert!(vote.len() <= MAX_VOTE_LENGTH);
            out.push(vote.len() as u8);
            push_id(&mut out, *last);
            out.extend_from_slice(&until.0.to_le_bytes());
            out.extend_from_slice(vote);
        }
        out
    }

    /// Decodes the value of a state record.
    ///
    /// # Errors
    /// Returns a description of the problem if the value is malformed.
    pub fn decode(value: &[u8]) -> std::result::Result<ReplicaMetadata, &'static str> {
        let fixed = value.get(..FIXED).ok_or("the state is too short")?;
        if fixed[0] != VERSION
            || fixed[1] & !(FLAG_GONE | FLAG_PLEDGE | FLAG_CLEARED) != 0
            || fixed[3] != 0
        {
            return Err("the state has an unknown version");
        }
        let vote = usize::from(fixed[2]);
        let config = u32_at(fixed, 55) as usize;
        let dead = u32_at(fixed, 59) as usize;
        let length = dead.checked_mul(16).and_then(|ranges| ranges.checked_add(vote + config));
        let rest = length.and_then(|length| value[FIXED..].split_at_checked(length));
        let (rest, pledge) = rest.ok_or(OTHER_LENGTH)?;
        let (vote, rest) = rest.split_at(vote);
        let (config, ranges) = rest.split_at(config);
        let dead = ranges.chunks_exact(16).map(|range| TruncatedRange {
            first: Sequence(u64_at(range, 0)),
            last: Sequence(u64_at(range, 8)),
        });
        Ok(ReplicaMetadata {
            presence: match fixed[1] & (FLAG_GONE | FLAG_CLEARED) {
                0 => ReplicaPresence::Here,
                FLAG_GONE => ReplicaPresence::Gone,
                FLAG_CLEARED => return Err("the state contradicts itself"),
                _ => ReplicaPresence::Cleared,
            },
            vote: vote.to_vec(),
            purged: id_at(fixed, 4)?,
            committed: id_at(fixed, 21)?,
            config: id_at(fixed, 38)?.map(|id| (id, config.to_vec())),
            dead: dead.collect(),
            pledge: match (fixed[1] & FLAG_PLEDGE, pledge) {
                (0, []) => None,
                (0, _) => return Err(OTHER_LENGTH),
                (_, pledge) => Some(PriorReplicaState::decode(pledge)?),
            },
        })
    }
}

impl PriorReplicaState {
    fn decode(bytes: &[u8]) -> std::result::Result<PriorReplicaState, &'static str> {
        let (length, rest) = bytes.split_first().ok_or(OTHER_LENGTH)?;
        let (fixed, vote) = rest.split_at_checked(ID_LENGTH + 8).ok_or(OTHER_LENGTH)?;
        if vote.len() != usize::from(*length) {
            return Err(OTHER_LENGTH);
        }
        let until = Sequence(u64_at(fixed, ID_LENGTH));
        Ok(PriorReplicaState { vote: vote.to_vec(), last: id_at(fixed, 0)?, until })
    }
}

const OTHER_LENGTH: &str = "the state has a wrong length";

fn push_id(out: &mut Vec<u8>, id: Option<EntryId>) {
    out.push(u8::from(id.is_some()));
    let id = id.unwrap_or_default();
    out.extend_from_slice(&id.term.0.to_le_bytes());
    out.extend_from_slice(&id.index.0.to_le_bytes());
}

fn id_at(bytes: &[u8], at: usize) -> std::result::Result<Option<EntryId>, &'static str> {
    match bytes[at] {
        0 => Ok(None),
        1 => Ok(Some(EntryId {
            term: Term(u64_at(bytes, at + 1)),
            index: EntryIndex(u64_at(bytes, at + 9)),
        })),
        _ => Err("the state has an invalid entry id"),
    }
}

/// Checks a length against its maximum.
///
/// # Errors
/// Returns [`Error::TooLarge`] if `actual` exceeds `maximum`.
pub fn check_length(what: &'static str, actual: usize, maximum: usize) -> Result<()> {
    if actual <= maximum {
        return Ok(());
    }
    let actual = actual as u64;
    let maximum = maximum as u64;
    Err(Error::TooLarge { what, actual, minimum: 0, maximum })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entry_id() -> impl Strategy<Value = Option<EntryId>> {
        prop::option::of(
            (any::<u64>(), 0..u64::MAX)
                .prop_map(|(term, index)| EntryId { term: Term(term), index: EntryIndex(index) }),
        )
    }

    proptest! {
        #[test]
        fn states_and_headers_round_trip(
            vote in prop::collection::vec(any::<u8>(), 0..MAX_VOTE_LENGTH),
            purged in entry_id(), committed in entry_id(), config in entry_id(),
            bytes in prop::collection::vec(any::<u8>(), 0..100),
            presence in prop::sample::select(vec![ReplicaPresence::Here, ReplicaPresence::Gone, ReplicaPresence::Cleared]),
            dead in prop::collection::vec((any::<u64>(), any::<u64>()), 0..5),
            pledge in prop::option::of(
                (prop::collection::vec(any::<u8>(), 0..MAX_VOTE_LENGTH), entry_id(), any::<u64>())
                    .prop_map(|(vote, last, until)| PriorReplicaState { vote, last, until: Sequence(until) }),
            ),
        ) {
            let state = ReplicaMetadata {
                presence, vote, purged, committed,
                config: config.map(|id| (id, bytes)),
                dead: dead.iter().map(|(first, last)| TruncatedRange {
                    first: Sequence(*first), last: Sequence(*last),
                }).collect(),
                pledge,
            };
            prop_assert_eq!(ReplicaMetadata::decode(&state.encode()).unwrap(), state);
            let header = EntryHeader {
                id: purged.unwrap_or_default(),
                committed: committed.map(|id| id.index),
                carries: PayloadKind::Config,
            };
            prop_assert_eq!(EntryHeader::decode(&header.encode()).unwrap(), header);
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(mut bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = EntryHeader::decode(&bytes);
            if let Some(version) = bytes.first_mut() {
                *version = VERSION;
            }
            let _ = ReplicaMetadata::decode(&bytes);
        }
    }
}
