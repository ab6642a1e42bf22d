//! Transfers ownership of a group's pending entries to another consumer, as `XCLAIM` and
//! `XAUTOCLAIM` do.

use aryavarth_types::stream::{Group, Groups, PendingEntry, StreamBlockEntry, StreamId};

use super::group::{find_or_add_consumer, no_such_key_or_group_error, update_last_seen_time};
use super::read::reserve_memory_for_pending;
use super::{ConsumerGroupHandle, PendingRange, StreamEditor, StreamLoadScope, is_idle};
use crate::error::{CommandError, CommandResult};

/// Number of pending entries that [`ConsumerGroupHandle::auto_claim`] checks for each entry that it
/// may return.
const ATTEMPTS: usize = 10;

/// Options for claiming pending entries. Times are in milliseconds.
#[derive(Clone, Copy)]
pub struct ClaimOptions {
    pub min_idle: i64,
    /// Whether to claim entries even if they are not pending.
    pub is_forced: bool,
    /// Whether to make an ID pending even if its entry has been deleted.
    pub keeps_deleted: bool,
    /// Whether the consumer receives the entries' fields. Only then is the delivery count
    /// incremented.
    pub is_delivery: bool,
    pub delivered_at: i64,
    /// If set, overrides the delivery count of each claimed entry.
    pub deliveries: Option<i64>,
    /// If the group's last delivered ID is lower than this ID, it is advanced to this ID.
    pub last_id: StreamId,
}

impl ClaimOptions {
    /// Creates options that claim and deliver the entries that have been idle for at least
    /// `min_idle`.
    pub fn new(min_idle: i64, now: i64) -> ClaimOptions {
        let is_forced = false;
        let is_delivery = true;
        let last_id = StreamId::MIN;
        let keeps_deleted = false;
        let delivered_at = now;
        ClaimOptions {
            min_idle,
            is_forced,
            keeps_deleted,
            is_delivery,
            delivered_at,
            deliveries: None,
            last_id,
        }
    }
}

