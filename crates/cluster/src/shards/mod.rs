//! The replicas of shards on this node.
//!
//! | file | what |
//! |---|---|
//! | `local_shards.rs` | whether this node may answer for a shard: asked with every command |
//! | `slots.rs` | which shard owns a slot |
//! | `replicas.rs` | creates and drops replicas as the topology says |
//! | `outdated_copies.rs` | keeps the replica of a former member while its shard lacks copies |
//! | `splitting.rs` | splits a shard in two |
//! | `log_purge.rs` | how much of each Raft log is kept |
//! | `missed_entries.rs` | how long entries are kept for a member that is away |
//! | `follower_reads.rs` | reads from a follower, with a known age |
//! | `startup_catch_up.rs` | a restarted node is ready once its replicas have caught up |

pub(crate) mod follower_reads;
pub(crate) mod local_shards;
pub(crate) mod log_purge;
mod missed_entries;
mod outdated_copies;
pub(crate) mod replicas;
pub(crate) mod slots;
pub(crate) mod splitting;
pub(crate) mod startup_catch_up;
