//! Creates, splits and removes the replicated log of a shard.

use super::ChangesOnLogReset;
use super::codec::{ReplicaMetadata, ReplicaPresence};
use super::tables::ReplicaTables;
use super::write::{RecordDraft, ReplicatedLogsGuard, write};
use crate::error::Result;
use crate::ids::{EntryId, EntryIndex, ShardId, Term};

impl ReplicaTables {
    /// Returns the state to store for a shard that may have leftover keys on this node, or `None`
    /// if the shard has a replica here.
    pub(super) fn metadata_for_leftover_keys(&self, shard: ShardId) -> Option<ReplicaMetadata> {
        let log = self.shards.get(&shard);
        let state = || log.map(|log| log.state.clone()).unwrap_or_default();
        let has_none = !log.is_some_and(|log| log.has_local_replica());
        has_none.then(|| ReplicaMetadata { presence: ReplicaPresence::Gone, ..state() })
    }
}

impl ReplicatedLogsGuard<'_> {
    /// Creates a replica of `shard` if there is none.
    pub(super) fn ensure_replica(&mut self, shard: ShardId) -> Result<()> {
        if self.tables.shards.get(&shard).is_some_and(|log| log.has_local_replica()) {
            return Ok(());
        }
        // Keep the truncated ranges, latest vote and last log entry of this node's earlier replicas
        // of the shard.
        let gone = self.tables.shards.get(&shard).map(|log| log.state.clone()).unwrap_or_default();
        let state =
            ReplicaMetadata { dead: gone.dead, pledge: gone.pledge, ..ReplicaMetadata::default() };
        self.replicas.mark_in_use();
        self.write_state(shard, state)?;
        self.tables.shards.entry(shard).or_default().applied = None;
        Ok(())
    }

    pub(super) fn split_replica(
        &mut self,
        shard: ShardId,
        into: ShardId,
        config: &[u8],
    ) -> Result<()> {
        let log = self.tables.local_shard_log(shard)?;
        // Write the states of the old and the new shard atomically. If recovery found the new
        // shard's log together with an outdated state of `shard`, it would reapply old entries on
        // top of the new shard's later writes.
        let committed = log.state.committed.max(log.applied);
        let old = ReplicaMetadata { committed, ..log.state.clone() };
        if self.tables.shards.contains_key(&into) {
            return Ok(());
        }
        let base = EntryId { term: Term(0), index: EntryIndex(0) };
        let new = ReplicaMetadata {
            purged: Some(base),
            committed: Some(base),
            config: Some((base, config.to_vec())),
            ..ReplicaMetadata::default()
        };
        let record =
            |shard, state: &ReplicaMetadata| RecordDraft::State { shard, value: state.encode() };
        let written = write(&mut self.appender, &[record(shard, &old), record(into, &new)])?;
        self.track_state_records(&written);
        self.tables.shards.entry(shard).or_default().state = old;
        let log = self.tables.shards.entry(into).or_default();
        log.state = new;
        log.applied = Some(base);
        self.ensure_shard_states_written();
        Ok(())
    }

    pub(super) fn remove_replica(&mut self, shard: ShardId) -> Result<()> {
        let until = self.contents.segments.last_sequence();
        self.clear_entries(shard, &ChangesOnLogReset::default(), |state, last| {
            // The commit index is kept, so that applied entries stay applied after recovery.
            *state = ReplicaMetadata {
                presence: ReplicaPresence::Gone,
                dead: std::mem::take(&mut state.dead),
                committed: state.committed,
                pledge: Some(state.take_state_for_next_replica(last, until)),
                ..ReplicaMetadata::default()
            };
        })
    }

    pub(super) fn mark_has_leftover_keys(&mut self, shard: ShardId) -> Result<()> {
        match self.tables.metadata_for_leftover_keys(shard) {
            Some(state) => self.write_state(shard, state),
            None => Ok(()),
        }
    }

    pub(super) fn mark_leftover_keys_cleared(&mut self, shard: ShardId) -> Result<()> {
        let gone = self.tables.shards.get(&shard).map(|log| log.state.clone());
        let Some(state) = gone.filter(|state| state.presence == ReplicaPresence::Gone) else {
            return Ok(());
        };
        let state = ReplicaMetadata { presence: ReplicaPresence::Cleared, ..state };
        self.write_state(shard, state)
    }
}
