//! Deletes and trims stream entries while accounting for the consumer groups that reference them.
//!
//! ```text
//!  entries    1   2   3   4   5
//!  group a    ·   p   ·   · │         p: pending; │: the group's last delivered ID
//!  group b    ·   ·   · │
//!             ▲       ▲
//!             `ACKED` deletes only these entries, which every group has acknowledged
//! ```

use std::collections::BTreeSet;

use super::{BlockSummary, Groups, Stream, StreamId, TrimOptions, TrimPrecision, TrimThreshold};

/// How to handle consumer group references when deleting a stream entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeletionPolicy {
    /// `KEEPREF`: the entry is deleted, and remains pending.
    #[default]
    KeepReferences,
    /// `DELREF`: the entry is deleted, and is no longer pending in any group.
    RemoveReferences,
    /// `ACKED`: only entries that each group has read and acknowledged are deleted.
    Acknowledged,
}

impl DeletionPolicy {
    /// Applies this policy to many entries in one pass over the groups. Removes the entries that
    /// must be kept from `deletable`, and returns the number of pending references removed.
    pub fn release_all(self, groups: &mut Groups, deletable: &mut BTreeSet<StreamId>) -> usize {
        let mut released = 0;
        for group in groups.values_mut() {
            let (Some(&first), Some(&last)) = (deletable.first(), deletable.last()) else { break };
            let pending = group.pending.range(first..=last).map(|(id, _)| *id);
            match self {
                DeletionPolicy::KeepReferences => break,
                DeletionPolicy::RemoveReferences => {
                    let references: Vec<StreamId> =
                        pending.filter(|id| deletable.contains(id)).collect();
                    released += references.len();
                    for id in references {
                        group.pending.remove(&id);
                    }
                }
                DeletionPolicy::Acknowledged => {
                    while deletable.last().is_some_and(|id| *id > group.last_id) {
                        deletable.pop_last();
                    }
                    for id in pending {
                        deletable.remove(&id);
                    }
                }
            }
        }
        released
    }
}

/// Trims a stream one entry at a time. This is needed for `ACKED` and `DELREF`, which must check or
/// update the consumer groups for each deleted entry.
///
/// As in Redis, [`TrimPrecision::Blocks`] only caps the number of deleted entries in this mode.
#[derive(Clone, Copy, Debug)]
pub struct PerEntryTrimmer {
    trim: TrimOptions,
    policy: DeletionPolicy,
    deleted: usize,
    /// Number of entries in the stream.
    remaining: usize,
}

impl PerEntryTrimmer {
    pub fn new(trim: TrimOptions, policy: DeletionPolicy, stream: &Stream<'_>) -> PerEntryTrimmer {
        PerEntryTrimmer { trim, policy, deleted: 0, remaining: stream.count() }
    }

    /// Returns the number of entries deleted so far.
    pub fn deleted_count(&self) -> usize {
        self.deleted
    }

    /// Returns an upper bound on how many more entries may be deleted.
    fn excess(&self) -> usize {
        match self.trim.threshold {
            TrimThreshold::Length(length) => self.remaining.saturating_sub(length),
            TrimThreshold::Id(_) => self.remaining,
        }
    }

    pub fn is_finished(&self) -> bool {
        self.excess() == 0
    }

    fn is_old(&self, id: StreamId) -> bool {
        match self.trim.threshold {
            TrimThreshold::Length(_) => true,
            TrimThreshold::Id(first) => id < first,
        }
    }

    /// Returns whether `block` may contain entries that this trim should delete.
    pub fn may_trim(&self, block: &BlockSummary) -> bool {
        let is_over = match self.trim.precision {
            TrimPrecision::Blocks { limit: Some(limit) } => self.deleted + block.count > limit,
            _ => false,
        };
        !is_over && self.is_old(block.first_id)
    }
}

