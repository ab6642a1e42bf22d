//! Identifies hidden keys, which are keys that cannot be read because their record is corrupt.
//!
//! This module collects candidate keys, and the store selects the one that matches its index. Every
//! key of this replica also exists on any replica that is at least as up to date, unless a log
//! entry that has not been applied here deletes it. Other replicas and the unapplied entries
//! therefore supply the candidates.
//!
//! The search does not go through the Raft log, because the corrupt record may be preventing
//! entries from being applied.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use aryavarth::{
    CandidateKeyFilter, CorruptionDiagnosis, KeyspaceNumber, KvStore, LoggedPayload, UnreadableKey,
    WriteBatch, WriteEffect,
};
use aryavarth_topology::ShardId;

use super::messages::RepairRequest;
use super::rewrite::voters;
use super::sessions::{ScanListingScope, ScanResults};
use super::survey::ReplicaSurvey;
use crate::error::NodeError;
use crate::repair::service::RepairService;
use crate::tasks::{run_blocking, spawn};

/// Number of bytes of Raft log entries to read per batch.
const READ_BATCH_BYTES: u64 = 1 << 20;

/// How many of the other nodes took part in a search for the keys of corrupt records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerSearchCoverage {
    NoNode,
    SomeNodes,
    AllNodes,
}

/// The facts used to decide whether a key that corruption may have hidden should exist in this
/// replica.
#[derive(Clone, Copy, Default)]
struct Evidence {
    is_on_peer: bool,
    /// Whether the key's next write in the unapplied log entries is a deletion, or `None` if no
    /// unapplied entry writes the key.
    is_removed_next: Option<bool>,
}

#[derive(Default)]
struct Candidates(BTreeMap<KeyspaceNumber, BTreeMap<Vec<u8>, Evidence>>);

fn hidden(diagnosis: &CorruptionDiagnosis) -> Option<&UnreadableKey> {
    if let CorruptionDiagnosis::Hidden(hidden) = diagnosis { Some(hidden) } else { None }
}

/// Tries to identify the unreadable keys in `diagnoses`, first locally and then by searching other
/// replicas.
pub(super) async fn identify_hidden_keys(
    service: &Arc<RepairService>,
    diagnoses: Vec<CorruptionDiagnosis>,
) -> Result<(Vec<CorruptionDiagnosis>, PeerSearchCoverage), NodeError> {
    let store = service.context.store.clone();
    let diagnoses =
        run_blocking("identify keys", move || identify_locally(&store, diagnoses)).await?;
    if !diagnoses.iter().any(|diagnosis| hidden(diagnosis).is_some()) {
        return Ok((diagnoses, PeerSearchCoverage::NoNode));
    }
    let store = service.context.store.clone();
    let clues = store.candidate_key_filter(diagnoses.iter().filter_map(hidden));
    let groups = service.node.groups();
    let applied =
        groups.iter().filter_map(|it| Some((it.shard().0, it.last_applied()?.index.0))).collect();
    let mut peers: BTreeSet<_> = groups.iter().flat_map(|group| voters(&group.status())).collect();
    peers.remove(&service.knowledge.id());
    let asked = peers.len();
    let mut survey = ReplicaSurvey::begin(service, peers, |session| RepairRequest::Search {
        session,
        clues,
        applied,
    })
    .await;
    let found = survey.run_pass(ScanListingScope::All).await;
    spawn(survey.end());
    // A peer skips shards on which it lags behind this node, so check which shards were actually
    // searched.
    let is_searched =
        |shard: ShardId| found.iter().any(|(it, _)| it.applied.contains_key(&shard.0));
    let are_all_searched = groups.iter().all(|group| is_searched(group.shard()));
    let searched = match found.len() {
        0 => PeerSearchCoverage::NoNode,
        answers if answers == asked && are_all_searched => PeerSearchCoverage::AllNodes,
        _ => PeerSearchCoverage::SomeNodes,
    };
    Ok((
        run_blocking("identify keys", move || identify_with(&store, diagnoses, &found)).await?,
        searched,
    ))
}

