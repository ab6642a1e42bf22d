//! Tracks the oldest log entry that some member of a group may still need.
//!
//! The leader includes this index in every request, so that all members retain those entries and
//! the next leader can send them. The index is only a hint for purging. A wrong value merely costs
//! a snapshot or some disk space.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::entry_log::{EntryId, EntryIndex};
use crate::raft::entry::Raft;

/// The oldest needed log index, as last reported by a leader. Until the first report arrives, all
/// entries are considered needed.
#[derive(Debug, Default)]
pub(crate) struct FirstNeededIndex(AtomicU64);

impl FirstNeededIndex {
    pub fn record_report(&self, first_needed: Option<u64>) {
        if let Some(index) = first_needed {
            self.0.store(index, Ordering::Relaxed);
        }
    }

    pub fn first_needed_index(&self, raft: &Raft) -> EntryIndex {
        EntryIndex(
            min_index_needed_by_followers(raft).unwrap_or_else(|| self.0.load(Ordering::Relaxed)),
        )
    }
}

/// Computes the oldest log index that a follower may still need. Returns `None` if this node is not
/// the leader.
pub(crate) fn min_index_needed_by_followers(raft: &Raft) -> Option<u64> {
    raft.leader().filter(|leader| *leader == raft.node())?;
    let after = |id: Option<EntryId>| id.map_or(0, |id| id.index.0 + 1);
    let followers = raft.members().addresses().keys().filter(|node| **node != raft.node());
    let purged = raft.log().last_purged();
    let can_use_log = |matched: &Option<EntryId>| match matched {
        Some(_) => *matched >= purged,
        // This follower has not responded to this leader yet, so its log could end anywhere before
        // the current term.
        None => purged.is_none_or(|purged| purged.term < raft.term()),
    };
    let needed =
        followers.map(|node| raft.last_matched_entry(*node)).filter(can_use_log).map(after);
    Some(needed.min().unwrap_or(after(raft.log().last())))
}
