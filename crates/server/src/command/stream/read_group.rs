//! `XREADGROUP`: entries for one consumer of a group.

use std::time::Duration;

use super::read_request::{Delivery, Reader, Request, begin_part, write_parts};
use super::{enter, note_seen, write_content, write_entry, write_id};
use crate::data::context::{Context, Mode};
use crate::data::stream::{Needed, OpenStream, PendingRange, Wanted, is_idle};
use crate::error::{CommandError, CommandResult};
use crate::resp::{Args, CountedItems, Reply};
use crate::run::waiting::Nil;
use crate::value::stream::{Entry, Extent, Group, Groups, Pending, Stream, StreamId};
use crate::write_path::{Awaited, planted};

const NO_GROUP_OPTION: CommandError = CommandError::text("ERR Missing GROUP option for XREADGROUP");

/// Shortest pause, in milliseconds, before a waiting command looks for idle entries again.
const SHORTEST_PAUSE: i64 = 10;

/// A stream that is read; the command may name it twice.
struct Held<'a> {
    key: &'a [u8],
    found: OpenStream,
    groups: Groups,
    is_changed: bool,
    event: Option<&'static str>,
}

impl Held<'_> {
    fn save(self, cx: &mut Context<'_, '_>) -> CommandResult {
        self.found.save(cx, self.key, self.event)
    }
}

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time]
/// [NOACK] STREAMS key … id …`
pub(super) fn xreadgroup(
    cx: &mut Context<'_, '_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let request = Request::parse(args, Reader::Group)?;
    let Some((group_name, consumer_name)) = request.group else { return Err(NO_GROUP_OPTION) };
    let mut streams: Vec<Held<'_>> = Vec::new();
    let mut reads = Vec::with_capacity(request.keys.len());
    for (key, id) in request.keys.iter().copied().zip(&request.ids) {
        let place = match streams.iter().position(|held| held.key == key) {
            Some(place) => place,
            None => {
                streams.push(hold(cx, key, (group_name, consumer_name))?);
                streams.len() - 1
            }
        };
        reads.push((place, parse_wanted(id)?));
    }
    let now = cx.beginning().time;
    let mut parts = CountedItems::new(reply);
    // Milliseconds until an entry can be claimed.
    let mut pause = request.min_idle;
    for (place, wanted) in reads {
        let held = &mut streams[place];
        let names = (group_name, consumer_name);
        held.found.load_wanted(cx, &mut held.groups, names, wanted, request.count)?;
        let min_idle = request.min_idle.filter(|_| wanted == Wanted::New);
        if let Some(min_idle) = min_idle {
            let count = request.count;
            let range = PendingRange { count, min_idle, now, ..PendingRange::ALL };
            held.is_changed |=
                held.found.load_claimable(cx, &mut held.groups, group_name, &range)?;
        }
        let Some(group) = held.groups.get_mut(group_name) else { continue };
        let (consumer, event) = enter(group, consumer_name, now);
        held.event = held.event.or(event);
        let stream = &held.found.value;
        let mut read = Read { stream, group: &mut *group, consumer, now, request: &request };
        let delivered = match wanted {
            Wanted::New => read.deliver(held.key, &mut parts),
            Wanted::Pending(after) => read.repeat(after, &mut begin_part(&mut parts, held.key)),
        };
        // A command that waits runs again after each write. That must not write the stream each
        // time.
        let is_due = note_seen(group, consumer, now) && cx.mode == Mode::Single;
        held.is_changed |= event.is_some() || delivered > 0 || is_due;
        if let Some(min_idle) = min_idle {
            pause = pause.min(Some(time_to_claim(group, min_idle, now)));
        }
    }
    save_all(cx, streams)?;
    match request.timeout {
        _ if parts.count() > 0 => write_parts(&parts, reply),
        None => reply.null_array(),
        Some(timeout) => {
            cx.wait_for_keys(&request.keys, timeout, Nil::Array, reply)?;
            cx.await_group(match request.min_idle {
                Some(0) => Awaited::Pending(group_name.into()),
                _ => Awaited::Group(group_name.into()),
            });
            // Without a minimum, an entry can be claimed once it is pending, which is a write.
            if let Some(pause) = pause.filter(|_| request.min_idle > Some(0)) {
                let pause = Duration::from_millis(pause.max(SHORTEST_PAUSE) as u64);
                cx.run_again_after(pause, |timeout| request.with_timeout(args, timeout));
            }
        }
    }
    Ok(())
}

/// Milliseconds until the pending entry with the oldest delivery has been idle for `min_idle`. If
/// there is none, one that becomes pending now.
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
            String::from_utf8_lossy(group)
        ))
    };
    let mut found = cx.stream(key).open()?.ok_or_else(missing)?;
    found.load(cx, Needed::Consumer(group, consumer))?;
    let groups = found.groups()?;
    if !groups.contains_key(group) {
        return Err(missing());
    }
    Ok(Held { key, found, groups, is_changed: false, event: None })
}

fn parse_wanted(id: &[u8]) -> Result<Wanted, CommandError> {
    match id {
        b">" => Ok(Wanted::New),
        b"$" | b"+" => {
            let id = String::from_utf8_lossy(id);
            Err(CommandError::new(format!(
                "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the \
                 history of this consumer by specifying a proper ID, or use the > ID to get new \
                 messages. The {id} ID would just return an empty result set."
            )))
        }
        id => StreamId::parse(id, 0).map(Wanted::Pending).map_err(CommandError::because),
    }
}