impl Stream<'_> {
    /// Trims one fully loaded block. All groups must be loaded too, including their pending entries
    /// within the block. Returns whether to continue with the next block, or `None` if the groups
    /// are malformed.
    pub fn trim_block(
        &mut self,
        block: BlockSummary,
        trimming: &mut PerEntryTrimmer,
    ) -> Option<bool> {
        let mut groups = self.take_groups()?;
        let last_id = block.last_id;
        let mut excess = trimming.excess();
        let is_whole = block.count <= excess && trimming.is_old(last_id);
        // Entries beyond a group's last delivered ID cannot have been acknowledged, so `ACKED`
        // trimming stops there.
        let is_read = trimming.policy != DeletionPolicy::Acknowledged
            || groups.values().all(|group| group.last_id >= last_id);
        // `ACKED` skips the entries that are still referenced, so it may need later candidates.
        let most =
            if trimming.policy == DeletionPolicy::Acknowledged { usize::MAX } else { excess };
        let ids = self.range(block.first_id, last_id).map(|entry| entry.id);
        let mut deletable: BTreeSet<StreamId> =
            ids.filter(|id| trimming.is_old(*id)).take(most).collect();
        trimming.policy.release_all(&mut groups, &mut deletable);
        let deleted = self.delete_in_block(block.first_id, |id| {
            let is_deleted = excess > 0 && deletable.contains(&id);
            excess -= usize::from(is_deleted);
            is_deleted
        });
        self.restore_groups(groups);
        trimming.deleted += deleted;
        trimming.remaining -= deleted;
        Some(is_whole && is_read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stream::{Group, PendingEntry};

    const fn id(millis: u64) -> StreamId {
        StreamId::new(millis, 0)
    }

    /// Builds a stream with 300 entries in 3 blocks. Group `all` has read everything, with entries
    /// 2 and 150 pending. Group `some` has read 200 entries, with entry 150 pending.
    fn stream() -> Stream<'static> {
        let mut stream = Stream::default();
        (1..=300).for_each(|millis| stream.append(id(millis), &[b"f", b"v"]));
        let group = |last, pending: &[u64]| {
            let mut group = Group { last_id: id(last), ..Group::default() };
            group.create_consumer_at(0, b"one", 50);
            let delivery = PendingEntry { consumer: 0, delivered_at: 70, deliveries: 1 };
            group.pending.extend(pending.iter().map(|millis| (id(*millis), delivery)));
            group
        };
        let all = group(300, &[2, 150]);
        let some = group(200, &[150]);
        stream.set_groups(&Groups::from([(b"all".to_vec(), all), (b"some".to_vec(), some)]));
        stream
    }

    /// Trims a fully loaded stream. Returns the numbers of deleted entries and remaining pending
    /// references.
    fn trim(
        stream: &mut Stream<'static>,
        trim: TrimOptions,
        policy: DeletionPolicy,
    ) -> (usize, usize) {
        let mut trimming = PerEntryTrimmer::new(trim, policy, stream);
        let mut previous = StreamId::MIN;
        while !trimming.is_finished()
            && let Some(block) =
                stream.next_block_summary(previous).filter(|it| trimming.may_trim(it))
        {
            previous = block.first_id;
            if !stream.trim_block(block, &mut trimming).unwrap() {
                break;
            }
        }
        let groups = stream.groups().unwrap();
        (trimming.deleted_count(), groups.values().map(|group| group.pending.len()).sum())
    }

    /// Returns the number of references removed for one entry, or `None` if it must be kept.
    fn release(policy: DeletionPolicy, groups: &mut Groups, id: StreamId) -> Option<usize> {
        let mut deletable = BTreeSet::from([id]);
        let released = policy.release_all(groups, &mut deletable);
        deletable.contains(&id).then_some(released)
    }

    const fn exact(threshold: TrimThreshold) -> TrimOptions {
        TrimOptions { threshold, precision: TrimPrecision::Exact }
    }

    #[test]
    fn only_acknowledged_entries_are_trimmed() {
        let policy = DeletionPolicy::Acknowledged;
        let mut whole = stream();
        assert_eq!(trim(&mut whole, exact(TrimThreshold::Length(0)), policy), (198, 3));
        assert_eq!(whole.first().unwrap().id, id(2));
        assert_eq!(whole.range(id(3), StreamId::MAX).next().unwrap().id, id(150));
        assert_eq!(trim(&mut stream(), exact(TrimThreshold::Length(250)), policy), (50, 3));
        assert_eq!(trim(&mut stream(), exact(TrimThreshold::Id(id(100))), policy), (98, 3));
        assert_eq!(trim(&mut stream(), exact(TrimThreshold::Id(id(1))), policy), (0, 3));
    }

    #[test]
    fn trimmed_entries_are_no_longer_pending() {
        let policy = DeletionPolicy::RemoveReferences;
        assert_eq!(trim(&mut stream(), exact(TrimThreshold::Length(270)), policy), (30, 2));
        assert_eq!(trim(&mut stream(), exact(TrimThreshold::Id(id(151))), policy), (150, 0));
        let mut whole = stream();
        assert_eq!(trim(&mut whole, exact(TrimThreshold::Length(0)), policy), (300, 0));
        assert_eq!((whole.count(), whole.block_count()), (0, 0));
    }

    #[test]
    fn a_limit_ends_trimming_between_blocks() {
        let precision = TrimPrecision::Blocks { limit: Some(250) };
        let limited = TrimOptions { threshold: TrimThreshold::Length(10), precision };
        let policy = DeletionPolicy::RemoveReferences;
        assert_eq!(trim(&mut stream(), limited, policy), (200, 0));
    }

    #[test]
    fn a_policy_decides_about_references() {
        let mut groups = stream().groups().unwrap();
        let acknowledged = DeletionPolicy::Acknowledged;
        let mut deletable = BTreeSet::from([id(1), id(2), id(201)]);
        assert_eq!(acknowledged.release_all(&mut groups, &mut deletable), 0);
        assert_eq!(deletable, BTreeSet::from([id(1)]));
        assert_eq!(release(acknowledged, &mut groups, id(1)), Some(0));
        assert_eq!(release(acknowledged, &mut groups, id(2)), None);
        assert_eq!(release(acknowledged, &mut groups, id(201)), None);
        assert_eq!(release(DeletionPolicy::KeepReferences, &mut groups, id(150)), Some(0));
        assert_eq!(release(DeletionPolicy::RemoveReferences, &mut groups, id(150)), Some(2));
        assert_eq!(release(acknowledged, &mut groups, id(150)), Some(0));
        assert_eq!(release(acknowledged, &mut Groups::new(), id(9)), Some(0));
    }
}
