//! Time marks guarantee that a key that has been treated as expired stays expired after a failover,
//! regardless of the new leader's clock.
//!
//! ```text
//!  clock of the leader ──now──────▶ mark, in the shard's log
//!                        shown as expired up to here at most
//!  clock of the next leader:        ├─▶ starts at the mark, or later
//! ```
//!
//! A leader expires keys according to its own clock, but never beyond the shard's *time mark*. The
//! mark is a replicated timestamp that the leader keeps about a second ahead of its clock. A node's
//! clock stops at the earliest mark among the shards that it leads.
//!
//! Before a new leader serves requests, it reconciles its clock with the mark:
//! - If the clock is behind, it is advanced to the mark.
//! - If the clock is ahead, the mark is raised through the log. So are the marks of the other
//!   shards that the node leads, because they share its clock.
//!
//! A leader that has lost its quorum cannot raise the mark. Once the mark has passed, it must
//! repeat the takeover before serving again, even within the same term.
//!
//! All nodes share [the same clock](crate::shared_clock) to within a few milliseconds, so a mark is
//! normally never far ahead. If one is, it was set by a node that had no other clock to compare
//! with. The new leader then deletes the keys that may have been treated as expired and moves the
//! mark back.
//!
//! Before a leadership transfer, the old leader waits until its clock reaches the mark, so that no
//! key expires early.
//!
//! A mark also *covers* the time up to its shard's [next deadline](super::deadlines), because no
//! further key expires before then. The clock only has to stop at that deadline, so an idle shard
//! writes no marks.
//!
//! A key that is written to an idle shard, or that is the first with a deadline, may be treated as
//! expired without a mark for up to [`INTERVAL`]. This is shorter than any election.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aryavarth::{KeyspaceInfo, KvStore, ScanPosition, UnixMillis, WriteBatch};
use aryavarth_replication::{Group, ProposalPrecondition, Timeout, Timing, split};
use aryavarth_topology::reserved::change_stream_head_key;
use aryavarth_topology::{CHANGES, META_GROUP, ShardId, ShardMap, log_group};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::error::NodeError;
use crate::leadership::deadlines::{ExpiringShards, ExpiryDeadlines};
use crate::local_shards::LocalShards;
use crate::timeouts::QUICK_REQUEST_TIMEOUT;
use crate::{planted, reserved};

/// Interval between checks of whether any shard's time mark, its replicated limit on key expiry,
/// needs to be renewed.
pub const INTERVAL: Duration = Duration::from_millis(200);
/// How far ahead of the clock a time mark is set. This is no longer than the time for which a shard
/// is leaderless during a failover.
const LEAD: Timeout = Timeout::from_millis(1200);
/// Maximum amount by which a new leader advances its clock to the time mark, which makes keys
/// expire early. If a long `cluster-timeout` would require a larger jump, the leader waits first.
const MAX_JUMP: Duration = Duration::from_millis(1200);
/// A time mark is renewed when it is less than this far ahead of the clock.
const MIN_LEAD: Timeout = Timeout::from_millis(700);
/// A time mark further ahead than this must have been set by a wrong clock. The value exceeds
/// [`LEAD`] for any `cluster-timeout`, because that setting can differ between nodes.
const MAX_PLAUSIBLE_LEAD: Duration = Duration::from_secs(15);
/// Batch size for deleting the keys that a wrong clock has treated as expired.
const REMOVAL_BATCH_SIZE: usize = 1000;
/// Delay before a new leader tries again to set a mark.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Manages the time marks of this node's shards, which are the replicated timestamps up to which
/// keys may be treated as expired.
#[derive(Debug)]
pub struct ExpiryTimeMarks {
    store: KvStore,
    shards: Arc<LocalShards>,
    timing: Timing,
    deadlines: ExpiryDeadlines,
    /// Held while reading the marks of the led shards and adjusting the clock to match.
    setting: Mutex<()>,
    /// The latest mark that this node has proposed for each shard. It keeps marks from moving
    /// backwards when proposals overlap.
    proposed: Mutex<BTreeMap<ShardId, UnixMillis>>,
    /// Shards whose leadership is about to be transferred, and whose time marks must therefore not
    /// advance.
    leaving: Mutex<BTreeSet<ShardId>>,
    /// For each shard, the current term and the mark at the start of that term. Earlier leaders
    /// treated no key with a later deadline as expired.
    found: Mutex<BTreeMap<ShardId, (u64, UnixMillis)>>,
    /// Shards that this node may be leading without having completed the takeover.
    unready: Mutex<BTreeSet<ShardId>>,
    /// The number of marks that were read from the store.
    #[cfg(test)]
    pub reads: std::sync::atomic::AtomicU64,
}

