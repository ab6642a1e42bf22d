//! Snapshot transfer. When a follower needs entries that the leader has already purged, the leader
//! sends it the shard's live records instead.
//!
//! | file | content |
//! |---|---|
//! | `reader.rs` | reads the leader's records in chunks |
//! | `sender.rs` | sends the chunks in rounds, and resumes after an interruption |
//! | `receiver.rs` | handles one round on the follower |
//! | `incoming.rs` | writes the chunks of all rounds and installs the snapshot |
//! | `progress.rs` | tracks a replica's unfinished snapshots |
//! | `throttle.rs` | throttles the transfer according to the remaining redundancy |

mod incoming;
pub(crate) mod progress;
mod reader;
pub(crate) mod receiver;
pub(crate) mod sender;
pub(crate) mod throttle;
