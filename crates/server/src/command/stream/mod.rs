//! The commands on streams.
//!
//! ```text
//!  entries   XADD XDEL XLEN XRANGE XREVRANGE XSETID XTRIM
//!  deletion  XDELEX XACKDEL
//!  read      XREAD XREADGROUP
//!  groups    XGROUP XACK
//!  pending   XPENDING
//!  claims    XCLAIM XAUTOCLAIM
//!  info      XINFO
//! ```
//!
//! They reach a stream through its [handle](crate::data::stream).

pub(crate) mod claims;
pub(crate) mod deletion;
pub(crate) mod entries;
pub(crate) mod groups;
pub(crate) mod info;
pub(crate) mod pending;
pub(crate) mod read;
mod read_group;
mod read_request;
mod trim_options;

use crate::data::collections::MALFORMED;
use crate::data::context::Context;
use crate::error::CommandError;
use crate::resp::Reply;
use crate::value::integer;
use crate::value::listpack::Item;
use crate::value::stream::{Entry, Group, Groups, Stream, StreamId};

fn decode_groups(stream: &Stream<'_>) -> Result<Groups, CommandError> {
    stream.groups().ok_or(MALFORMED)
}

/// Milliseconds since 1970, for ids.
fn time_of_day(cx: &Context<'_, '_>) -> u64 {
    let now = cx.beginning();
    u64::try_from(now.time.saturating_sub(now.deviation)).unwrap_or(0)
}

/// The place of a consumer in its group. Adds the consumer if it is missing, and then also returns
/// the event for that.
fn enter(group: &mut Group, name: &[u8], now: i64) -> (usize, Option<&'static str>) {
    match group.find(name) {
        Ok(place) => (place, None),
        Err(place) => {
            group.insert(place, name, now);
            (place, Some("xgroup-createconsumer"))
        }
    }
}

/// Precision, in milliseconds, of the time at which a consumer was last seen. With a higher one, a
/// consumer that polls without result would write the stream each time.
const SEEN_PRECISION: i64 = 1000;

/// Notes that a consumer was seen. Returns whether the stream should be written for that alone.
fn note_seen(group: &mut Group, consumer: usize, now: i64) -> bool {
    let before = std::mem::replace(&mut group.consumers[consumer].seen_at, now);
    now.saturating_sub(before) >= SEEN_PRECISION
}

fn no_group(key: &[u8], group: &[u8]) -> CommandError {
    CommandError::new(format!(
        "NOGROUP No such key '{}' or consumer group '{}'",
        String::from_utf8_lossy(key),
        String::from_utf8_lossy(group)
    ))
}

fn no_such_group(key: &[u8], group: &[u8]) -> CommandError {
    CommandError::new(format!(
        "NOGROUP No such consumer group '{}' for key name '{}'",
        String::from_utf8_lossy(group),
        String::from_utf8_lossy(key)
    ))
}

fn write_id(reply: &mut Reply<'_>, id: StreamId) {
    let [millis, sequence] = [id.millis, id.sequence].map(integer::Text::of_u64);
    reply.bulk(&[millis.as_bytes(), b"-", sequence.as_bytes()].concat());
}

fn write_entry(reply: &mut Reply<'_>, entry: &Entry<'_>) {
    reply.array(2);
    write_content(reply, entry);
}

/// Writes the id and the fields of an entry.
fn write_content(reply: &mut Reply<'_>, entry: &Entry<'_>) {
    write_id(reply, entry.id);
    reply.array(2 * entry.count);
    for item in entry.fields() {
        match item {
            Item::Integer(number) => reply.bulk(integer::Text::of_i64(number).as_bytes()),
            Item::Text(text) => reply.bulk(text),
        }
    }
}

fn write_entries(reply: &mut Reply<'_>, entries: &[Entry<'_>]) {
    reply.array(entries.len());
    entries.iter().for_each(|entry| write_entry(reply, entry));
}
