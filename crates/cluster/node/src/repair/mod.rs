//! Finds records that are corrupt or differ between replicas, and repairs them.
//!
//! Corruption is found by the scrubber or by any read, and divergence by comparing digests of the
//! replicas. In both cases the voters read the affected keys, and the leader rewrites them with the
//! correct records. If a corrupt record cannot be repaired this way, the whole node is replaced.
//!
//! ```text
//!  digests differ ─▶ list the keys ─────┐
//!  corrupt record ─▶ identify its key ──┴─▶ the voters read the key ─▶ the leader rewrites it
//!        └─ the key cannot be identified, or the disk is unreadable ─▶ replace the node
//! ```
//!
//! A repair is an ordinary write, so it is ordered with the other writes to the key and committed
//! by a quorum.
//!
//! | file | purpose |
//! |---|---|
//! | `scrub.rs` | periodically reads all records |
//! | `repairer.rs`, `hidden_keys.rs` | identify the keys of corrupt records and repair them |
//! | `comparison.rs`, `digest.rs` | compare replicas at the same log entry |
//! | `differences.rs` | keeps a divergent replica from serving clients |
//! | `rewrite.rs`, `verdict.rs` | choose the correct records and rewrite them |
//! | `messages.rs`, `sessions.rs`, `survey.rs` | requests to other replicas, and both sides of a remote scan |
//! | `quarantine.rs` | records corrupt locations that the next startup must not read |
//! | `replacement_request.rs` | requests the replacement of a running node with corrupt keys |
//! | `opening.rs` | corrects flipped bits that prevent the store from opening |
//! | `replacement.rs` | turns a corrupt node into a new, empty one at startup |
//! | `rollback.rs` | detects a disk that was rolled back to an older state |
//! | `service.rs` | holds the components that comparison and repair need |
//!
//! # Invariant
//! - A corrupt record is never returned to a client.

pub(crate) mod comparison;
pub(crate) mod differences;
mod digest;
mod hidden_keys;
pub(crate) mod messages;
mod opening;
pub(crate) mod quarantine;
pub(crate) mod repairer;
pub(crate) mod replacement;
pub(crate) mod replacement_request;
mod rewrite;
pub(crate) mod rollback;
pub(crate) mod scrub;
pub(crate) mod service;
pub(crate) mod sessions;
mod survey;
mod verdict;
