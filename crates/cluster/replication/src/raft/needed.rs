//! The first entry that some member of a group may still lack.
//!
//! The leader reports it with each request. So all members keep these entries, and the next leader
//! can send them. It is only advice for purging: a wrong value costs a snapshot, or disk space.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::entry_log::{EntryId, EntryIndex};
use crate::raft::entry::Raft;

/// The last report of a leader. Until the first one, all entries count as needed.
#[derive(Debug, Default)]
pub(crate) struct Needed(AtomicU64);

impl Needed {
    pub fn note_report(&self, first_needed: Option<u64>) {
        if let Some(index) = first_needed {
            self.0.store(index, Ordering::Relaxed);
        }
    }

    pub fn first(&self, raft: &Raft) -> EntryIndex {
        EntryIndex(report(raft).unwrap_or_else(|| self.0.load(Ordering::Relaxed)))
    }
}

/// `None` unless this node leads.
pub(crate) fn report(raft: &Raft) -> Option<u64> {
    raft.leader().filter(|leader| *leader == raft.node())?;
    let after = |id: Option<EntryId>| id.map_or(0, |id| id.index.0 + 1);
    let followers = raft.members().addresses().keys().filter(|node| **node != raft.node());
    let purged = raft.log().purged();
    let can_use_log = |matched: &Option<EntryId>| match matched {
        Some(_) => *matched >= purged,
        // A follower that has not answered this leader may be anywhere before its term.
        None => purged.is_none_or(|purged| purged.term < raft.term()),
    };
    let needed = followers.map(|node| raft.matched(*node)).filter(can_use_log).map(after);
    Some(needed.min().unwrap_or(after(raft.log().last())))
}
