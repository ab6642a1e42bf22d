//! Delivers entries to a consumer of a group.

use aryavarth_types::stream::{
    Group, Groups, PendingEntry, Stream, StreamBlockEntry, StreamBounds, StreamId,
};
use aryavarth_write_path::planted;

use super::group::{find_or_add_consumer, update_last_seen_time};
use super::{PendingRange, StreamEditor, StreamLoadScope, is_idle};
use crate::Context;
use crate::error::{CommandError, CommandResult, truncate_for_error};
use crate::handles::context::CommandMode;
use crate::handles::copies::ITEM_MEMORY_OVERHEAD;
use crate::handles::distinct_keys::DistinctKeys;

/// The entries that a consumer asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestedEntries {
    /// Entries that have never been delivered to the group, requested with the ID `>`.
    New,
    /// The consumer's own pending entries after the given ID.
    Pending(StreamId),
}

/// Whether delivered entries become pending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryMode {
    UntilAcknowledged,
    /// Entries are delivered without becoming pending, as with `NOACK`.
    Once,
}

/// A consumer that reads from several streams, each of which has a group of the same name.
pub struct GroupReader<'a> {
    pub group: &'a [u8],
    pub consumer: &'a [u8],
    pub delivery: DeliveryMode,
    /// Maximum number of entries to deliver per stream.
    pub count: usize,
    /// If set, entries that have been idle for this many milliseconds are claimed before new ones
    /// are read.
    pub min_idle: Option<i64>,
}

/// An entry delivered to a consumer.
pub struct DeliveredEntry<'e> {
    pub id: StreamId,
    /// The entry itself, or `None` if it was deleted after its last delivery.
    pub entry: Option<StreamBlockEntry<'e>>,
    /// For a claimed entry, the milliseconds since its last delivery and its previous delivery
    /// count.
    pub claimed: Option<(i64, i64)>,
}

impl GroupReader<'_> {
    /// Passes the requested entries of each stream to `take`, and then saves all streams
    /// atomically. `take` is called even for a stream that has no entries to deliver. If `min_idle`
    /// is set, returns the milliseconds until another entry can be claimed.
    ///
    /// # Errors
    /// Fails with `NOGROUP` or with an error yielded by `wanted`, whichever occurs first in key
    /// order. Also fails if the streams cannot be written.
    pub fn read<'k>(
        &self,
        cx: &mut Context<'_, '_>,
        keys: impl Iterator<Item = &'k [u8]>,
        wanted: impl Iterator<Item = Result<RequestedEntries, CommandError>>,
        mut take: impl FnMut(&[u8], RequestedEntries, &[DeliveredEntry<'_>]),
    ) -> Result<Option<i64>, CommandError> {
        let DistinctKeys { keys, places } = DistinctKeys::from_keys(keys);
        let mut streams = Vec::new();
        let mut reads = Vec::new();
        for (place, wanted) in places.into_iter().zip(wanted) {
            if place == streams.len() {
                streams.push(hold(cx, keys[place], (self.group, self.consumer))?);
            }
            reads.push((place, wanted?));
        }
        let now = cx.ttl_base_time().time;
        let count = self.count;
        let mut pause = self.min_idle;
        for (place, wanted) in reads {
            let Held { key, found, groups, is_changed, event } = &mut streams[place];
            found.load_requested_entries(cx, groups, (self.group, self.consumer), wanted, count)?;
            let min_idle = self.min_idle.filter(|_| wanted == RequestedEntries::New);
            if let Some(min_idle) = min_idle {
                let range = PendingRange { count, min_idle, now, ..PendingRange::ALL };
                *is_changed |= found.load_claimable_entries(cx, groups, self.group, &range)?;
            }
            let Some(group) = groups.get_mut(self.group) else { continue };
            let (consumer, creation) = find_or_add_consumer(group, self.consumer, now);
            *event = event.or(creation);
            let stream = &found.value;
            let delivered = Vec::new();
            let mut read =
                Read { stream, group, consumer, now, count, delivered, is_changed: false };
            if let Some(min_idle) = min_idle {
                read.claim(min_idle);
            }
            match wanted {
                RequestedEntries::New => read.deliver_new(self.delivery),
                RequestedEntries::Pending(after) => read.repeat(after),
            }
            reserve_memory_for_pending(cx, read.delivered.len(), self.group, self.consumer)?;
            take(key, wanted, &read.delivered);
            *is_changed |= read.is_changed || creation.is_some();
            // A blocked command is retried after every write, and those retries must not rewrite
            // the stream just to update the last-seen time.
            *is_changed |=
                update_last_seen_time(group, consumer, now) && cx.mode == CommandMode::Single;
            if let Some(min_idle) = min_idle {
                pause = pause.min(Some(time_to_claim(group, min_idle, now)));
            }
        }
        save_all(cx, streams)?;
        Ok(pause)
    }
}

/// Reserves memory for writing `count` pending entries, each of which repeats the group and
/// consumer names.
pub(super) fn reserve_memory_for_pending(
    cx: &mut Context<'_, '_>,
    count: usize,
    group: &[u8],
    consumer: &[u8],
) -> CommandResult {
    cx.reserve_memory(count * 2 * (group.len() + consumer.len() + ITEM_MEMORY_OVERHEAD))
}

