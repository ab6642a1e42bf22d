//! Collects reports of corruption and routes each one to the task responsible for repair,
//! quarantine or node replacement.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aryavarth::Error;
use aryavarth_settings::OnCorruption;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::context::NodeContext;
use crate::error::NodeError;
use crate::files::identity_file::{IdentityFile, MembershipPhase, StoreReplicaStatus, is_corrupt};
use crate::knowledge::ClusterStateCache;
use crate::knowledge::redundancy::{find_sole_replica_shard, sole_replica_error_message};

/// Maximum number of corrupt regions queued for quarantine. Any others are found again by the next
/// scrub.
const MAX_PENDING_QUARANTINES: usize = 256;

/// Records reports of corruption, and marks the node in its identity file if it needs to be
/// replaced.
pub(crate) struct CorruptionReports {
    context: NodeContext,
    knowledge: Arc<ClusterStateCache>,
    pub repairs: Arc<RepairCoordinator>,
    identity_file: Arc<Mutex<IdentityFile>>,
}

impl CorruptionReports {
    pub(crate) fn new(
        context: &NodeContext,
        knowledge: &Arc<ClusterStateCache>,
        repairs: &Arc<RepairCoordinator>,
        identity_file: &Arc<Mutex<IdentityFile>>,
    ) -> CorruptionReports {
        CorruptionReports {
            context: context.clone(),
            knowledge: Arc::clone(knowledge),
            repairs: Arc::clone(repairs),
            identity_file: Arc::clone(identity_file),
        }
    }

    /// Reports a read error to trigger a repair. Corruption is eventually repaired even without a
    /// report.
    pub(crate) fn report_failed_read(&self, error: &Error) {
        if error.is_corruption() {
            self.repairs.repair_now();
        } else if error.is_unreadable() && !self.is_awaiting_replacement() {
            // The I/O error may be transient, so run a scrub to find out.
            self.repairs.request_full_scrub();
        }
    }

    /// Returns whether this node is waiting to be replaced because of corruption.
    pub(crate) fn is_awaiting_replacement(&self) -> bool {
        is_corrupt(&self.identity_file.lock())
    }

    /// Queues a corrupt region for quarantine. Returns whether it was newly added.
    pub(crate) fn schedule_quarantine(&self, corruption: &Error) -> bool {
        let mut places = self.repairs.to_quarantine.lock();
        let is_new = places.len() < MAX_PENDING_QUARANTINES
            && places.iter().all(|known| {
                known.describe_without_advice() != corruption.describe_without_advice()
            })
            && !self.context.store.is_quarantined(corruption).unwrap_or(true);
        if is_new {
            places.push(corruption.clone());
            self.repairs.quarantine_wanted.notify_one();
        }
        is_new
    }

    /// Requests that this node be replaced, because the corruption cannot be repaired in place.
    pub(crate) fn request_replacement(&self, corruption: &Error) {
        let corruption = corruption.describe_without_advice();
        match self.mark_corrupt() {
            Ok(Noted::Now) => {
                tracing::error!(
                    corruption,
                    "corruption hides a key or a log entry, and cannot be repaired in place: the \
                     node serves its intact data until it can be replaced"
                );
                self.repairs.hidden.notify_one();
            }
            Ok(Noted::Before) => {}
            Err(error) => tracing::error!(corruption, %error, "failed to repair corruption"),
        }
    }

    fn mark_corrupt(&self) -> Result<Noted, NodeError> {
        if self.context.host.policy().on_damage == OnCorruption::Stop {
            return Err(NodeError::Refused("the setting `on-damage` forbids it".into()));
        }
        let topology = self.knowledge.topology().ok_or(NodeError::NoCluster)?;
        if let Some(shard) = find_sole_replica_shard(&topology, self.knowledge.id()) {
            return Err(NodeError::Refused(sole_replica_error_message(self.knowledge.id(), shard)));
        }
        let mut identity_file = self.identity_file.lock();
        let MembershipPhase::Member { cluster, node, shards, replicas } = identity_file.phase
        else {
            return Ok(Noted::Before);
        };
        if replicas == StoreReplicaStatus::Corrupt {
            return Ok(Noted::Before);
        }
        let phase = MembershipPhase::Member {
            cluster,
            node,
            shards,
            replicas: StoreReplicaStatus::Corrupt,
        };
        let noted = IdentityFile { phase, ..*identity_file };
        noted.write(&self.context.options.data_dir)?;
        *identity_file = noted;
        Ok(Noted::Now)
    }

    pub(crate) fn repair_counts(&self) -> &RepairCounts {
        &self.repairs.counts
    }
}

enum Noted {
    Now,
    Before,
}

/// State and notifications shared by the tasks that repair corruption on this node.
#[derive(Debug, Default)]
pub(crate) struct RepairCoordinator {
    pub(crate) noted: Notify,
    pub(crate) wanted: Notify,
    /// Notified when corrupt records have been rewritten.
    pub(crate) rewritten: Notify,
    /// Notified when corruption affects keys that cannot be identified.
    pub(crate) hidden: Notify,
    /// Corrupt regions to quarantine, so that they are not read at the next startup.
    pub(crate) to_quarantine: Mutex<Vec<aryavarth::Error>>,
    pub(crate) quarantine_wanted: Notify,
    pub counts: RepairCounts,
}

/// Scrub and repair statistics since the node started.
#[derive(Debug, Default)]
pub struct RepairCounts {
    /// Bytes read by scrubs.
    pub scrubbed: AtomicU64,
    /// Corrupt records found.
    pub found: AtomicU64,
    /// Corrupt records repaired.
    pub repaired: AtomicU64,
    /// Number of corrupt records that remained after the last repair attempt.
    pub unrepaired: AtomicU64,
    /// Comparisons of replicas that this node has completed.
    pub comparisons: AtomicU64,
    /// Number of replica comparisons in which the digests differed.
    pub mismatches: AtomicU64,
    /// Number of times that a replica's records differed from the majority's while this node was
    /// the leader.
    pub outvoted: AtomicU64,
}

impl RepairCounts {
    pub(crate) fn has_unrepaired_records(&self) -> bool {
        self.unrepaired.load(Ordering::Relaxed) > 0
    }
}

impl RepairCoordinator {
    /// Starts repairing the corrupt records that the store has detected.
    pub(crate) fn repair_now(&self) {
        self.noted.notify_one();
    }

    /// Starts a repair and waits until records have been rewritten, whether by this repair or by
    /// another one.
    pub(crate) async fn await_rewrite(&self) {
        let rewritten = self.rewritten.notified();
        self.repair_now();
        rewritten.await;
    }

    /// Starts a full scrub immediately.
    pub(crate) fn request_full_scrub(&self) {
        self.repair_now();
        self.wanted.notify_one();
    }
}
