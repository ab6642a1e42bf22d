//! One Raft group for each shard: the pure core of `aryavarth-raft`, and what performs its outputs.
//!
//! ```text
//!  proposals, requests, answers,        ┌─▶ heartbeats, votes, answers: sent by the same thread
//!  syncs, ticks: on any thread ─▶ Replica ─▶ writer: log, then entries to followers ─▶ syncer
//!                                  (lock)       └─ committed ─▶ applier ─▶ outcomes of proposals
//! ```
//!
//! | file | content |
//! |---|---|
//! | `group/` | [`Group`](group::Group): propose, read, change members, transfer leadership, purge the log, copy a shard |
//! | `replica.rs` | the core behind its lock: passes inputs to it, and its outputs on |
//! | `state.rs` | what that lock protects: the core, and everything that waits for it |
//! | `writer.rs` | the task that writes the log and sends entries |
//! | `applier.rs` | the task that applies committed entries |
//! | `apply_gate.rs` | decides who may write a shard's records: committed entries or a snapshot |
//! | `marks.rs` | entries at which all replicas pause, to compare their records |
//! | `ticker.rs` | one timer for all groups of a node |
//! | `idle.rs` | one table for the leases and promises of all idle groups |
//! | `renewals.rs` | the heartbeats of idle groups, many in one request |
//! | `timing.rs` | heartbeat interval, election timeout, length of the lease |
//! | `lease.rs` | leader lease: whether a leader may answer a read without asking its followers |
//! | `status.rs` | who leads; the state of a group and its members |
//! | `needed.rs` | the first entry that some member may lack |
//! | `backlog.rs` | how long a replica needs to apply what it has stored |
//! | `delays.rs` | which followers are too far behind to replace another replica |
//! | `disk_space.rs` | whether a majority has space for more |
//! | `admission.rs` | a replica accepts only entries for which its disk has room |
//! | `stepping_down.rs` | a leader with a corrupt log steps down |
//! | `pledge.rs` | a replica that was removed and added again votes as before |
//! | `entry.rs` | an entry, and how much work it is |
//! | `membership.rs`, `vote.rs` | a group's members and a vote, as bytes |

pub(crate) mod admission;
pub(crate) mod applier;
pub(crate) mod apply_gate;
pub(crate) mod backlog;
pub(crate) mod delays;
pub(crate) mod disk_space;
pub(crate) mod entry;
pub(crate) mod group;
pub(crate) mod idle;
pub(crate) mod lease;
pub(crate) mod marks;
pub(crate) mod membership;
pub(crate) mod needed;
pub(crate) mod pledge;
pub(crate) mod renewals;
pub(crate) mod replica;
pub(crate) mod state;
pub(crate) mod status;
pub(crate) mod stepping_down;
pub(crate) mod ticker;
pub(crate) mod timing;
pub(crate) mod vote;
pub(crate) mod writer;
