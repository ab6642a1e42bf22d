//! Manages the leadership of shards.
//!
//! | file | what |
//! |---|---|
//! | `takeover.rs` | the steps between winning an election and serving the first request |
//! | `transfer.rs` | transfers leadership to another node without causing client errors |
//! | `failed_transfers.rs` | backs off from nodes that did not take over in time |
//! | `fitness.rs` | decides whether a node may be given the leadership of a shard |
//! | `time_marks.rs` | the replicated timestamp up to which a shard may treat keys as expired |
//! | `deadlines.rs` | tracks when the next key of each shard expires |
//! | `reports.rs` | this node's reports on the groups that it leads |

mod deadlines;
pub(crate) mod failed_transfers;
pub(crate) mod fitness;
pub(crate) mod reports;
pub(crate) mod takeover;
pub(crate) mod time_marks;
pub(crate) mod transfer;