/// Tries to determine the keys of corrupt records without asking other nodes. It first attempts to
/// correct each record using its checksum. If only the key's hash is known, it looks for a matching
/// key in the damaged record and in the unapplied log entries.
fn identify_locally(
    store: &KvStore,
    diagnoses: Vec<CorruptionDiagnosis>,
) -> Vec<CorruptionDiagnosis> {
    let diagnoses = resolve(diagnoses, |hidden| {
        store.identify_unreadable_key(hidden, &[&hidden.corrected_key()?])
    });
    let diagnoses = resolve(diagnoses, |hidden| {
        let guesses = hidden.is_hashed().then(|| hidden.candidate_keys())?;
        store.identify_unreadable_key(hidden, &Vec::from_iter(guesses.iter().map(Vec::as_slice)))
    });
    let clues =
        store.candidate_key_filter(diagnoses.iter().filter_map(hidden).filter(|it| it.is_hashed()));
    let mut candidates = Candidates::default();
    for shard in store.replicated_shards().into_iter().filter(|_| !clues.tags.is_empty()) {
        candidates.add_unapplied(store, shard, &clues);
    }
    resolve(diagnoses, |hidden| {
        store.identify_unreadable_key(hidden, &candidates.matching(hidden, |_, _| true))
    })
}

fn identify_with(
    store: &KvStore,
    diagnoses: Vec<CorruptionDiagnosis>,
    found: &[(ScanResults, WriteBatch)],
) -> Vec<CorruptionDiagnosis> {
    let clues = store.candidate_key_filter(diagnoses.iter().filter_map(hidden));
    let mut candidates = Candidates::default();
    for record in found.iter().flat_map(|(_, listing)| listing.operations()) {
        candidates.entry(record.keyspace, record.key).is_on_peer = true;
    }
    for shard in BTreeSet::from_iter(found.iter().flat_map(|(it, _)| it.applied.keys())) {
        candidates.add_unapplied(store, ShardId(*shard), &clues);
    }
    resolve(diagnoses, |hidden| {
        let apparent = hidden.unverified_key();
        // Keep only the candidate keys that are certain to exist in this replica already. If an
        // unapplied log entry is about to set a key, that key may be new, so it is excluded.
        let certain = candidates.matching(hidden, |_, it| it.is_removed_next != Some(false));
        let likely =
            candidates.matching(hidden, |_, it| it.is_on_peer || it.is_removed_next == Some(true));
        let confirmed = candidates.matching(hidden, |key, _| apparent.as_deref() == Some(key));
        [certain, confirmed, likely]
            .iter()
            .find_map(|keys| store.identify_unreadable_key(hidden, keys))
    })
}

fn resolve(
    mut diagnoses: Vec<CorruptionDiagnosis>,
    find: impl Fn(&UnreadableKey) -> Option<Vec<u8>>,
) -> Vec<CorruptionDiagnosis> {
    for diagnosis in &mut diagnoses {
        if let Some(hidden) = hidden(diagnosis)
            && let Some(key) = find(hidden)
        {
            *diagnosis = CorruptionDiagnosis::Key(hidden.keyspace(), key);
        }
    }
    diagnoses
}

impl Candidates {
    fn entry(&mut self, keyspace: KeyspaceNumber, key: &[u8]) -> &mut Evidence {
        self.0.entry(keyspace).or_default().entry(key.to_vec()).or_default()
    }

    fn matching(
        &self,
        hidden: &UnreadableKey,
        is_wanted: impl Fn(&[u8], &Evidence) -> bool,
    ) -> Vec<&[u8]> {
        let all = self.0.get(&hidden.keyspace()).into_iter().flatten();
        all.filter(|(key, evidence)| is_wanted(key, evidence)).map(|(key, _)| &key[..]).collect()
    }

    fn add_unapplied(&mut self, store: &KvStore, shard: ShardId, clues: &CandidateKeyFilter) {
        let Some(log) = store.existing_replica(shard) else { return };
        let Some((mut read, last)) = log.state().ok().and_then(|it| it.applied.zip(it.last)) else {
            return;
        };
        while read.index < last.index
            && let Ok(entries) = log.read(read.index.next()..last.index.next(), READ_BATCH_BYTES)
            && let Some(newest) = entries.last()
        {
            read = newest.id;
            for entry in &entries {
                let LoggedPayload::Effects(effects) = &entry.payload else { continue };
                for it in effects.operations().filter(|it| clues.matches(it.keyspace, it.key)) {
                    self.entry(it.keyspace, it.key)
                        .is_removed_next
                        .get_or_insert(it.effect == WriteEffect::Remove);
                }
            }
        }
    }
}
