//! One Raft group for each shard, on openraft.
//!
//! | file | content |
//! |---|---|
//! | `group/` | [`Group`](group::Group): propose, read, change members, transfer leadership, purge the log, copy a shard |
//! | `timing.rs` | heartbeat interval, election timeout, lease; all other settings of openraft |
//! | `lease.rs`, `follower_acks.rs` | leader lease: whether a leader may answer a read without asking its followers |
//! | `state_machine.rs` | applies committed entries |
//! | `apply_gate.rs` | decides who may write a shard's records: committed entries or a snapshot |
//! | `leader_applied.rs` | keeps followers from applying more than the leader has |
//! | `leader_watch.rs`, `status.rs` | who leads; the state of a group and its members |
//! | `succession.rs` | followers campaign in turn when the lease of a silent leader ends |
//! | `stepping_down.rs` | a leader that cannot apply an entry steps down |
//! | `pledge.rs` | a replica that was removed and added again votes as before |
//! | `pending_proposals.rs`, `acceptance.rs`, `responder.rs` | the outcome of a proposal |
//! | `types.rs` | openraft's type parameters |
//! | `membership.rs`, `vote.rs` | a group's members and a vote, as bytes |

pub(crate) mod acceptance;
pub(crate) mod apply_gate;
pub(crate) mod follower_acks;
pub(crate) mod group;
pub(crate) mod leader_applied;
pub(crate) mod leader_watch;
pub(crate) mod lease;
pub(crate) mod membership;
pub(crate) mod pending_proposals;
pub(crate) mod pledge;
pub(crate) mod responder;
pub(crate) mod state_machine;
pub(crate) mod status;
pub(crate) mod stepping_down;
pub(crate) mod succession;
pub(crate) mod timing;
pub(crate) mod types;
pub(crate) mod vote;