/// A guard that keeps a shard's time mark from being raised during a leadership transfer.
pub struct FrozenTimeMarkGuard<'m> {
    marks: &'m ExpiryTimeMarks,
    shard: ShardId,
}

impl Drop for FrozenTimeMarkGuard<'_> {
    fn drop(&mut self) {
        self.marks.leaving().remove(&self.shard);
    }
}

/// The remaining step before a new leader may serve a shard.
enum TakeOver {
    Done,
    /// The given time marks must be replicated first.
    After(Vec<(ShardId, UnixMillis)>),
    /// The given time mark is too far ahead and must be moved back first.
    AfterReset(UnixMillis),
    /// The leader must wait until the nodes agree on the time or the clock is close to the mark.
    Later,
}

/// A shard that this node leads but cannot serve because its takeover failed.
#[derive(Debug)]
pub struct FailedTakeover {
    pub shard: ShardId,
    pub term: u64,
    pub why: NodeError,
}

impl ExpiryTimeMarks {
    pub fn new(store: KvStore, shards: Arc<LocalShards>, timing: Timing) -> ExpiryTimeMarks {
        ExpiryTimeMarks {
            deadlines: ExpiryDeadlines::new(store.clone(), Arc::clone(&shards)),
            store,
            shards,
            timing,
            setting: Mutex::default(),
            proposed: Mutex::default(),
            leaving: Mutex::default(),
            found: Mutex::default(),
            unready: Mutex::default(),
            #[cfg(test)]
            reads: 0.into(),
        }
    }

    /// Returns the shard's time mark as of the start of `term`. `mark` is the current value, which
    /// is remembered on the first call in a term.
    fn mark_at_term_start(&self, shard: ShardId, term: u64, mark: UnixMillis) -> UnixMillis {
        let mut found = self.found.lock();
        let (in_term, first) = found.entry(shard).or_insert((term, mark));
        if *in_term != term {
            (*in_term, *first) = (term, mark);
        }
        *first
    }

