//! Reduces a Raft log entry to the facts that the safety checks need.

use std::collections::BTreeSet;

use aryavarth::WriteEffect;
use aryavarth_node::reserved::is_reserved;
use aryavarth_replication::entry_log::{LoggedEntry, LoggedPayload, NewEntry, Payload};
use aryavarth_replication::simulation::read_voters;
use aryavarth_replication::{EntryId, NodeId, ShardId, split};
use aryavarth_topology::Slot;

use crate::simulation::trace::FnvHasher;

pub(super) type Voters = Vec<BTreeSet<NodeId>>;

/// A summary of a Raft log entry, with a hash standing in for its payload.
#[derive(Clone, Debug)]
pub struct EntrySummary {
    pub(super) id: EntryId,
    pub(super) contents: u64,
    pub(super) voters: Option<Voters>,
    /// The highest hash slot among the client keys that the entry writes.
    pub(super) last_slot: Option<u16>,
    /// The new shard that the entry creates, if it is a split.
    pub(super) splits_off: Option<ShardId>,
}

impl EntrySummary {
    /// Summarizes an entry that is being appended.
    pub fn new(entry: &NewEntry<'_>) -> EntrySummary {
        let (contents, voters) = match entry.payload {
            Payload::NoOp => (FnvHasher::default(), None),
            Payload::Effects(batch) => (effects(batch), None),
            Payload::Config(bytes) => (hash_config(bytes), read_voters(bytes)),
        };
        let (last_slot, splits_off) = match entry.payload {
            Payload::Effects(batch) => (last_slot(batch), splits_off(batch)),
            _ => (None, None),
        };
        EntrySummary { id: entry.id, contents: contents.value(), voters, last_slot, splits_off }
    }

    pub(super) fn from_log_entry(entry: &LoggedEntry) -> EntrySummary {
        let payload = match &entry.payload {
            LoggedPayload::NoOp => Payload::NoOp,
            LoggedPayload::Effects(batch) => Payload::Effects(batch),
            LoggedPayload::Config(bytes) => Payload::Config(bytes),
        };
        EntrySummary::new(&NewEntry { id: entry.id, payload })
    }
}

fn keys(batch: &aryavarth::WriteBatch) -> impl Iterator<Item = &[u8]> {
    batch.operations().map(|operation| operation.key)
}

fn last_slot(batch: &aryavarth::WriteBatch) -> Option<u16> {
    let of_clients = keys(batch).filter(|key| !is_reserved(key));
    of_clients.map(|key| Slot::for_key(key).number()).max()
}

/// Returns the new shard if `batch` performs a split. A split is recognized by its write to the key
/// that lists the new shard's initial members.
fn splits_off(batch: &aryavarth::WriteBatch) -> Option<ShardId> {
    let is_birth =
        |key: &&[u8]| split::shard_of(key).is_some_and(|of| *key == split::initial_config_key(of));
    let into = keys(batch).find(is_birth).and_then(split::shard_of)?;
    // A repair also writes the key that lists a shard's initial members, but does so in that
    // shard's own log. Only a write from another shard's log indicates a split.
    keys(batch).filter_map(split::shard_of).any(|shard| shard != into).then_some(into)
}

fn effects(batch: &aryavarth::WriteBatch) -> FnvHasher {
    let mut hash = FnvHasher::default();
    for operation in batch.operations() {
        hash.add(operation.key);
        match operation.effect {
            WriteEffect::Set { value, .. } => {
                hash.add(b"=");
                hash.add(value);
            }
            WriteEffect::Remove => hash.add(b"-"),
        }
    }
    hash
}

pub(super) fn hash_config(bytes: &[u8]) -> FnvHasher {
    let mut hash = FnvHasher::default();
    hash.add(bytes);
    hash
}