/// A stream that stays open for the whole command, which may name it more than once.
struct Held<'a> {
    key: &'a [u8],
    found: StreamEditor,
    groups: Groups,
    is_changed: bool,
    event: Option<&'static str>,
}

impl Held<'_> {
    fn save(self, cx: &mut Context<'_, '_>) -> CommandResult {
        self.found.save(cx, self.key, self.event)
    }
}

/// Returns the number of milliseconds until a pending entry can be claimed, which is when the least
/// recently delivered entry has been idle for `min_idle`. Returns `min_idle` if no entries are
/// pending.
fn time_to_claim(group: &Group, min_idle: i64, now: i64) -> i64 {
    let oldest = group.pending.values().map(|pending| pending.delivered_at).min();
    oldest.unwrap_or(now).saturating_add(min_idle).saturating_sub(now)
}

fn hold<'a>(
    cx: &mut Context<'_, '_>,
    key: &'a [u8],
    (group, consumer): (&[u8], &[u8]),
) -> Result<Held<'a>, CommandError> {
    let missing = || {
        CommandError::new(format!(
            "NOGROUP No such key '{}' or consumer group '{}' in XREADGROUP with GROUP option",
            String::from_utf8_lossy(key),
            truncate_for_error(group)
        ))
    };
    let mut found = cx.stream(key).open()?.ok_or_else(missing)?;
    found.load(cx, StreamLoadScope::Consumer(group, consumer))?;
    let groups = found.take_groups()?;
    if !groups.contains_key(group) {
        return Err(missing());
    }
    Ok(Held { key, found, groups, is_changed: false, event: None })
}

/// Writes all modified streams, or none of them if any write is rejected.
fn save_all(cx: &mut Context<'_, '_>, mut streams: Vec<Held<'_>>) -> CommandResult {
    streams.retain(|held| held.is_changed);
    for held in &mut streams {
        held.found.value.restore_groups(std::mem::take(&mut held.groups));
    }
    if streams.len() > 1 {
        cx.batch_limits().check_writes_fit(
            streams.iter().map(|held| (held.key, held.found.pending_write_bytes())),
        )?;
        return cx.write_atomically(|cx| streams.into_iter().try_for_each(|held| held.save(cx)));
    }
    streams.into_iter().try_for_each(|held| held.save(cx))
}

/// The state of one consumer's read from a single stream.
struct Read<'r> {
    stream: &'r Stream<'static>,
    group: &'r mut Group,
    consumer: usize,
    now: i64,
    /// Maximum length of `delivered`.
    count: usize,
    delivered: Vec<DeliveredEntry<'r>>,
    is_changed: bool,
}

impl Read<'_> {
    /// Claims and delivers the pending entries that have been idle for at least `min_idle`,
    /// whichever consumer owns them. The least recently delivered entries come first.
    fn claim(&mut self, min_idle: i64) {
        let pending = self.group.pending.iter();
        let now = self.now;
        let idle = pending.filter(|(_, pending)| is_idle(pending.delivered_at, min_idle, now));
        let mut idle: Vec<_> = idle.map(|(id, pending)| (pending.delivered_at, *id)).collect();
        idle.sort_unstable();
        idle.truncate(self.count);
        self.is_changed |= !idle.is_empty();
        for (delivered_at, id) in idle {
            let entry = self.stream.entry(id);
            if entry.is_none() {
                self.group.pending.remove(&id);
            }
            let Some(pending) = self.group.pending.get_mut(&id) else { continue };
            let claimed = Some((now.saturating_sub(delivered_at).max(0), pending.deliveries));
            self.delivered.push(DeliveredEntry { id, entry, claimed });
            (pending.consumer, pending.delivered_at) = (self.consumer, now);
            pending.deliveries = pending.deliveries.saturating_add(1);
            self.group.consumers[self.consumer].active_at = Some(now);
        }
    }

    /// Delivers entries that the group has not read yet.
    fn deliver_new(&mut self, delivery: DeliveryMode) {
        let Some(from) = self.group.last_id.next() else { return };
        let stream = self.stream;
        let mut extent = None;
        for entry in stream.range(from, StreamId::MAX).take(self.count - self.delivered.len()) {
            let id = entry.id;
            if !planted::stream_entry_is_repeated() {
                extent
                    .get_or_insert_with(|| StreamBounds::from_stream(stream))
                    .record_delivery(self.group, id);
            }
            if delivery == DeliveryMode::UntilAcknowledged && !planted::pending_entry_is_lost() {
                let consumer = self.consumer;
                let delivered_at = self.now;
                self.group
                    .pending
                    .insert(id, PendingEntry { consumer, delivered_at, deliveries: 1 });
                self.group.consumers[consumer].active_at = Some(self.now);
            }
            self.delivered.push(DeliveredEntry { id, entry: Some(entry), claimed: None });
            self.is_changed = true;
        }
    }

    /// Delivers the pending entries of the consumer again.
    fn repeat(&mut self, after: StreamId) {
        let Some(from) = after.next() else { return };
        let pending = self.group.pending.range_mut(from..);
        let own = pending.filter(|(_, pending)| pending.consumer == self.consumer);
        for (&id, pending) in own.take(self.count) {
            let entry = self.stream.entry(id);
            if entry.is_some() {
                pending.delivered_at = self.now;
                pending.deliveries = pending.deliveries.saturating_add(1);
                self.is_changed = true;
            }
            self.delivered.push(DeliveredEntry { id, entry, claimed: None });
        }
    }
}
