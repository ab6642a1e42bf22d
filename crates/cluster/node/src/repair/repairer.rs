//! The task that repairs the corrupt records of this node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::{CorruptionDiagnosis, Error, KeyspaceNumber, KvStore, RepairOutcome, WriteBatch};
use aryavarth_topology::ShardId;
use tokio::time::Instant;

use super::hidden_keys::{self, PeerSearchCoverage};
use super::rewrite;
use crate::error::NodeError;
use crate::repair::service::RepairService;
use crate::reserved;
use crate::tasks::run_blocking;

/// Interval at which the store is polled for corrupt records. Also the initial retry delay.
const INTERVAL: Duration = Duration::from_secs(2);
const MAX_DELAY: Duration = Duration::from_secs(16);
/// Maximum number of corrupt records that are repaired in one batch.
const MAX_PENDING_REPAIRS: usize = 4096;
/// How long to search for a corrupt record's key when all the other nodes respond. If the key has
/// not been identified by then, this node asks to be replaced.
const SEARCH_TIME: Duration = Duration::from_secs(5);
/// How long to keep searching for a corrupt record's key if only some of the other nodes respond.
/// After this time, this node asks to be replaced.
const PARTIAL_SEARCH_TIME: Duration = Duration::from_secs(25);

#[derive(Clone)]
struct PendingRepair {
    error: Error,
    /// Whether the corrupt record was found to hold the current value of a key.
    was_live: bool,
    key: Option<(KeyspaceNumber, Vec<u8>)>,
    /// When a search on other nodes first failed to identify the record's key.
    missed_since: Option<Instant>,
}

pub(crate) struct Repairer {
    service: Arc<RepairService>,
    /// The corrupt records awaiting repair, keyed by the description of their location.
    places: BTreeMap<String, PendingRepair>,
}

impl Repairer {
    pub(crate) fn new(service: &Arc<RepairService>) -> Repairer {
        Repairer { service: Arc::clone(service), places: BTreeMap::new() }
    }

    pub(crate) async fn run(mut self) {
        let mut delay = INTERVAL;
        let mut due = Instant::now();
        while !self.service.lifetime.is_stopping() {
            tokio::select! {
                biased;
                () = self.service.corruption.repairs.noted.notified() => {}
                () = self.service.lifetime.sleep_unless_stopping(INTERVAL) => {}
            }
            let known = self.places.len();
            for error in
                self.service.context.store.take_corruption_reports(MAX_PENDING_REPAIRS - known)
            {
                let place = PendingRepair { error, was_live: false, key: None, missed_since: None };
                self.places.entry(place.error.describe_without_advice()).or_insert(place);
            }
            if self.places.len() > known {
                delay = INTERVAL;
            } else if known == 0 || Instant::now() < due {
                continue;
            }
            let was_full = self.places.len() == MAX_PENDING_REPAIRS;
            if let Err(error) = self.repair().await {
                tracing::warn!(%error, "corrupt record not repaired yet; retrying");
            }
            let unrepaired = self.places.values().filter(|place| place.was_live).count();
            self.service
                .corruption
                .repair_counts()
                .unrepaired
                .store(unrepaired as u64, Ordering::Relaxed);
            if was_full && self.places.len() < MAX_PENDING_REPAIRS {
                // The list of pending repairs was full, so the store may not have recorded every
                // corrupt record. Scrub to find the rest.
                self.service.corruption.repairs.request_full_scrub();
            }
            due = Instant::now() + delay;
            delay = MAX_DELAY.min(2 * delay);
        }
    }

    async fn repair(&mut self) -> Result<(), NodeError> {
        let mut diagnoses = self.examine().await?;
        let mut searched = PeerSearchCoverage::NoNode;
        if !self.service.corruption.is_awaiting_replacement() {
            (diagnoses, searched) =
                hidden_keys::identify_hidden_keys(&self.service, diagnoses).await?;
        }
        let mut outcome = Ok(());
        let mut by_shard: BTreeMap<ShardId, WriteBatch> = BTreeMap::new();
        for (place, diagnosis) in self.places.values_mut().zip(&diagnoses) {
            match diagnosis {
                CorruptionDiagnosis::Key(_, key) if reserved::is_replica_local_key(key) => {
                    self.service.context.store.write_unsynced(WriteBatch::new().remove(key))?;
                }
                CorruptionDiagnosis::Key(keyspace, key) => {
                    let shard = reserved::group_for_key(self.service.context.shards.slots(), key);
                    by_shard.entry(shard).or_default().in_keyspace(*keyspace).remove(key);
                    place.key = Some((*keyspace, key.clone()));
                }
                CorruptionDiagnosis::Hidden(_) => {
                    place.handle_unidentified_key(&self.service, searched)
                }
                CorruptionDiagnosis::Gone | CorruptionDiagnosis::Unused => {}
            }
        }
        for (shard, keys) in &by_shard {
            // If the Raft group no longer exists, the keys belong to a dropped replica and are
            // about to be deleted anyway.
            if let Ok(group) = self.service.node.group(*shard) {
                outcome = rewrite::request_rewrite(&self.service, &group, keys).await.and(outcome);
            }
        }
        if !by_shard.is_empty() {
            self.service.corruption.repairs.rewritten.notify_waiters();
            diagnoses = self.examine().await?;
        }
        self.finish(&diagnoses).await.and(outcome)
    }

