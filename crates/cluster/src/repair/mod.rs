//! Finds corrupt records, and repairs them from other replicas.
//!
//! ```text
//!  scrub ────────────▶ key ─▶ does this node lead the shard? ─ yes ─▶ transfer leadership: its copy is corrupt
//!  a read that finds ─▶ │                                    ◀──┘
//!  corruption           └─▶ CLUSTER REPAIR at the leader: writes the value again, to every replica
//!
//!  the key is unknown or reserved, ─▶ the node asks to be replaced (`replacement_request.rs`)
//!  or the device cannot read it
//! ```
//!
//! A repair is a write like any other: it is ordered with the other writes of the key, and
//! committed by a majority.
//!
//! | file | what |
//! |---|---|
//! | `mod.rs` | repairs corrupt records |
//! | `reports.rs` | takes reports of corruption |
//! | `scrub.rs` | reads all records from time to time |
//! | `quarantine.rs` | corrupt places that the next start must not read |
//! | `replacement_request.rs` | a running node with corrupt keys asks to be replaced |
//! | `replacement.rs` | at its start, a corrupt node becomes a new, empty one |
//! | `rollback.rs` | detects a disk that was rolled back to an older state |
//!
//! # Invariant
//! - A corrupt record is never returned to a client.

pub(crate) mod quarantine;
pub(crate) mod replacement;
pub(crate) mod replacement_request;
pub(crate) mod reports;
pub(crate) mod rollback;
pub(crate) mod scrub;

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aryavarth::{Condition, Repaired};
use aryavarth_replication::{FoundBy, Node, Timeout};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::error::NodeError;
use crate::leadership::transfer::Transfers;
use crate::lifetime::Lifetime;
use crate::node::NodeContext;
use crate::repair::reports::CorruptionReports;
use crate::reserved;

/// Delay before a failed repair is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How long a repair may take to reach this replica.
const ARRIVAL_TIMEOUT: Timeout = Timeout::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Most keys that wait for repair. The next scrub finds the others.
const MAX_KEYS: usize = 4096;

/// Corruption found on this node.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    keys: Mutex<BTreeSet<Vec<u8>>>,
    noted: Notify,
    wanted: Notify,
    /// Corruption that prevents an entry from being applied.
    blocking: Mutex<Option<aryavarth::Error>>,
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
}

enum RepairOutcome {
    Yes,
    /// The record may belong to another key, and stays as it is.
    Never,
}

impl Repairs {
    fn keys(&self) -> MutexGuard<'_, BTreeSet<Vec<u8>>> {
        self.keys.lock()
    }

    /// Adds a corrupt key. Returns whether it is new.
    pub(crate) fn note(&self, key: &[u8]) -> bool {
        let mut keys = self.keys();
        let is_new = keys.len() < MAX_KEYS && !keys.contains(key) && keys.insert(key.to_vec());
        drop(keys);
        if is_new {
            self.counts.found.fetch_add(1, Ordering::Relaxed);
            self.noted.notify_one();
        }
        is_new
    }

    /// The next key to repair, round robin.
    fn next(&self, tried: &[u8]) -> Option<Vec<u8>> {
        let keys = self.keys();
        let later = keys.range::<[u8], _>((Bound::Excluded(tried), Bound::Unbounded)).next();
        later.or_else(|| keys.first()).cloned()
    }

    /// Records corruption that was not found by a read. A scrub finds all of it.
    pub(crate) fn note_met(&self, error: &aryavarth::Error, by: FoundBy) {
        // An unreadable record may be readable the next time. The scrub finds out.
        if by == FoundBy::Applying && error.is_corruption() {
            *self.blocking.lock() = Some(error.clone());
        }
        self.look();
    }

    fn take_blocking(&self) -> Option<aryavarth::Error> {
        self.blocking.lock().take()
    }

    /// Starts a scrub of everything now.
    pub(crate) fn look(&self) {
        self.wanted.notify_one();
    }
}

