//! Conditional proposals that succeed only if no other proposal has written their keys in the
//! meantime, much like `WATCH` for clients. They allow keys to be repaired without blocking writers
//! or overwriting their changes. A shard split counts as a write to every key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aryavarth::{KeyspaceNumber, WriteBatch};

use super::Group;
use super::proposals::{ProposalPrecondition, append, outcome_channel};
use crate::entry_log::{EntryIndex, Term};
use crate::error::{Error, Result};
use crate::split;

/// The watched keys that no proposal has written yet.
#[derive(Clone, Debug, Default)]
pub struct UnmodifiedWatchedKeys(BTreeMap<KeyspaceNumber, BTreeSet<Vec<u8>>>);

impl UnmodifiedWatchedKeys {
    pub fn contains(&self, keyspace: KeyspaceNumber, key: &[u8]) -> bool {
        self.0.get(&keyspace).is_some_and(|keys| keys.contains(key))
    }

    pub(super) fn record_proposal(&mut self, batch: &WriteBatch) {
        for operation in batch.operations() {
            if split::shard_of(operation.key).is_some() {
                return self.0.clear();
            }
            if let Some(keys) = self.0.get_mut(&operation.keyspace) {
                keys.remove(operation.key);
            }
        }
    }

    fn count(&self) -> usize {
        self.0.values().map(BTreeSet::len).sum()
    }
}

/// Watches keys on the leader until it is dropped.
#[derive(Debug)]
pub struct KeyWatch {
    group: Group,
    term: Term,
    since: EntryIndex,
}

impl Group {
    /// Starts watching the keys in a batch. Returns `None` if this node is not the leader or the
    /// group already has an active watch.
    pub fn watch_keys(&self, keys: &WriteBatch) -> Option<KeyWatch> {
        let mut unwritten = UnmodifiedWatchedKeys::default();
        for operation in keys.operations() {
            unwritten.0.entry(operation.keyspace).or_default().insert(operation.key.to_vec());
        }
        let mut state = self.0.state();
        let last =
            state.raft.log().last().filter(|_| state.is_ready() && state.watched.is_none())?;
        state.watched = Some(unwritten);
        Some(KeyWatch { group: self.clone(), term: state.raft.term(), since: last.index })
    }
}

impl KeyWatch {
    /// Returns the index of the last entry appended before the watch started.
    pub fn start_index(&self) -> EntryIndex {
        self.since
    }

    /// Returns the watched keys that no entry after [`start_index`](KeyWatch::start_index) has
    /// written so far.
    ///
    /// # Errors
    /// Fails if another node may have been the leader since the watch started.
    pub async fn unwritten_keys(&self) -> Result<UnmodifiedWatchedKeys> {
        self.group.read_index().await?;
        let state = self.group.0.state();
        let watched = state.watched.clone().filter(|_| state.raft.term() == self.term);
        watched.ok_or(Error::NotLeader { leader: None })
    }

    /// Proposes `batch` and waits until it has been applied locally.
    ///
    /// # Errors
    /// Returns [`Error::Written`] if any key in `seen` has been written since `seen` was obtained.
    /// It can also fail in the same ways as an ordinary proposal.
    pub async fn propose(
        self,
        batch: WriteBatch,
        seen: &UnmodifiedWatchedKeys,
    ) -> Result<EntryIndex> {
        let (done, outcome) = outcome_channel();
        self.group.submit(
            |state| {
                if state.watched.as_ref().map(UnmodifiedWatchedKeys::count) != Some(seen.count()) {
                    return Err(Error::Written);
                }
                append(state, Arc::new(batch), ProposalPrecondition::Term(self.term))
            },
            done,
        );
        drop(self);
        outcome.await
    }
}

impl Drop for KeyWatch {
    fn drop(&mut self) {
        self.group.0.state().watched = None;
    }
}
