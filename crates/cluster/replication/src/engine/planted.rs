//! Deliberate bugs that tests can enable to verify that the simulation detects them.

use aryavarth::planted::{PlantedBug, is_planted};
use aryavarth::{EntryId, ReplicatedState, WriteBatch};

pub(super) fn without_tail(chunk: WriteBatch) -> WriteBatch {
    if !is_planted(PlantedBug::SnapshotWithoutTail) {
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
    is_planted(PlantedBug::SplitKeysNotCopied)
}

/// Returns whether the `PurgeTooEarly` bug is enabled and `up_to` has not been applied.
pub(super) fn is_not_applied(up_to: EntryId, state: &ReplicatedState) -> bool {
    is_planted(PlantedBug::PurgeTooEarly) && state.applied < Some(up_to)
}

/// Returns the entry up to which to purge. If the `PurgeTooEarly` bug is enabled, this is the last
/// entry, even if it has not been applied.
pub(super) fn purged_up_to(up_to: EntryId, state: &ReplicatedState) -> EntryId {
    let last = state.last.filter(|_| is_planted(PlantedBug::PurgeTooEarly));
    last.unwrap_or(up_to)
}
