//! Repairs keys by rewriting them with the records that the shard's voters agree on.
//!
//! The leader watches the keys while it collects the votes, so that a repair never overwrites a
//! concurrent write.
//!
//! ```text
//!  watch the keys ─▶ collect each voter's records ─▶ choose the correct record for each key
//!      ─▶ notify the voters that differ ─▶ rewrite the keys that were not written concurrently
//! ```
//!
//! The leader's own record carries no extra weight, because it may be the corrupt one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::{EntryIndex, EntryRef, KvStore, Operation, UnixMillis, WriteBatch, WriteEffect};
use aryavarth_replication::{Group, GroupStatus, MemberRole, ShardData, Timeout};
use aryavarth_topology::{NodeId, group_name};
use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::messages::{
    RepairRequest, check_disk_space, encode_response, leader_of, retryable_error,
};
use super::verdict::{RecordVote, RepairVerdict, decide_repair_verdict};
use crate::error::NodeError;
use crate::repair::service::RepairService;
use crate::reserved;
use crate::tasks::run_blocking;

/// Maximum number of keys in one rewrite request.
const MAX_KEYS: usize = 256;
const MAX_KEY_BYTES: u64 = 64 << 10;
/// A voter stops adding records to its response once they reach this many bytes.
const MAX_BYTES: u64 = 1 << 20;
const APPLY_TIMEOUT: Timeout = Timeout::from_secs(5);
/// Maximum number of attempts per rewrite request. An attempt can fail because the leader changes
/// or is busy with another repair.
const ATTEMPTS: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum number of bytes of a disputed key to include in a log message.
const MAX_LOGGED_KEY_BYTES: usize = 64;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct RewriteOutcome {
    /// The number of keys that were processed, counted from the start of the request.
    handled: usize,
    /// The index of the log entry that rewrote the keys, if any were written.
    entry: Option<u64>,
    /// An example of a key on which the replicas disagree without a majority, formatted for
    /// logging.
    pub disputed: Option<String>,
    pub outvoted: BTreeSet<u64>,
    /// Voters that did not answer.
    pub absent: BTreeSet<u64>,
}

impl RewriteOutcome {
    pub(super) fn add(&mut self, other: RewriteOutcome) {
        self.handled += other.handled;
        self.entry = self.entry.max(other.entry);
        self.disputed = self.disputed.take().or(other.disputed);
        self.outvoted.extend(other.outvoted);
        self.absent.extend(other.absent);
    }
}

/// The header of a voter's response. It is followed by one record per key, in request order.
#[derive(Serialize, Deserialize)]
struct Vote {
    /// The positions of records that are placeholders, because the voter's copy is corrupt.
    corrupt: BTreeSet<usize>,
    is_odd: bool,
    now: u64,
}

type Votes = BTreeMap<NodeId, (Vote, WriteBatch)>;

pub(super) fn voters(status: &GroupStatus) -> BTreeSet<NodeId> {
    status.members.iter().filter(|it| it.role == MemberRole::Voter).map(|it| it.node).collect()
}