    /// Diagnoses each pending corrupt record, and logs those that are newly found to be live.
    async fn examine(&mut self) -> Result<Vec<CorruptionDiagnosis>, NodeError> {
        let store = self.service.context.store.clone();
        let errors: Vec<Error> = self.places.values().map(|place| place.error.clone()).collect();
        let diagnoses =
            run_blocking("examine corrupt records", move || store.diagnose_corruption(&errors))
                .await??;
        for ((name, place), diagnosis) in self.places.iter_mut().zip(&diagnoses) {
            if is_live(diagnosis) && !std::mem::replace(&mut place.was_live, true) {
                self.service.corruption.repair_counts().found.fetch_add(1, Ordering::Relaxed);
                tracing::error!(
                    error = name,
                    "corrupt record found; repairing it from another replica"
                );
            }
        }
        Ok(diagnoses)
    }

    /// Restores or quarantines corrupt records that are no longer live, so that they cannot make
    /// the next startup fail.
    async fn finish(&mut self, diagnoses: &[CorruptionDiagnosis]) -> Result<(), NodeError> {
        let dead = self.places.values().zip(diagnoses).filter(|(_, it)| !is_live(it));
        let dead: Vec<_> =
            dead.map(|(place, diagnosis)| (place.clone(), diagnosis.clone())).collect();
        let service = Arc::clone(&self.service);
        let finished = run_blocking("restore corrupt records", move || -> Result<_, Error> {
            let store = &service.context.store;
            let mut needs_checkpoint = false;
            for (place, diagnosis) in &dead {
                if matches!(diagnosis, CorruptionDiagnosis::Unused)
                    && place.restore(store) != Some(RepairOutcome::Yes)
                {
                    service.corruption.schedule_quarantine(&place.error);
                    needs_checkpoint |= place.was_live;
                }
            }
            // Write a new checkpoint if the last one still refers to a corrupt record, because the
            // next startup would be unable to read that record's key.
            needs_checkpoint.then(|| store.checkpoint()).transpose().map(|_| dead)
        });
        for (place, _) in finished.await?? {
            self.places.remove(&place.error.describe_without_advice());
            if place.was_live {
                self.service.corruption.repair_counts().repaired.fetch_add(1, Ordering::Relaxed);
                tracing::warn!("corrupt record repaired from another replica");
            }
        }
        Ok(())
    }
}

fn is_live(diagnosis: &CorruptionDiagnosis) -> bool {
    matches!(diagnosis, CorruptionDiagnosis::Key(..) | CorruptionDiagnosis::Hidden(_))
}

impl PendingRepair {
    fn handle_unidentified_key(&mut self, service: &RepairService, searched: PeerSearchCoverage) {
        // The corrupt record can be quarantined. It already has an index entry, so it does not need
        // to be read at startup.
        service.corruption.schedule_quarantine(&self.error);
        let limit = match searched {
            PeerSearchCoverage::NoNode => return,
            PeerSearchCoverage::SomeNodes => PARTIAL_SEARCH_TIME,
            PeerSearchCoverage::AllNodes => SEARCH_TIME,
        };
        if self.missed_since.get_or_insert_with(Instant::now).elapsed() >= limit {
            service.corruption.request_replacement(&self.error);
        }
    }

    /// Repairs the corrupt record in place, provided that its header is intact and the key still
    /// has the same value.
    fn restore(&self, store: &KvStore) -> Option<RepairOutcome> {
        let (keyspace, key) = self.key.as_ref()?;
        let value = store.read_in_keyspace(*keyspace, key, |entry| entry.value.to_vec()).ok()??;
        store.repair_record(&self.error, key, &value).ok()
    }
}
