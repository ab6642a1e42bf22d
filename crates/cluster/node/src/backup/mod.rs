//! Checks that a backup taken on this node is complete.
//!
//! | file | what |
//! |---|---|
//! | `shard_backup.rs` | checks that a snapshot of this node's store contains all data of one shard |
//! | `store_backup.rs` | copies this node's store if it contains all data of every shard |

pub(crate) mod shard_backup;
pub(crate) mod store_backup;
