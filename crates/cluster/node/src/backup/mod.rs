//! Backups.
//!
//! | file | what |
//! |---|---|
//! | `shard_backup.rs` | whether a snapshot of this node's store has one shard completely |
//! | `store_backup.rs` | a copy of this node's store, if it holds every shard completely |

pub(crate) mod shard_backup;
pub(crate) mod store_backup;
