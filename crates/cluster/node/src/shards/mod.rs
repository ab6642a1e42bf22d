//! The replicas of shards on this node.
//!
//! | file | what |
//! |---|---|
//! | `replicas.rs` | creates and drops replicas as the topology says |
//! | `outdated_copies.rs` | keeps the replica of a former member while its shard lacks copies |
//! | `splitting.rs` | splits a shard in two |
//! | `log_purge.rs` | how much of each Raft log is kept |
//! | `entry_ages.rs` | which entries are old, by the bytes logged after them |
//! | `missed_entries.rs` | how long entries are kept for a member that is away |
//! | `follower_reads.rs` | reads from a follower, with a known age |
//! | `startup_catch_up.rs` | a restarted node is ready once its replicas have caught up |
//! | `service.rs` | the parts of a member that create, split and drop replicas |

mod entry_ages;
pub(crate) mod follower_reads;
pub(crate) mod log_purge;
mod missed_entries;
mod outdated_copies;
pub(crate) mod replicas;
pub(crate) mod service;
pub(crate) mod splitting;
pub(crate) mod startup_catch_up;
