//! Snapshots: a shard's live records, for a follower that needs entries that the leader's log no longer has.
//!
//! | file | content |
//! |---|---|
//! | `sender.rs` | the leader reads the records and sends them |
//! | `receiver.rs` | the follower writes and installs them |
//! | `progress.rs` | how many bytes were sent |
//! | `throttle.rs` | pauses, so that clients keep the processor and the disk |

pub(crate) mod progress;
pub(crate) mod receiver;
pub(crate) mod sender;
pub(crate) mod throttle;