/// Asks the leader to rewrite `keys`, and waits until the result has been applied locally.
pub(super) async fn request_rewrite(
    service: &Arc<RepairService>,
    group: &Group,
    keys: &WriteBatch,
) -> Result<RewriteOutcome, NodeError> {
    let mut all = RewriteOutcome::default();
    let mut failures = 0;
    while all.handled < keys.len() {
        match request_from(service, group, keys, all.handled).await {
            Ok(outcome) => {
                all.add(outcome);
                failures = 0;
            }
            Err(error) if failures + 1 == ATTEMPTS => return Err(error),
            Err(_) => {
                failures += 1;
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
    if let Some(entry) = all.entry {
        group
            .wait_applied(EntryIndex(entry), service.knowledge.timing().scale(APPLY_TIMEOUT))
            .await?;
    }
    Ok(all)
}

async fn request_from(
    service: &Arc<RepairService>,
    group: &Group,
    keys: &WriteBatch,
    first: usize,
) -> Result<RewriteOutcome, NodeError> {
    let mut page = WriteBatch::new();
    while first + page.len() < keys.len() && page.len() < MAX_KEYS && page.bytes() < MAX_KEY_BYTES {
        let Operation { keyspace, key, .. } = keys.operation(first + page.len());
        page.in_keyspace(keyspace).remove(key);
    }
    let request = RepairRequest::Rewrite { shard: group.shard().0 };
    Ok(request.exchange(service, leader_of(group)?, &page).await?.0)
}

/// Handles a rewrite request on the leader: collects the voters' records and proposes the winning
/// versions.
pub(super) async fn coordinate_rewrite(
    service: &Arc<RepairService>,
    group: &Group,
    keys: WriteBatch,
) -> Result<Bytes, NodeError> {
    let shard = group.shard();
    check_disk_space(group)?;
    // Run only one repair at a time for each shard. All replicas of the shard may request repairs
    // concurrently, but a Raft group supports only one key watch at a time.
    let turn = Arc::clone(service.turns.lock().entry(shard).or_default());
    let turn =
        tokio::time::timeout(service.knowledge.timing().scale(APPLY_TIMEOUT), turn.lock_owned());
    let _turn = turn.await.map_err(|_| retryable_error("another repair takes long"))?;
    let watch = group
        .watch_keys(&keys)
        .ok_or_else(|| retryable_error("the node cannot lead a repair now"))?;
    let status = group.status();
    let voters = voters(&status);
    group
        .wait_applied(watch.start_index(), service.knowledge.timing().scale(APPLY_TIMEOUT))
        .await?;
    let slots = Arc::clone(service.context.shards.slots());
    if !service.context.shards.get(shard).is_ready() {
        slots.add_shards(service.data.split_off(shard)?);
    }
    let request = RepairRequest::Vote { shard: shard.0, applied: watch.start_index().0 };
    let votes = collect(service, &status, &request, &keys).await;
    if status.changing || 2 * votes.len() <= voters.len() {
        return Err(retryable_error("no majority of the replicas has answered"));
    }
    let unwritten = watch.unwritten_keys().await?;
    let counted = run_blocking("compare records", move || {
        let is_open = |it: &Operation<'_>| {
            unwritten.contains(it.keyspace, it.key)
                && reserved::group_for_key(&slots, it.key) == shard
        };
        (tally_votes(&keys, is_open, &votes, &voters), unwritten)
    });
    let ((mut outcome, records), unwritten) = counted.await?;
    for node in outcome.outvoted.iter().copied().map(NodeId) {
        tracing::error!(
            "the replica of {} on node {node} differs from the majority; repairing it",
            group_name(shard)
        );
        service.corruption.repair_counts().outvoted.fetch_add(1, Ordering::Relaxed);
        RepairRequest::Outvoted { shard: shard.0 }.send::<()>(service, node).await?;
    }
    if !records.is_empty() {
        outcome.entry = Some(watch.propose(records, &unwritten).await?.0);
    }
    Ok(encode_response(&outcome, &WriteBatch::new()))
}

async fn collect(
    service: &Arc<RepairService>,
    status: &GroupStatus,
    request: &RepairRequest,
    keys: &WriteBatch,
) -> Votes {
    let mut nodes = voters(status);
    nodes.retain(|node| service.knowledge.is_likely_reachable(*node));
    let asked: Vec<_> =
        nodes.iter().map(|node| request.exchange::<Vote>(service, *node, keys)).collect();
    let votes = join_all(asked).await;
    nodes.into_iter().zip(votes).filter_map(|(node, vote)| Some((node, vote.ok()?))).collect()
}

/// Tallies the votes for each key, and returns the outcome together with the records to write.
fn tally_votes(
    keys: &WriteBatch,
    is_open: impl Fn(&Operation<'_>) -> bool,
    votes: &Votes,
    voters: &BTreeSet<NodeId>,
) -> (RewriteOutcome, WriteBatch) {
    let mut outcome = RewriteOutcome {
        handled: votes.values().map(|(_, records)| records.len()).min().unwrap_or(0),
        absent: voters.iter().filter(|node| !votes.contains_key(node)).map(|node| node.0).collect(),
        ..RewriteOutcome::default()
    };
    let mut written = WriteBatch::new();
    let handled = keys.operations().take(outcome.handled).enumerate();
    for (number, Operation { keyspace, key, .. }) in handled.filter(|(_, key)| is_open(key)) {
        let ballots = Vec::from_iter(votes.values().map(|(vote, records)| RecordVote {
            record: (!vote.corrupt.contains(&number)).then(|| records.operation(number).effect),
            is_odd: vote.is_odd,
            now: UnixMillis(vote.now),
        }));
        match decide_repair_verdict(&ballots, voters.len()) {
            RepairVerdict::Write(record) => {
                written.in_keyspace(keyspace).push(key, record);
                let others = votes
                    .keys()
                    .zip(&ballots)
                    .filter(|(_, it)| it.record.is_some_and(|it| it != record));
                outcome.outvoted.extend(others.map(|(node, _)| node.0));
            }
            RepairVerdict::Disputed => {
                let shown = key[..key.len().min(MAX_LOGGED_KEY_BYTES)].escape_ascii();
                outcome.disputed = Some(format!("\"{shown}\" in keyspace {}", keyspace.0));
            }
            RepairVerdict::Undecided => {}
        }
    }
    (outcome, written)
}

/// Handles a repair's request to vote on the correct contents of `keys`. Waits until this replica
/// has applied the log up to `applied`, and then reads its records for those keys.
pub(super) async fn handle_vote_request(
    service: &Arc<RepairService>,
    group: &Group,
    applied: EntryIndex,
    keys: WriteBatch,
) -> Result<Bytes, NodeError> {
    if group.is_apply_blocked() {
        return Err(retryable_error("the replica cannot apply an entry"));
    }
    let snapshots = group.snapshot_count();
    group.wait_applied(applied, service.knowledge.timing().scale(APPLY_TIMEOUT)).await?;
    let store = service.context.store.clone();
    let is_odd = service.context.shards.get(group.shard()).is_divergent();
    let encoded = run_blocking("read records for a repair", move || {
        read(&store, &keys).map(|(corrupt, records)| {
            encode_response(&Vote { corrupt, is_odd, now: store.now().0 }, &records)
        })
    });
    let encoded = encoded.await??;
    let is_same = snapshots.is_some() && snapshots == group.snapshot_count();
    if is_same { Ok(encoded) } else { Err(retryable_error("a snapshot is coming in")) }
}

fn read(store: &KvStore, keys: &WriteBatch) -> aryavarth::Result<(BTreeSet<usize>, WriteBatch)> {
    let mut corrupt = BTreeSet::new();
    let mut records = WriteBatch::new();
    for (number, Operation { keyspace, key, .. }) in keys.operations().enumerate() {
        let found =
            store.read_in_keyspace(keyspace, key, |EntryRef { value, tag, expires_at, .. }| {
                records.truncate(number);
                records
                    .in_keyspace(keyspace)
                    .push(key, WriteEffect::Set { value, tag, expires_at });
            });
        if !matches!(found, Ok(Some(()))) {
            records.truncate(number);
            records.in_keyspace(keyspace).remove(key);
        }
        match found {
            Err(error) if error.is_corruption() || error.is_unreadable() => {
                _ = corrupt.insert(number)
            }
            found => _ = found?,
        }
        if records.bytes() >= MAX_BYTES {
            break;
        }
    }
    Ok((corrupt, records))
}
