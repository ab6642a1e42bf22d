//! Followers campaign in turn as soon as the lease of a silent leader has ended.
//!
//! ```text
//!  last message of the leader      lease ends    first voter    second voter    random timeout
//!     ├──────── `election_max` ────────┤── turn ──┤──── turn ────┤ …              ┤
//! ```
//!
//! Openraft waits for a random election timeout after the lease, so that two followers seldom
//! campaign at once. A fixed order has the same effect and takes less time. The random timeout
//! remains for the cases in which no voter wins in its turn.
//!
//! Leases are not affected: a campaign begins with a pre-vote, which every node refuses while the
//! lease lasts. After a restart, the last message counts as received at the start, so the node also
//! waits for a full lease.

use std::time::Duration;

use openraft::RaftState;
use openraft::async_runtime::AsyncRuntime;

use crate::raft::types::{ShardRaft, TypeConfig};
use crate::runtime::{Moment, Runtime};
use crate::security::identity::NodeId;

/// Campaigns once for each silence of a leader, until the group stops.
pub(crate) async fn campaign_in_turn(
    raft: ShardRaft,
    node: NodeId,
    lease: Duration,
    turn: Duration,
) {
    let mut campaigned = None;
    let due = move |state: &RaftState<TypeConfig>| {
        Some(state.vote_last_modified()? + lease + turn * place(state, node)?)
    };
    while let Ok(due) = raft.with_raft_state(due).await {
        match due.filter(|due| Some(*due) != campaigned) {
            None => Runtime::sleep(lease).await,
            Some(due) if Moment::now() < due => Runtime::sleep_until(due).await,
            Some(due) => {
                campaigned = Some(due);
                // It fails only if the group has stopped.
                let _ = raft.trigger().elect(true).await;
            }
        }
    }
}

/// The place of `node` among the voters that follow the leader, from 1. `None` if it is none of
/// them, or if there is no leader.
fn place(state: &RaftState<TypeConfig>, node: NodeId) -> Option<u32> {
    let vote = state.vote_ref();
    let leader = vote.committed.then_some(vote.leader_id.voted_for)?;
    let followers = state.membership_state.effective().voter_ids().filter(|id| *id != leader);
    followers.zip(1..).find_map(|(id, place)| (id == node.0).then_some(place))
}
