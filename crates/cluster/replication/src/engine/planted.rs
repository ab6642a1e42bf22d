//! Deliberate bugs that tests can enable to verify that the simulation detects them.

use aryavarth::planted::{PlantedBug, is_planted};
use aryavarth::{EntryId, ReplicatedState, WriteBatch};

pub(super) fn maybe_inject_record_loss(chunk: WriteBatch) -> WriteBatch {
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

pub(super) fn is_split_copy_bug_enabled() -> bool {
    is_planted(PlantedBug::SplitKeysNotCopied)
}

/// Returns whether the `PurgeTooEarly` bug is enabled and `up_to` has not been applied.
pub(super) fn triggers_early_purge_bug(up_to: EntryId, state: &ReplicatedState) -> bool {
    is_planted(PlantedBug::PurgeTooEarly) && state.applied < Some(up_to)
}

/// Returns the newest entry to purge, which is normally `up_to`. If the planted bug `PurgeTooEarly`
/// is enabled, returns the log's last entry instead, even if that entry has not been applied.
pub(super) fn effective_purge_target(up_to: EntryId, state: &ReplicatedState) -> EntryId {
    let last = state.last.filter(|_| is_planted(PlantedBug::PurgeTooEarly));
    last.unwrap_or(up_to)
}
