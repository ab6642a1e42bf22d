//! A shard's Raft log.
//!
//! | file | content |
//! |---|---|
//! | `entry_log.rs` | [`EntryLog`](entry_log::EntryLog): the engine's replicated log, as a trait |
//! | `stored.rs` | reads what a group needs to start |
//! | `entry_cache.rs` | the newest entries in memory, for followers and for applying |
//! | `syncer.rs` | one fsync for all shards of a node |

pub mod entry_log;

pub(crate) mod entry_cache;
pub(crate) mod stored;
pub(crate) mod syncer;
