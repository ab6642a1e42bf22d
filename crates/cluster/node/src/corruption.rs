//! Takes reports of corruption, and passes each one to the task that repairs, quarantines or replaces.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aryavarth::Error;
use aryavarth_settings::OnCorruption;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::context::NodeContext;
use crate::error::NodeError;
use crate::files::identity_file::{IdentityFile, Phase, StoreContent, is_corrupt};
use crate::knowledge::Knowledge;
use crate::knowledge::redundancy::{alone, only_replica};

/// Maximum number of corrupt places that wait for quarantine. The next scrub finds the others.
const MAX_PLACES: usize = 256;

/// Records corruption. If the node needs a replacement, its identity file says so.
pub(crate) struct CorruptionReports {
    context: NodeContext,
    knowledge: Arc<Knowledge>,
    pub repairs: Arc<Repairs>,
    identity_file: Arc<Mutex<IdentityFile>>,
}

impl CorruptionReports {
    pub(crate) fn new(
        context: &NodeContext,
        knowledge: &Arc<Knowledge>,
        repairs: &Arc<Repairs>,
        identity_file: &Arc<Mutex<IdentityFile>>,
    ) -> CorruptionReports {
        CorruptionReports {
            context: context.clone(),
            knowledge: Arc::clone(knowledge),
            repairs: Arc::clone(repairs),
            identity_file: Arc::clone(identity_file),
        }
    }

    /// Reports the error of a read. Corruption is repaired without this, but later.
    pub(crate) fn note_failed_read(&self, error: &Error) {
        if error.is_corruption() {
            self.repairs.repair_now();
        } else if error.is_unreadable() && !self.waits_to_be_replaced() {
            // The device may read it the next time. The scrub finds out.
            self.repairs.look();
        }
    }

    /// Whether this node needs a replacement.
    pub(crate) fn waits_to_be_replaced(&self) -> bool {
        is_corrupt(&self.identity_file.lock())
    }

    /// Adds a corrupt place. Returns whether it is new.
    pub(crate) fn quarantine_later(&self, corruption: &Error) -> bool {
        let mut places = self.repairs.to_quarantine.lock();
        let is_new = places.len() < MAX_PLACES
            && places.iter().all(|known| known.place() != corruption.place())
            && !self.context.store.is_quarantined(corruption).unwrap_or(true);
        if is_new {
            places.push(corruption.clone());
            self.repairs.quarantine_wanted.notify_one();
        }
        is_new
    }

    /// Asks for a replacement because corruption cannot be repaired in place.
    pub(crate) fn ask_for_replacement(&self, corruption: &Error) {
        let corruption = corruption.place();
        match self.note_corrupt() {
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

    fn note_corrupt(&self) -> Result<Noted, NodeError> {
        if self.context.host.policy().on_damage == OnCorruption::Stop {
            return Err(NodeError::Refused("the setting `on-damage` forbids it".into()));
        }
        let topology = self.knowledge.topology().ok_or(NodeError::NoCluster)?;
        if let Some(shard) = alone(&topology, self.knowledge.id()) {
            return Err(NodeError::Refused(only_replica(self.knowledge.id(), shard)));
        }
        let mut identity_file = self.identity_file.lock();
        let Phase::Member { cluster, node, shards, replicas } = identity_file.phase else {
            return Ok(Noted::Before);
        };
        if replicas == StoreContent::Corrupt {
            return Ok(Noted::Before);
        }
        let phase = Phase::Member { cluster, node, shards, replicas: StoreContent::Corrupt };
        let noted = IdentityFile { phase, ..*identity_file };
        noted.write(&self.context.options.data_dir)?;
        *identity_file = noted;
        Ok(Noted::Now)
    }

    pub(crate) fn counts(&self) -> &RepairCounts {
        &self.repairs.counts
    }
}

enum Noted {
    Now,
    Before,
}

/// Corruption found on this node.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    pub(crate) noted: Notify,
    pub(crate) wanted: Notify,
    /// Notified when corrupt records were written again.
    pub(crate) rewritten: Notify,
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
    /// Corrupt records that the last attempt at a repair has left.
    pub unrepaired: AtomicU64,
    /// Comparisons of replicas that this node has completed.
    pub comparisons: AtomicU64,
    /// Comparisons with different digests.
    pub mismatches: AtomicU64,
    /// How often a majority had other records than a replica, while this node led.
    pub outvoted: AtomicU64,
}

impl RepairCounts {
    pub(crate) fn has_unrepaired(&self) -> bool {
        self.unrepaired.load(Ordering::Relaxed) > 0
    }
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
