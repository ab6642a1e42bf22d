//! Snapshots: a shard's live records, for a follower that needs entries that the leader's log no longer has.
//!
//! | file | content |
//! |---|---|
//! | `reader.rs` | the leader reads the records in chunks |
//! | `sender.rs` | it sends them in rounds, and resumes after a break |
//! | `receiver.rs` | the follower answers one round |
//! | `incoming.rs` | it writes the chunks of all rounds, and installs the snapshot |
//! | `progress.rs` | the unfinished snapshots of a replica |
//! | `throttle.rs` | pauses for clients, by the redundancy that is left |

mod incoming;
pub(crate) mod progress;
mod reader;
pub(crate) mod receiver;
pub(crate) mod sender;
pub(crate) mod throttle;
