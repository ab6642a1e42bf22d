//! Quarantines corrupt regions of the log that no longer hold useful data, so that the next startup
//! does not read them and fail.
//!
//! ```text
//!  contents of the corrupt region          action
//!  no live record ─────────────────────┐
//!  a record that was since rewritten ──┼─▶ purge the region's Raft entries, write a checkpoint
//!  an indexed record with unknown key ─┘
//!  an unapplied Raft entry ──────────────▶ replace the node (`replacement_request.rs`)
//! ```
//!
//! A follower that still needs the purged Raft entries receives a snapshot instead.

use std::sync::Arc;
use std::time::Duration;

use aryavarth::{Error, QuarantineOutcome, ShardId};
use aryavarth_replication::{EntryIndex, Node};

use crate::context::NodeContext;
use crate::corruption::{CorruptionReports, RepairCoordinator};
use crate::error::NodeError;
use crate::health::local::LocalHealth;
use crate::lifetime::ShutdownState;
use crate::tasks::run_blocking;

/// Delay before retrying to quarantine a corrupt region.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Number of consecutive quarantine failures after which the node asks to be replaced.
const MAX_FAILURES: u32 = 5;

/// The background task that quarantines corrupt regions of the log, one at a time.
pub(crate) struct QuarantineTask {
    lifetime: Arc<ShutdownState>,
    context: NodeContext,
    node: Arc<Node>,
    repairs: Arc<RepairCoordinator>,
    corruption: Arc<CorruptionReports>,
    health: Arc<LocalHealth>,
    /// The number of consecutive failed quarantine attempts.
    failures: u32,
}

impl QuarantineTask {
    pub(crate) fn new(
        lifetime: &Arc<ShutdownState>,
        context: &NodeContext,
        node: &Arc<Node>,
        repairs: &Arc<RepairCoordinator>,
        corruption: &Arc<CorruptionReports>,
        health: &Arc<LocalHealth>,
    ) -> QuarantineTask {
        QuarantineTask {
            lifetime: Arc::clone(lifetime),
            context: context.clone(),
            node: Arc::clone(node),
            repairs: Arc::clone(repairs),
            corruption: Arc::clone(corruption),
            health: Arc::clone(health),
            failures: 0,
        }
    }

    pub(crate) async fn run(mut self) {
        while !self.lifetime.is_stopping() {
            let Some(corruption) = self.repairs.to_quarantine.lock().first().cloned() else {
                tokio::select! {
                    biased;
                    () = self.repairs.quarantine_wanted.notified() => {}
                    () = self.lifetime.sleep_unless_stopping(RETRY_DELAY) => {}
                }
                continue;
            };
            let quarantined = self.quarantine(&corruption).await;
            // Dequeue the region. If it needs another attempt, it is added to the back of the queue
            // below.
            self.repairs.to_quarantine.lock().retain(|known| {
                known.describe_without_advice() != corruption.describe_without_advice()
            });
            self.failures = if quarantined.is_err() { self.failures + 1 } else { 0 };
            match quarantined {
                Ok(QuarantineOutcome::Yes) => {
                    tracing::warn!(
                        place = corruption.describe_without_advice(),
                        "corrupt region quarantined: the next startup will skip it"
                    );
                    continue;
                }
                Ok(QuarantineOutcome::Never) => {
                    self.corruption.request_replacement(&corruption);
                    continue;
                }
                Ok(QuarantineOutcome::Needed(_) | QuarantineOutcome::NotYet) => {}
                // Give up on persistent failures, such as a stopped Raft group that cannot be
                // reopened because its log is corrupt.
                Err(_) if self.failures >= MAX_FAILURES && self.health.has_disk_space() => {
                    self.corruption.request_replacement(&corruption);
                    self.failures = 0;
                    continue;
                }
                Err(error) => {
                    tracing::warn!(%error, "failed to quarantine a corrupt region; retrying");
                }
            }
            self.repairs.to_quarantine.lock().push(corruption);
            self.lifetime.sleep_unless_stopping(RETRY_DELAY).await;
        }
    }

    async fn quarantine(&self, corruption: &Error) -> Result<QuarantineOutcome, NodeError> {
        let quarantined = self.quarantine_once(corruption).await?;
        let QuarantineOutcome::Needed(entries) = quarantined else { return Ok(quarantined) };
        for (shard, last) in entries {
            self.purge_up_to(shard, last).await?;
        }
        self.quarantine_once(corruption).await
    }

    async fn quarantine_once(&self, corruption: &Error) -> Result<QuarantineOutcome, NodeError> {
        let store = self.context.store.clone();
        let corruption = corruption.clone();
        Ok(run_blocking("have a checkpoint written", move || store.quarantine(&corruption))
            .await??)
    }

    /// Purges a shard's Raft log up to index `last`, but not beyond the applied index.
    async fn purge_up_to(&self, shard: ShardId, last: EntryIndex) -> Result<(), NodeError> {
        // If the Raft group no longer exists, the entries belong to a dropped replica and are about
        // to be deleted anyway.
        let Ok(group) = self.node.group(shard) else { return Ok(()) };
        Ok(group.purge(last).await?)
    }
}