impl ConsumerGroupHandle<'_, '_, '_> {
    /// Transfers the entries in `ids` to `consumer`, and calls `take` with each one that is
    /// claimed.
    pub fn claim(
        &mut self,
        consumer: &[u8],
        ids: &[StreamId],
        claim: impl FnOnce() -> Result<ClaimOptions, CommandError>,
        mut take: impl FnMut(&StreamBlockEntry<'_>, &ClaimOptions),
    ) -> CommandResult {
        let mut claimant =
            Claimant::open(self, consumer, StreamLoadScope::Pending(self.name, ids))?;
        let claim = claim()?;
        reserve_memory_for_pending(self.cx, ids.len(), self.name, consumer)?;
        claimant.is_changed |= claim.last_id > claimant.group.last_id;
        claimant.group.last_id = claimant.group.last_id.max(claim.last_id);
        for id in ids {
            claimant.found.load_entry(self.cx, *id)?;
            claimant.claim(*id, &claim, &mut take);
        }
        claimant.save(self)
    }

    /// Like [`claim`](ConsumerGroupHandle::claim), but claims up to `count` pending entries
    /// starting at `from`. Returns the ID to resume from, or `0-0` at the end, and the pending IDs
    /// whose entries had been deleted.
    pub fn auto_claim(
        &mut self,
        consumer: &[u8],
        (from, count): (StreamId, usize),
        claim: &ClaimOptions,
        mut take: impl FnMut(&StreamBlockEntry<'_>, &ClaimOptions),
    ) -> Result<(StreamId, Vec<StreamId>), CommandError> {
        let attempts = count * ATTEMPTS;
        let range = PendingRange { from, count: attempts + 1, ..PendingRange::ALL };
        let mut claimant =
            Claimant::open(self, consumer, StreamLoadScope::PendingRange(self.name, &range))?;
        let candidates = claimant.group.pending.range(from..).map(|(id, _)| *id);
        let candidates: Vec<StreamId> = candidates.take(attempts + 1).collect();
        let mut next = StreamId::MIN;
        let mut claimed = 0;
        let mut gone = Vec::new();
        for (attempt, id) in candidates.into_iter().enumerate() {
            if attempt == attempts || claimed + gone.len() == count {
                next = id;
                break;
            }
            claimant.found.load_entry(self.cx, id)?;
            match claimant.claim(id, claim, &mut take) {
                ClaimOutcome::Claimed => claimed += 1,
                ClaimOutcome::Gone => gone.push(id),
                ClaimOutcome::Unchanged => {}
            }
        }
        reserve_memory_for_pending(self.cx, claimed, self.name, consumer)?;
        claimant.save(self)?;
        Ok((next, gone))
    }
}

/// The outcome of trying to claim one entry.
enum ClaimOutcome {
    Claimed,
    /// The entry was deleted from the stream, so it has been removed from the pending list.
    Gone,
    Unchanged,
}

/// The state of a consumer that is claiming pending entries. The consumer's group is kept apart
/// from the stream's other groups until the changes are saved.
struct Claimant {
    found: StreamEditor,
    others: Groups,
    group: Group,
    /// The index of the consumer within its group.
    consumer: usize,
    now: i64,
    is_changed: bool,
    event: Option<&'static str>,
}

impl Claimant {
    /// Loads the group, the consumer and some pending entries. Adds the consumer if it is missing.
    fn open(
        at: &mut ConsumerGroupHandle<'_, '_, '_>,
        name: &[u8],
        pending: StreamLoadScope<'_>,
    ) -> Result<Claimant, CommandError> {
        let missing = || no_such_key_or_group_error(at.key, at.name);
        let mut found = at.cx.stream(at.key).open()?.ok_or_else(missing)?;
        found.load(at.cx, StreamLoadScope::Consumer(at.name, name))?;
        found.load(at.cx, pending)?;
        let mut others = found.take_groups()?;
        let now = at.cx.ttl_base_time().time;
        let mut group = others.remove(at.name).ok_or_else(missing)?;
        let (consumer, event) = find_or_add_consumer(&mut group, name, now);
        let is_changed = event.is_some() | update_last_seen_time(&mut group, consumer, now);
        Ok(Claimant { found, others, group, consumer, now, is_changed, event })
    }

    /// Claims an entry, which must be loaded.
    fn claim(
        &mut self,
        id: StreamId,
        claim: &ClaimOptions,
        take: impl FnOnce(&StreamBlockEntry<'_>, &ClaimOptions),
    ) -> ClaimOutcome {
        let group = &mut self.group;
        let consumer = self.consumer;
        let delivered_at = claim.delivered_at;
        let Some(entry) = self.found.value.entry(id) else {
            if claim.keeps_deleted {
                let deliveries = claim.deliveries.unwrap_or(1);
                group.pending.insert(id, PendingEntry { consumer, delivered_at, deliveries });
                self.is_changed = true;
                return ClaimOutcome::Unchanged;
            }
            let was_pending = group.pending.remove(&id).is_some();
            self.is_changed |= was_pending;
            return if was_pending { ClaimOutcome::Gone } else { ClaimOutcome::Unchanged };
        };
        let is_new = claim.is_forced && !group.pending.contains_key(&id);
        if is_new {
            group.pending.insert(id, PendingEntry { consumer, delivered_at, deliveries: 1 });
        }
        let Some(pending) = group.pending.get_mut(&id) else { return ClaimOutcome::Unchanged };
        let is_released = group.consumers[pending.consumer].holds_nacked_entries();
        if !is_new && !is_released && !is_idle(pending.delivered_at, claim.min_idle, self.now) {
            return ClaimOutcome::Unchanged;
        }
        let counted = pending.deliveries.saturating_add(i64::from(claim.is_delivery));
        *pending = PendingEntry {
            consumer,
            delivered_at,
            deliveries: claim.deliveries.unwrap_or(counted),
        };
        group.consumers[consumer].active_at = Some(self.now);
        self.is_changed = true;
        take(&entry, claim);
        ClaimOutcome::Claimed
    }

    fn save(mut self, at: &mut ConsumerGroupHandle<'_, '_, '_>) -> CommandResult {
        if !self.is_changed {
            return Ok(());
        }
        self.others.insert(at.name.to_vec(), self.group);
        at.save(self.found, self.others, self.event)
    }
}
