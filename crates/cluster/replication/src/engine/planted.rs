//! Bugs that tests enable, to prove that the simulation finds them.

use aryavarth::planted::{Planted, is_planted};
use aryavarth::{EntryId, ReplicatedState, WriteBatch};

pub(super) fn without_tail(chunk: WriteBatch) -> WriteBatch {
    if !is_planted(Planted::SnapshotWithoutTail) {
        return chunk;
    }
    let mut cut = WriteBatch::new();
    for number in 0..chunk.len().saturating_sub(1) {
        let operation = chunk.operation(number);
        cut.in_keyspace(operation.keyspace).push(operation.key, operation.effect);
    }
    cut
}

pub(super) fn are_split_keys_not_copied() -> bool {
    is_planted(Planted::SplitKeysNotCopied)
}

/// With the bug enabled: whether an entry is purged that was not applied.
pub(super) fn is_not_applied(up_to: EntryId, state: &ReplicatedState) -> bool {
    is_planted(Planted::PurgeTooEarly) && state.applied < Some(up_to)
}

/// With the bug enabled: the last entry, even if it was not applied.
pub(super) fn purged_up_to(up_to: EntryId, state: &ReplicatedState) -> EntryId {
    let last = state.last.filter(|_| is_planted(Planted::PurgeTooEarly));
    last.unwrap_or(up_to)
}
