//! Runs one Raft group per shard, by feeding inputs to the pure Raft core and performing the I/O
//! that it requests.
//!
//! ```text
//!  proposals, requests, responses,    ┌─▶ heartbeats, votes, responses (sent by the caller)
//!  syncs, ticks (any thread) ───▶ Replica ─▶ writer: appends and replicates entries ─▶ syncer
//!                                  (lock)       └─ committed ─▶ applier ─▶ outcomes of proposals
//! ```
//!
//! | file | content |
//! |---|---|
//! | `group/` | [`Group`](group::Group): propose, read, change members, transfer leadership, purge the log, copy a shard |
//! | `replica.rs` | wraps the core in a lock, feeds it inputs and dispatches its outputs |
//! | `state.rs` | the state under that lock: the core and the operations waiting on it |
//! | `writer.rs` | the task that writes the log and sends entries |
//! | `applier.rs` | the task that applies committed entries |
//! | `apply_gate.rs` | mutual exclusion between applying entries and receiving a snapshot |
//! | `marks.rs` | entries at which all replicas pause to compare their records |
//! | `ticker.rs` | one timer for all groups of a node |
//! | `idle.rs` | one table for the leases of all idle groups |
//! | `renewals.rs` | batched heartbeats for idle groups |
//! | `timing.rs` | heartbeat interval, election timeout and lease duration |
//! | `lease.rs` | the leader lease, which allows reads without contacting followers |
//! | `status.rs` | the leadership and status of a group and its members |
//! | `needed.rs` | the oldest entry that a member may still need |
//! | `backlog.rs` | estimates how long a replica needs to apply its stored entries |
//! | `delays.rs` | detects followers that lag too much to replace another replica |
//! | `disk_space.rs` | tracks whether a majority has enough disk space |
//! | `admission.rs` | a replica accepts only entries for which its disk has room |
//! | `stepping_down.rs` | makes a leader step down if it is stalled or its log is corrupt |
//! | `pledge.rs` | preserves a replica's vote when it is removed and re-added |
//! | `entry.rs` | log entries and the cost of applying them |
//! | `membership.rs`, `vote.rs` | binary encodings of configurations and votes |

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
