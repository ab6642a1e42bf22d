//! Compares the replicas of each shard once per scrub period.
//!
//! The leader appends a marker to the Raft log, and every replica computes a digest of its records
//! as of that entry. Where the digests differ, the replicas list the keys and vote on each one.
//!
//! ```text
//!  marker entry ─▶ digests ─▶ list the keys of differing buckets ─▶ vote on each (`rewrite.rs`)
//! ```
//!
//! Digests only identify candidate keys. Because the vote makes the decision, a wrong digest can
//! neither delete data nor mark a replica as divergent.
//!
//! The cluster clock determines which part of a shard is due, and the current leader compares it,
//! so restarts do not postpone comparisons. A node that knows of a divergence compares the whole
//! shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use aryavarth::WriteBatch;
use aryavarth_replication::Group;
use aryavarth_topology::{META_GROUP, ShardId, group_name};
use tokio::time::Instant;

use super::differences;
use super::digest::{ShardFraction, differing_buckets, differing_keys};
use super::messages::{RepairRequest, leader_of, retryable_error};
use super::rewrite::{self, RewriteOutcome, voters};
use super::sessions::ScanListingScope;
use super::survey::ReplicaSurvey;
use crate::error::NodeError;
use crate::messages::ReplicaDivergence;
use crate::repair::service::RepairService;
use crate::tasks::{run_blocking, spawn};

const INTERVAL: Duration = Duration::from_secs(2);
/// Minimum interval between two comparisons of a shard's replicas, regardless of the scrub period.
const MIN_PERIOD: Duration = Duration::from_secs(5);
/// Maximum delay before a shard is compared again after its replicas disagreed without a majority.
const DISPUTE_DELAY: Duration = Duration::from_secs(600);
/// Keys that expire within this margin are not compared, because each replica removes expired keys
/// independently.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);
/// Target size, in bytes, of the part of a shard that one comparison covers.
const PART_BYTES: u64 = 256 << 20;

/// The task that compares replicas, one shard at a time.
pub(crate) struct ReplicaComparer {
    service: Arc<RepairService>,
    period: Option<Duration>,
    /// The progress of the periodic replica comparison for each shard. It is counted in time slots,
    /// of which each scrub period has [`ShardFraction::WHOLE`].
    turns: BTreeMap<ShardId, u64>,
    /// Shards whose next comparison is postponed until the given time, or until their divergence
    /// state changes.
    delayed: BTreeMap<ShardId, (Instant, Option<ReplicaDivergence>)>,
}

impl ReplicaComparer {
    pub(crate) fn new(service: &Arc<RepairService>) -> ReplicaComparer {
        ReplicaComparer {
            service: Arc::clone(service),
            period: None,
            turns: BTreeMap::new(),
            delayed: BTreeMap::new(),
        }
    }

    pub(crate) async fn run(mut self) {
        let service = Arc::clone(&self.service);
        for shard in service.differences.divergence_by_shard().into_keys() {
            spawn(differences::yield_leadership_while_divergent(
                Arc::clone(&service),
                ShardId(shard),
            ));
        }
        while !service.lifetime.is_stopping() {
            let period = service.context.host.policy().scrub_period.map(|it| it.max(MIN_PERIOD));
            if std::mem::replace(&mut self.period, period) != period {
                self.turns.clear();
                self.delayed.clear();
            }
            self.delayed.retain(|shard, (until, then)| {
                *until > Instant::now() && service.differences.shard_divergence(*shard) == *then
            });
            for shard in service.differences.divergence_by_shard().into_keys().map(ShardId) {
                if service.context.store.existing_replica(shard).is_none() {
                    differences::update_divergence(&service, shard, |_| None).await;
                }
            }
            let groups = service.node.groups();
            let parts =
                service.context.store.live_bytes() / groups.len().max(1) as u64 / PART_BYTES;
            let width = ShardFraction::WHOLE / parts.next_power_of_two().min(ShardFraction::WHOLE);
            for group in groups {
                self.visit(&group, width).await;
            }
            service.lifetime.sleep_unless_stopping(INTERVAL).await;
        }
    }

    /// Compares the replicas of `group` if a comparison is due. Each comparison covers the fraction
    /// `width / ShardFraction::WHOLE` of the shard.
    async fn visit(&mut self, group: &Group, width: u64) {
        let shard = group.shard();
        if self.delayed.contains_key(&shard) || !self.service.context.store.clock().is_set() {
            return;
        }
        let begun = Instant::now();
        let compared = match self.service.differences.shard_divergence(shard) {
            Some(known) => self.compare_again(group, known, width).await,
            None => self.compare_due(group, width).await,
        };
        let state = self.service.differences.shard_divergence(shard);
        let delay = match compared {
            Err(error) => {
                tracing::debug!(%shard, %error, "replicas not compared; retrying");
                begun.elapsed()
            }
            Ok(()) if state == Some(ReplicaDivergence::Disputed) => {
                self.period.unwrap_or(DISPUTE_DELAY).min(DISPUTE_DELAY)
            }
            Ok(()) => return,
        };
        self.delayed.insert(shard, (Instant::now() + delay, state));
    }

