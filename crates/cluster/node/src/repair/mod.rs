//! Finds records that are corrupt or differ between replicas, and repairs them.
//!
//! ```text
//!  the scrub, or any read ─▶ corrupt place ─▶ its key ─┐
//!                                  │                   ├─▶ the voters read the key ─▶ the leader writes it again
//!  digests differ ─────────────────│────────▶ keys ────┘
//!                                  └ no node knows the key, or the device cannot read ─▶ the node is replaced
//! ```
//!
//! A repair is a write like any other: it is ordered with the other writes of the key, and
//! committed by a majority.
//!
//! | file | what |
//! |---|---|
//! | `scrub.rs` | reads all records from time to time |
//! | `repairer.rs`, `hidden_keys.rs` | repairs corrupt records; finds their keys |
//! | `comparison.rs`, `digest.rs` | compares replicas at one entry of their log |
//! | `differences.rs` | a replica that differs serves no client |
//! | `rewrite.rs`, `verdict.rs` | writes keys again; with which records |
//! | `messages.rs`, `sessions.rs`, `survey.rs` | requests to other replicas; passes over their records, on each side |
//! | `quarantine.rs` | corrupt places that the next start must not read |
//! | `replacement_request.rs` | a running node with corrupt keys asks to be replaced |
//! | `opening.rs` | corrects flipped bits that keep the store from opening |
//! | `replacement.rs` | at its start, a corrupt node becomes a new, empty one |
//! | `rollback.rs` | detects a disk that was rolled back to an older state |
//! | `service.rs` | the parts of a member that compare and repair records |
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
