//! Who leads a shard.
//!
//! | file | what |
//! |---|---|
//! | `takeover.rs` | from the election of this node to its first answer |
//! | `transfer.rs` | transfer of leadership to another node, without errors for clients |
//! | `failed_transfers.rs` | nodes that did not take over in time |
//! | `fitness.rs` | whether a node may be given the leadership of a shard |
//! | `time_marks.rs` | the time up to which a shard may show keys as expired, replicated with the shard |
//! | `deadlines.rs` | when the keys of each shard expire next |
//! | `reports.rs` | what this node reports on the groups that it leads |

mod deadlines;
pub(crate) mod failed_transfers;
pub(crate) mod fitness;
pub(crate) mod reports;
pub(crate) mod takeover;
pub(crate) mod time_marks;
pub(crate) mod transfer;
