//! Time marks guarantee that a key that has been treated as expired stays expired after a failover,
//! regardless of the new leader's clock.
//!
//! ```text
//!                                       time mark, stored in the shard's log
//!  current leader:  ── may expire keys ────▶│
//!  next leader:                             ├─▶ clock starts at the mark or later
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

/// How often to check whether any shard's time mark needs to be renewed. A time mark is the
/// replicated timestamp up to which a shard may expire keys.
pub const INTERVAL: Duration = Duration::from_millis(200);
/// How far ahead of the current time a leader sets its time mark. This does not exceed the time
/// that a shard spends without a leader during a failover.
const LEAD: Timeout = Timeout::from_millis(1200);
/// The furthest that a new leader may move its clock forward to reach the shard's time mark. The
/// jump is limited because it makes keys expire early. If a long `cluster-timeout` would require a
/// larger jump, the leader waits first.
const MAX_JUMP: Duration = Duration::from_millis(1200);
/// A shard's time mark (the time up to which its keys may be treated as expired) is renewed when it
/// is less than this far ahead of the clock.
const MIN_LEAD: Timeout = Timeout::from_millis(700);
/// A time mark that is further in the future than this must have been set by a wrong clock. The
/// value exceeds [`LEAD`] for any `cluster-timeout`, because that setting can differ between nodes.
const MAX_PLAUSIBLE_LEAD: Duration = Duration::from_secs(15);
/// Batch size for deleting the keys that a wrong clock has treated as expired.
const REMOVAL_BATCH_SIZE: usize = 1000;
/// Delay before a new leader retries setting a time mark.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Manages the time marks of this node's shards, which are the replicated timestamps up to which
/// keys may be treated as expired.
#[derive(Debug)]
pub struct ExpiryTimeMarks {
    store: KvStore,
    shards: Arc<LocalShards>,
    timing: Timing,
    deadlines: ExpiryDeadlines,
    /// A lock that is held while this node reads the time marks of the shards that it leads and
    /// adjusts the clock to match them.
    setting: Mutex<()>,
    /// The latest time mark that this node has proposed for each shard. It prevents a shard's time
    /// mark from moving backwards when several proposals are in flight at once.
    proposed: Mutex<BTreeMap<ShardId, UnixMillis>>,
    /// Shards whose leadership is about to be transferred, and whose time marks must therefore not
    /// advance.
    leaving: Mutex<BTreeSet<ShardId>>,
    /// For each shard, the current term and the shard's time mark at the start of that term. No
    /// earlier leader has expired a key whose deadline is after that mark.
    found: Mutex<BTreeMap<ShardId, (u64, UnixMillis)>>,
    /// Shards for which this node may already be the leader but has not finished taking over.
    unready: Mutex<BTreeSet<ShardId>>,
    /// The number of times that a shard's time mark has been read from the store.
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
    /// The leader may serve the shard once these time marks have been replicated.
    After(Vec<(ShardId, UnixMillis)>),
    /// The given time mark is too far in the future, and must be moved back before the takeover can
    /// complete.
    AfterReset(UnixMillis),
    /// The leader must postpone the takeover until the nodes agree on the time, or until the clock
    /// is close to the shard's time mark.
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

    /// Returns the shard's time mark as of the start of `term`. `mark` is the current time mark.
    /// The first call in each term saves it, and later calls return the saved value.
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

    /// Waits until the clock reaches the shard's time mark. This node keeps serving requests in the
    /// meantime. The next leader's clock starts at the mark, so transferring leadership any sooner
    /// would make keys expire early.
    pub async fn wait_until_mark_reached(&self, shard: ShardId) -> FrozenTimeMarkGuard<'_> {
        // Advance the time mark (the replicated expiry timestamp) of an idle shard before the
        // transfer, so that it covers a key that was just written and expires soon. In a failover,
        // the election timeout provides this margin, but after a transfer the next leader starts
        // immediately.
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

    /// Waits until all keys that earlier leaders treated as expired are certain to stay expired,
    /// and then allows this node to serve the shard that it leads in `term`. Returns early if the
    /// term ends.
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
            self.store.clock().advance_to_at_least(found);
            local.mark_ready(term);
            return Ok(TakeOver::Done);
        }
        // Check this shard's own time mark first. Reading the marks of all other shards is deferred
        // until it is necessary, because many shards may be taken over at once.
        let least = self.store.now().max(found).max(self.ahead(Duration::ZERO));
        if mark < least {
            return Ok(TakeOver::After(vec![(
                shard,
                least.max(self.ahead(self.timing.scale(LEAD))),
            )]));
        }
        // Cap the clock, so that it cannot advance past the time mark during the following checks.
        let mut marks = self.ready_marks();
        marks.retain(|(other, _)| *other != shard);
        let lowest = marks.iter().map(|(_, mark)| *mark).min().unwrap_or(mark).min(mark);
        self.store.clock().set_ceiling(Some(lowest));
        // Also take into account the time that the expiry clock would show without a ceiling.
        // Otherwise the clock would stand still on this node until the next time mark is set.
        let least = self.store.now().max(found).max(self.ahead(Duration::ZERO));
        marks.retain(|(other, mark)| *mark >= least || !self.retire(*other));
        let all = marks.into_iter().chain([(shard, mark)]);
        let behind: Vec<_> = all.filter(|(_, mark)| *mark < least).collect();
        if behind.is_empty() {
            self.store.clock().advance_to_at_least(found);
            local.mark_ready(term);
            return Ok(TakeOver::Done);
        }
        let next = least.max(self.ahead(self.timing.scale(LEAD)));
        // Skip time marks that were already proposed while taking over another shard.
        let proposed = self.proposed.lock();
        let lacking =
            behind.into_iter().filter(|(it, _)| proposed.get(it).is_none_or(|mark| *mark < least));
        Ok(TakeOver::After(lacking.map(|(shard, _)| (shard, next)).collect()))
    }

    /// Moves a shard's time mark back after a leader with a wrong clock has advanced it to `mark`.
    /// First deletes the keys that expire by `mark`, because that leader may already have treated
    /// them as expired.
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
                    // These deletions are not recorded in the change stream. Remove the stream's
                    // head record, which marks the stream as having a gap.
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

    /// Proposes `batch` to a shard that this node leads. Returns whether the write succeeded.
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

    /// Makes this node repeat the leadership takeover for every shard that it leads. Called when
    /// the clock turns out to be wrong.
    pub fn invalidate_all_takeovers(&self) {
        let _setting = self.setting();
        self.store.clock().set_ceiling(None);
        self.deadlines.reset();
        for (shard, _) in self.ready_marks() {
            self.shards.get(shard).stop_serving();
            self.unready.lock().insert(shard);
        }
    }

    /// Advances each time mark that the clock is about to reach. Returns the shards that this node
    /// leads but cannot serve.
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

    /// Keeps the store's clock from advancing past the earliest time allowed by the time marks of
    /// the shards that this node leads. If a shard's mark cannot be renewed, the clock therefore
    /// stops. The exception is a shard whose lease this node has lost, which the node stops serving
    /// instead.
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

    /// Returns how far the expiry clock may advance before the shard must replicate a new timestamp
    /// (its time mark).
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

    /// Returns each [ready shard](ExpiryTimeMarks::ready_shards) together with the latest time that
    /// its time mark covers. The clock may advance only up to that time.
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

    /// Returns the current time plus `span`, using the unadjusted clock. The store's adjusted time
    /// is unsuitable, because a failover may have moved it forward to the previous leader's time
    /// mark, and such jumps would accumulate.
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