    async fn compare_due(&mut self, group: &Group, width: u64) -> Result<(), NodeError> {
        let Some(period) = self.period.map(|period| period.as_millis() as u64) else {
            return Ok(());
        };
        let shard = group.shard();
        // Give each shard a different offset, so that comparisons are spread across the period.
        let offset = period * u64::from(shard.0.wrapping_mul(40_503)) / (1 << u16::BITS);
        let turn = (self.service.context.store.clock().unclamped_now().0 + offset)
            / (period / ShardFraction::WHOLE);
        let due = turn - turn % width;
        let done = self.turns.entry(shard).or_insert(due);
        if *done >= due || !group.is_leader() {
            *done = due;
            return Ok(());
        }
        // If entire comparison cycles were missed, skip them, so that each part of the shard is
        // compared only once while catching up.
        *done += (due - *done - 1) / ShardFraction::WHOLE * ShardFraction::WHOLE;
        let start = *done % ShardFraction::WHOLE;
        let end = (start + 1).next_multiple_of(width);
        let outcome = compare(&self.service, group, ShardFraction(start..end)).await?;
        *done += end - start;
        if outcome.disputed.is_some() {
            differences::update_divergence(&self.service, shard, |old| {
                old.or(Some(ReplicaDivergence::Disputed))
            })
            .await;
        }
        Ok(())
    }

    /// Compares an entire shard whose replicas are known to have diverged.
    async fn compare_again(
        &self,
        group: &Group,
        known: ReplicaDivergence,
        width: u64,
    ) -> Result<(), NodeError> {
        let service = &self.service;
        let shard = group.shard();
        let node = service.knowledge.id();
        let mut outcome = RewriteOutcome::default();
        for start in (0..ShardFraction::WHOLE).step_by(width as usize) {
            outcome.add(compare(service, group, ShardFraction(start..start + width)).await?);
        }
        let state = outcome.disputed.map(|_| ReplicaDivergence::Disputed);
        // All voters must respond before we can decide whether the replicas are in dispute, meaning
        // that they differ and no version has a majority. A missing voter might break the tie, or
        // might be the one whose replica differs.
        let needs_all = state.is_some() || known == ReplicaDivergence::Disputed;
        if outcome.outvoted.contains(&node.0)
            || outcome.absent.contains(&node.0)
            || (needs_all && !outcome.absent.is_empty())
        {
            return if known == ReplicaDivergence::Odd {
                Err(retryable_error("the replica is not confirmed"))
            } else {
                Ok(())
            };
        }
        if known == ReplicaDivergence::Odd && shard != META_GROUP {
            // Reset the write path's cache before the replica serves again, because it may hold
            // records from before the repair. The cache can only be reset while no writes are in
            // flight.
            if !service.context.host.is_quiet(shard) {
                return Err(retryable_error("the replica still has writes in flight"));
            }
            service.context.host.renew(shard);
        }
        let update = |old| if old == Some(known) { state } else { old };
        if differences::update_divergence(service, shard, update).await && state.is_none() {
            tracing::warn!(
                "the replica of {} on node {node} matches the other replicas again",
                group_name(shard)
            );
        }
        Ok(())
    }
}

/// Compares this node's replica with the replicas on a majority of the voters, and repairs any
/// records that differ.
async fn compare(
    service: &Arc<RepairService>,
    group: &Group,
    part: ShardFraction,
) -> Result<RewriteOutcome, NodeError> {
    let shard = group.shard().0;
    let mut nodes = voters(&group.status());
    nodes.insert(service.knowledge.id());
    if nodes.len() == 1 {
        return Ok(RewriteOutcome::default());
    }
    let expired_by =
        service.context.store.clock().unclamped_now().0 + EXPIRY_MARGIN.as_millis() as u64;
    let request = |session| RepairRequest::Compare { session, shard, part, expired_by };
    let mut survey = ReplicaSurvey::begin(service, nodes, request).await;
    let outcome = compare_in(service, group, &mut survey).await;
    spawn(survey.end());
    if let Ok(RewriteOutcome { disputed: Some(key), .. }) = &outcome {
        tracing::error!(
            "replicas of {} differ without a majority, so they are left unchanged: key {key}",
            group_name(ShardId(shard))
        );
    }
    outcome
}

async fn compare_in(
    service: &Arc<RepairService>,
    group: &Group,
    survey: &mut ReplicaSurvey,
) -> Result<RewriteOutcome, NodeError> {
    let voters = voters(&group.status());
    let check = |survey: &ReplicaSurvey| {
        let nodes = survey.responding_nodes();
        let suffice = nodes.contains(&service.knowledge.id())
            && 2 * nodes.intersection(&voters).count() > voters.len();
        if suffice { Ok(()) } else { Err(retryable_error("too few replicas take part")) }
    };
    check(survey)?;
    let mark = RepairRequest::Mark { session: survey.id(), shard: group.shard().0 };
    mark.send::<()>(service, leader_of(group)?).await?;
    let found = survey.run_pass(ScanListingScope::DigestOnly).await;
    check(survey)?;
    if found.windows(2).any(|pair| pair[0].0.applied != pair[1].0.applied) {
        return Err(retryable_error("the mark was proposed twice"));
    }
    let differing = differing_buckets(&Vec::from_iter(found.iter().map(|(it, _)| &it.digest)));
    let counts = service.corruption.repair_counts();
    counts.mismatches.fetch_add(u64::from(!differing.is_empty()), Ordering::Relaxed);
    let mut outcome = RewriteOutcome::default();
    for buckets in differing {
        let found = survey.run_pass(ScanListingScope::Buckets(buckets)).await;
        check(survey)?;
        let listings: Vec<WriteBatch> = found.into_iter().map(|(_, listing)| listing).collect();
        let keys = run_blocking("compare keys", move || differing_keys(&listings)).await?;
        outcome.add(rewrite::request_rewrite(service, group, &keys).await?);
    }
    counts.comparisons.fetch_add(1, Ordering::Relaxed);
    outcome.absent.extend(voters.difference(survey.responding_nodes()).map(|node| node.0));
    Ok(outcome)
}