/// Writes the streams that have changed, or none if one of them is refused.
fn save_all(cx: &mut Context<'_, '_>, mut streams: Vec<Held<'_>>) -> CommandResult {
    streams.retain(|held| held.is_changed);
    for held in &mut streams {
        held.found.value.set_groups(&held.groups);
    }
    if streams.len() > 1 {
        cx.limits()
            .check_all(streams.iter().map(|held| (held.key, held.found.written_length())))?;
        return cx.write_together(|cx| streams.into_iter().try_for_each(|held| held.save(cx)));
    }
    streams.into_iter().try_for_each(|held| held.save(cx))
}

/// A consumer that reads from a stream.
struct Read<'r, 'a> {
    stream: &'r Stream<'static>,
    group: &'r mut Group,
    consumer: usize,
    now: i64,
    request: &'r Request<'a>,
}

/// Entries that a consumer has claimed.
#[derive(Default)]
struct Claims<'r> {
    /// Each with the milliseconds since its last delivery, and the number of deliveries before.
    entries: Vec<(Entry<'r>, i64, i64)>,
    /// Number of pending entries that the stream no longer has. They are no longer pending.
    removed: usize,
}

impl<'r> Read<'r, '_> {
    /// Delivers idle entries if the client claims them, and then new ones. Returns how many entries
    /// were delivered, or are no longer pending.
    fn deliver(&mut self, key: &[u8], parts: &mut CountedItems) -> usize {
        let min_idle = self.request.min_idle;
        let Claims { entries: claimed, removed } =
            min_idle.map(|min_idle| self.claim(min_idle)).unwrap_or_default();
        let new = self.deliver_new(self.request.count - claimed.len());
        let delivered = claimed.len() + new.len();
        if delivered == 0 {
            return removed;
        }
        let mut reply = begin_part(parts, key);
        reply.array(delivered);
        let new = new.into_iter().map(|entry| (entry, 0, 0));
        for (entry, idle, deliveries) in claimed.into_iter().chain(new) {
            if min_idle.is_none() {
                write_entry(&mut reply, &entry);
                continue;
            }
            reply.array(4);
            write_content(&mut reply, &entry);
            reply.integer(idle);
            reply.integer(deliveries);
        }
        removed + delivered
    }

    /// Gives the consumer entries that are pending for any consumer, and were delivered at least
    /// `min_idle` ago. Those with the oldest delivery are first.
    fn claim(&mut self, min_idle: i64) -> Claims<'r> {
        let (stream, now) = (self.stream, self.now);
        let pending = self.group.pending.iter();
        let idle = pending.filter(|(_, pending)| is_idle(pending.delivered_at, min_idle, now));
        let mut idle: Vec<_> = idle.map(|(id, pending)| (pending.delivered_at, *id)).collect();
        idle.sort_unstable();
        idle.truncate(self.request.count);
        let mut claims = Claims::default();
        for (delivered_at, id) in idle {
            let Some(entry) = stream.entry(id) else {
                self.group.pending.remove(&id);
                claims.removed += 1;
                continue;
            };
            let Some(pending) = self.group.pending.get_mut(&id) else { continue };
            let deliveries = pending.deliveries;
            claims.entries.push((entry, now.saturating_sub(delivered_at).max(0), deliveries));
            (pending.consumer, pending.delivered_at) = (self.consumer, now);
            pending.deliveries = deliveries.saturating_add(1);
            self.group.consumers[self.consumer].active_at = Some(now);
        }
        claims
    }

    /// Delivers up to `count` new entries.
    fn deliver_new(&mut self, count: usize) -> Vec<Entry<'r>> {
        let Some(from) = self.group.last_id.next() else { return Vec::new() };
        let stream = self.stream;
        let entries: Vec<Entry<'r>> = stream.range(from, StreamId::MAX).take(count).collect();
        if entries.is_empty() {
            return entries;
        }
        let extent = Extent::of(stream);
        let becomes_pending = self.request.delivery == Delivery::UntilAcknowledged;
        for entry in &entries {
            if !planted::stream_entry_is_repeated() {
                extent.advance(self.group, entry.id);
            }
            if becomes_pending && !planted::pending_entry_is_lost() {
                let (consumer, delivered_at) = (self.consumer, self.now);
                let pending = Pending { consumer, delivered_at, deliveries: 1 };
                self.group.pending.insert(entry.id, pending);
                self.group.consumers[consumer].active_at = Some(self.now);
            }
        }
        entries
    }

    /// Delivers pending entries again, and returns how many.
    fn repeat(&mut self, after: StreamId, reply: &mut Reply<'_>) -> usize {
        let Some(from) = after.next() else {
            reply.array(0);
            return 0;
        };
        let pending = self.group.pending.range_mut(from..);
        let own = pending.filter(|(_, pending)| pending.consumer == self.consumer);
        let own: Vec<_> = own.take(self.request.count).collect();
        reply.array(own.len());
        let mut delivered = 0;
        for (id, pending) in own {
            match self.stream.entry(*id) {
                Some(entry) => {
                    pending.delivered_at = self.now;
                    pending.deliveries += 1;
                    delivered += 1;
                    write_entry(reply, &entry);
                }
                // The entry was deleted after it was delivered.
                None => {
                    reply.array(2);
                    write_id(reply, *id);
                    reply.null_array();
                }
            }
        }
        delivered
    }
}
