//! Manages the shard replicas stored on this node.
//!
//! | file | purpose |
//! |---|---|
//! | `replicas.rs` | creates and drops replicas to match the topology |
//! | `outdated_copies.rs` | keeps a former member's replica while its shard is under-replicated |
//! | `splitting.rs` | splits a shard in two |
//! | `log_purge.rs` | decides how much of each Raft log to retain |
//! | `entry_ages.rs` | measures the age of entries by the bytes written after them |
//! | `missed_entries.rs` | decides how long to retain entries for an offline member |
//! | `follower_reads.rs` | prepares followers for reads with bounded staleness |
//! | `startup_catch_up.rs` | delays readiness after a restart until the replicas have caught up |
//! | `service.rs` | holds the components needed to create, split and drop replicas |

mod entry_ages;
pub(crate) mod follower_reads;
pub(crate) mod log_purge;
mod missed_entries;
mod outdated_copies;
pub(crate) mod replicas;
pub(crate) mod service;
pub(crate) mod splitting;
pub(crate) mod startup_catch_up;