/// The task that repairs corrupt records, one key at a time.
pub(crate) struct Repairer {
    lifetime: Arc<Lifetime>,
    context: NodeContext,
    node: Arc<Node>,
    repairs: Arc<Repairs>,
    corruption: Arc<CorruptionReports>,
    transfers: Arc<Transfers>,
    /// The last key that was tried.
    tried: Vec<u8>,
}

impl Repairer {
    pub(crate) fn new(
        lifetime: &Arc<Lifetime>,
        context: &NodeContext,
        node: &Arc<Node>,
        repairs: &Arc<Repairs>,
        corruption: &Arc<CorruptionReports>,
        transfers: &Arc<Transfers>,
    ) -> Repairer {
        Repairer {
            lifetime: Arc::clone(lifetime),
            context: context.clone(),
            node: Arc::clone(node),
            repairs: Arc::clone(repairs),
            corruption: Arc::clone(corruption),
            transfers: Arc::clone(transfers),
            tried: Vec::new(),
        }
    }

    pub(crate) async fn run(mut self) {
        while !self.lifetime.is_stopping() {
            let Some(key) = self.repairs.next(&self.tried) else {
                tokio::select! {
                    biased;
                    () = self.repairs.noted.notified() => {}
                    () = self.lifetime.rest(RETRY_DELAY) => {}
                }
                continue;
            };
            match self.repair(&key).await {
                Ok(RepairOutcome::Yes) => {
                    self.repairs.counts.repaired.fetch_add(1, Ordering::Relaxed);
                    self.repairs.keys().remove(&key);
                    tracing::warn!("corrupt record repaired from another replica");
                }
                Ok(RepairOutcome::Never) => drop(self.repairs.keys().remove(&key)),
                Err(error) => {
                    tracing::warn!(%error, "corrupt record not repaired yet; retrying");
                    self.lifetime.rest(RETRY_DELAY).await;
                }
            }
            self.tried = key;
        }
    }

    /// Writes the value of a key again if its record here is corrupt. Returns once the record is
    /// intact.
    async fn repair(&self, key: &[u8]) -> Result<RepairOutcome, NodeError> {
        let shard = reserved::group_of(self.context.shards.slots(), key);
        let corruption = match self.context.store.condition(key)? {
            Condition::Intact => return Ok(RepairOutcome::Yes),
            Condition::Replaceable(error) => error,
            Condition::Unreadable(error) => {
                self.corruption.want_replacement(&error);
                return Ok(RepairOutcome::Never);
            }
        };
        // Without a group, the key is a remnant of a dropped replica, and about to be removed.
        let Ok(group) = self.node.group(shard) else { return Ok(RepairOutcome::Yes) };
        if let Some(to) = self.transfers.fitness.successor(&group).await {
            tracing::warn!(%shard, %to, "corrupt record in a shard led here: transferring leadership");
            self.transfers.transfer(shard, to).await?;
        }
        let length = key.len();
        let mut request =
            format!("*3\r\n$7\r\nCLUSTER\r\n$6\r\nREPAIR\r\n${length}\r\n").into_bytes();
        request.extend_from_slice(key);
        request.extend_from_slice(b"\r\n");
        let reply = self.context.host.ask_leader(shard, request).await;
        if !reply.starts_with(b":") {
            return Err(NodeError::Later(String::from_utf8_lossy(reply.trim_ascii()).into_owned()));
        }
        let deadline = Instant::now() + self.context.options.timing.of(ARRIVAL_TIMEOUT);
        while !matches!(self.context.store.condition(key)?, Condition::Intact) {
            if Instant::now() >= deadline {
                return Err(NodeError::Later("the repair has not arrived".to_owned()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.put_right(&corruption, key)?;
        Ok(RepairOutcome::Yes)
    }

    /// Restores the corrupt bytes in place, so that the next start can read them.
    fn put_right(&self, corruption: &aryavarth::Error, key: &[u8]) -> Result<(), NodeError> {
        let store = &self.context.store;
        let value = store.get(key)?;
        let restored =
            value.map(|value| store.repair_record(corruption, key, &value)).transpose()?;
        if restored != Some(Repaired::Yes) {
            // The key was overwritten meanwhile: the old value is gone.
            self.corruption.quarantine_later(corruption);
        }
        Ok(())
    }
}
