//! Who leads a shard.
//!
//! | file | what |
//! |---|---|
//! | `takeover.rs` | from the election of this node to its first answer |
//! | `transfer.rs` | transfer of leadership to another node, without errors for clients |
//! | `failed_transfers.rs` | nodes that did not take over in time |
//! | `fitness.rs` | whether a node may be given the leadership of a shard |

pub(crate) mod failed_transfers;
pub(crate) mod fitness;
pub(crate) mod takeover;
pub(crate) mod transfer;
