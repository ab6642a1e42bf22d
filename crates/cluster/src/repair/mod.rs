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
//! | `reports.rs` | takes reports of corruption |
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
pub(crate) mod reports;
mod rewrite;
pub(crate) mod rollback;
pub(crate) mod scrub;
pub(crate) mod sessions;
mod survey;
mod verdict;

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Corruption found on this node.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    noted: Notify,
    wanted: Notify,
    /// Notified when corrupt records were written again.
    rewritten: Notify,
    /// Notified when corruption hides keys: it is unknown which ones.
    pub(crate) hidden: Notify,
    /// Places that the next start must not read.
    pub(crate) to_quarantine: Mutex<Vec<aryavarth::Error>>,
    pub(crate) quarantine_wanted: Notify,
    pub counts: RepairCounts,
}

/// Counters since the start of the node.
#[derive(Debug, Default)]
pub struct RepairCounts {
    /// Bytes read by scrubs.
    pub scrubbed: AtomicU64,
    /// Corrupt records found.
    pub found: AtomicU64,
    /// Corrupt records repaired.
    pub repaired: AtomicU64,
    /// Comparisons of replicas that this node has completed.
    pub comparisons: AtomicU64,
    /// Comparisons with different digests.
    pub mismatches: AtomicU64,
    /// How often a majority had other records than a replica, while this node led.
    pub outvoted: AtomicU64,
}

impl Repairs {
    /// Starts to repair the corrupt records that the store has noted.
    pub(crate) fn repair_now(&self) {
        self.noted.notify_one();
    }

    /// Starts a repair, and waits until one has written records again.
    pub(crate) async fn await_rewrite(&self) {
        let rewritten = self.rewritten.notified();
        self.repair_now();
        rewritten.await;
    }

    /// Starts a scrub of everything now.
    pub(crate) fn look(&self) {
        self.repair_now();
        self.wanted.notify_one();
    }
}