    fn leaving(&self) -> MutexGuard<'_, BTreeSet<ShardId>> {
        self.leaving.lock()
    }

    /// Waits until the clock reaches the shard's time mark, while this node keeps serving requests.
    /// The next leader's clock starts at the mark, so keys would otherwise expire early.
    pub async fn wait_until_mark_reached(&self, shard: ShardId) -> FrozenTimeMarkGuard<'_> {
        // Unlike a failover, a transfer lets the next leader start without waiting for an election
        // timeout. The time mark must therefore cover even a key that has only just been written.
        let is_idle = self.mark_or_none(shard) < self.ahead(Duration::ZERO);
        if is_idle && self.store.may_have_expiring_keys() && self.shards.get(shard).is_ready() {
            let next = self.store.now().max(self.ahead(self.timing.scale(MIN_LEAD)));
            self.set(vec![(shard, next)]).await;
        }
        self.leaving().insert(shard);
        let leaving = FrozenTimeMarkGuard { marks: self, shard };
        let deadline = Instant::now() + self.timing.scale(LEAD);
        let is_due = || self.ahead(Duration::ZERO) >= self.mark_or_none(shard);
        while self.shards.get(shard).is_ready() && !is_due() && Instant::now() < deadline {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        leaving
    }

    fn setting(&self) -> MutexGuard<'_, ()> {
        self.setting.lock()
    }

    /// Allows this node to serve a shard that it leads in `term`, once it is certain that expired
    /// keys will stay expired. Also returns if the term ends first.
    ///
    /// # Errors
    /// Fails if a time mark cannot be read.
    pub async fn take_over(&self, group: &Group, term: u64) -> Result<(), NodeError> {
        let shard = group.shard();
        loop {
            match self.try_to_take_over(shard, term)? {
                TakeOver::Done => return Ok(()),
                TakeOver::After(marks) => self.set(marks).await,
                TakeOver::AfterReset(mark) => self.reset(shard, mark).await?,
                TakeOver::Later => {}
            }
            // Keep retrying while the term lasts, because a leader that has lost its quorum may
            // regain it.
            let leads = {
                let leadership = group.watch_leadership();
                let now = leadership.borrow();
                now.ready && now.term.0 == term
            };
            if !leads {
                return Ok(());
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Completes the takeover of a shard if possible, and otherwise returns the step that must
    /// happen first.
    fn try_to_take_over(&self, shard: ShardId, term: u64) -> Result<TakeOver, NodeError> {
        let _setting = self.setting();
        let local = self.shards.get(shard);
        if shard == META_GROUP {
            local.mark_ready(term);
            return Ok(TakeOver::Done);
        }
        self.unready.lock().insert(shard);
        if !self.store.clock().is_set() {
            return Ok(TakeOver::Later);
        }
        // Load the shard's splits first, so that this node does not serve slots that now belong to
        // another shard.
        if !planted::split_is_not_noticed() {
            self.shards.slots().add_shards(split::child_shards(&self.store, shard)?);
        }
        let mark = self.read_time_mark(shard)?.unwrap_or_default();
        if mark > self.ahead(MAX_PLAUSIBLE_LEAD) {
            return Ok(TakeOver::AfterReset(mark));
        }
        let found = self.mark_at_term_start(shard, term, mark);
        if found > self.ahead(MAX_JUMP) && found <= self.ahead(self.timing.scale(LEAD)) {
            return Ok(TakeOver::Later);
        }
        if !self.store.may_have_expiring_keys() {
            self.store.clock().raise(found);
            local.mark_ready(term);
            return Ok(TakeOver::Done);
        }
        // Many shards may be taken over concurrently, so the other shards' marks are read only when
        // needed.
        let least = self.store.now().max(found).max(self.ahead(Duration::ZERO));
        if mark < least {
            return Ok(TakeOver::After(vec![(
                shard,
                least.max(self.ahead(self.timing.scale(LEAD))),
            )]));
        }
        // The clock must not pass the mark while it is being checked.
        let mut marks = self.ready_marks();
        marks.retain(|(other, _)| *other != shard);
        let lowest = marks.iter().map(|(_, mark)| *mark).min().unwrap_or(mark).min(mark);
        self.store.clock().set_ceiling(Some(lowest));
        // Include the free-running clock, because otherwise this node's time would stand still
        // until the next mark is set.
        let least = self.store.now().max(found).max(self.ahead(Duration::ZERO));
        marks.retain(|(other, mark)| *mark >= least || !self.retire(*other));
        let all = marks.into_iter().chain([(shard, mark)]);
        let behind: Vec<_> = all.filter(|(_, mark)| *mark < least).collect();
        if behind.is_empty() {
            self.store.clock().raise(found);
            local.mark_ready(term);
            return Ok(TakeOver::Done);
        }
        let next = least.max(self.ahead(self.timing.scale(LEAD)));
        // Skip marks that the takeover of another shard has already proposed.
        let proposed = self.proposed.lock();
        let lacking =
            behind.into_iter().filter(|(it, _)| proposed.get(it).is_none_or(|mark| *mark < least));
        Ok(TakeOver::After(lacking.map(|(shard, _)| (shard, next)).collect()))
    }

    /// Deletes the keys that a wrong clock may have treated as expired up to `mark`, and then moves
    /// the mark back.
    async fn reset(&self, shard: ShardId, mark: UnixMillis) -> Result<(), NodeError> {
        let now = self.ahead(Duration::ZERO);
        log_group!(
            ERROR,
            shard,
            ahead_seconds = (mark.0 - now.0) / 1000,
            "a node with a wrong clock was the leader: removing keys that it showed as expired"
        );
        for KeyspaceInfo { name, kind, .. } in self.store.keyspaces_with_estimated_len() {
            let keyspace = self.store.keyspace(&name, kind)?;
            let mut position = Some(ScanPosition::START);
            while let Some(from) = position {
                let mut batch = WriteBatch::new();
                let scanned = keyspace.scan(from, REMOVAL_BATCH_SIZE, |entry| {
                    let is_due = entry.expires_at.is_some_and(|at| at <= mark);
                    if is_due && reserved::group_for_key(self.shards.slots(), entry.key) == shard {
                        batch.in_keyspace(entry.keyspace).remove(entry.key);
                    }
                })?;
                if !batch.is_empty() && reserved::has_change_stream_head(&self.store, shard)? {
                    // These deletions are not recorded in the change stream, so invalidate its
                    // head.
                    batch.in_keyspace(CHANGES.number).remove(change_stream_head_key(shard));
                }
                if !batch.is_empty() && !self.propose(shard, batch).await {
                    return Ok(());
                }
                position = scanned.next;
            }
        }
        let next = self.ahead(self.timing.scale(LEAD));
        self.proposed.lock().insert(shard, next);
        self.found.lock().remove(&shard);
        let mut batch = WriteBatch::new();
        batch.set(reserved::clock_key(shard), next.0.to_le_bytes());
        self.propose(shard, batch).await;
        Ok(())
    }

    /// Writes to a shard that this node leads. Returns whether it succeeded.
    async fn propose(&self, shard: ShardId, batch: WriteBatch) -> bool {
        let Some(group) = self.shards.get(shard).group() else { return false };
        let Some(lease) = group.lease() else { return false };
        group.propose(Arc::new(batch), ProposalPrecondition::Term(lease.term)).await.is_ok()
    }

    /// Returns whether this node leads a shard that is waiting for the shared clock to be set.
    pub fn is_waiting_for_clock(&self) -> bool {
        if self.store.clock().is_set() {
            return false;
        }
        let mut shards = self.shards.slots().shard_map().into_iter().flat_map(ShardMap::shards);
        shards.any(|shard| self.shards.get(shard).pending_takeover_term().is_some())
    }

    /// Forces a new takeover of every shard that this node leads, after the clock was found to be
    /// wrong.
    pub fn invalidate_all_takeovers(&self) {
        let _setting = self.setting();
        self.store.clock().set_ceiling(None);
        self.deadlines.reset();
        for (shard, _) in self.ready_marks() {
            self.shards.get(shard).stop_serving();
            self.unready.lock().insert(shard);
        }
    }

    /// Raises the time marks that are about to be reached. Returns the shards that this node leads
    /// but cannot serve.
    pub async fn renew_marks(&self) -> Vec<FailedTakeover> {
        self.deadlines.update(self.store.now().max(self.ahead(self.timing.scale(LEAD))));
        if !self.store.clock().is_set() {
            return self.take_over_again().await;
        }
        if !self.store.may_have_expiring_keys() {
            self.store.clock().set_ceiling(None);
            return self.take_over_again().await;
        }
        let now = self.store.now();
        let least = now.max(self.ahead(self.timing.scale(MIN_LEAD)));
        let next = now.max(self.ahead(self.timing.scale(LEAD)));
        let leaving = self.leaving().clone();
        let expiring = self.deadlines.shards_expiring_by(least).shards;
        let staying = expiring.difference(&leaving).copied();
        let led = staying.filter(|shard| self.shards.get(*shard).lease().is_some());
        let led = led.filter(|shard| self.covered(*shard) < least);
        self.set(led.map(|shard| (shard, next)).collect()).await;
        self.limit_clock();
        self.take_over_again().await
    }

    /// Caps the store's clock at the earliest time allowed by the time marks of the shards that
    /// this node leads. A mark that cannot be renewed therefore stops the clock, unless this node
    /// has lost that shard's lease and stops serving it.
    fn limit_clock(&self) {
        let _setting = self.setting();
        let now = self.ahead(Duration::ZERO);
        let least = self.store.now().max(self.ahead(self.timing.scale(MIN_LEAD)));
        let ExpiringShards { mut shards, others_until } = self.deadlines.shards_expiring_by(least);
        shards.extend(self.leaving().iter().filter(|shard| **shard != META_GROUP));
        let ready = shards.into_iter().filter(|shard| self.shards.get(*shard).is_ready());
        let marks = ready.map(|shard| (shard, self.covered(shard)));
        let marks = marks.filter(|(shard, mark)| *mark >= now || !self.retire(*shard));
        let earliest = marks.map(|(_, mark)| mark).min();
        let others_until = others_until.filter(|_| self.ready_shards().next().is_some());
        self.store.clock().set_ceiling(earliest.into_iter().chain(others_until).min());
    }

    /// Returns the time up to which the shard's time mark allows the clock to advance.
    fn covered(&self, shard: ShardId) -> UnixMillis {
        let mark = self.mark_or_none(shard);
        if self.leaving().contains(&shard) {
            mark
        } else {
            self.deadlines.next_expiry_lower_bound(shard, mark)
        }
    }

    /// Returns the shards that this node may serve, either now or as soon as it regains its quorum.
    fn ready_shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        let shards = self.shards.slots().shard_map().into_iter().flat_map(ShardMap::shards);
        shards.filter(|shard| self.shards.get(*shard).is_ready())
    }

    /// Returns, for each [ready shard](ExpiryTimeMarks::ready_shards), the time up to which its time mark
    /// allows the clock to advance.
    fn ready_marks(&self) -> Vec<(ShardId, UnixMillis)> {
        self.ready_shards().map(|shard| (shard, self.covered(shard))).collect()
    }

    /// Stops serving a shard whose leader lease has expired, until this node takes it over again.
    /// Without a lease, the shard's time mark cannot be renewed and would hold back the clock for
    /// all other shards. Returns whether serving was stopped.
    fn retire(&self, shard: ShardId) -> bool {
        let local = self.shards.get(shard);
        let has_no_lease = local.lease().is_none();
        if has_no_lease {
            local.stop_serving();
            self.unready.lock().insert(shard);
        }
        has_no_lease
    }

    /// Returns the shards that this node leads but has not taken over yet, whether or not it holds
    /// their lease.
    fn unready_shards(&self) -> BTreeSet<ShardId> {
        let mut unready = self.unready.lock();
        unready.retain(|shard| {
            let local = self.shards.get(*shard);
            !local.is_ready() && local.group().is_some_and(|group| group.is_leader())
        });
        unready.clone()
    }

    /// Retries the takeover of shards that this node still leads but is not serving. Returns those
    /// for which it failed.
    async fn take_over_again(&self) -> Vec<FailedTakeover> {
        let mut refused = Vec::new();
        for shard in self.unready_shards() {
            let Some(term) = self.shards.get(shard).pending_takeover_term() else { continue };
            match self.try_to_take_over(shard, term) {
                Ok(TakeOver::After(marks)) => self.set(marks).await,
                Ok(TakeOver::AfterReset(mark)) => {
                    if let Err(why) = self.reset(shard, mark).await {
                        refused.push(FailedTakeover { shard, term, why });
                    }
                }
                Ok(TakeOver::Done | TakeOver::Later) => {}
                Err(why) => refused.push(FailedTakeover { shard, term, why }),
            }
        }
        refused
    }

    /// Returns the time `span` from now according to the unadjusted clock. The store's clock is
    /// unsuitable because a failover may have advanced it to the previous leader's time mark, and
    /// such jumps would accumulate.
    fn ahead(&self, span: Duration) -> UnixMillis {
        UnixMillis(self.store.clock().unclamped_now().0 + span.as_millis() as u64)
    }

    pub(crate) fn read_time_mark(&self, shard: ShardId) -> Result<Option<UnixMillis>, NodeError> {
        #[cfg(test)]
        self.reads.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let record = self.store.get(reserved::clock_key(shard))?;
        let millis = record.and_then(|bytes| Some(u64::from_le_bytes(bytes.try_into().ok()?)));
        Ok(millis.map(UnixMillis))
    }

    /// Returns the shard's time mark, or 0 if it is missing or unreadable.
    fn mark_or_none(&self, shard: ShardId) -> UnixMillis {
        self.read_time_mark(shard).ok().flatten().unwrap_or_default()
    }

    /// Proposes time marks and waits briefly for them to be applied.
    async fn set(&self, marks: Vec<(ShardId, UnixMillis)>) {
        let propose = |(shard, mark): (ShardId, UnixMillis)| {
            let group = self.shards.get(shard).group()?;
            let lease = group.lease()?;
            let mut proposed = self.proposed.lock();
            let latest = proposed.entry(shard).or_default();
            let mark = mark.max(*latest);
            *latest = mark;
            let mut batch = WriteBatch::new();
            batch.set(reserved::clock_key(shard), mark.0.to_le_bytes());
            Some(group.propose(Arc::new(batch), ProposalPrecondition::Term(lease.term)))
        };
        let proposed: Vec<_> = marks.into_iter().filter_map(propose).collect();
        let all = async {
            for one in proposed {
                // Ignore failures, because the caller checks which marks were actually set.
                let _ = one.await;
            }
        };
        let _ = tokio::time::timeout(self.timing.scale(QUICK_REQUEST_TIMEOUT), all).await;
    }
}
