//! The state of a group and its members.

use std::time::Duration;

use crate::entry_log::{EntryId, EntryIndex, ShardId, Term};
use crate::error::LeaderHint;
use crate::raft::delays::ReplicationLag;
use crate::raft::entry::Raft;
use crate::raft::timing::Timing;
use crate::runtime::BootInstant;
use crate::security::identity::NodeId;
use crate::snapshot::progress::SnapshotProgress;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A member that receives entries but does not vote.
    Learner,
    Follower,
    Candidate,
    Leader,
    Stopped,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// The highest term that this node has seen.
    pub term: Term,
    pub role: Role,
    /// The leader of the current term, if known.
    pub leader: Option<LeaderHint>,
    /// Whether this node is the leader and has applied all entries from earlier terms, so that it
    /// can serve reads.
    pub ready: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRole {
    Voter,
    Learner,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    pub node: NodeId,
    pub address: String,
    pub role: MemberRole,
    /// The last entry at which the member's log is known to match the leader's. Only set on the
    /// leader.
    pub matched: Option<EntryIndex>,
    /// How long the member has gone without responding to anything other than heartbeats. Only set
    /// on the leader.
    pub silent_for: Option<Duration>,
    /// The time that the member needs to receive and apply all committed entries. It is set only on
    /// the leader, and only if the member lags too far behind to replace another replica.
    pub behind: Option<Duration>,
    /// Whether the member has deferred entries for lack of disk space and has not caught up since.
    /// Only set on the leader.
    pub is_deferring: bool,
    /// The progress of the snapshot being sent to the member, if any. Only set on the leader.
    pub snapshot: Option<SnapshotProgress>,
}

#[derive(Clone, Debug)]
pub struct GroupStatus {
    pub shard: ShardId,
    pub leadership: Leadership,
    /// The last entry of this node's log.
    pub last: Option<EntryIndex>,
    /// The last entry that is known to be committed.
    pub committed: Option<EntryId>,
    pub applied: Option<EntryId>,
    pub purged: Option<EntryId>,
    /// The entry with the last committed configuration.
    pub config: Option<EntryId>,
    /// Whether a membership change is in progress.
    pub changing: bool,
    pub members: Vec<MemberStatus>,
}

impl GroupStatus {
    /// Returns the number of entries retained in this node's log.
    pub fn retained_entries(&self) -> u64 {
        let next = |index: Option<EntryIndex>| index.map_or(0, |index| index.0 + 1);
        next(self.last).saturating_sub(next(self.purged.map(|purged| purged.index)))
    }

    /// Returns the number of entries that `member` is not known to have stored. Only meaningful on
    /// the leader.
    pub fn member_lag(&self, member: &MemberStatus) -> u64 {
        let next = |index: Option<EntryIndex>| index.map_or(0, |index| index.0 + 1);
        next(self.last).saturating_sub(next(member.matched))
    }

    /// Returns the number of committed entries that this node has not applied yet.
    pub fn apply_lag(&self) -> u64 {
        let next = |id: Option<EntryId>| id.map_or(0, |id| id.index.0 + 1);
        next(self.committed).saturating_sub(next(self.applied))
    }
}

/// Returns the id and address of the leader known to `raft`.
pub(crate) fn leader(raft: &Raft) -> Option<LeaderHint> {
    let node = raft.leader()?;
    Some(LeaderHint { node, address: raft.members().addresses().get(&node).cloned() })
}

pub(crate) fn member_statuses(
    raft: &Raft,
    snapshots: &[(NodeId, SnapshotProgress)],
    delays: &ReplicationLag,
    timing: Timing,
) -> Vec<MemberStatus> {
    let now = BootInstant::now();
    let member = |(&node, address): (&NodeId, &String)| MemberStatus {
        node,
        address: address.clone(),
        role: if raft.members().is_voter(node) { MemberRole::Voter } else { MemberRole::Learner },
        matched: raft.last_matched_entry(node).map(|matched| matched.index),
        silent_for: raft.unresponsive_since(node).map(|since| now - BootInstant::from(since)),
        behind: delays.follower_lag_if_over_limit(raft, node, timing),
        is_deferring: delays.is_deferring(raft, node),
        snapshot: snapshots.iter().find(|(to, _)| *to == node).map(|(_, sending)| *sending),
    };
    raft.members().addresses().iter().map(member).collect()
}

impl From<aryavarth_raft::Role> for Role {
    fn from(role: aryavarth_raft::Role) -> Role {
        match role {
            aryavarth_raft::Role::Learner => Role::Learner,
            aryavarth_raft::Role::Follower => Role::Follower,
            aryavarth_raft::Role::Candidate => Role::Candidate,
            aryavarth_raft::Role::Leader => Role::Leader,
        }
    }
}
